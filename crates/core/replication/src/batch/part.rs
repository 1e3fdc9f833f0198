//! The write of a logged batch to one partition, from the reads that it needs to its final record.
//!
//! Invariant V5: the record is logged before any replica sees it, so in a `siblings` table the batch's coordinator
//! assigns the version, and not a replica.

use crate::batch_log::OpenBatch;
use crate::coordinator::{Coordinator, GetRequest, PutRequest, WriteTime};
use crate::quorum::errors::{below_floor, not_applied};
use crate::quorum::target::RequestTarget;
use crate::write::dedup::claim::{ClaimOutcome, ClaimedAttempt, FirstCopy, IdentifiedWrite};
use crate::write::latest::LocalTimestamp;
use crate::write::range_delete::RangeReader;
use crate::write::read_before_write::ROWS_IN_PARALLEL;
use crate::write::siblings::read_first::PriorReader;
use crate::write::version::{Author, PriorRow, VersionedWrite, Versioner};
use dunlin_peers::message::rows::{PerRow, RowWrite};
use dunlin_peers::message::{KnownWrite, MergeReason, SiblingWrite, WriteMark};
use dunlin_peers::store::floor::AddedElements;
use dunlin_types::limits::{MUTATION_BYTES_MAX, MUTATION_SIBLING_ROWS_MAX};
use dunlin_types::runtime::boxed;
use dunlin_types::schema::ConflictMode;
use dunlin_types::{ClusterError, Durability, ErrorCode, Hlc, Key, Micros, MonoTime, Record};
use futures::future::try_join_all;
use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// State that the parts of one batch share while they are prepared.
pub(crate) struct BatchPreparation {
    pub open: OpenBatch,
    pub time: WriteTime,
    /// Size of the keys and values that the batch writes or has read, in bytes.
    pub bytes: AtomicUsize,
}

impl BatchPreparation {
    /// Counts bytes towards the size of the batch. Fails with TOO_LARGE beyond the limit.
    pub fn reserve(&self, request: &PutRequest, bytes: usize) -> Result<(), Box<ClusterError>> {
        let total = self.bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        request.check_size("the logged batch", total, MUTATION_BYTES_MAX, "bytes")
    }
}

/// A write to one partition, with all that it depends on.
pub(crate) struct BatchPart<'a> {
    /// Index of the request in the batch.
    pub index: usize,
    pub request: &'a PutRequest,
    pub key: Key,
    pub target: Arc<RequestTarget>,
    /// Write time that the batch's timestamp must exceed.
    pub latest: Option<Hlc>,
    /// Whether the local replica has yet to compare its timestamp (invariant V12).
    pub compares_locally: bool,
    /// This attempt, if it has claimed the request id.
    pub attempt: Option<Box<ClaimedAttempt>>,
    /// First attempt of the write, if this is a retry.
    known: Option<Box<KnownWrite>>,
    siblings: Option<(SiblingWrite, Vec<PriorRow<'static>>)>,
}

impl BatchPart<'_> {
    /// Returns whether the write must be repeated if a replica has a later timestamp.
    pub fn adjusts_timestamp(&self) -> bool {
        self.known.is_none() && self.siblings.is_none() && self.request.needs_timestamp()
    }
}

impl Coordinator {
    /// Performs the reads and checks of one request. Returns `None` if it has nothing to write.
    pub(crate) async fn prepare_part<'a>(
        &self,
        batch: &BatchPreparation,
        (index, request): (usize, &'a PutRequest),
        deadline: MonoTime,
    ) -> Result<Option<BatchPart<'a>>, Box<ClusterError>> {
        if request.mutation.changes.is_empty() {
            return Ok(None);
        }
        let key = request.key()?;
        let view = self.core.views.load();
        let target =
            self.client_target(view, &request.table, &key, request.consistency, request.is_strict)?;

        let mut siblings = None;
        let mut latest = None;
        let mut compares_locally = false;
        let mut members = Vec::new();
        if request.table.conflicts == ConflictMode::Siblings {
            let write = self.expand_ranges(batch, request, &target, deadline).await?;
            let reader = PriorReader { coordinator: self, target: &target, deadline };
            let mut rows = Vec::new();
            for some in write.rows.chunks(ROWS_IN_PARALLEL) {
                let reads = some.iter().map(|row| self.read_row(batch, request, reader, row));
                rows.extend(try_join_all(reads).await?);
            }
            if rows.is_empty() {
                return Ok(None);
            }
            latest = rows.iter().map(PriorRow::written_max).max();
            members = write.members();
            siblings = Some((write, rows));
        } else if request.needs_timestamp() {
            match self.written_locally_since(&target, &key, batch.time.written, deadline).await? {
                LocalTimestamp::Earlier => {}
                LocalTimestamp::Later(later) => latest = Some(later),
                LocalTimestamp::Unread => compares_locally = true,
            }
        }

        if siblings.is_none() && request.adds_element_before(self.core.backdated_before(batch.time.wall)) {
            // Invariant R12: a fold that raises the floor after this check must wait for the batch.
            batch.open.prevent_fold(target.table_id(), target.token);
            self.check_floors(batch, request, &key).await?;
        }

        let mut admission = ClaimOutcome::Unclaimed;
        if let Some(id) = request.request_id {
            let is_versioned = siblings.is_some() || request.needs_timestamp();
            let first_copy = if is_versioned { FirstCopy::BatchLog } else { FirstCopy::Anywhere };
            let (rows, durability) = (&members[..], Durability::Synced);
            let write =
                IdentifiedWrite { target: &target, key: &key, rows, id, durability, first_copy, restarts: 0 };
            admission = boxed(self.admit_attempt(write, (deadline, deadline))).await?;
        }
        let (known, attempt) = admission.into_parts();
        Ok(Some(BatchPart {
            index,
            request,
            key,
            target,
            latest,
            compares_locally,
            attempt,
            known,
            siblings,
        }))
    }

    /// Fails if replicas would reject an element of the request. Once the batch is logged, that would split it.
    async fn check_floors(
        &self,
        batch: &BatchPreparation,
        request: &PutRequest,
        key: &Key,
    ) -> Result<(), Box<ClusterError>> {
        let write = Versioner::new(&self.core, &request.table).timestamp(request, batch.time);
        let rows = AddedElements::of(&write.record);
        for some in rows.chunks(ROWS_IN_PARALLEL) {
            let mut reads = Vec::new();
            for added in some {
                let key =
                    if added.suffix.is_empty() { key.clone() } else { request.key_of(&added.suffix)? };
                // Invariant R12: only owners have floors.
                let read = GetRequest { is_strict: true, ..request.read_of(&key, None) };
                reads.push(async move { self.read_for(request, &read).await });
            }

            let stored = try_join_all(reads).await?;
            if let Some(floor) =
                some.iter().zip(&stored).find_map(|(added, (row, _))| added.rejecting_floor(row.as_ref()))
            {
                return Err(below_floor(&request.table, floor, request.consistency));
            }
        }
        Ok(())
    }

    /// Returns the write of a request to a `siblings` table, with a deletion of each row in its ranges.
    async fn expand_ranges(
        &self,
        batch: &BatchPreparation,
        request: &PutRequest,
        target: &RequestTarget,
        deadline: MonoTime,
    ) -> Result<SiblingWrite, Box<ClusterError>> {
        let named = request.sibling_write(batch.time.wall)?;
        let mut reader = RangeReader::new(request, &named);
        let mut deletions = PerRow::new();
        while !reader.is_done() {
            deletions.extend(reader.next_page(self, deadline).await?);
            if deletions.len() > MUTATION_SIBLING_ROWS_MAX {
                let message = format!(
                    "a logged batch can delete at most {MUTATION_SIBLING_ROWS_MAX} rows of a partition in a table \
                     with siblings: delete the range in a statement of its own"
                );
                return Err(not_applied(ErrorCode::TooLarge, message, request.consistency));
            }
        }
        target.record_fallbacks(reader.fallbacks);
        Ok(reader.finish(deletions))
    }

    async fn read_row(
        &self,
        batch: &BatchPreparation,
        request: &PutRequest,
        reader: PriorReader<'_>,
        row: &RowWrite,
    ) -> Result<PriorRow<'static>, Box<ClusterError>> {
        let mut found = PriorRow::from(reader.read_siblings(row).await?);
        if found.set.has_cell_map() {
            self.add_own_copy(&mut found, reader.target, &row.key).await;
        }
        self.shorten_context_if_due(&batch.open, reader.target, &row.key, found.set.seen());
        batch.reserve(request, size_of::<RowWrite>() + row.key.as_bytes().len() + found.set.data_bytes())?;
        Ok(found)
    }

    /// Merges this node's copy of a row into `prior`, if it is a replica, so that the write may go by its purge horizon.
    async fn add_own_copy(&self, prior: &mut PriorRow<'_>, target: &RequestTarget, key: &Key) {
        let core = &self.core;
        let horizon = core.node.ranges.horizon_at(target.table_id(), target.token);
        if horizon > Micros(0)
            && target.view.is_read_from(target.table_id(), target.token, core.me())
            && let Ok(Some(own)) = core.local.read(target.address(key.as_bytes()), None).await
            && let Ok(Record::Siblings(own)) = own.decode()
        {
            prior.set.to_mut().merge(&own);
            prior.horizon = horizon;
        }
    }

    /// Builds the record of a part, with the batch's time and version.
    pub(crate) fn version_part(
        &self,
        batch: &BatchPreparation,
        part: &BatchPart<'_>,
    ) -> Result<VersionedWrite, Box<ClusterError>> {
        let versioner = Versioner::new(&self.core, &part.target.table.def);
        match (&part.known, &part.siblings) {
            (Some(known), _) => Ok(versioner.repeat(part.request, KnownWrite::clone(known), batch.time.wall)),
            (None, None) => Ok(versioner.timestamp(part.request, batch.time)),
            (None, Some((write, rows))) => {
                let priors =
                    rows.iter().map(|row| PriorRow { set: Cow::Borrowed(&*row.set), ..*row }).collect();
                let (record, dot) = versioner.add_sibling(write, priors, Author::Batch, batch.time)?;
                Ok(VersionedWrite { record, mark: WriteMark::Dot(dot), reason: MergeReason::Write })
            }
        }
    }
}

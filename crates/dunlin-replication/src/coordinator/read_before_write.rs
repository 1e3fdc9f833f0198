//! The read that precedes a write to a `siblings` table when the write's effect depends on the key's current state.
//!
//! A write without a context supersedes whatever a read at its consistency level returns, so the coordinating replica
//! performs that read first (the query phase of a multi-writer register: Lynch and Shvartsman 1997, "Robust emulation
//! of shared memory using dynamic quorum-acknowledged broadcasts"). A write that sets only some cells of a row also
//! needs the other cells. `docs/decisions/writes-without-context.md` explains why the read cannot overlap the write.

use super::Coordinator;
use super::get::{ReadExecutor, ReadPurpose};
use super::row_update::PriorState;
use super::sibling_write::PerRow;
use super::stale_layout::LayoutRetry;
use super::target::RequestTarget;
use crate::message::rows::RowWrite;
use crate::message::{ReplicaReadKind, SiblingWrite};
use crate::quorum::is_local;
use crate::store::check_rows_read;
use crate::view::View;
use dunlin_types::error::WriteApplied;
use dunlin_types::record::SiblingSet;
use dunlin_types::runtime::boxed;
use dunlin_types::{ClusterError, Consistency, Context, ErrorCode, HostId, MonoTime, Record, RecordBytes};
use futures::future::try_join_all;
use std::sync::Arc;

/// First protocol revision in which replicas understand [`ReplicaReadKind::Versions`].
const VERSIONS_REVISION: u32 = 3;

/// Maximum number of rows of one write that are read at a time.
pub(super) const ROWS_IN_PARALLEL: usize = 32;

/// Parameters of the read that must precede a write.
#[derive(Clone, Copy)]
struct PriorRead<'a> {
    level: Consistency,
    needs_rows: bool,
    /// Context that the result must cover; further replicas are queried until it does.
    covering: Option<&'a Context>,
}

impl<'a> PriorRead<'a> {
    /// Returns the read that has to precede `write` at the replica `me`; `None` if the local copy is enough.
    fn of(write: &'a RowWrite, target: &RequestTarget, me: HostId) -> Option<PriorRead<'a>> {
        let needs_rows = write.inherits(&target.table.def);
        let local = target.replicas.index_of(me).map_or(0, |index| 1 << index);
        match &write.context {
            // No remote read is needed if the local replica alone satisfies the level.
            None if target.level == Consistency::Any || target.tally().possible_with(local) => None,
            None => Some(PriorRead { level: target.level, needs_rows, covering: None }),
            Some(context) if needs_rows && !context.is_empty() => {
                let level = if is_local(target.level) { Consistency::LocalOne } else { Consistency::One };
                Some(PriorRead { level, needs_rows, covering: Some(context) })
            }
            Some(_) => None,
        }
    }

    fn wanted(&self, view: &View) -> ReplicaReadKind {
        if self.needs_rows || view.revision < VERSIONS_REVISION {
            ReplicaReadKind::Record
        } else {
            ReplicaReadKind::Versions
        }
    }
}

impl Coordinator {
    /// Returns the state of each row of `write` on the other replicas, as far as the write depends on it.
    ///
    /// Stale replicas are not repaired, because the write that follows replaces their data. Failures are
    /// reported as write errors with `applied=no`.
    pub(super) async fn read_before_write(
        &self,
        write: &SiblingWrite,
        target: &RequestTarget,
        deadline: MonoTime,
    ) -> Result<PerRow<PriorState>, Box<ClusterError>> {
        let read_row = |row| async move {
            let Some(read) = PriorRead::of(row, target, self.core.me()) else {
                return Ok(PriorState::Nothing);
            };
            boxed(self.read_prior_state(row, read, target, deadline)).await
        };
        if let [row] = &write.rows[..] {
            return Ok([read_row(row).await?].into());
        }
        let mut priors = PerRow::new();
        for rows in write.rows.chunks(ROWS_IN_PARALLEL) {
            priors.extend(try_join_all(rows.iter().map(read_row)).await?);
            check_rows_read(priors.iter().map(PriorState::size).sum())?;
        }
        Ok(priors)
    }

    /// Returns the siblings of a row for a write that gets its version outside the replicas. The local replica is
    /// read like any other.
    pub(super) async fn read_siblings(
        &self,
        row: &RowWrite,
        target: &RequestTarget,
        deadline: MonoTime,
    ) -> Result<SiblingSet, Box<ClusterError>> {
        // Only level ANY and sloppy quorums get this far without a replica.
        if target.replicas.alive == 0 && (row.context.is_none() || !row.inherits(&target.table.def)) {
            return Ok(SiblingSet::default());
        }
        let level = if target.level == Consistency::Any { Consistency::One } else { target.level };
        let covering = row.context.clone().filter(|_| row.inherits(&target.table.def)).unwrap_or_default();
        let (read, mut set) =
            (PriorRead { level, needs_rows: true, covering: Some(&covering) }, SiblingSet::default());
        self.read_prior_state(row, read, target, deadline).await?.merge_into(&mut set);
        Ok(set)
    }

    async fn read_prior_state(
        &self,
        write: &RowWrite,
        mut read: PriorRead<'_>,
        target: &RequestTarget,
        deadline: MonoTime,
    ) -> Result<PriorState, Box<ClusterError>> {
        let (core, level) = (&*self.core, target.level);
        let mut layout_retry = LayoutRetry::new(core, deadline);
        let mut view = Arc::clone(&target.view);
        loop {
            let table = self.table_view(&view, &target.table.def).map_err(|e| as_write_error(e, level))?;
            let target =
                RequestTarget::of_read_before_write(Arc::clone(&view), table, target.token, read.level);
            let purpose = ReadPurpose::BeforeWrite(read.wanted(&view));
            let mut executor = ReadExecutor::new(self, target, &write.key, purpose, deadline);
            let result = match executor.run(read.covering).await {
                // No replica has the versions that the context names: they were purged, or lost before an
                // fsync.
                Err(error) if error.code == ErrorCode::Stale && executor.all_replicas_responded() => {
                    executor.tracker.merged().map_err(|_| error)
                }
                result => result,
            };
            let error = match result {
                Ok(found) if !executor.target.is_layout_stale(core) => match observed(found, read) {
                    // The write seemed complete only because this node has not heard of an added column.
                    PriorState::Versions(set)
                        if write.omits_added_cells(&set, &executor.target.table.def) =>
                    {
                        read.needs_rows = true;
                        continue;
                    }
                    prior => return Ok(prior),
                },
                Ok(_) => executor.layout_changed(),
                Err(error) => error,
            };
            let Some(next) = layout_retry.next(&view, &executor.retry_reasons).await else {
                return Err(as_write_error(error, level));
            };
            view = next;
        }
    }
}

fn observed(found: Option<RecordBytes>, read: PriorRead<'_>) -> PriorState {
    match found.map(|found| found.decode()) {
        Some(Ok(Record::Siblings(set))) if read.needs_rows => PriorState::Rows(set),
        Some(Ok(Record::Siblings(set))) => PriorState::Versions(set),
        _ => PriorState::Nothing,
    }
}

/// Converts the error of the read that precedes a write into a write error with `applied=no`.
pub(super) fn as_write_error(mut error: Box<ClusterError>, level: Consistency) -> Box<ClusterError> {
    match error.code {
        ErrorCode::Stale => {
            error.message =
                "the write sets only some cells, and no reachable replica holds the row that its context \
                             was read from; retry, or read the row again"
                    .to_owned();
        }
        ErrorCode::ReadTimeout | ErrorCode::ReadFailure => {
            let timed_out = error.code == ErrorCode::ReadTimeout;
            error.code = if timed_out { ErrorCode::WriteTimeout } else { ErrorCode::WriteFailure };
            error.message.insert_str(0, "the read before the write failed: ");
        }
        _ => {}
    }
    error.consistency = Some(level);
    error.applied = Some(WriteApplied::No);
    error
}

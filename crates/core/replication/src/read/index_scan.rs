//! Steps of a query that uses an index; see `design/decisions/indexes.md`.
//!
//! One round of calls collects the candidates of all token ranges. `CandidateMerge` then compares them.

use super::scan_calls::{ScanAssignment, StepCall, gather};
use crate::coordinator::{Coordinator, GetRequest, IndexCoverage, IndexScanRequest, check_read_level};
use crate::core::count;
use crate::message::scan::{
    CandidateOutput, IndexCandidate, IndexStepReply, IndexStepRequest, ScanBatch, ScanSource,
    ScanStepRequest, last_row,
};
use crate::quorum::failure::{Failure, corrupt};
use crate::quorum::stale_layout::LayoutRetry;
use crate::quorum::target::RequestTarget;
use crate::view::View;
use dunlin_types::partition::key::{self, END, STATICS};
use dunlin_types::partition::{KeyRange, KeyRanges, Slice};
use dunlin_types::record::RawBundle;
use dunlin_types::schema::ColumnKind;
use dunlin_types::{
    ClusterError, Key, MonoTime, Position, RecordBytes, ScannedRecord, TokenRange, TokenRanges,
};
use futures::stream::{self, StreamExt};
use std::sync::Arc;

/// Number of candidates that a node is asked for beyond its share of a step. The step ends where the first node
/// stops, and candidates are not spread evenly.
const EXTRA_CANDIDATES: u32 = 8;
/// Maximum number of partitions that one step reads by key concurrently.
const READS_MAX: usize = 16;

impl Coordinator {
    /// Like [`Coordinator::scan`], but examines only the rows that meet the leading predicate on some replica.
    /// Cancel-safe.
    ///
    /// # Errors
    ///
    /// Fails if the level is ANY, the node has not joined a cluster, the table was dropped, or too few replicas of
    /// any remaining token are up or respond in time.
    pub async fn scan_index(
        &self,
        request: &IndexScanRequest,
    ) -> Result<(ScanBatch, IndexCoverage), Box<ClusterError>> {
        check_read_level(request.consistency)?;
        let core = &*self.core;
        let deadline = self.core.runtime.mono().after(request.timeout);
        let mut view = core.views.load();
        let mut layout_retry = LayoutRetry::new(core, deadline);
        count(&core.stats.index_steps);

        let replies = loop {
            match self.read_candidates(&view, request, deadline).await {
                Ok(Some(replies)) => break replies,
                Ok(None) => view = core.views.load(),
                Err(failure) => {
                    view = layout_retry.after(&view, failure).await.map_err(|last| last.into_read_error())?;
                }
            }
        };

        let floor =
            replies.iter().filter_map(|replica| replica.reply.floor).map(f64::from_bits).reduce(f64::max);
        let batch = CandidateMerge { coordinator: self, request, deadline }.run(&replies, floor).await?;
        self.count_records(&batch);
        Ok((batch, IndexCoverage { is_built: replies.iter().all(|replica| replica.reply.is_built), floor }))
    }

    /// Returns responses that meet the level for every token, or `None` if the ring layout has changed meanwhile.
    async fn read_candidates(
        &self,
        view: &Arc<View>,
        request: &IndexScanRequest,
        deadline: MonoTime,
    ) -> Result<Option<Vec<ReplicaCandidates>>, Box<Failure>> {
        let core = &self.core;
        let table = &self.table_view(view, &request.table)?;
        let mut range = request.source.tokens();
        if let ScanSource::Tokens { after: Some((token, _)), .. } = request.source {
            range.first = token.max(range.first).min(range.last);
        }
        let groups = table.keyspace.replica_groups().iter().map(|group| group.within(range));
        let groups: Vec<_> = groups.filter(|group| !group.is_empty()).collect();
        let targets = Vec::from_iter(groups.iter().map(|group| {
            RequestTarget::of_read(Arc::clone(view), table.clone(), group[0].first, request.consistency)
        }));

        let max = if core.runtime.buggify("scan_short_step") { 2 } else { IndexStepRequest::CANDIDATES_MAX };
        let limit = request.limit.clamp(1, max);
        let bytes = core.config.scan_page_bytes.min(ScanStepRequest::BYTES_MAX);
        // The best rows of a vector search may all be on one node.
        let is_ranked = request.predicate.is_ranked();
        let extra = if is_ranked { limit } else { EXTRA_CANDIDATES };
        let tokens_of =
            |targets: &[usize]| targets.iter().flat_map(|at| groups[*at].iter().copied()).collect();

        let call = |assignment: &ScanAssignment| {
            let tokens: TokenRanges = tokens_of(&assignment.targets);
            let request = IndexStepRequest {
                table: table.def.id,
                source: request.source.clone(),
                data_tokens: tokens_of(&assignment.with_data),
                predicate: request.predicate.clone(),
                filter: Arc::clone(&request.filter),
                candidates: limit.min(share_of(limit, &tokens, range) + extra),
                bytes: share_of(bytes, &tokens, range),
                tokens,
            };
            StepCall { table: Arc::clone(&table.def), request }
        };

        let replies = gather(core, &targets, deadline, 1, call).await?.into_iter();
        let replies =
            replies.map(|(_, targets, reply)| ReplicaCandidates { tokens: tokens_of(&targets), reply });
        let is_stale = targets.first().is_some_and(|target| target.is_read_stale(core));
        Ok((!is_stale).then(|| replies.collect()))
    }
}

/// Returns the part of `total` that corresponds to the share of `tokens` in `whole`.
fn share_of(total: u32, tokens: &TokenRanges, whole: TokenRange) -> u32 {
    let width = |range: &TokenRange| u128::from(range.last.0.saturating_sub(range.first.0)) + 1;
    u32::try_from(u128::from(total) * tokens.iter().map(width).sum::<u128>() / width(&whole)).unwrap_or(total)
}

/// A replica's response, with the tokens that it was asked for.
struct ReplicaCandidates {
    tokens: TokenRanges,
    reply: IndexStepReply,
}

/// The candidates of all replicas in one partition, ordered by key and then by response. Never empty.
type ListedPartition<'a> = &'a [&'a IndexCandidate];

/// Combines the responses to one step, with replica filtering protection.
///
/// One replica's result is used for a partition only if all replicas have listed the same rows of it with the same
/// digests. Otherwise the rows that any of them has listed are read by key, which merges and repairs them.
#[derive(Clone, Copy)]
struct CandidateMerge<'a> {
    coordinator: &'a Coordinator,
    request: &'a IndexScanRequest,
    deadline: MonoTime,
}

impl CandidateMerge<'_> {
    /// Returns the result up to the position at which the first replica has stopped. It ends earlier if the rows
    /// that were read by key fill the step, or have taken a quarter of its time. Rows below `floor` are left out.
    async fn run(
        self,
        replicas: &[ReplicaCandidates],
        floor: Option<f64>,
    ) -> Result<ScanBatch, Box<ClusterError>> {
        // Invariant F3: beyond the position at which the first replica has stopped, its candidates are unknown.
        let end = replicas.iter().filter_map(|replica| replica.reply.end.as_ref()).min();
        let mut listed: Vec<_> = replicas.iter().flat_map(|replica| &replica.reply.candidates).collect();
        listed.retain(|row| end.is_none_or(|(token, key)| row.position() <= (*token, key)));
        // Below the highest floor, replicas list different rows even if they are equal.
        listed.retain(|row| row.score.zip(floor).is_none_or(|(score, floor)| f64::from_bits(score) >= floor));
        listed.sort_by(|a, b| a.position().cmp(&b.position()));

        let mut partitions = Vec::new();
        let mut reads = Vec::new();
        for rows in listed.chunk_by(|a, b| self.split(&a.key).0 == self.split(&b.key).0) {
            // A static row has no score, and is needed only beside a row that has one.
            if floor.is_some() && rows.iter().all(|row| row.score.is_none()) {
                continue;
            }
            let is_agreed = is_agreed(rows, replicas);
            partitions.push((rows, is_agreed));
            if !is_agreed {
                reads.push(rows);
            }
        }

        let read = |at: usize| Box::pin(self.read_by_key(reads[at], end));
        let mut reads = stream::iter(0..reads.len()).map(read).buffered(READS_MAX);
        let core = self.coordinator.core();
        let mut batch = ScanBatch::default();
        let mut bytes = 0;
        for (rows, is_agreed) in partitions {
            if is_agreed {
                add_agreed(rows, &mut batch);
            } else if let Some(merged) = reads.next().await {
                let merged = merged.map_err(|failure| failure.into_read_error())?;
                bytes += merged.bytes();
                batch.append(merged);
                batch.more |= bytes > core.config.scan_page_bytes as usize
                    || core.remaining(self.deadline) < self.request.timeout / 4 * 3;
                if batch.more {
                    break;
                }
            }
        }

        batch.last = batch.last.filter(|_| batch.more).into_iter().chain(end.cloned()).min();
        batch.more = batch.last.is_some();
        batch.ends_partition = batch.last.as_ref().is_some_and(|(_, key)| self.split(key).1 == [END]);
        Ok(batch)
    }

    /// Reads the candidates of a partition at the consistency level. `more` is set if they exceed one slice.
    async fn read_by_key(
        self,
        rows: ListedPartition<'_>,
        end: Option<&Position>,
    ) -> Result<ScanBatch, Box<Failure>> {
        let core = self.coordinator.core();
        let table = &self.request.table;
        let token = rows[0].token;
        let prefix = self.split(&rows[0].key).0;
        count(&core.stats.index_mismatches);
        core.runtime.event("index_mismatch", token.0, 0);

        let key_of = |suffix: &[u8]| Key::new([prefix, suffix].concat()).map_err(corrupt);
        let last = end.and_then(|(_, key)| key.as_bytes().strip_prefix(prefix)).unwrap_or(&[END]);
        let get = GetRequest {
            slice: table.is_clustered().then(|| Slice::new(self.ranges_to_read(rows, last))),
            ..GetRequest::new(table, key_of(&[])?, self.request.consistency, core.remaining(self.deadline))
        };

        let whole = key_of(if table.is_clustered() { &[END] } else { &[] })?;
        let mut batch = ScanBatch { last: Some((token, whole)), ..ScanBatch::default() };
        match self.coordinator.read_key(&get).await?.record {
            Some(found) if table.is_clustered() => {
                let RawBundle { members, cut, .. } = RawBundle::parse(found.as_slice()).map_err(corrupt)?;
                for (suffix, record) in members {
                    if key::is_row(suffix) || suffix == [STATICS] {
                        let record = RecordBytes::new(found.bytes().slice_ref(record));
                        batch.entries.push(ScannedRecord { token, key: key_of(suffix)?, record });
                    }
                }
                if let Some(cut) = cut {
                    batch.last = Some((token, key_of(last_row(&cut))?));
                    batch.more = true;
                }
            }
            found => batch.entries.extend(found.map(|record| ScannedRecord {
                token,
                key: get.key.clone(),
                record,
            })),
        }
        batch.examined = u32::try_from(batch.entries.len()).unwrap_or(u32::MAX);
        Ok(batch)
    }

    /// Returns the rows of a partition, up to the suffix `last`, that may match.
    fn ranges_to_read(self, rows: ListedPartition<'_>, last: &[u8]) -> KeyRanges {
        let IndexScanRequest { table, predicate, filter, .. } = self.request;
        // The static cell may match on one replica, while only another has the row.
        if table.column_by_id(predicate.column).is_some_and(|column| column.kind == ColumnKind::Static) {
            let all = [KeyRange::rows()];
            let covered = KeyRange { end: key::successor(last), ..KeyRange::rows() };
            let wanted = filter.rows.as_deref().unwrap_or(&all);
            return wanted.iter().filter_map(|range| range.intersection(&covered)).collect();
        }
        let suffixes = by_key(rows).map(|versions| self.split(&versions[0].key).1);
        suffixes.filter(|suffix| key::is_row(suffix)).map(KeyRange::single).collect()
    }

    fn split(self, key: &Key) -> (&[u8], &[u8]) {
        self.request.table.split_key(key.as_bytes())
    }
}

fn by_key(rows: ListedPartition<'_>) -> impl Iterator<Item = &[&IndexCandidate]> {
    rows.chunk_by(|a, b| a.key == b.key)
}

/// Returns whether every replica that was asked has listed every row alike, and one has filtered them.
fn is_agreed(rows: ListedPartition<'_>, replicas: &[ReplicaCandidates]) -> bool {
    let token = TokenRange::single(rows[0].token);
    let asked = replicas.iter().filter(|replica| replica.tokens.overlaps(token)).count();
    by_key(rows).all(|versions| {
        versions.len() == asked
            && versions.iter().all(|row| row.digest == versions[0].digest)
            && filtered(versions).is_some()
    })
}

/// Returns the first replica's result for a row. That is the same replica for all rows of a partition.
fn filtered<'a>(versions: &[&'a IndexCandidate]) -> Option<&'a IndexCandidate> {
    versions.iter().copied().find(|row| row.output != CandidateOutput::Digest)
}

fn add_agreed(rows: ListedPartition<'_>, batch: &mut ScanBatch) {
    for IndexCandidate { token, key, output, .. } in by_key(rows).filter_map(filtered) {
        batch.examined += 1;
        match output {
            CandidateOutput::Digest | CandidateOutput::Skipped => {}
            CandidateOutput::Counted => batch.counted += 1,
            CandidateOutput::Record(record) => {
                batch.entries.push(ScannedRecord { token: *token, key: key.clone(), record: record.clone() });
            }
        }
    }
}

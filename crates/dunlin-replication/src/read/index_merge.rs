//! Replica filtering protection for a step of an index query.
//!
//! One replica's result is used for a partition only if all replicas have listed the same rows of it with the same
//! digests. Otherwise the rows that any of them has listed are read by key, which merges and repairs them.

use crate::coordinator::{Coordinator, GetRequest, IndexScanRequest};
use crate::core::count;
use crate::message::index::{CandidateOutput, IndexCandidate, IndexStepReply};
use crate::message::scan::{ScanBatch, last_row};
use crate::quorum::failure::{Failure, corrupt};
use dunlin_types::partition::key::{self, END, STATICS};
use dunlin_types::partition::{KeyRange, KeyRanges, Slice};
use dunlin_types::record::RawBundle;
use dunlin_types::schema::ColumnKind;
use dunlin_types::{
    ClusterError, Key, MonoTime, Position, RecordBytes, ScannedRecord, TokenRange, TokenRanges,
};
use futures::stream::{self, StreamExt};
use std::sync::Arc;

/// Maximum number of partitions that one step reads by key concurrently.
const READS_MAX: usize = 16;

/// A replica's response, with the tokens that it was asked for.
pub(super) struct ReplicaCandidates {
    pub tokens: TokenRanges,
    pub reply: IndexStepReply,
}

/// The candidates of all replicas in one partition, ordered by key and then by response. Never empty.
type ListedPartition<'a> = &'a [&'a IndexCandidate];

/// Combines the responses to one step.
#[derive(Clone, Copy)]
pub(super) struct CandidateMerge<'a> {
    pub coordinator: &'a Coordinator,
    pub request: &'a IndexScanRequest,
    pub deadline: MonoTime,
}

impl CandidateMerge<'_> {
    /// Returns the result up to the position at which the first replica has stopped. It ends earlier if the rows
    /// that were read by key fill the step, or have taken a quarter of its time.
    pub async fn run(self, replicas: &[ReplicaCandidates]) -> Result<ScanBatch, Box<ClusterError>> {
        // Invariant F3: beyond the position at which the first replica has stopped, its candidates are unknown.
        let end = replicas.iter().filter_map(|replica| replica.reply.end.as_ref()).min();
        let mut listed: Vec<_> = replicas.iter().flat_map(|replica| &replica.reply.candidates).collect();
        listed.retain(|row| end.is_none_or(|(token, key)| row.position() <= (*token, key)));
        listed.sort_by(|a, b| a.position().cmp(&b.position()));
        let (mut partitions, mut reads) = (Vec::new(), Vec::new());
        for rows in listed.chunk_by(|a, b| self.split(&a.key).0 == self.split(&b.key).0) {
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
            table: Arc::clone(table),
            key: key_of(&[])?,
            slice: table.is_clustered().then(|| Slice::new(self.ranges_to_read(rows, last))),
            consistency: self.request.consistency,
            timeout: core.remaining(self.deadline),
            after: None,
        };
        let whole = key_of(if table.is_clustered() { &[END] } else { &[] })?;
        let mut batch = ScanBatch { last: Some((token, whole)), ..ScanBatch::default() };
        match self.coordinator.read_key(&get).await? {
            Some(found) if table.is_clustered() => {
                let RawBundle { members, cut, .. } = RawBundle::parse(found.as_slice()).map_err(corrupt)?;
                for (suffix, record) in members {
                    if key::is_row(suffix) || suffix == [STATICS] {
                        let record = RecordBytes::new(found.bytes().slice_ref(record));
                        batch.entries.push(ScannedRecord { token, key: key_of(suffix)?, record });
                    }
                }
                if let Some(cut) = cut {
                    (batch.last, batch.more) = (Some((token, key_of(last_row(&cut))?)), true);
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
    let token = TokenRange { first: rows[0].token, last: rows[0].token };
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

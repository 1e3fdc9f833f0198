//! Keeps a record of range tombstones small when deletions overlap without replacing each other.
//!
//! `c >= n` with a rising `n` adds an interval to one record each time, and every read and write near it would decode
//! them all. A range tombstone may be stored under any prefix of its rows (invariant R4). So once a record is large, the
//! ends of a new range go to records with longer prefixes, and only the middle stays. Its bounds are then short, and the
//! same for many deletions.

use crate::coordinator::{Coordinator, GetRequest};
use crate::write::read_before_write::ROWS_IN_PARALLEL;
use bytes::Bytes;
use dunlin_types::partition::{KeyRange, key};
use dunlin_types::record::{Bundle, BundleMember, RangeTombstones};
use dunlin_types::{Consistency, Key, Micros, MonoTime, Record, TableDef};
use futures::future::join_all;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Number of intervals in a record above which new ranges are split. Disjoint ranges never exceed it.
const INTERVALS_MAX: usize = 256;
/// Maximum number of times that a range is split.
const DEPTH_MAX: usize = 16;

impl Coordinator {
    /// Returns a write to `partition` that has the effect of `record`, and adds little to large records of range
    /// tombstones. Those are read from one replica, in at most a quarter of the time until `deadline`. One that cannot be
    /// read counts as small.
    pub async fn split_nested_ranges(
        &self,
        (table, partition): (&Arc<TableDef>, &Key),
        record: Record,
        level: Consistency,
        deadline: MonoTime,
    ) -> Record {
        let Record::Bundle(bundle) = record else { return record };
        let core = &*self.core;
        let intervals_max = if core.runtime.buggify("ranges_split_early") { 0 } else { INTERVALS_MAX };
        let level = if level.is_local() { Consistency::LocalOne } else { Consistency::One };
        let end = core.runtime.mono().after(core.remaining(deadline) / 4);

        let mut done = Vec::new();
        let mut open = bundle.into_members();
        for _ in 0..DEPTH_MAX {
            done.extend(open.extract_if(.., |(suffix, member)| !can_be_split(suffix, member)));
            let mut deeper = BTreeMap::<Bytes, Vec<RangeTombstones>>::new();
            for some in open.chunks(ROWS_IN_PARALLEL) {
                let mut reads = Vec::new();
                for (suffix, _) in some {
                    reads.push(self.stored_ranges((table, partition), suffix, level, end));
                }
                let stored = join_all(reads).await;

                for ((suffix, member), stored) in some.iter().zip(stored) {
                    let Some(own) = member.range_tombstones() else { continue };
                    let mut kept = member.clone();
                    if let Some(median) = median(&stored, intervals_max).or(median(own, intervals_max)) {
                        let rest = split(partition.as_bytes().len(), suffix, own, median, &mut deeper);
                        kept = Record::RangeTombstones(rest);
                    }
                    done.push((suffix.clone(), kept));
                }
                if some.len() == ROWS_IN_PARALLEL {
                    core.runtime.yield_now().await;
                }
            }

            open.clear();
            for (suffix, parts) in deeper {
                open.push((suffix, Record::RangeTombstones(RangeTombstones::union(&parts))));
            }
        }

        done.append(&mut open);
        done.retain(|(_, member)| !member.range_tombstones().is_some_and(RangeTombstones::is_empty));
        Record::Bundle(Bundle::new(done, None))
    }

    /// Reads the record of range tombstones under `suffix`. It is empty if the read fails.
    async fn stored_ranges(
        &self,
        (table, partition): (&Arc<TableDef>, &Key),
        suffix: &[u8],
        consistency: Consistency,
        deadline: MonoTime,
    ) -> RangeTombstones {
        let timeout = self.core.remaining(deadline);
        let key = table.storage_key(partition, suffix).ok().filter(|_| !timeout.is_zero());
        let Some(key) = key else { return RangeTombstones::default() };
        let read = GetRequest::new(table, key, consistency, timeout);
        let found = self.read_key(&read).await.ok().and_then(|found| found.record);
        found.and_then(|record| RangeTombstones::decode(record.as_slice()).ok()).unwrap_or_default()
    }
}

/// Returns whether a record has a bound that is over one byte longer than the prefix under which it is stored.
fn can_be_split(suffix: &[u8], member: &Record) -> bool {
    member.range_tombstones().is_some_and(|deleted| {
        let length = key::common_prefix_in(suffix).len() + 1;
        deleted.intervals().iter().any(|(range, _)| range.start.len().max(range.end.len()) > length)
    })
}

/// Returns the start of the middle interval of a record, if it has more than `intervals_max`.
fn median(deleted: &RangeTombstones, intervals_max: usize) -> Option<&[u8]> {
    let intervals = deleted.intervals();
    (intervals.len() > intervals_max).then(|| &intervals[intervals.len() / 2].0.start[..])
}

/// Shortens each bound in `deleted` to the first byte in which it differs from `median`, and returns the result. Adds
/// what is cut off to `deeper`, by its suffix. A record thus gains at most 256 bounds for each byte that varies.
fn split(
    partition_bytes: usize,
    suffix: &[u8],
    deleted: &RangeTombstones,
    median: &[u8],
    deeper: &mut BTreeMap<Bytes, Vec<RangeTombstones>>,
) -> RangeTombstones {
    let period = Micros(suffix.last_chunk().copied().map_or(0, u64::from_be_bytes));
    let mut kept = Vec::new();
    for (range, _) in deleted.intervals() {
        let mut rest = range.clone();
        for bound in [&range.start, &range.end] {
            let length = key::common_length(bound, median) + 1;
            if length < bound.len()
                && let Some(part) = rest.intersection(&KeyRange::with_prefix(bound.slice(..length)))
            {
                let at = KeyRange::single(&bound[..length]).tombstones_suffix(partition_bytes, period, 0);
                deeper.entry(at).or_default().push(deleted.within([&part]));
                if part.start == rest.start {
                    rest.start = part.end;
                } else {
                    rest.end = part.start;
                }
            }
        }

        kept.extend((!rest.is_empty()).then_some(rest));
    }
    deleted.within(&kept)
}

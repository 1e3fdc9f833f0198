//! The part of a scan on which replicas differ: its records are read unfiltered, merged and repaired.

use super::read_repair::ReadRepair;
use super::scan_calls::gather;
use crate::coordinator::Coordinator;
use crate::quorum::failure::{Failure, corrupt};
use crate::quorum::target::RequestTarget;
use dunlin_peers::message::ScanReplicaRequest;
use dunlin_peers::message::scan::ScanBatch;
use dunlin_types::record::{BundleWriter, RawBundle};
use dunlin_types::{HostId, Key, MonoTime, Position, Record, RecordBytes, RecordPage, ScannedRecord, Token};
use futures::stream::{self, StreamExt};
use smallvec::SmallVec;
use std::sync::Arc;

/// Maximum number of partitions that one merge repairs concurrently.
const REPAIRS_MAX: usize = 32;

/// The records that each replica has returned for one partition.
type PartitionCopies<'a> = SmallVec<(HostId, &'a [ScannedRecord]), 3>;

/// One attempt to merge tokens that all have the replicas of `target`.
#[derive(Clone, Copy)]
pub(super) struct PartMerge<'a> {
    coordinator: &'a Coordinator,
    target: &'a RequestTarget,
    started: MonoTime,
    deadline: MonoTime,
}

impl<'a> PartMerge<'a> {
    pub fn new(coordinator: &'a Coordinator, target: &'a RequestTarget, deadline: MonoTime) -> Self {
        PartMerge { coordinator, target, started: coordinator.core.runtime.mono(), deadline }
    }

    /// Reads a page on which replicas differ. Their unfiltered pages are merged, and each partition that differs is
    /// repaired like the result of a read of that partition.
    pub async fn merge(self, request: ScanReplicaRequest) -> Result<ScanBatch, Box<Failure>> {
        let targets = std::slice::from_ref(self.target);
        let pages = gather(&self.coordinator.core, targets, self.deadline, 1, |_| request.clone()).await?;
        let pages: Vec<_> = pages.into_iter().map(|(host, _, page)| (host, page)).collect();

        let (last, more) = common_end(&pages);
        let end = last.as_ref().map(|(token, key)| (*token, key));
        let mut rest = PartitionCopies::new();
        for (host, RecordPage { entries, .. }) in &pages {
            rest.push((*host, &entries[..entries.partition_point(|e| Some((e.token, &e.key)) <= end)]));
        }

        let mut entries = Vec::new();
        let mut repairs = Vec::new();
        while let Some((token, prefix, copies)) = self.next_partition(&mut rest) {
            if copies.windows(2).all(|pair| pair[0].1 == pair[1].1) {
                entries.extend_from_slice(copies[0].1);
            } else {
                repairs.push(Box::pin(self.reconcile(token, prefix, copies)));
            }
        }
        let mut repairs = stream::iter(repairs).buffered(REPAIRS_MAX);
        while let Some(merged) = repairs.next().await {
            entries.extend(merged?);
        }

        let examined = u32::try_from(entries.len()).unwrap_or(u32::MAX);
        entries.retain(|entry| !Record::is_range_tombstones(entry.record.as_slice()));
        // The repaired partitions were appended after those on which the replicas agree.
        entries.sort_by(|a, b| (a.token, &a.key).cmp(&(b.token, &b.key)));
        Ok(ScanBatch { entries, counted: 0, examined, last, more, ends_partition: false, is_merged: true })
    }

    /// Removes the first partition from the replicas' records. Returns it with its token and prefix.
    fn next_partition<'p>(
        self,
        rest: &mut PartitionCopies<'p>,
    ) -> Option<(Token, &'p [u8], PartitionCopies<'p>)> {
        let table = &self.target.table.def;
        let partition =
            |ScannedRecord { token, key, .. }: &'p ScannedRecord| (*token, table.split_key(key.as_bytes()).0);
        let first = rest.iter().filter_map(|(_, records)| records.first()).map(partition).min()?;
        let mut copies = PartitionCopies::new();
        for (host, records) in rest {
            let (copy, later) =
                records.split_at(records.iter().map(partition).take_while(|p| *p == first).count());
            copies.push((*host, copy));
            *records = later;
        }
        Some((first.0, first.1, copies))
    }

    /// Returns the merged records of a partition, after read repair.
    async fn reconcile(
        self,
        token: Token,
        prefix: &[u8],
        copies: PartitionCopies<'_>,
    ) -> Result<Vec<ScannedRecord>, Box<Failure>> {
        let RequestTarget { view, table, level, .. } = self.target;
        let key = Key::new(prefix.to_vec()).map_err(corrupt)?;
        let is_clustered = table.def.is_clustered();
        let target = RequestTarget::of_read(Arc::clone(view), table.clone(), token, *level);

        let mut records = Vec::with_capacity(copies.len());
        for (host, copy) in copies {
            target.replicas.index_of(host).ok_or_else(|| corrupt("token outside the range"))?;
            let whole = |first: &ScannedRecord| {
                if is_clustered { bundle(prefix, copy) } else { first.record.clone() }
            };
            records.push((host, copy.first().map(whole)));
        }

        match ReadRepair::new(self.coordinator, &target, &key, self.started..self.deadline)
            .reconcile(records)
            .await?
        {
            Some(bundle) if is_clustered => unbundle(token, prefix, &bundle),
            merged => {
                Ok(Vec::from_iter(merged.map(|record| ScannedRecord { token, key: key.clone(), record })))
            }
        }
    }
}

/// Returns the last position for which all pages are complete, and whether more records may follow. A truncated
/// page says nothing about later keys.
fn common_end(pages: &[(HostId, RecordPage)]) -> (Option<Position>, bool) {
    let pages = pages.iter().map(|(_, page)| page);
    match pages.clone().filter(|page| page.more).filter_map(RecordPage::last_position).min() {
        Some(end) => (Some(end), true),
        None => (pages.filter_map(RecordPage::last_position).max(), false),
    }
}

/// Merging bundles applies the range tombstones of each to the rows of the others.
fn bundle(prefix: &[u8], records: &[ScannedRecord]) -> RecordBytes {
    let mut bundle = BundleWriter::new(false);
    for ScannedRecord { key, record, .. } in records {
        bundle.push(&key.as_bytes()[prefix.len()..], record.as_slice());
    }
    RecordBytes::new(bundle.finish(None))
}

fn unbundle(token: Token, prefix: &[u8], bundle: &RecordBytes) -> Result<Vec<ScannedRecord>, Box<Failure>> {
    let members = RawBundle::parse(bundle.as_slice()).map_err(corrupt)?.members;
    let entries = members.into_iter().map(|(suffix, record)| {
        let key = Key::new([prefix, suffix].concat()).map_err(corrupt)?;
        Ok(ScannedRecord { token, key, record: RecordBytes::new(bundle.bytes().slice_ref(record)) })
    });
    entries.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merged_page_ends_with_the_first_truncated_one() {
        let at = |token| Some((Token(token), Key::new("k").unwrap()));
        let page = |token, more| (HostId::NONE, RecordPage { entries: Vec::new(), more, resume: at(token) });
        assert_eq!(common_end(&[page(4, true), page(2, true)]), (at(2), true));
        assert_eq!(common_end(&[page(1, false), page(5, true), page(9, false)]), (at(5), true));
        assert_eq!(common_end(&[page(7, false), page(3, false)]), (at(7), false));
        assert_eq!(common_end(&[(HostId::NONE, RecordPage::default())]), (None, false));
    }
}

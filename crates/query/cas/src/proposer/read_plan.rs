//! The reads of one round for a batch of operations, and the merge of the voters' results.

use bytes::Bytes;
use dunlin_peers::message::paxos::{PaxosReads, PaxosVote, ProposedOperation, ProposedWrite};
use dunlin_replication::read::read_repair::without_obsolete;
use dunlin_types::codec::DecodeError;
use dunlin_types::limits::{MUTATION_BYTES_MAX, MUTATION_CHANGES_MAX};
use dunlin_types::partition::key::ROW;
use dunlin_types::partition::{Cut, KeyRange, KeyRanges, Slice};
use dunlin_types::record::trim::expiry_as_deletion;
use dunlin_types::record::{Bundle, Receipt};
use dunlin_types::{Micros, Record, RecordBytes};
use std::collections::BTreeMap;
use std::ops::Bound;

/// Size of the statements and key ranges in a batch, in bytes, from which no operation is added.
const BATCH_BYTES_MAX: usize = 1 << 20;
/// Number of rows, live or not, among which a statement looks for the partition's first live row.
const FIRST_ROWS_MAX: u32 = 32;
/// Size of those rows in bytes, after which no further one is read.
const FIRST_ROWS_BYTES_MAX: u32 = 16 << 10;

/// The reads of a batch. All writes share one slice, and so do equal serial reads.
#[derive(Default)]
pub(super) struct ReadPlan {
    reads: PaxosReads,
    /// Rows that the writes need, in any order.
    written: Vec<KeyRange>,
    bytes: usize,
}

impl ReadPlan {
    /// Returns whether no operation can be added.
    pub fn is_full(&self) -> bool {
        self.bytes >= BATCH_BYTES_MAX || self.reads.rows.len() + 1 >= PaxosReads::SLICES_MAX
    }

    pub fn add(&mut self, operation: &ProposedOperation, is_clustered: bool) {
        let slice = match operation {
            ProposedOperation::Finish => return,
            ProposedOperation::Read(slice) => slice.clone(),
            ProposedOperation::Write(write) | ProposedOperation::ReportedWrite(write) => {
                self.reads.receipts.push(write.id);
                self.bytes += write.statement.len();
                if is_clustered {
                    self.reads.written |= !write.deleted.is_empty();
                    self.bytes +=
                        write.rows.iter().map(|range| range.start.len() + range.end.len()).sum::<usize>();
                    self.written.extend_from_slice(&write.rows);
                    if !write.any_row {
                        return;
                    }
                }
                is_clustered.then(first_rows)
            }
        };

        if !self.reads.rows.contains(&slice) {
            self.reads.rows.push(slice);
        }
    }

    /// Returns the request. The slice of the writes comes last.
    pub fn finish(mut self, is_clustered: bool) -> PaxosReads {
        if is_clustered && !self.reads.receipts.is_empty() {
            self.reads.rows.push(Some(Slice::new(union_of(&self.written))));
        }
        debug_assert!(
            self.reads.rows.len() <= PaxosReads::SLICES_MAX
                && self.reads.receipts.len() <= PaxosReads::RECEIPTS_MAX,
            "acceptors would reject the reads of this batch"
        );
        self.reads
    }
}

fn first_rows() -> Slice {
    Slice { rows: FIRST_ROWS_MAX, bytes: FIRST_ROWS_BYTES_MAX, ..Slice::new([KeyRange::rows()].into()) }
}

/// The merged responses of a quorum for a batch.
#[derive(Default)]
pub(super) struct QuorumReads {
    pub rows: MergedRows,
    /// The rows that some voter lacks. Read repair keeps what an operation has seen from vanishing again.
    pub repairs: MergedRows,
    pub receipts: Vec<Receipt>,
    /// Latest write time in the partition, if it was requested.
    pub written: Micros,
    /// The slices that were not read to their end.
    cuts: Vec<(Slice, Cut)>,
    /// Rows that the writes need and that were not read yet.
    unread: KeyRanges,
    /// Number of further pages that were read for the writes, and their size in bytes.
    pages: usize,
    bytes: usize,
}

impl QuorumReads {
    /// Merges votes that each have a result for every slice of `reads`. `purgeable_before` returns the purge horizon,
    /// which is needed only if they differ.
    pub fn new(
        reads: PaxosReads,
        votes: Vec<PaxosVote>,
        purgeable_before: impl Fn() -> Micros,
    ) -> Result<QuorumReads, DecodeError> {
        debug_assert!(
            votes.iter().all(|vote| vote.rows.len() == reads.rows.len()),
            "a round counts only complete votes"
        );

        let mut all = QuorumReads::default();
        let of_writes = reads.rows.len().checked_sub(1).filter(|_| !reads.receipts.is_empty());
        for (index, slice) in reads.rows.into_iter().enumerate() {
            let Some((slice, cut)) = slice.zip(all.merge_slice(index, &votes, &purgeable_before)?) else {
                continue;
            };
            if Some(index) == of_writes {
                all.unread = cut.remaining(&slice.ranges);
            } else {
                all.cuts.push((slice, cut));
            }
        }

        for vote in votes {
            all.written = all.written.max(vote.written);
            all.receipts.extend(vote.receipts);
        }
        Ok(all)
    }

    fn merge_slice(
        &mut self,
        index: usize,
        votes: &[PaxosVote],
        purgeable_before: impl Fn() -> Micros,
    ) -> Result<Option<Cut>, DecodeError> {
        let records = || votes.iter().map(|vote| vote.rows[index].as_ref());
        let Some(first) = records().flatten().next() else { return Ok(None) };
        let mut merged = first.clone();
        records().flatten().filter(|other| *other != first).try_for_each(|other| merged.join(other))?;

        if records().any(|own| own != Some(&merged))
            && let Some(needed) = without_obsolete(&merged, records().flatten(), purgeable_before())
        {
            records().try_for_each(|own| self.repairs.merge_encoded(needed.missing_from(own).as_ref()))?;
        }

        let record = merged.decode()?;
        let cut = if let Record::Bundle(bundle) = &record { bundle.cut().cloned() } else { None };
        self.rows.merge(record);
        Ok(cut)
    }

    /// Returns the read that continues the slice of the writes, unless that is complete or exceeds what one
    /// write may change.
    pub fn next_page(&self) -> Option<PaxosReads> {
        let fits =
            self.pages * (Slice::ROWS_MAX as usize) < MUTATION_CHANGES_MAX && self.bytes < MUTATION_BYTES_MAX;
        let slice = (fits && !self.unread.is_empty()).then(|| Slice::new(self.unread.clone()))?;
        Some(PaxosReads { rows: [Some(slice)].into(), ..PaxosReads::default() })
    }

    pub fn add_page(
        &mut self,
        votes: &[PaxosVote],
        purgeable_before: impl Fn() -> Micros,
    ) -> Result<(), DecodeError> {
        self.pages += 1;
        self.bytes += votes.iter().flat_map(|vote| &vote.rows[0]).map(RecordBytes::length).max().unwrap_or(0);
        let cut = self.merge_slice(0, votes, purgeable_before)?;
        self.unread = cut.map(|cut| cut.remaining(&self.unread)).unwrap_or_default();
        Ok(())
    }

    /// Returns whether all rows that a write needs were read.
    pub fn covers(&self, write: &ProposedWrite) -> bool {
        self.unread.first().is_none_or(|unread| write.rows.iter().all(|range| range.end <= unread.start))
    }

    /// Returns the state on which a write is evaluated.
    pub fn for_write(&self, write: &ProposedWrite) -> Option<Record> {
        let first = write.any_row.then(|| match self.cut_of(&first_rows()) {
            Some(Cut::Before(end)) => KeyRange { end, ..KeyRange::rows() },
            _ => KeyRange::rows(),
        });
        self.rows.select(&union_of(write.rows.iter().chain(&first)), None)
    }

    /// Returns the result of a serial read.
    pub fn for_read(&self, slice: Option<&Slice>) -> Option<Record> {
        self.rows.select(slice.map_or(&[], |slice| &slice.ranges), slice.and_then(|slice| self.cut_of(slice)))
    }

    fn cut_of(&self, slice: &Slice) -> Option<Cut> {
        self.cuts.iter().find(|(other, _)| other == slice).map(|(_, cut)| cut.clone())
    }
}

/// A merge of records of one partition in a proposer's memory. Unlike in a bundle, the cost of adding or selecting a
/// row hardly depends on the others.
#[derive(Default)]
pub(super) struct MergedRows {
    /// The row of a table without clustering columns.
    only: Option<Record>,
    /// The records of any other table, by key suffix.
    members: BTreeMap<Bytes, Record>,
}

impl MergedRows {
    pub fn is_empty(&self) -> bool {
        self.only.is_none() && self.members.is_empty()
    }

    /// Merges a bundle, or the row of a table without clustering columns.
    pub fn merge(&mut self, record: Record) {
        match (record, &mut self.only) {
            (Record::Bundle(bundle), _) => {
                for (suffix, record) in bundle.into_members() {
                    self.members.entry(suffix).and_modify(|old| old.merge(&record)).or_insert(record);
                }
            }
            (record, Some(old)) => old.merge(&record),
            (record, None) => self.only = Some(record),
        }
    }

    pub fn merge_encoded(&mut self, record: Option<&RecordBytes>) -> Result<(), DecodeError> {
        record.map_or(Ok(()), |record| record.decode().map(|record| self.merge(record)))
    }

    /// Returns what a replica with these records would return for a slice of `ranges` that ends at `cut`.
    pub fn select(&self, ranges: &[KeyRange], cut: Option<Cut>) -> Option<Record> {
        let between =
            |start, end| self.members.range::<[u8], _>((Bound::Included(start), Bound::Excluded(end)));
        let rows = ranges.iter().flat_map(|range| between(&range.start[..], &range.end[..]));
        let members = between(&[], &[ROW]).chain(rows).filter_map(|(suffix, record)| match record {
            Record::RangeTombstones(all) => {
                let clipped = Some(all.clipped(ranges)).filter(|clipped| !clipped.is_empty())?;
                Some((suffix.clone(), Record::RangeTombstones(clipped)))
            }
            row => Some((suffix.clone(), row.clone())),
        });
        self.only.clone().or_else(|| bundle_of(members.collect(), cut))
    }

    /// Returns the tombstones of the cells that have expired at `now`.
    pub fn expired(&self, now: Micros) -> MergedRows {
        let of = |record| expiry_as_deletion(record, now);
        let members = self.members.iter().filter_map(|(suffix, record)| Some((suffix.clone(), of(record)?)));
        MergedRows { only: self.only.as_ref().and_then(of), members: members.collect() }
    }

    /// Merges all records into `changes`.
    pub fn add_to(mut self, changes: &mut Option<RecordBytes>) -> Result<(), DecodeError> {
        if !self.is_empty() {
            self.merge_encoded(changes.as_ref())?;
            let all = self.only.or_else(|| bundle_of(self.members.into_iter().collect(), None));
            *changes = all.as_ref().map(RecordBytes::from_record);
        }
        Ok(())
    }
}

fn bundle_of(members: Vec<(Bytes, Record)>, cut: Option<Cut>) -> Option<Record> {
    (!members.is_empty() || cut.is_some()).then(|| Record::Bundle(Bundle::new(members, cut)))
}

/// Returns the rows in any of `ranges`, without the static row, as the ranges of a slice.
fn union_of<'a>(ranges: impl IntoIterator<Item = &'a KeyRange>) -> KeyRanges {
    let mut all: KeyRanges =
        ranges.into_iter().filter_map(|range| range.intersection(&KeyRange::rows())).collect();
    all.sort_unstable();

    all.dedup_by(|next, kept| {
        let overlaps = next.start < kept.end;
        if overlaps && next.end > kept.end {
            kept.end = next.end.clone();
        }
        overlaps
    });
    debug_assert!(
        all.is_sorted_by(|first, next| first.end <= next.start),
        "the ranges of a slice are disjoint"
    );
    all
}

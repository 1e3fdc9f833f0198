//! A replica's side of one step of a scan: the end of each part, its digest, and the records that it returns.
//!
//! The end and the digest depend only on the records and the limits, never on the filter. Replicas with equal
//! digests therefore hold the same rows, and what one of them has filtered is what filtering their merge gives.

use bytes::Bytes;
use dunlin_peers::message::scan::{
    ScanBatch, ScanPart, ScanPartReply, ScanStepReply, ScanStepRequest, last_row,
};
use dunlin_peers::store::StoreError;
use dunlin_types::partition::key::STATICS;
use dunlin_types::partition::{KeyRanges, Slice};
use dunlin_types::record::RawBundle;
use dunlin_types::{Key, Record, RecordBytes, ScannedRecord, Token};
use std::ops::ControlFlow;
use xxhash_rust::xxh3::{xxh3_64, xxh3_128_with_seed};

/// A filter's decision about one record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RowVerdict {
    /// The record cannot contribute to the result.
    Skip,
    /// The record is a matching row, of which only the number is needed.
    Count,
    /// The coordinator must see the record.
    Return,
    /// The record is a static row that is needed only if a row of its partition is returned.
    ReturnWithRows,
}

/// The response to a step so far, and the work that it has taken.
#[derive(Default)]
pub struct StepProgress {
    pub reply: ScanStepReply,
    examined: u32,
    examined_bytes: usize,
    hidden: u32,
    returned_bytes: usize,
    /// Whether a part has ended at its limits. The coordinator has no use for later ones.
    is_cut: bool,
}

impl StepProgress {
    /// Returns whether no further part of `request` is begun.
    pub fn is_full(&self, request: &ScanStepRequest) -> bool {
        self.is_cut
            || self.examined >= request.records
            || self.hidden >= ScanStepRequest::RECORDS_MAX
            || self.examined_bytes as u64 > ScanStepRequest::total_bytes(request.records, request.bytes)
            || self.returned_bytes > request.bytes as usize
    }
}

/// Builds the response for one part from the records that a store reads. Does not allocate for each record.
pub struct PartBuilder<'a, F> {
    request: &'a ScanStepRequest,
    part: ScanPart,
    filter: F,
    /// Sum of the hashes of the records. Their keys determine their order.
    digest: u128,
    /// The result without its entries and last position.
    batch: ScanBatch,
    examined_bytes: usize,
    /// Number of range tombstones, and of rows that they cover.
    hidden: u32,
    last: (Token, Vec<u8>),
    /// Keys and records to return.
    buffer: Vec<u8>,
    /// Token of each of them, and where its key and its record end in `buffer`.
    ends: Vec<(Token, usize, usize)>,
    /// Whether the last of them is a static row that no row has needed yet.
    has_unused_statics: bool,
}

impl<'a, F: FnMut(&[u8], &[u8]) -> RowVerdict> PartBuilder<'a, F> {
    /// Starts a part. `filter` is called with the key and record of each static row and row, in order.
    pub fn new(request: &'a ScanStepRequest, part: ScanPart, filter: F) -> PartBuilder<'a, F> {
        PartBuilder {
            request,
            part,
            filter,
            digest: 0,
            batch: ScanBatch::default(),
            examined_bytes: 0,
            hidden: 0,
            last: (Token(0), Vec::new()),
            buffer: Vec::new(),
            ends: Vec::new(),
            has_unused_statics: false,
        }
    }

    /// Adds the next record, or `None` for a row that a range tombstone covers. Breaks if the part is full.
    #[inline]
    pub fn add(&mut self, token: Token, key: &[u8], record: Option<&[u8]>) -> ControlFlow<()> {
        // Range tombstones are not compared: if replicas show the same rows, none covers a row of another.
        let record = record.filter(|record| !Record::is_range_tombstones(record));
        self.examined_bytes += record.map_or(0, |record| key.len() + record.len());

        // Ending a little early, between two partitions, saves the step that would read the rest of one.
        let begins_partition = token != self.last.0;
        let limit = |max: u32| if begins_partition { max - max / 8 } else { max };
        self.batch.more = self.batch.examined >= limit(self.part.records)
            || self.batch.examined > 0 && self.examined_bytes > limit(self.request.bytes) as usize
            || self.hidden >= ScanStepRequest::RECORDS_MAX;
        if self.batch.more {
            self.batch.ends_partition = begins_partition;
            return ControlFlow::Break(());
        }

        self.last.0 = token;
        key.clone_into(&mut self.last.1);
        match record {
            Some(record) => {
                self.batch.examined += 1;
                self.hash_and_filter(token, key, record);
            }
            None => self.hidden += 1,
        }
        ControlFlow::Continue(())
    }

    /// Adds the static row and the rows of one partition, which `read` returns in slices.
    ///
    /// # Errors
    ///
    /// Fails if `read` does, or returns a malformed bundle.
    pub fn add_partition(
        &mut self,
        (token, prefix): (Token, &Key),
        ranges: &KeyRanges,
        reversed: bool,
        mut read: impl FnMut(&Slice) -> Result<Option<Bytes>, StoreError>,
    ) -> Result<(), StoreError> {
        let mut slice = Slice { reversed, ..Slice::new(ranges.clone()) };
        let prefix = prefix.as_bytes();
        let mut key = [prefix, &[STATICS]].concat();
        for number in 0..self.part.records.div_ceil(Slice::ROWS_MAX) {
            slice.rows = (self.part.records - self.batch.examined).min(Slice::ROWS_MAX);
            let Some(bytes) = read(&slice)? else { return Ok(()) };
            let bundle = RawBundle::parse(&bytes)?;
            if let Some(statics) = bundle.get(&[STATICS]).filter(|_| number == 0) {
                self.hash_and_filter(token, &key, statics);
            }

            let mut rows = bundle.rows().iter();
            while let Some((suffix, record)) = if reversed { rows.next_back() } else { rows.next() } {
                key.truncate(prefix.len());
                key.extend_from_slice(suffix);
                if self.add(token, &key, Some(record)).is_break() {
                    return Ok(());
                }
            }

            let Some(cut) = &bundle.cut else { return Ok(()) };
            self.last = (token, [prefix, last_row(cut)].concat());
            slice.ranges = cut.remaining(ranges);
        }

        self.batch.more = true;
        Ok(())
    }

    fn hash_and_filter(&mut self, token: Token, key: &[u8], record: &[u8]) {
        self.hash(key, record);
        let verdict = (self.filter)(key, record);
        match verdict {
            _ if !self.part.with_data => {}
            RowVerdict::Skip => {}
            RowVerdict::Count => self.batch.counted += 1,
            RowVerdict::Return | RowVerdict::ReturnWithRows => {
                self.drop_unused_statics(Some(token));
                self.buffer.extend_from_slice(key);
                self.buffer.extend_from_slice(record);
                self.ends.push((token, self.buffer.len() - record.len(), self.buffer.len()));
                self.has_unused_statics = verdict == RowVerdict::ReturnWithRows;
            }
        }
    }

    /// Removes a static row that was not needed, unless the record to be returned `next` has its token.
    fn drop_unused_statics(&mut self, next: Option<Token>) {
        if self.has_unused_statics && self.ends.pop_if(|(token, ..)| Some(*token) != next).is_some() {
            self.buffer.truncate(self.ends.last().map_or(0, |(.., end)| *end));
        }
    }

    fn hash(&mut self, key: &[u8], record: &[u8]) {
        if self.request.is_compared {
            self.digest = self.digest.wrapping_add(xxh3_128_with_seed(record, xxh3_64(key)));
        }
    }

    /// Adds the part to the response of its step, unless it has nothing to compare or return.
    ///
    /// # Errors
    ///
    /// Fails if a key that was added has an invalid length.
    pub fn finish(mut self, step: &mut StepProgress) -> Result<(), StoreError> {
        let last = Bytes::from(std::mem::take(&mut self.last.1));
        if self.batch.more {
            self.hash(&last, &[self.batch.ends_partition.into()]);
        }
        self.drop_unused_statics(None);
        step.examined += self.batch.examined;
        step.examined_bytes += self.examined_bytes;
        step.hidden += self.hidden;
        step.returned_bytes += self.buffer.len();
        step.is_cut = self.batch.more;
        // The static row of a partition that is read on its own does not count as examined.
        if self.batch.examined > 0 || self.batch.more || self.digest != 0 || !self.ends.is_empty() {
            let first = self.part.range.first;
            let digest = self.digest.to_le_bytes();
            let batch = if self.part.with_data { Some(self.into_batch(last)?) } else { None };
            step.reply.parts.push(ScanPartReply { first, digest, batch });
        }
        Ok(())
    }

    fn into_batch(self, last: Bytes) -> Result<ScanBatch, StoreError> {
        let buffer = Bytes::from(self.buffer);
        let mut start = 0;
        let mut batch = self.batch;
        batch.entries.reserve_exact(self.ends.len());
        for (token, middle, end) in self.ends {
            let key = stored_key(buffer.slice(start..middle))?;
            let record = RecordBytes::new(buffer.slice(middle..end));
            batch.entries.push(ScannedRecord { token, key, record });
            start = end;
        }
        if !last.is_empty() {
            batch.last = Some((self.last.0, stored_key(last)?));
        }
        Ok(batch)
    }
}

pub(crate) fn stored_key(key: Bytes) -> Result<Key, StoreError> {
    Key::new(key).map_err(|error| StoreError::Corrupt(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use RowVerdict::{Count, Return, ReturnWithRows, Skip};
    use dunlin_peers::message::scan::ScanSource;
    use dunlin_types::{TableId, TokenRange};

    fn request(with_data: bool) -> ScanStepRequest {
        ScanStepRequest {
            table: TableId(1),
            source: ScanSource::Tokens { range: TokenRange::ALL, after: None },
            parts: vec![ScanPart { range: TokenRange::ALL, records: 6, with_data }],
            records: 6,
            bytes: 40,
            filter: None,
            is_compared: true,
        }
    }

    /// Reads a part of up to 6 records and 40 bytes. A key's first byte is its token; an empty record is covered.
    fn add_part(
        progress: &mut StepProgress,
        request: &ScanStepRequest,
        records: &[(&str, &str)],
        verdicts: &[RowVerdict],
    ) {
        let mut verdicts = verdicts.iter().copied();
        let mut builder =
            PartBuilder::new(request, request.parts[0], |_, _| verdicts.next().unwrap_or(Return));
        let _ = records.iter().try_for_each(|(key, record)| {
            let (key, record) = (key.as_bytes(), Some(record.as_bytes()).filter(|record| !record.is_empty()));
            builder.add(Token(key[0].into()), key, record)
        });
        builder.finish(progress).unwrap();
    }

    fn step(records: &[(&str, &str)], with_data: bool, verdicts: &[RowVerdict]) -> ScanPartReply {
        let mut progress = StepProgress::default();
        add_part(&mut progress, &request(with_data), records, verdicts);
        progress.reply.parts.pop().unwrap()
    }

    fn digest(records: &[(&str, &str)]) -> [u8; 16] {
        step(records, false, &[]).digest
    }

    #[test]
    fn filter_changes_neither_the_digest_nor_the_end() {
        let records = ["a0", "a1", "b0", "b1", "b2", "c0", "c1"].map(|key| (key, "v"));
        let verdicts = [ReturnWithRows, Skip, ReturnWithRows, Return, Count, ReturnWithRows];
        let reply = step(&records, true, &verdicts);
        assert_eq!(reply.digest, digest(&records));
        let batch = reply.batch.unwrap();
        assert!(batch.entries.iter().map(|entry| entry.key.as_bytes()).eq([b"b0", b"b1"]));
        assert_eq!((batch.examined, batch.counted, batch.more), (6, 1, true));
        assert_eq!(batch.last.unwrap().1.as_bytes(), b"c0");
    }

    #[test]
    fn digest_covers_every_visible_record_and_the_end() {
        let long = "v".repeat(5000);
        assert_eq!(digest(&[("a", ""), ("b", "v"), ("c", "")]), digest(&[("b", "v")]));
        assert_ne!(digest(&[("a", "bc")]), digest(&[("ab", "c")]));
        assert_ne!(digest(&[("a", &long)]), digest(&[("b", &long)]));
        assert_ne!(digest(&[("a", "v"), ("b", &long)]), digest(&[("a", "v")]));
    }

    #[test]
    fn nearly_full_step_ends_between_partitions() {
        let long = "v".repeat(32);
        let end = |records: &[(&str, &str)]| {
            let batch = step(records, true, &[]).batch.unwrap();
            (batch.examined, batch.ends_partition)
        };
        assert_eq!(end(&[("a0", &long), ("b0", "v"), ("b1", &long)]), (1, true));
        assert_eq!(end(&[("a0", &long), ("a1", "v"), ("a2", &long)]), (2, false));
        // A replica that has one more row of the partition must not agree.
        assert_ne!(digest(&[("a0", &long), ("a1", &long)]), digest(&[("a0", &long), ("b0", &long)]));
    }

    #[test]
    fn step_lists_only_parts_with_records_and_is_full_after_enough() {
        let (request, mut progress) = (request(true), StepProgress::default());
        let mut add = |records: &[(&str, &str)]| {
            add_part(&mut progress, &request, records, &[]);
            (progress.reply.parts.len(), progress.is_full(&request))
        };
        assert_eq!([add(&[]), add(&[("a", "")])], [(0, false); 2]);
        let three = [("a", "v"), ("b", "v"), ("c", "v")];
        assert_eq!([add(&three), add(&three)], [(1, false), (2, true)]);
    }

    #[test]
    fn step_ends_among_many_covered_rows() {
        let batch = step(&vec![("a", ""); 10_000], true, &[]).batch.unwrap();
        assert!(batch.more && batch.last.is_some() && batch.entries.is_empty());
    }
}

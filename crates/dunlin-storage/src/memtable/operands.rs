//! A row whose writes are kept as merge operands, as in RocksDB, so that adding an element to a collection does not
//! rewrite the collection.
//!
//! The operands are merged once their size is a fixed multiple of the row's, which makes the bytes copied per
//! write constant on average. A read merges them too, and keeps the result for later reads and writes.

use bytes::Bytes;
use dunlin_types::codec::{ByteReader, put_bytes};
use dunlin_types::record::LwwRecord;
use dunlin_types::record::raw::{RecordView, latest_value};
use dunlin_types::{Hlc, Record};
use std::ops::RangeInclusive;
use std::sync::OnceLock;

/// Size of the operands, as a multiple of the row's, at which a write merges them. An operand with one small
/// element is about four times as large as that element within the row.
const OPERANDS_TO_BASE_MAX: usize = 2;

pub(super) struct OperandRow {
    base: Bytes,
    /// Encoded records, each preceded by its length.
    operands: Vec<u8>,
    /// Result of merging the base and all operands, if a read has needed it.
    merged: OnceLock<Bytes>,
    /// Range that contains all write times.
    pub(super) written: RangeInclusive<Hlc>,
    /// Most memory that the row has needed so far, including `merged`, in bytes.
    pub(super) peak_bytes: usize,
}

impl OperandRow {
    pub(super) fn new(base: &[u8], view: &RecordView) -> OperandRow {
        let base = Bytes::copy_from_slice(base);
        let written = view.written_min..=view.written_max;
        OperandRow { base, operands: Vec::new(), merged: OnceLock::new(), written, peak_bytes: 0 }
    }

    /// Adds a record, of which `view` was parsed.
    pub(super) fn push(&mut self, record: &[u8], view: &RecordView) {
        if let Some(merged) = self.merged.take() {
            (self.base, self.operands) = (merged, Vec::new());
        }
        put_bytes(&mut self.operands, record);
        if self.operands.len() >= self.base.len() * OPERANDS_TO_BASE_MAX {
            (self.base, self.operands) = (self.merge(), Vec::new());
        }
        self.written =
            view.written_min.min(*self.written.start())..=view.written_max.max(*self.written.end());
        let bytes =
            size_of::<OperandRow>() + self.base.len() + self.operands.capacity() + self.unmerged_bytes();
        self.peak_bytes = self.peak_bytes.max(bytes);
    }

    /// Returns the size of the base and the operands.
    pub(super) fn unmerged_bytes(&self) -> usize {
        self.base.len() + self.operands.len()
    }

    /// Returns the merged record in canonical encoding.
    pub(super) fn record(&self) -> &[u8] {
        if self.operands.is_empty() { &self.base } else { self.merged.get_or_init(|| self.merge()) }
    }

    fn operands(&self) -> impl Iterator<Item = &[u8]> {
        let mut reader = ByteReader::from_slice(&self.operands);
        std::iter::from_fn(move || reader.slice("operand").ok())
    }

    fn merge(&self) -> Bytes {
        let records = || std::iter::once(&self.base[..]).chain(self.operands());
        let rows = LwwRecord::merge_all(records().filter_map(|record| latest_value(record).ok()?))
            .ok()
            .map(Record::Latest);
        // Records of another kind, and all records if a row is corrupt, are merged in pairs.
        let is_corrupt = rows.is_none();
        let others = records().filter(|record| is_corrupt || record.first() != Some(&Record::LATEST));
        let merged = others.flat_map(Record::decode_slice).chain(rows).reduce(|mut all, next| {
            all.merge(&next);
            all
        });
        merged.map_or_else(|| self.base.clone(), |merged| merged.to_bytes())
    }
}

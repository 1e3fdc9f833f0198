//! A large record of a memtable. It lies outside the arena, in a buffer that the write's message and the readers share.
//!
//! A small write to it is kept as a merge operand, as in RocksDB, so that adding an element to a collection, or a sibling
//! beside others, does not rewrite the record. The operands are merged once their size is a fixed multiple of the
//! record's, which makes the bytes copied per write constant on average. A read merges them too, and keeps the result for
//! later reads and writes.
//!
//! The coordinating replica reads a key's siblings for each of its writes. Their operands are therefore merged at once, in
//! decoded form, which copies no value.

use bytes::Bytes;
use dunlin_types::codec::{ByteReader, DecodeError, put_bytes, share_or_copy};
use dunlin_types::record::raw::{JoinResult, RecordView, latest_value};
use dunlin_types::record::{CheckedEntry, LwwRecord};
use dunlin_types::{Hlc, Record};
use std::ops::RangeInclusive;
use std::sync::OnceLock;

/// Size in bytes from which a record is large.
pub(crate) const LARGE_FROM_BYTES: usize = 16 << 10;
/// Size of a row in bytes from which writes of elements are kept as operands.
const ELEMENT_OPERANDS_FROM_BYTES: usize = 192;
/// Size of a row's operands, as a multiple of its own, at which a write merges them. An operand with one small
/// element is about four times as large as that element within the row.
const OPERANDS_TO_BASE_MAX: usize = 2;

/// Returns whether `record` should become an operand of `stored`, rather than be merged into it now.
#[inline]
pub(super) fn is_operand(stored: &[u8], record: &CheckedEntry<'_>) -> bool {
    // A record of similar size costs no more to merge than to write.
    stored.len() >= ELEMENT_OPERANDS_FROM_BYTES.max(2 * record.bytes.len())
        && match stored[0] {
            Record::LATEST => {
                record.view.has_elements || RecordView::parse(stored).is_ok_and(|view| view.has_elements)
            }
            Record::SIBLINGS => stored.len() >= LARGE_FROM_BYTES,
            _ => false,
        }
}

/// The writes that a record's base lacks.
enum Operands {
    /// Encoded records, each preceded by its length.
    Encoded(Vec<u8>),
    /// Merge of a base of siblings with writes of `bytes` in all. Its values refer to their buffers.
    Decoded { merged: Box<Record>, bytes: usize },
}

impl Operands {
    const NONE: Operands = Operands::Encoded(Vec::new());

    fn bytes(&self) -> usize {
        match self {
            Operands::Encoded(records) => records.len(),
            Operands::Decoded { bytes, .. } => *bytes,
        }
    }
}

/// A record that is large or has operands.
pub(crate) struct LargeRecord {
    base: Bytes,
    operands: Operands,
    /// Result of merging the base and all operands, if a read has needed it.
    merged: OnceLock<Bytes>,
    /// Range that contains all write times.
    pub(super) written: RangeInclusive<Hlc>,
    /// Most memory that the record has needed so far, including `merged`, in bytes.
    pub(super) peak_bytes: usize,
}

impl LargeRecord {
    /// Creates the record with the encoding `base`, of which `view` was parsed.
    pub(super) fn new(base: Bytes, view: &RecordView) -> LargeRecord {
        LargeRecord {
            peak_bytes: size_of::<LargeRecord>() + base.len(),
            base,
            operands: Operands::NONE,
            merged: OnceLock::new(),
            written: view.written_min..=view.written_max,
        }
    }

    /// Merges a record, and returns whether that may have changed this one. Fails if the stored record is corrupt.
    pub(super) fn merge(&mut self, record: &CheckedEntry<'_>) -> Result<bool, DecodeError> {
        if let Some(merged) = self.merged.take() {
            self.replace(merged);
        }

        if self.has_operands() || is_operand(&self.base, record) {
            self.push_operand(record)?;
        } else {
            let mut joined = Vec::new();
            match record.join_into(&self.base, &mut joined)? {
                JoinResult::Second if record.bytes != self.base => self.base = record.to_shared(),
                JoinResult::New if joined != self.base => self.base = joined.into_boxed_slice().into(),
                _ => return Ok(false),
            }
        }

        let RecordView { written_min, written_max, .. } = record.view;
        self.written = written_min.min(*self.written.start())..=written_max.max(*self.written.end());
        let for_operands = match &self.operands {
            Operands::Encoded(records) if records.is_empty() => 0,
            Operands::Encoded(records) => records.capacity() + self.unmerged_bytes(),
            // The merge counts twice, because a read may encode it.
            Operands::Decoded { merged, bytes } => bytes + 2 * merged.approximate_size(),
        };
        self.peak_bytes = self.peak_bytes.max(size_of::<LargeRecord>() + self.base.len() + for_operands);
        Ok(true)
    }

    fn push_operand(&mut self, record: &CheckedEntry<'_>) -> Result<(), DecodeError> {
        if self.kind() == Some(Record::SIBLINGS) && !self.has_operands() {
            self.operands = Operands::Decoded { merged: Box::new(Record::decode(&self.base)?), bytes: 0 };
        }
        let bytes_max = match &mut self.operands {
            Operands::Encoded(records) => {
                put_bytes(records, record.bytes);
                self.base.len() * OPERANDS_TO_BASE_MAX
            }
            Operands::Decoded { merged, bytes } => {
                merged.merge(&Record::decode(&record.to_shared())?);
                *bytes += record.bytes.len();
                // A sibling is hardly larger as an operand than within the record.
                self.base.len()
            }
        };
        if self.operands.bytes() >= bytes_max {
            self.replace(self.merge_operands());
        }
        Ok(())
    }

    fn replace(&mut self, merged: Bytes) {
        (self.base, self.operands) = (merged, Operands::NONE);
    }

    /// Returns whether a read may have to merge operands.
    pub(super) fn has_operands(&self) -> bool {
        self.operands.bytes() > 0
    }

    /// Returns the kind byte, without merging operands.
    pub(super) fn kind(&self) -> Option<u8> {
        self.base.first().copied()
    }

    /// Returns the size of the base and the operands.
    pub(super) fn unmerged_bytes(&self) -> usize {
        self.base.len() + self.operands.bytes()
    }

    /// Returns the merged record if it is at hand in decoded form.
    pub(crate) fn decoded(&self) -> Option<&Record> {
        if let Operands::Decoded { merged, .. } = &self.operands { Some(merged) } else { None }
    }

    /// Returns the merged record in canonical encoding.
    pub(crate) fn bytes(&self) -> &Bytes {
        if self.has_operands() { self.merged.get_or_init(|| self.merge_operands()) } else { &self.base }
    }

    fn merge_operands(&self) -> Bytes {
        let operands = match &self.operands {
            Operands::Encoded(records) => records,
            Operands::Decoded { merged, .. } => return merged.to_bytes(),
        };
        let records = || {
            let mut reader = ByteReader::from_slice(operands);
            std::iter::once(&self.base[..]).chain(std::iter::from_fn(move || reader.slice("operand").ok()))
        };
        let rows = LwwRecord::merge_all(records().filter_map(|record| latest_value(record).ok()?))
            .ok()
            .map(Record::Latest);

        // Records of another kind, and all records if a row is corrupt, are merged in pairs.
        let is_corrupt = rows.is_none();
        let others = records().filter(|record| is_corrupt || record.first() != Some(&Record::LATEST));
        let decoded = others.flat_map(|record| Record::decode(&share_or_copy(record, &self.base)));
        let merged = decoded.chain(rows).reduce(|mut all, next| {
            all.merge(&next);
            all
        });
        merged.map_or_else(|| self.base.clone(), |merged| merged.to_bytes())
    }
}

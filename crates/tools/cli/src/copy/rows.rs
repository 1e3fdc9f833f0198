//! Turns records into the writes of a COPY FROM, and groups those of siblings.

use super::cells::RecordCells;
use super::mapping::Mapping;
use super::values::{CellLiteral, ParsedRecord, RecordValues};
use super::writes::{RecordStatement, StatementWriter};
use anyhow::{bail, ensure};
use bytes::Bytes;
use dunlin_cql::value::ordered::encode_ordered;
use dunlin_types::ConflictMode;
use dunlin_types::display::listed;
use dunlin_types::limits::{self, SIBLINGS_MAX};
use std::hash::{BuildHasher, RandomState};
use tokio::sync::OwnedSemaphorePermit;
use uuid::Uuid;

/// A row of a COPY FROM that is waiting to be written to the table.
pub struct PendingRow {
    /// Line number on which the row starts in the file.
    pub line: u64,
    /// Number of records that the write completes: 1, or 0 for static values that accompany a row.
    pub records: u64,
    /// Hash of the row's key.
    pub key_hash: u64,
    /// The statements that write the row.
    pub write: ImportedRow,
    /// The row's bytes from the file; empty unless a rejects file is written.
    pub raw: Bytes,
    /// An earlier row of the same key that this row replaced before it was sent; it is sent if this row is
    /// rejected.
    pub replaced: Option<Box<PendingRow>>,
    /// Whether the row was sent at least once, and so may already be applied.
    pub was_sent: bool,
    /// Whether the row must be sent in its own statement, for example because its batch failed.
    pub skip_batching: bool,
    /// The row's share of the memory budget; `None` until it is granted.
    pub memory: Option<OwnedSemaphorePermit>,
}

/// The statements that write one COPY row.
pub enum ImportedRow {
    /// A single statement.
    Single(String),
    /// Several concurrent values of one key.
    Siblings(SiblingWrites),
}

/// Writes that create concurrent values of one key: each supersedes the key's previous values, but none of
/// the other writes.
pub struct SiblingWrites {
    /// SELECT statement that reads the key's current causal context.
    pub read: String,
    /// The key's causal context before the first write; `None` until it is read.
    pub context: Option<String>,
    /// One write per sibling, in file order.
    pub writes: Vec<ImportedSibling>,
    /// Number of writes acknowledged so far.
    pub done: usize,
}

/// The write of one sibling value.
pub struct ImportedSibling {
    /// Line number on which the sibling's record starts in the file.
    pub line: u64,
    /// See [`PendingRow::records`].
    pub records: u64,
    /// The statement, to which the causal context is added once it is known.
    pub statement: RecordStatement,
    /// The record's bytes from the file; see [`PendingRow::raw`].
    pub raw: Bytes,
}

impl PendingRow {
    fn new(line: u64, key: u64, write: ImportedRow, raw: Bytes) -> PendingRow {
        PendingRow {
            line,
            records: 1,
            key_hash: key,
            write,
            raw,
            replaced: None,
            was_sent: false,
            skip_batching: false,
            memory: None,
        }
    }

    /// Returns the approximate memory used by the row, in bytes.
    pub fn bytes(&self) -> usize {
        match &self.write {
            ImportedRow::Single(statement) => self.raw.len() + statement.len(),
            ImportedRow::Siblings(siblings) => {
                siblings.writes.iter().map(|sibling| sibling.statement.bytes() + sibling.raw.len()).sum()
            }
        }
    }
}

/// Converts records to rows, grouping consecutive siblings.
///
/// Static values are written by a statement of their own, keyed by the partition, and only when they differ
/// from those of the previous record. The rows of a wide partition can therefore be written concurrently.
pub struct RowBuilder {
    mapping: Mapping,
    writer: StatementWriter,
    keeps_raw: bool,
    /// The request id of an increment is this number plus its line, so that a resumed load has the same ids.
    pub first_increment: u128,
    hasher: RandomState,
    /// The most recent row, and the most recent static values.
    open: [SiblingGroup; 2],
}

/// The distinct values that consecutive records give to one key, with one context.
#[derive(Default)]
struct SiblingGroup {
    values: Vec<RecordValues>,
    /// Their writes, which are held back while more siblings may follow.
    writes: Vec<ImportedSibling>,
}

/// The relation of a record's values to a [`SiblingGroup`].
#[derive(Clone, Copy, PartialEq)]
enum GroupFit {
    /// The group has them. With siblings of both a row and static values, a file has every pair of them.
    Repeated,
    Sibling,
    Other,
}

impl SiblingGroup {
    /// Fails if the values are one sibling too many.
    fn fit(&self, record: &RecordValues) -> anyhow::Result<GroupFit> {
        let is_same = |first: &RecordValues| (&first.context, &first.key) == (&record.context, &record.key);
        if record.context.is_empty() || !self.values.first().is_some_and(is_same) {
            return Ok(GroupFit::Other);
        }
        if self.values.iter().any(|other| other.values == record.values) {
            return Ok(GroupFit::Repeated);
        }
        let bytes: usize = self.values.iter().chain([record]).map(RecordValues::bytes).sum();
        ensure!(
            self.values.len() < SIBLINGS_MAX && bytes <= limits::VALUE_BYTES_MAX,
            "too many siblings: COPY allows at most {SIBLINGS_MAX} per key, totalling at most {} MiB",
            limits::VALUE_BYTES_MAX >> 20
        );
        Ok(GroupFit::Sibling)
    }
}

/// The effect of a valid record.
pub struct AcceptedRecord {
    /// The number of writes that it has added; 0 if it only repeats values.
    pub writes: usize,
    /// The writes that are ready, of a row and of static values. Those with a context belong to earlier records,
    /// because siblings of this one may follow.
    pub ready: [Option<PendingRow>; 2],
}

impl RowBuilder {
    /// Creates a row builder; `keeps_raw` retains each record's bytes for the rejects file.
    pub fn new(mapping: Mapping, keeps_raw: bool) -> RowBuilder {
        let writer = StatementWriter::new(&mapping);
        RowBuilder {
            mapping,
            writer,
            keeps_raw,
            first_increment: 0,
            hasher: RandomState::new(),
            open: Default::default(),
        }
    }

    /// Validates a record and adds its writes.
    ///
    /// # Errors
    ///
    /// Fails with the reason if the record has the wrong number of columns, an invalid cell, or exceeds a
    /// size or sibling limit.
    pub fn push(&mut self, line: u64, raw: &Bytes, cells: &RecordCells) -> anyhow::Result<AcceptedRecord> {
        let ParsedRecord { statics, row } = ParsedRecord::new(&self.mapping, cells)?;
        let raw = if self.keeps_raw { raw.clone() } else { Bytes::new() };
        let statics = statics.filter(|statics| row.is_none() || self.open[1].values.last() != Some(statics));

        if self.mapping.schema.has_counters() {
            let (statement, hash) = self.increments(line, statics, row.as_ref())?;
            let row = PendingRow::new(line, hash, ImportedRow::Single(statement), raw);
            // In a batch, a retry could have another request id.
            return Ok(AcceptedRecord {
                writes: 1,
                ready: [Some(PendingRow { skip_batching: true, ..row }), None],
            });
        }

        // Both parts are checked before either is added.
        let parts = [self.prepare(0, row)?, self.prepare(1, statics)?];
        let mut accepted = AcceptedRecord { writes: 0, ready: [None, None] };
        for (at, part) in parts.into_iter().enumerate() {
            let Some((values, fit, statement)) = part else { continue };
            let is_held = self.mapping.group_of(values.key.len()).context.is_some();
            if fit == GroupFit::Other {
                accepted.ready[at] = self.close(at);
                self.open[at].values.clear();
            }
            let records = u64::from(accepted.writes == 0);
            self.open[at].writes.push(ImportedSibling { line, records, statement, raw: raw.clone() });
            self.open[at].values.push(values);
            accepted.writes += 1;
            if !is_held {
                accepted.ready[at] = self.close(at);
            }
        }
        Ok(accepted)
    }

    /// Returns the writes that are still held back at the end of the input.
    pub fn finish(&mut self) -> [Option<PendingRow>; 2] {
        [self.close(0), self.close(1)]
    }

    /// Returns the statement of values for an open group, unless that has them already.
    fn prepare(
        &mut self,
        at: usize,
        values: Option<RecordValues>,
    ) -> anyhow::Result<Option<(RecordValues, GroupFit, RecordStatement)>> {
        let Some(values) = values else { return Ok(None) };
        let fit = self.open[at].fit(&values)?;
        if fit == GroupFit::Repeated {
            return Ok(None);
        }
        let statement = self.writer.statement(&self.mapping, &values)?;
        Ok(Some((values, fit, statement)))
    }

    /// Takes the writes of an open group.
    fn close(&mut self, at: usize) -> Option<PendingRow> {
        let line = self.open[at].writes.first()?.line;
        let first = self.open[at].values.first()?;
        let (key_hash, schema) = (self.hash(&first.key), &self.mapping.schema);
        let context = self.mapping.group_of(first.key.len()).context.as_ref();
        if let Some((_, column)) = context.filter(|_| self.open[at].writes.len() > 1) {
            let condition = first.condition(&self.mapping);
            let read = format!("SELECT CONTEXT({column}) FROM {} WHERE {condition} LIMIT 1", schema.name);
            let writes = std::mem::take(&mut self.open[at].writes);
            let write = ImportedRow::Siblings(SiblingWrites { read, context: None, writes, done: 0 });
            return Some(PendingRow::new(line, key_hash, write, Bytes::new()));
        }

        let ImportedSibling { records, statement, raw, .. } = self.open[at].writes.pop()?;
        // A batch combines the request ids of a partition's rows, so a row that is retried in another batch
        // would not be deduplicated.
        let has_rows = schema.primary_key().len() > schema.partition_key().len();
        let skip_batching = statement.is_batch() || (schema.conflicts == ConflictMode::Siblings && has_rows);
        let row = PendingRow::new(line, key_hash, ImportedRow::Single(statement.into_text()), raw);
        Some(PendingRow { records, skip_batching, ..row })
    }

    /// Returns the UPDATE that adds a record's values to counters, and a key hash. The hash differs for each record,
    /// because increments commute and none replaces another.
    fn increments(
        &mut self,
        line: u64,
        statics: Option<RecordValues>,
        row: Option<&RecordValues>,
    ) -> anyhow::Result<(String, u64)> {
        let mapping = &self.mapping;
        let mut assignments = Vec::new();
        let mut condition = String::new();
        for (values, group) in [(statics.as_ref(), &mapping.statics), (row, &mapping.regulars)] {
            let Some(values) = values else { continue };
            let before = assignments.len();
            let given = group.columns.iter().zip(&values.values).filter(|(_, cell)| cell.value.is_some());
            assignments.extend(given.map(|((_, column), value)| format!("{column} += {value}")));
            if assignments.len() > before {
                condition = values.condition(mapping);
            }
        }
        if assignments.is_empty() {
            bail!("the row has no value to add to a counter");
        }

        if let Some(statics) = statics {
            self.open[1].values = vec![statics];
        }
        let table = &mapping.schema.name;
        let id = Uuid::from_u128(self.first_increment.wrapping_add(line.into()));
        let assignments = listed(assignments);
        Ok((
            format!("UPDATE {table} USING REQUEST '{id}' SET {assignments} WHERE {condition}"),
            id.as_u64_pair().1,
        ))
    }

    /// Hashes a key. Clustering values that name the same row, such as 1.5 and 1.50, have the same hash.
    fn hash(&self, key: &[CellLiteral]) -> u64 {
        let (partition, clustering) = key.split_at(self.mapping.schema.partition_key().len());
        let mut row = Vec::new();
        for cell in clustering {
            row.push(u8::from(cell.value.is_some()));
            if let Some(value) = &cell.value {
                encode_ordered(&cell.ty, value, &mut row);
            }
        }
        self.hasher.hash_one((Vec::from_iter(partition.iter().map(|cell| &cell.value)), row))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::copy::format::FileFormat;
    use crate::copy::records::RecordReader;
    use dunlin_client::{ColumnSchema, TableSchema};
    use futures::FutureExt;
    use std::sync::Arc;

    fn builder(column_list: &str) -> RowBuilder {
        let columns = dunlin_cql::text::column_list::parse(column_list).unwrap().into_iter();
        let columns = columns.map(|(name, ty, kind)| ColumnSchema { name: name.into(), ty, kind }).collect();
        let schema = TableSchema::new("t".parse().unwrap(), columns, ConflictMode::LastWriteWins);
        RowBuilder::new(Mapping::new(&schema, &[]).unwrap(), false)
    }

    /// Returns the only write of a CSV line.
    fn push(rows: &mut RowBuilder, line: &str) -> PendingRow {
        let mut reader = RecordReader::new(line.as_bytes(), &FileFormat::default());
        let record = reader.next().now_or_never().unwrap().unwrap().unwrap();
        let ready = rows.push(record.line, &record.raw, record.cells.as_ref().unwrap()).unwrap();
        let [Some(row), None] = ready.ready else { panic!("{line}") };
        row
    }

    #[test]
    fn null_clustering_columns_at_the_end_are_omitted() {
        let row = push(&mut builder("k int partition_key, a int asc, b int asc, v int regular"), "1,2,,4");
        let ImportedRow::Single(statement) = row.write else { panic!("one statement") };
        assert_eq!(statement, "INSERT INTO t (k, a, v) VALUES (1, 2, 4)");
    }

    #[test]
    fn forms_of_a_decimal_are_one_row_but_two_partitions() {
        let mut rows = builder("k decimal partition_key, c decimal asc");
        let [first, same, other] =
            ["1.5,1.5", "1.5,1.50", "1.50,1.5"].map(|line| push(&mut rows, line).key_hash);
        assert!(first == same && first != other);
    }

    #[test]
    fn row_may_be_larger_than_one_value() {
        let rows = builder("k int partition_key, a text regular, b int regular");
        let raw = Bytes::from("1".repeat(limits::VALUE_BYTES_MAX));
        let spans = vec![0..1, 0..raw.len(), 0..1];
        let cells = RecordCells { format: Arc::new(FileFormat::default()), raw, spans };
        let row = ParsedRecord::new(&rows.mapping, &cells).unwrap().row.unwrap();
        assert_eq!(row.bytes(), limits::VALUE_BYTES_MAX + 4);
    }

    #[test]
    fn every_row_is_added_to_counters_and_a_repeated_static_value_once() {
        let mut rows = builder("k int partition_key, c int asc, s counter static, n counter regular");
        let mut last_hash = None;
        let records = [
            ("1,2,9,-3", "s += 9, n += -3 WHERE k = 1 AND c = 2"),
            ("1,2,9,4", "n += 4 WHERE k = 1 AND c = 2"),
            ("2,,9,", "s += 9 WHERE k = 2"),
        ];
        for (at, (line, expected)) in records.into_iter().enumerate() {
            let row = push(&mut rows, &("\n".repeat(at) + line));
            let ImportedRow::Single(statement) = &row.write else { panic!("{line}") };
            assert_eq!(statement.split_once("' SET ").unwrap().1, expected);
            assert!(row.skip_batching && last_hash.replace(row.key_hash) != Some(row.key_hash));
        }
    }
}

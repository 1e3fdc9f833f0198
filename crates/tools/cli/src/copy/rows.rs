//! Builds the statements that write records.

use super::cells::RecordCells;
use super::mapping::Mapping;
use super::values::{CellLiteral, ParsedRecord, RecordValues};
use anyhow::bail;
use bytes::Bytes;
use dunlin_client::ColumnType;
use dunlin_cql::value::ordered::encode_ordered;
use dunlin_types::ConflictMode;
use dunlin_types::display::listed;
use dunlin_types::limits::{self, SIBLINGS_MAX};
use std::fmt::Write as _;
use std::hash::{BuildHasher, RandomState};
use tokio::sync::OwnedSemaphorePermit;
use uuid::Uuid;

/// Bytes of the statement size limit that are reserved for a causal context.
const CONTEXT_BYTES_MAX: usize = 64 << 10;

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
    /// The INSERT statement without the causal context literal, which is appended once it is known.
    pub statement: String,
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
                siblings.writes.iter().map(|sibling| sibling.statement.len() + sibling.raw.len()).sum()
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
    /// Start of the INSERT statement of a row, up to its values, by the length of its key.
    row_inserts: Vec<String>,
    /// Start of the INSERT statement of static values.
    static_insert: String,
    keeps_raw: bool,
    hasher: RandomState,
    /// The last id by which nodes deduplicate retried writes. It starts at a random number.
    request_id: u128,
    last_statics: Option<RecordValues>,
    /// The most recent row, held back because more of its siblings may follow.
    open: Option<SiblingGroup>,
}

struct SiblingGroup {
    first: RecordValues,
    writes: Vec<ImportedSibling>,
    bytes: usize,
}

impl RowBuilder {
    /// Creates a row builder; `keeps_raw` retains each record's bytes for the rejects file.
    pub fn new(mapping: Mapping, keeps_raw: bool) -> RowBuilder {
        let key = mapping.schema.primary_key();
        RowBuilder {
            row_inserts: (0..=key.len())
                .map(|length| mapping.insert_start(&key[..length], &mapping.regulars))
                .collect(),
            static_insert: mapping.insert_start(mapping.schema.partition_key(), &mapping.statics),
            mapping,
            keeps_raw,
            hasher: RandomState::new(),
            request_id: Uuid::new_v4().as_u128(),
            last_statics: None,
            open: None,
        }
    }

    /// Validates a record and returns the writes that are ready: a row, and static values. If the file has a
    /// causal context column, the row is the previous one, because siblings of the current one may follow.
    ///
    /// # Errors
    ///
    /// Fails with the reason if the record has the wrong number of columns, an invalid cell, or exceeds a
    /// size or sibling limit.
    pub fn push(
        &mut self,
        line: u64,
        raw: &Bytes,
        cells: &RecordCells,
    ) -> anyhow::Result<[Option<PendingRow>; 2]> {
        let ParsedRecord { statics, row } = ParsedRecord::new(&self.mapping, cells)?;
        let raw = if self.keeps_raw { raw.clone() } else { Bytes::new() };

        if self.mapping.schema.columns.last().is_some_and(|column| column.ty == ColumnType::Counter) {
            let (statement, hash) = self.increments(statics, row.as_ref())?;
            let row = PendingRow::new(line, hash, ImportedRow::Single(statement), raw);
            // In a batch, a retry could have another request id.
            return Ok([Some(PendingRow { skip_batching: true, ..row }), None]);
        }

        let mut ready = [None, None];
        if let Some(values) = statics.as_ref().filter(|_| row.is_none() || statics != self.last_statics) {
            let statement = self.statement(self.static_insert.clone(), values)?;
            let pending = self.single(line, &values.key, statement, raw.clone());
            ready[1] = Some(PendingRow { records: row.is_none().into(), ..pending });
        }
        if let Some(values) = row {
            let statement = self.statement(self.row_inserts[values.key.len()].clone(), &values)?;
            ready[0] = self.push_row(values, ImportedSibling { line, statement, raw })?;
        }

        self.last_statics = statics;
        Ok(ready)
    }

    /// Returns the row that is still held back at the end of the input, if any.
    pub fn finish(&mut self) -> Option<PendingRow> {
        let SiblingGroup { first, mut writes, .. } = self.open.take()?;
        let line = writes.first()?.line;
        let Some(context) = self.mapping.context.filter(|_| writes.len() > 1) else {
            let ImportedSibling { statement, raw, .. } = writes.pop()?;
            return Some(self.single(line, &first.key, statement, raw));
        };
        // Every write to a siblings table already has a USING clause.
        for write in &mut writes {
            write.statement.push_str(" AND CONTEXT ");
        }
        let Mapping { fields, schema, .. } = &self.mapping;
        let read = format!(
            "SELECT {} FROM {} WHERE {}",
            fields[context],
            schema.name,
            first.condition(&self.mapping)
        );
        let write = ImportedRow::Siblings(SiblingWrites { read, context: None, writes, done: 0 });
        Some(PendingRow::new(line, self.hash(&first.key), write, Bytes::new()))
    }

    /// Returns the UPDATE that adds a record's values to counters, and a key hash. The hash differs for each record,
    /// because increments commute and none replaces another.
    fn increments(
        &mut self,
        statics: Option<RecordValues>,
        row: Option<&RecordValues>,
    ) -> anyhow::Result<(String, u64)> {
        let mapping = &self.mapping;
        let new_statics = statics.as_ref().filter(|_| row.is_none() || statics != self.last_statics);

        let mut assignments = Vec::new();
        let mut condition = String::new();
        for (values, group) in [(new_statics, &mapping.statics), (row, &mapping.regulars)] {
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

        self.last_statics = statics;
        self.request_id = self.request_id.wrapping_add(1);
        let table = &mapping.schema.name;
        let id = Uuid::from_u128(self.request_id);
        let assignments = listed(assignments);
        Ok((
            format!("UPDATE {table} USING REQUEST '{id}' SET {assignments} WHERE {condition}"),
            id.as_u64_pair().1,
        ))
    }

    fn push_row(
        &mut self,
        values: RecordValues,
        write: ImportedSibling,
    ) -> anyhow::Result<Option<PendingRow>> {
        let bytes = values.bytes();
        if let Some(open) = &mut self.open
            && !values.context.is_empty()
            && (&open.first.key, &open.first.context) == (&values.key, &values.context)
        {
            if open.writes.len() == SIBLINGS_MAX || open.bytes + bytes > limits::VALUE_BYTES_MAX {
                bail!(
                    "too many siblings: COPY allows at most {SIBLINGS_MAX} per key, totalling at most {} MiB",
                    limits::VALUE_BYTES_MAX >> 20
                );
            }
            open.writes.push(write);
            open.bytes += bytes;
            return Ok(None);
        }
        let previous = self.finish();
        self.open = Some(SiblingGroup { first: values, writes: vec![write], bytes });
        Ok(if self.mapping.context.is_some() { previous } else { self.finish() })
    }

    fn single(&self, line: u64, key: &[CellLiteral], statement: String, raw: Bytes) -> PendingRow {
        // A batch combines the request ids of a partition's rows, so a row that is retried in another batch
        // would not be deduplicated.
        let schema = &self.mapping.schema;
        let skip_batching = schema.conflicts == ConflictMode::Siblings
            && schema.primary_key().len() > schema.partition_key().len();
        PendingRow {
            skip_batching,
            ..PendingRow::new(line, self.hash(key), ImportedRow::Single(statement), raw)
        }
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

    /// Completes the start of an INSERT statement with the values and options.
    fn statement(&mut self, mut statement: String, values: &RecordValues) -> anyhow::Result<String> {
        for (index, value) in values.key.iter().chain(&values.values).enumerate() {
            let _ = write!(statement, "{}{value}", if index == 0 { "(" } else { ", " });
        }
        statement.push(')');
        let mut keyword = "USING";
        // Without a request id, a retried write could become a sibling of a value that has replaced it since.
        if self.mapping.schema.conflicts == ConflictMode::Siblings {
            self.request_id = self.request_id.wrapping_add(1);
            let _ = write!(statement, " USING REQUEST '{}'", Uuid::from_u128(self.request_id));
            keyword = "AND";
        }
        if let Some(seconds) = values.ttl {
            let _ = write!(statement, " {keyword} TTL {seconds}");
        }
        if statement.len() + CONTEXT_BYTES_MAX > limits::STATEMENT_BYTES_MAX {
            let bytes = statement.len();
            bail!("the statement would have {bytes} bytes, which exceeds the statement size limit");
        }
        Ok(statement)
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
        let schema =
            TableSchema { name: "t".parse().unwrap(), columns, conflicts: ConflictMode::LastWriteWins };
        RowBuilder::new(Mapping::new(&schema, &[]).unwrap(), false)
    }

    /// Returns the only write of a CSV line.
    fn push(rows: &mut RowBuilder, line: &str) -> PendingRow {
        let mut reader = RecordReader::new(line.as_bytes(), &FileFormat::default());
        let record = reader.next().now_or_never().unwrap().unwrap().unwrap();
        let ready = rows.push(record.line, &record.raw, record.cells.as_ref().unwrap()).unwrap();
        let [Some(row), None] = ready else { panic!("{line}") };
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
        for (line, expected) in [
            ("1,2,9,-3", "s += 9, n += -3 WHERE k = 1 AND c = 2"),
            ("1,2,9,4", "n += 4 WHERE k = 1 AND c = 2"),
            ("2,,9,", "s += 9 WHERE k = 2"),
        ] {
            let row = push(&mut rows, line);
            let ImportedRow::Single(statement) = &row.write else { panic!("{line}") };
            assert_eq!(statement.split_once("' SET ").unwrap().1, expected);
            assert!(row.skip_batching && last_hash.replace(row.key_hash) != Some(row.key_hash));
        }
    }
}

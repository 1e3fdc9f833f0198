//! Converts the records of a file to the stored records of a bulk load.

use super::mapping::{MappedColumns, Mapping};
use super::records::FileRecord;
use super::values::{CellLiteral, ParsedRecord, RecordValues};
use anyhow::{anyhow, ensure};
use bytes::Bytes;
use dunlin_client::ColumnSchema;
use dunlin_query::load::RowEncoder;
use dunlin_types::display::listed;
use dunlin_types::{BoundValue, Key, KeyspaceDef, Micros, TableDef};
use std::num::NonZero;

/// The keys and encoded records of one line: its static values and its row.
pub type EncodedLine = [Option<(Key, Bytes)>; 2];

/// Encodes the lines of one file for one table.
pub struct LineEncoder {
    mapping: Mapping,
    rows: RowEncoder,
    statics: Option<RowEncoder>,
    threads: usize,
}

impl LineEncoder {
    /// Creates the encoder of a load whose rows are written at `time`.
    ///
    /// # Errors
    ///
    /// Fails if the table has counters, or the file has causal contexts.
    pub fn new(
        mapping: Mapping,
        keyspace: &KeyspaceDef,
        table: &TableDef,
        time: Micros,
    ) -> anyhow::Result<LineEncoder> {
        ensure!(!table.has_counters(), "counters cannot be loaded: use COPY in `dunlin shell`");
        ensure!(
            mapping.context.is_none(),
            "siblings with contexts cannot be loaded: use COPY in `dunlin shell`"
        );
        let prepare = |key: &[ColumnSchema], group: &MappedColumns| {
            let markers = listed(std::iter::repeat_n('?', key.len() + group.columns.len()));
            let insert = format!("{}({markers}) USING TTL ?", mapping.insert_start(key, group));
            RowEncoder::new(keyspace, table, &insert, time).map_err(anyhow::Error::msg)
        };
        let rows = prepare(mapping.schema.primary_key(), &mapping.regulars)?;
        let has_statics = !mapping.statics.columns.is_empty();
        let statics =
            has_statics.then(|| prepare(mapping.schema.partition_key(), &mapping.statics)).transpose()?;
        let threads = std::thread::available_parallelism().map_or(1, NonZero::get);
        Ok(LineEncoder { mapping, rows, statics, threads })
    }

    /// Encodes lines on all cores. Returns the records of each, or the reason why it is rejected.
    pub fn encode_all(&self, lines: &[FileRecord]) -> Vec<anyhow::Result<EncodedLine>> {
        std::thread::scope(|scope| {
            let mut threads = Vec::new();
            for share in lines.chunks(lines.len().div_ceil(self.threads).max(1)) {
                threads.push(
                    scope.spawn(move || share.iter().map(|line| self.encode(line)).collect::<Vec<_>>()),
                );
            }
            let results = threads.into_iter().map(std::thread::ScopedJoinHandle::join);
            results
                .flat_map(|result| result.unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
                .collect()
        })
    }

    fn encode(&self, record: &FileRecord) -> anyhow::Result<EncodedLine> {
        let cells = record.cells.as_ref().map_err(|error| anyhow!("{error}"))?;
        let ParsedRecord { statics, row } = ParsedRecord::new(&self.mapping, cells)?;
        let encode = |encoder: &RowEncoder, key: &[ColumnSchema], values: RecordValues| {
            let values = bound_values(values, key.len())?;
            let (key, stored) = encoder.encode(&values, record.line).map_err(anyhow::Error::msg)?;
            anyhow::Ok((key, stored.to_bytes()))
        };
        let schema = &self.mapping.schema;
        let statics = self.statics.as_ref().zip(statics);
        let statics = statics.map(|(encoder, values)| encode(encoder, schema.partition_key(), values));
        let row = row.map(|values| encode(&self.rows, schema.primary_key(), values));
        Ok([statics.transpose()?, row.transpose()?])
    }
}

/// Returns the values of a key of `key_length` columns, those of the other columns, and then their TTL. The columns
/// that a shorter key omits are unset.
fn bound_values(record: RecordValues, key_length: usize) -> anyhow::Result<Vec<BoundValue>> {
    let bound = |cell: CellLiteral| cell.value.map_or(BoundValue::Null, BoundValue::Value);
    let mut values = Vec::with_capacity(key_length + record.values.len() + 1);
    values.extend(record.key.into_iter().map(bound));
    values.resize_with(key_length, || BoundValue::Unset);
    values.extend(record.values.into_iter().map(bound));
    values.push(match record.ttl {
        Some(seconds) => {
            let seconds = i32::try_from(seconds).map_err(|_| anyhow!("the TTL {seconds} is too long"))?;
            BoundValue::Value(Bytes::copy_from_slice(&seconds.to_be_bytes()))
        }
        None => BoundValue::Unset,
    });
    Ok(values)
}

//! Converts the records of a file to the stored records of a bulk load.

use super::expiry::ValueTtl;
use super::mapping::{MappedColumns, Mapping};
use super::records::FileRecord;
use super::values::{CellLiteral, ParsedRecord, RecordValues};
use anyhow::{Context, anyhow, ensure};
use bytes::Bytes;
use dunlin_client::ColumnSchema;
use dunlin_cql::limits::TTL_S_MAX;
use dunlin_query::load::RowEncoder;
use dunlin_types::display::listed;
use dunlin_types::record::row::Row;
use dunlin_types::record::{LwwRecord, SiblingSet};
use dunlin_types::{BoundValue, Key, KeyspaceDef, Micros, Record, TableDef};
use std::num::NonZero;
use std::time::Duration;

/// The keys and encoded records of one line: its static values and its row.
pub type EncodedLine = [Option<(Key, Bytes)>; 2];

/// Encodes the lines of one file for one table.
pub struct LineEncoder {
    mapping: Mapping,
    rows: RowEncoder,
    statics: Option<RowEncoder>,
    table: TableDef,
    time: Micros,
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
            mapping.regulars.context.is_none() && mapping.statics.context.is_none(),
            "siblings with contexts cannot be loaded: use COPY in `dunlin shell`"
        );
        let prepare = |key: &[ColumnSchema], group: &MappedColumns| {
            let markers = listed(std::iter::repeat_n('?', key.len() + group.columns.len()));
            let insert = format!("{}({markers}) USING TTL ?", mapping.insert_start(key, group.schemas()));
            RowEncoder::new(keyspace, table, &insert, time).map_err(anyhow::Error::msg)
        };
        let rows = prepare(mapping.schema.primary_key(), &mapping.regulars)?;
        let has_statics = !mapping.statics.columns.is_empty();
        let statics =
            has_statics.then(|| prepare(mapping.schema.partition_key(), &mapping.statics)).transpose()?;
        let threads = std::thread::available_parallelism().map_or(1, NonZero::get);
        Ok(LineEncoder { mapping, rows, statics, table: table.clone(), time, threads })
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
        let encode = |encoder: &RowEncoder, key: &[ColumnSchema], mut values: RecordValues| {
            let (group, ttls) = (self.mapping.group_of(key.len()), std::mem::take(&mut values.expiry.others));
            let values = bound_values(values, key.len())?;
            let (key, stored) = encoder.encode(&values, record.line).map_err(anyhow::Error::msg)?;
            let stored = if ttls.is_empty() {
                stored
            } else {
                with_row(&stored, |row| self.with_ttls(row, group, &ttls))?
            };
            anyhow::Ok((key, stored.to_bytes()))
        };
        let schema = &self.mapping.schema;
        let statics = self.statics.as_ref().zip(statics);
        let statics = statics.map(|(encoder, values)| encode(encoder, schema.partition_key(), values));
        let row = row.map(|values| encode(&self.rows, schema.primary_key(), values));
        Ok([statics.transpose()?, row.transpose()?])
    }

    /// Gives some values of an inserted row their own TTLs. An INSERT has only one, and a line must stay one write.
    fn with_ttls(
        &self,
        mut row: Row,
        group: &MappedColumns,
        ttls: &[(usize, ValueTtl)],
    ) -> anyhow::Result<Row> {
        for (at, ttl) in ttls {
            let column = self.table.column(&group.columns[*at].1.name).context("the table lacks a column")?;
            // The elements of one write are in the order of their paths, also in a list.
            let values = Vec::from_iter(row.expiries_mut(column.id));
            let all = match ttl {
                ValueTtl::Whole(ttl) => vec![ttl.unwrap_or(self.table.default_time_to_live_s); values.len()],
                ValueTtl::Entries(all) => all.clone(),
            };
            ensure!(all.len() == values.len(), "{}: a frozen value has only one TTL", column.name);
            for (expires, seconds) in values.into_iter().zip(all) {
                ensure!(seconds <= TTL_S_MAX, "the TTL {seconds} is too long");
                *expires = (seconds > 0).then(|| self.time.after(Duration::from_secs(seconds.into())));
            }
        }
        Ok(row)
    }
}

/// Returns the record of one loaded row with that row changed.
fn with_row(record: &Record, change: impl FnOnce(Row) -> anyhow::Result<Row>) -> anyhow::Result<Record> {
    match record {
        Record::Latest(latest) => Ok(Record::Latest(LwwRecord::from_row(&change(latest.to_row()?)?))),
        Record::Siblings(set) if set.values().len() == 1 => {
            let (dot, value) = &set.values()[0];
            let host = dot.actor.host;
            let value = change(Row::decode(host, value)?)?.to_value(value.written, host);
            Ok(Record::Siblings(SiblingSet::detached(set.seen(), *dot, value)))
        }
        _ => Err(anyhow!("the line is not one row")),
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
    values.push(match record.expiry.row {
        Some(seconds) => {
            let seconds = i32::try_from(seconds).map_err(|_| anyhow!("the TTL {seconds} is too long"))?;
            BoundValue::Value(Bytes::copy_from_slice(&seconds.to_be_bytes()))
        }
        None => BoundValue::Unset,
    });
    Ok(values)
}

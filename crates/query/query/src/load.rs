//! Turns the rows of a bulk load into records, without a node. Types and limits are checked as for an `INSERT`.

use crate::list_editor::{ListEditor, by_list};
use dunlin_planner::operation::WriteOperation;
use dunlin_planner::{Meter, Operation, PreparedStatement, SessionState};
use dunlin_replication::coordinator::PutRequest;
use dunlin_replication::write::loaded_record;
use dunlin_types::codec::DecodeError;
use dunlin_types::record::LwwRecord;
use dunlin_types::schema::Schema;
use dunlin_types::{BoundValue, HostId, Key, KeyspaceDef, Micros, Record, TableDef};
use std::borrow::Cow;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

/// Executes one `INSERT` for each line of a load, as far as the record that replicas merge. Performs no I/O.
pub struct RowEncoder {
    insert: PreparedStatement,
    schema: Schema,
    session: SessionState,
    time: Micros,
}

impl RowEncoder {
    /// Prepares `insert`, which has bind markers, for a load whose rows are written at `time`.
    ///
    /// # Errors
    ///
    /// Fails if the statement is invalid for `table`.
    pub fn new(
        keyspace: &KeyspaceDef,
        table: &TableDef,
        insert: &str,
        time: Micros,
    ) -> Result<RowEncoder, String> {
        let mut schema = Schema::default();
        let stamp = (time, HostId([0; 16]));
        schema.set_keyspace(&keyspace.name, stamp, Some(keyspace.clone()));
        schema.set_table(&keyspace.name, &table.name, stamp, Some(table.clone()));
        let session = SessionState { keyspace: keyspace.name.clone(), ..SessionState::default() };
        let insert = dunlin_cql::parse_with_markers(insert).map_err(|error| error.message)?;
        let insert = PreparedStatement::new(insert, &schema, &session).map_err(|error| error.message)?;
        Ok(RowEncoder { insert, schema, session, time })
    }

    /// Returns the key and record of `line`, from 1. `values` has one value for each bind marker. The record is a bundle
    /// if the statement writes both a row and static columns.
    ///
    /// # Errors
    ///
    /// Fails with the reason if a value is invalid, the row exceeds a limit, or the statement is no plain insertion.
    pub fn encode(&self, values: &[BoundValue], line: u64) -> Result<(Key, Record), String> {
        let bound = self.insert.bind(values, &self.schema, &self.session, &Meter::unlimited());
        let write = match bound.map_err(|error| error.message)? {
            Operation::Write(write) if write.cas.is_none() && !write.mutation.changes.is_empty() => write,
            _ => return Err("a load only inserts values, without conditions".to_owned()),
        };
        let WriteOperation { table, mut mutation, lists, consistency, durability, .. } = write;
        // All lines can share one id, because each replaces the whole list.
        let searched = AtomicUsize::new(0);
        let mut editor = ListEditor::new(self.time.0, &searched);
        for of_list in by_list(&lists) {
            let change = &mut mutation.changes[of_list[0].change];
            editor.edit(&table, of_list, None, change).map_err(|error| error.message)?;
        }
        let request = PutRequest {
            table,
            mutation,
            request_id: None,
            consistency,
            timeout: Duration::ZERO,
            durability,
            is_strict: true,
        };
        loaded_record(&request, self.time, line).map_err(|error| error.message)
    }
}

/// Returns an encoded record as the pass with this number, from 0, writes it. Within a pass only the last line of a key is
/// sent. In a `last_write_wins` table, each pass is a microsecond later than the one before, so that it replaces its rows.
///
/// # Errors
///
/// Fails if the record is malformed.
pub fn record_in_pass(record: &[u8], pass: u64) -> Result<Cow<'_, [u8]>, DecodeError> {
    if pass == 0 {
        return Ok(record.into());
    }
    let Record::Latest(latest) = Record::decode_slice(record)? else { return Ok(record.into()) };

    let mut cells = latest.to_row()?.cells().to_vec();
    for cell in &mut cells {
        cell.value.written = cell.value.written.after(Duration::from_micros(pass));
    }
    let later = Record::Latest(LwwRecord::from_row(&cells.into_iter().collect()));
    Ok(later.with_bytes(<[u8]>::to_vec).into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_replication::write::supersede_loads;
    use dunlin_types::record::SiblingSet;
    use dunlin_types::{ConflictMode, TableId};

    #[test]
    fn unset_clustering_values_shorten_the_key_only_in_a_compact_table() {
        use dunlin_types::schema::{ColumnKind, ColumnType, Columns, SortOrder};
        let schema = dunlin_planner::schema::default_schema((Micros(1), HostId([1; 16])), 7, 3);
        let clustering = ColumnKind::Clustering(SortOrder::Ascending);
        let kinds = [
            ("k", ColumnKind::PartitionKey),
            ("a", clustering),
            ("b", clustering),
            ("v", ColumnKind::Regular),
        ];
        let columns = Columns::new(kinds.map(|(name, kind)| (name, ColumnType::Text, kind))).unwrap();
        let plain = TableDef::new(TableId(1), "dunlin", "t", columns, ConflictMode::LastWriteWins);
        let compact = TableDef { is_compact: true, ..plain.clone() };
        let encode = |table: &TableDef, insert: &str, values: &[BoundValue]| {
            RowEncoder::new(schema.keyspace("dunlin").unwrap(), table, insert, Micros(5))?.encode(values, 1)
        };
        let bound = "INSERT INTO t (k, a, b, v) VALUES ('k', 'a', ?, 'v')";
        let short = encode(&compact, "INSERT INTO t (k, a, v) VALUES ('k', 'a', 'v')", &[]).unwrap();
        assert_eq!(encode(&compact, bound, &[BoundValue::Unset]), Ok(short));
        assert!(encode(&compact, bound, &[BoundValue::Null]).is_err());
        assert!(encode(&plain, bound, &[BoundValue::Unset]).is_err());
    }

    #[test]
    fn loads_of_some_columns_keep_the_others_and_a_bounded_context() {
        let schema = dunlin_planner::schema::default_schema((Micros(1), HostId([1; 16])), 7, 3);
        let table = TableDef::key_value(TableId(1), "dunlin", "t", ConflictMode::Siblings);
        let load = |stored: &SiblingSet, time: u64, insert: &str| {
            let encoder = RowEncoder::new(schema.keyspace("dunlin").unwrap(), &table, insert, Micros(time))?;
            let (key, record) = encoder.encode(&[], 1)?;
            let Record::Siblings(mut set) = supersede_loads(&table, &key, &record, stored)? else {
                panic!("the table keeps siblings")
            };
            set.merge(stored);
            Ok::<_, String>(set)
        };
        let only_key = "INSERT INTO t (key) VALUES ('k')";

        let mut stored =
            load(&SiblingSet::default(), 5, "INSERT INTO t (key, value) VALUES ('k', 'v')").unwrap();
        for time in (10..=200).step_by(10) {
            stored = load(&stored, time, only_key).unwrap();
            assert_eq!(load(&stored, time, only_key).as_ref(), Ok(&stored), "a batch may be repeated");
        }
        assert_eq!(stored.seen().vector().len(), 9);

        // Both began before the last load, and one before all that are still open.
        assert!(load(&stored, 15, only_key).unwrap_err().contains("began later"));
        let whole_row = "INSERT INTO t (key, value) VALUES ('k', 'w')";
        assert!(load(&stored, 15, whole_row).unwrap_err().contains("began later"));
        let stored = load(&stored, 195, only_key).unwrap();
        assert_eq!(stored.values().len(), 1);
        assert_eq!(Record::Siblings(stored).combined_row(Micros(300)).unwrap().value_count(), 1);
    }

    #[test]
    fn later_pass_and_later_load_win_in_any_order() {
        let schema = dunlin_planner::schema::default_schema((Micros(1), HostId([1; 16])), 7, 3);
        for mode in [ConflictMode::Siblings, ConflictMode::LastWriteWins] {
            let table = TableDef::key_value(TableId(1), "dunlin", "t", mode);
            let record = |time, line, value: &'static str| {
                let insert = "INSERT INTO t (key, value) VALUES (?, ?)";
                let encoder =
                    RowEncoder::new(schema.keyspace("dunlin").unwrap(), &table, insert, Micros(time));
                let values = ["k", value].map(|text| BoundValue::Value(text.into()));
                let (_, record) = encoder.unwrap().encode(&values, line).unwrap();
                Record::decode_slice(&record_in_pass(&record.to_bytes(), line / 100).unwrap()).unwrap()
            };
            let ascending = [record(50, 2, "c"), record(50, 256, "b"), record(60, 1, "a")];
            for (earlier, later) in [(0, 1), (1, 2), (0, 2)] {
                for (first, second) in [(earlier, later), (later, earlier)] {
                    let mut merged = ascending[first].clone();
                    merged.merge(&ascending[second]);
                    assert_eq!(merged, ascending[later], "{mode:?}");
                }
            }
        }
    }
}

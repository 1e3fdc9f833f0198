//! Turns the rows of a bulk load into records, without a node. Types and limits are checked as for an `INSERT`.

use crate::list_editor::{ListEditor, by_list};
use dunlin_cql::operation::WriteOperation;
use dunlin_cql::{Meter, Operation, PreparedStatement, SessionState};
use dunlin_replication::coordinator::PutRequest;
use dunlin_replication::write::loaded_record;
use dunlin_types::schema::Schema;
use dunlin_types::{BoundValue, HostId, Key, KeyspaceDef, Micros, Record, TableDef};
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
        let (mut schema, stamp) = (Schema::default(), (time, HostId([0; 16])));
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
        // All lines share one id, so that a static list, which each row of its partition repeats, is stored once.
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
        };
        loaded_record(&request, self.time, line).map_err(|error| error.message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_types::{ConflictMode, TableId};

    #[test]
    fn unset_clustering_values_shorten_the_key_only_in_a_compact_table() {
        use dunlin_types::schema::{ColumnKind, ColumnType, Columns, SortOrder};
        let schema = dunlin_cql::schema::default_schema((Micros(1), HostId([1; 16])), 7, 3);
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
    fn later_line_and_later_load_win_in_any_order() {
        let schema = dunlin_cql::schema::default_schema((Micros(1), HostId([1; 16])), 7, 3);
        for mode in [ConflictMode::Siblings, ConflictMode::LastWriteWins] {
            let table = TableDef::key_value(TableId(1), "dunlin", "t", mode);
            let record = |time, line, value: &'static str| {
                let insert = "INSERT INTO t (key, value) VALUES (?, ?)";
                let encoder =
                    RowEncoder::new(schema.keyspace("dunlin").unwrap(), &table, insert, Micros(time));
                let values = ["k", value].map(|text| BoundValue::Value(text.into()));
                encoder.unwrap().encode(&values, line).unwrap().1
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

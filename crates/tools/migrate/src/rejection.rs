//! Predicts which rows the target will reject.
//!
//! The statements of a copy are bound by Dunlin's own planner, which applies its rules for keys, values, TTLs and
//! indexes. Only the limits that a node checks after planning are repeated here.

use crate::connection::{RawParameter, remaining_ttl_s};
use crate::part::{RowVersions, TablePart, TimedRow};
use crate::writer::{BoundWrite, PartStatements};
use anyhow::{Result, anyhow, bail, ensure};
use bytes::Bytes;
use dunlin_cql::parse_with_markers;
use dunlin_planner::operation::{ListChange, WriteOperation};
use dunlin_planner::{ClientProtocol, Meter, Operation, PreparedStatement, SessionState};
use dunlin_types::limits::{
    MUTATION_BYTES_MAX, ROW_BYTES_MAX, SIBLINGS_BYTES_MAX, SIBLINGS_MAX, TIMESTAMP_AHEAD_MAX_US,
    VALUE_BYTES_MAX,
};
use dunlin_types::mutation::{ChangeKind, ElementChange};
use dunlin_types::schema::Schema;
use dunlin_types::{BoundValue, Micros};

/// Write time from which the unit is probably nanoseconds. In microseconds it is the year 5138.
const NANOSECOND_TIME_MIN: u64 = 100_000_000_000_000_000;

/// Checks rows against a target that has the default limits and lacks these rows.
pub(crate) struct RowChecker<'a> {
    statements: PartStatements<'a, PreparedStatement>,
    schema: &'a Schema,
    session: SessionState,
}

impl<'a> RowChecker<'a> {
    pub async fn prepare(part: &'a TablePart, schema: &'a Schema) -> Result<RowChecker<'a>> {
        let session = SessionState { protocol: ClientProtocol::Native, ..SessionState::default() };
        let prepare = async |text: String| -> Result<PreparedStatement> {
            let statement = parse_with_markers(&text).map_err(|error| anyhow!(error.message))?;
            PreparedStatement::new(statement, schema, &session).map_err(|error| anyhow!(error.message))
        };
        let statements = PartStatements::prepare(part, prepare).await?;
        Ok(RowChecker { statements, schema, session })
    }

    /// Returns why the target would reject the row at `now`, in microseconds since 1970.
    pub fn rejection(&self, row: &RowVersions, now: i64) -> Option<String> {
        self.check_versions(row, now.unsigned_abs()).err().map(|error| error.to_string())
    }

    fn check_versions(&self, row: &RowVersions, now: u64) -> Result<()> {
        let sizes = row.versions.iter().map(|version| self.check_batches(version, now));
        let size = sizes.sum::<Result<usize>>()?;
        let count = row.versions.len() + usize::from(row.has_deletion);
        ensure!(
            count == 1 || count <= SIBLINGS_MAX && size <= SIBLINGS_BYTES_MAX,
            "the row has {count} siblings of {size} bytes, the maximum is {SIBLINGS_MAX} and \
             {SIBLINGS_BYTES_MAX} bytes: resolve them"
        );
        Ok(())
    }

    /// Returns the size of a version in bytes, without the overhead of storage.
    fn check_batches(&self, row: &TimedRow, now: u64) -> Result<usize> {
        let mut stored = 0;
        for batch in self.statements.copy_batches(row)? {
            let (mut keys, mut values) = (0, 0);
            for write in batch {
                let WriteOperation { mutation, lists, .. } = self.operation(write)?;
                for change in &mutation.changes {
                    change.timestamp.map_or(Ok(()), |time| check_write_time(time, now))?;
                    let ChangeKind::Write { row: suffix, cells, elements } = &change.kind else { continue };
                    ensure!(
                        (elements.is_empty() && lists.is_empty()) || stored < ROW_BYTES_MAX,
                        "the row reaches {ROW_BYTES_MAX} bytes before all its elements are written"
                    );

                    // Each statement has a single change, to which its lists belong.
                    let added = lists.iter().flat_map(ListChange::values);
                    let sizes = cells.iter().flat_map(|cell| &cell.1).chain(added).map(Bytes::len);
                    let size: usize = sizes.chain(elements.iter().map(ElementChange::size)).sum();
                    ensure!(
                        size <= VALUE_BYTES_MAX,
                        "the cells of one write time have {size} bytes, the maximum is {VALUE_BYTES_MAX}"
                    );
                    keys += mutation.partition.as_bytes().len() + suffix.len();
                    values += size;
                }
            }

            ensure!(
                keys + values <= MUTATION_BYTES_MAX,
                "the row needs a batch of more than {MUTATION_BYTES_MAX} bytes"
            );
            stored += values;
        }
        Ok(stored)
    }

    fn operation(&self, (statement, values): BoundWrite<'_, PreparedStatement>) -> Result<WriteOperation> {
        let values: Vec<_> = values.into_iter().map(bound_value).collect();
        match statement
            .bind(&values, self.schema, &self.session, &Meter::unlimited())
            .map_err(|error| anyhow!(error.message))?
        {
            Operation::Write(write) => Ok(write),
            _ => bail!("its statement is not a single write"),
        }
    }
}

fn bound_value(parameter: RawParameter) -> BoundValue {
    match parameter {
        RawParameter::Unset => BoundValue::Unset,
        RawParameter::Null => BoundValue::Null,
        RawParameter::Value(bytes) => BoundValue::Value(bytes),
        RawParameter::Ttl(expiry) => {
            BoundValue::Value(Bytes::copy_from_slice(&remaining_ttl_s(expiry).to_be_bytes()))
        }
    }
}

fn check_write_time(Micros(time): Micros, now: u64) -> Result<()> {
    ensure!(time < NANOSECOND_TIME_MIN, "the write time {time} is probably in nanoseconds, not microseconds");
    ensure!(
        time <= now.saturating_add(TIMESTAMP_AHEAD_MAX_US),
        "the write time {time} is more than 60 s ahead of this machine's clock"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::SchemaCatalog;
    use crate::part::TimedCell;
    use futures::FutureExt;
    use std::time::{Duration, Instant};

    const NOW: i64 = 1_700_000_000_000_000;

    fn cell(value: &[u8], written: i64) -> TimedCell {
        TimedCell { map_key: None, value: Bytes::copy_from_slice(value), written, expiry: None }
    }

    /// Checks a row whose columns have one cell each. Returns the reason, or `accepted`.
    fn verdict(key: &[u8], cells: &[(&str, TimedCell)]) -> String {
        verdict_in("last_write_wins", 1, key, cells)
    }

    /// Like [`verdict`], for a number of such versions in a table with this conflict mode.
    fn verdict_in(conflicts: &str, versions: usize, key: &[u8], cells: &[(&str, TimedCell)]) -> String {
        let mut catalog = SchemaCatalog::default();
        let keyspace =
            "CREATE KEYSPACE ks WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 1}";
        let columns = "k blob PRIMARY KEY, a blob, b blob, l list<varint>, v vector<float, 1>";
        let table = &*format!("CREATE TABLE ks.t ({columns}) WITH conflicts = '{conflicts}'");
        let index =
            "CREATE INDEX i ON ks.t (v) USING 'sai' WITH OPTIONS = {'similarity_function': 'euclidean'}";
        for (kind, name, text) in [("keyspace", "ks", keyspace), ("table", "t", table), ("index", "i", index)]
        {
            catalog.add(kind.to_owned(), "ks".to_owned(), name.to_owned(), text);
        }
        assert!(catalog.objects.iter().all(|object| object.definition.is_ok()));
        let part = TablePart::of(catalog.tables().next().unwrap(), true).remove(0);
        let mut row = TimedRow { key: vec![Bytes::copy_from_slice(key)], columns: Vec::new(), expiry: None };
        for column in &part.columns {
            let own = cells.iter().filter(|(name, _)| *name == column.selector);
            row.columns.push(own.map(|(_, cell)| cell.clone()).collect());
        }
        let checker = RowChecker::prepare(&part, &catalog.schema).now_or_never().unwrap().unwrap();
        let (key, versions) = (row.key.clone(), vec![row; versions]);
        let row = RowVersions { key, versions, has_deletion: false, context: Bytes::new() };
        checker.rejection(&row, NOW).unwrap_or_else(|| "accepted".to_owned())
    }

    #[test]
    fn times_and_values_are_checked() {
        let expiry = Some(Instant::now() + Duration::from_secs(21 * 365 * 86_400));
        for (column, cell, expected) in [
            ("a", cell(b"a", 0), "accepted"),
            ("a", cell(b"a", NOW + 60_000_000), "accepted"),
            ("a", cell(b"a", NOW + 60_000_001), "60 s ahead"),
            ("a", cell(b"a", NOW * 1000), "nanoseconds"),
            ("a", cell(b"a", -1), "non-negative"),
            ("a", TimedCell { expiry, ..cell(b"a", NOW) }, "TTL must be"),
            ("l", cell(&[1], NOW), "accepted"),
            ("l", cell(&[1; 600], NOW), "513 bytes"),
            ("v", cell(&1f32.to_be_bytes(), NOW), "accepted"),
            ("v", cell(&f32::NAN.to_be_bytes(), NOW), "cannot score"),
        ] {
            let verdict = verdict(b"k", &[(column, cell)]);
            assert!(verdict.contains(expected), "expected {expected}, got {verdict}");
        }
    }

    #[test]
    fn siblings_are_checked_together_and_each_must_fit_in_a_batch() {
        let verdict = |versions, cells: &[_]| verdict_in("siblings", versions, b"k", cells);
        // The source's write times are not sent.
        assert_eq!(verdict(100, &[("a", cell(b"a", NOW * 1000))]), "accepted");
        assert!(verdict(101, &[("a", cell(b"a", NOW))]).contains("101 siblings"));
        let large = [("a", cell(&vec![1; 3 << 20], NOW))];
        assert_eq!(verdict(6, &large), "accepted");
        assert!(verdict(7, &large).contains("7 siblings"));

        let now = Instant::now();
        let element = |n: u32| ("l", cell(&[1], n.into()));
        let expiring =
            |n: u32| ("l", TimedCell { expiry: Some(now + Duration::from_secs(n.into())), ..element(n).1 });
        assert_eq!(verdict(1, &Vec::from_iter((0..5000).map(element))), "accepted");
        assert!(verdict(1, &Vec::from_iter((0..5000).map(expiring))).contains("fewer different TTLs"));
    }

    #[test]
    fn keys_are_checked() {
        assert_eq!(verdict(b"k", &[]), "accepted");
        assert_ne!(verdict(&vec![1; 70_000], &[]), "accepted");
    }

    #[test]
    fn sizes_are_those_of_the_statements_of_a_copy() {
        let large = |written| cell(&vec![1; 9 << 20], written);
        assert!(verdict(b"k", &[("a", large(1)), ("b", large(1))]).contains("cells of one write time"));
        assert_eq!(verdict(b"k", &[("a", large(1)), ("b", large(2))]), "accepted");
        let with_list = [("a", large(1)), ("b", large(2)), ("l", cell(&[1], 3))];
        assert!(verdict(b"k", &with_list).contains("before all its elements"));
    }
}

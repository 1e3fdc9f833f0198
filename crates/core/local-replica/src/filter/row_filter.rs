//! Evaluation of a scan's filter on encoded records. What cannot be decided here, such as a row with several
//! siblings or a corrupt one, is returned to the coordinator, which tests every row again.

use crate::scan_step::RowVerdict;
use bytes::{Bytes, BytesMut};
use dunlin_planner::PlanError;
use dunlin_planner::expression::condition::matches;
use dunlin_planner::value::key::{KeyValues, clustering_values, partition_values};
use dunlin_planner::value::multi_cell::assemble_block;
use dunlin_replication::message::scan::ScanFilter;
use dunlin_types::cluster_time::UNCONFIRMED_TIME;
use dunlin_types::filter::ValueTest;
use dunlin_types::partition::KeyRange;
use dunlin_types::partition::key::STATICS;
use dunlin_types::record::raw::{latest_value, only_sibling};
use dunlin_types::record::row::{RawColumn, RawRow};
use dunlin_types::schema::ColumnDef;
use dunlin_types::{Record, TableDef};

/// Maximum number of conditions that a replica tests on one value or key. Each may read all of it, and only the
/// coordinator limits the work of a statement.
const CONDITIONS_MAX: usize = 16;

/// A condition on a column, which has the given position among the columns of its kind.
struct ResolvedCondition<'a> {
    position: usize,
    column: &'a ColumnDef,
    test: &'a ValueTest,
}

/// Filter for the records of one step. In its methods, `None` means that a match cannot be decided.
pub(crate) struct ReplicaRowFilter<'a> {
    table: &'a TableDef,
    filter: &'a ScanFilter,
    /// Conditions by the kind of their column, each sorted by column id.
    on_partition_key: Vec<ResolvedCondition<'a>>,
    on_clustering: Vec<ResolvedCondition<'a>>,
    on_statics: Vec<ResolvedCondition<'a>>,
    on_regulars: Vec<ResolvedCondition<'a>>,
    /// Prefix of the current partition.
    prefix: Vec<u8>,
    key_matches: Option<bool>,
    statics_match: Option<bool>,
    /// Whether further matching rows of the current partition may be counted.
    counts: bool,
    /// Reused buffer for decoding keys.
    scratch: BytesMut,
}

impl<'a> ReplicaRowFilter<'a> {
    /// Returns `None` if the coordinator has planned the statement for other columns than those of `table`.
    pub fn new(table: &'a TableDef, filter: &'a ScanFilter) -> Option<ReplicaRowFilter<'a>> {
        (ScanFilter::columns_digest(table) == filter.columns_digest)
            .then(|| Self::of_same_columns(table, filter))
    }

    /// Like [`Self::new`], if the columns are already known to be the coordinator's.
    pub fn of_same_columns(table: &'a TableDef, filter: &'a ScanFilter) -> ReplicaRowFilter<'a> {
        let resolve = |columns: &'a [ColumnDef]| {
            let mut conditions = Vec::from_iter(filter.conditions.iter().filter_map(|condition| {
                let position = columns.iter().position(|column| column.id == condition.column)?;
                Some(ResolvedCondition { position, column: &columns[position], test: &condition.test })
            }));
            conditions.sort_by_key(|condition| condition.column.id);
            conditions
        };

        ReplicaRowFilter {
            table,
            filter,
            on_partition_key: resolve(table.partition_key()),
            on_clustering: resolve(table.clustering()),
            on_statics: resolve(table.statics()),
            on_regulars: resolve(table.regulars()),
            prefix: Vec::new(),
            key_matches: None,
            statics_match: None,
            counts: false,
            scratch: BytesMut::new(),
        }
    }

    /// Decides about the next record. A partition's static row must come before its other rows.
    pub fn verdict(&mut self, key: &[u8], record: &[u8]) -> RowVerdict {
        let (prefix, suffix) = self.table.split_key(key);
        if prefix != self.prefix {
            self.begin_partition(prefix);
        }
        if suffix == [STATICS] && !self.on_statics.is_empty() {
            self.statics_match = self.cells_match(&self.on_statics, record);
        }

        if self.key_matches == Some(false) || self.statics_match == Some(false) {
            return RowVerdict::Skip;
        }
        if suffix == [STATICS] {
            let may_match_alone =
                self.filter.rows.is_none() && self.on_clustering.is_empty() && self.on_regulars.is_empty();
            return if may_match_alone { RowVerdict::Return } else { RowVerdict::ReturnWithRows };
        }

        match self.key_matches.and(self.statics_match).and_then(|_| self.row_matches(suffix, record)) {
            Some(false) => RowVerdict::Skip,
            Some(true) if std::mem::replace(&mut self.counts, self.filter.counts) => RowVerdict::Count,
            _ => RowVerdict::Return,
        }
    }

    fn begin_partition(&mut self, prefix: &[u8]) {
        let table = self.table;
        prefix.clone_into(&mut self.prefix);
        self.key_matches =
            key_matches(&self.on_partition_key, table.partition_of(prefix), &mut self.scratch, |key| {
                partition_values(table, key)
            });
        self.statics_match = Some(self.on_statics.is_empty());
        // Unless the coordinator sees one row, it takes the static cells for a row of their own.
        self.counts = self.filter.counts && table.statics().is_empty();
    }

    fn row_matches(&mut self, suffix: &[u8], record: &[u8]) -> Option<bool> {
        let is_in_range =
            self.filter.rows.as_ref().is_none_or(|ranges| KeyRange::any_contains(ranges, suffix));
        if !is_in_range || !self.cells_match(&self.on_regulars, record)? {
            return Some(false);
        }
        key_matches(&self.on_clustering, suffix, &mut self.scratch, |key| clustering_values(self.table, key))
    }

    /// Returns whether a row is live and meets the conditions. A null meets none.
    fn cells_match(&self, mut conditions: &[ResolvedCondition<'_>], record: &[u8]) -> Option<bool> {
        let now = self.filter.now;
        if now == UNCONFIRMED_TIME && Record::decode_slice(record).ok()?.has_ttl() {
            return None;
        }

        let view = latest_value(record).ok()?.or_else(|| only_sibling(record).ok()?)?;
        if !view.is_live(now) {
            return Some(false);
        }

        let mut row = RawRow::open(view).ok()?;
        if conditions.is_empty() {
            return self.exists(row);
        }

        while let Some(ResolvedCondition { column, .. }) = conditions.first() {
            let assembled;
            let value = match row.next_column().ok()?.filter(|(id, _)| *id <= column.id) {
                None => return Some(false),
                Some((id, RawColumn::Cell(cell))) if id == column.id && cell.is_live(now) => cell.data,
                Some((id, RawColumn::Elements(block))) if id == column.id => {
                    assembled = assemble_block(&column.ty, block, now);
                    assembled.as_deref()
                }
                Some(_) => continue,
            };

            let (own, later) =
                conditions.split_at(conditions.partition_point(|other| other.column.id == column.id));
            if own.len() > CONDITIONS_MAX {
                return None;
            }
            if !own.iter().all(|condition| condition.holds(value)) {
                return Some(false);
            }
            conditions = later;
        }
        Some(true)
    }

    /// Returns whether a row has a live marker, or a live cell in a value column that was not dropped.
    fn exists(&self, mut row: RawRow<'_>) -> Option<bool> {
        while let Some(cell) = row.next_cell().ok()? {
            if cell.value.is_live(self.filter.now) && self.table.makes_row_exist(cell.column) {
                return Some(true);
            }
        }
        Some(false)
    }
}

impl ResolvedCondition<'_> {
    fn holds(&self, value: Option<&[u8]>) -> bool {
        matches(&self.column.ty, self.test, value)
    }
}

fn key_matches(
    conditions: &[ResolvedCondition<'_>],
    key: &[u8],
    scratch: &mut BytesMut,
    decode: impl FnOnce(&Bytes) -> Result<KeyValues, PlanError>,
) -> Option<bool> {
    if conditions.is_empty() {
        return Some(true);
    }
    if conditions.len() > CONDITIONS_MAX {
        return None;
    }
    scratch.extend_from_slice(key);
    let values = decode(&scratch.split().freeze()).ok()?;
    Some(
        conditions
            .iter()
            .all(|condition| condition.holds(values.get(condition.position).map(|value| &value[..]))),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_types::filter::ColumnFilter;
    use dunlin_types::record::{LwwRecord, Origin};
    use dunlin_types::schema::{ColumnKind, ColumnType, ConflictMode};
    use dunlin_types::{Micros, RecordValue, TableId};

    fn count_at(table: &TableDef, now: u64) -> ScanFilter {
        let columns_digest = ScanFilter::columns_digest(table);
        ScanFilter { columns_digest, now: Micros(now), rows: None, conditions: Vec::new(), counts: true }
    }

    #[test]
    fn rows_expire_by_the_coordinators_clock_and_corrupt_ones_are_returned() {
        let table = TableDef::key_value(TableId(1), "ks", "t", ConflictMode::LastWriteWins);
        let value = RecordValue { written: Micros(1), expires: Some(Micros(10)), data: Some("v".into()) };
        let record = Record::Latest(LwwRecord::new(Origin::Client, value)).to_bytes();
        let verdict = |now, record: &[u8]| {
            ReplicaRowFilter::new(&table, &count_at(&table, now)).unwrap().verdict(b"k", record)
        };
        assert_eq!(verdict(9, &record), RowVerdict::Count);
        assert_eq!(verdict(10, &record), RowVerdict::Skip);
        assert_eq!(verdict(10, &record[..5]), RowVerdict::Return);
    }

    #[test]
    fn many_conditions_on_one_value_are_left_to_the_coordinator() {
        let table = TableDef::key_value(TableId(1), "ks", "t", ConflictMode::LastWriteWins);
        let value = RecordValue { written: Micros(1), expires: None, data: Some("v".into()) };
        let record = Record::Latest(LwwRecord::new(Origin::Client, value)).to_bytes();
        for column in table.columns() {
            let verdict = |count| {
                let condition = ColumnFilter { column: column.id, test: ValueTest::In(Vec::new()) };
                let filter = ScanFilter { conditions: vec![condition; count], ..count_at(&table, 1) };
                ReplicaRowFilter::new(&table, &filter).unwrap().verdict(b"k", &record)
            };
            assert_eq!(verdict(CONDITIONS_MAX), RowVerdict::Skip);
            assert_eq!(verdict(CONDITIONS_MAX + 1), RowVerdict::Return);
        }
    }

    #[test]
    fn replica_with_other_columns_does_not_filter() {
        let old = TableDef::key_value(TableId(1), "ks", "t", ConflictMode::LastWriteWins);
        let new = old.with_columns(
            old.columns.with_added([("w", ColumnType::Int, ColumnKind::Regular)]).unwrap(),
            Micros(1),
        );
        assert!(ReplicaRowFilter::new(&old, &count_at(&new, 1)).is_none());
        assert!(ReplicaRowFilter::new(&new, &count_at(&old, 1)).is_none());
    }
}

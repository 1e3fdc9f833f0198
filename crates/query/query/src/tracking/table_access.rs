//! The user tables that a statement reads or writes, for the metrics of each table.

use dunlin_planner::Operation;
use dunlin_types::TableId;
use smallvec::SmallVec;

/// One statement's use of user tables.
#[derive(Debug, Default)]
pub struct TableAccess {
    /// The lineage of each table, which outlasts a `TRUNCATE`. Only a batch can have several.
    pub tables: SmallVec<TableId, 2>,
    /// Whether the statement writes.
    pub is_write: bool,
    /// Number of deleted or expired rows that the coordinator skipped.
    pub tombstones: u64,
}

impl TableAccess {
    /// Returns the tables of an operation that has not run yet.
    #[inline]
    pub(crate) fn of(operation: &Operation) -> TableAccess {
        let (tables, is_write) = match operation {
            Operation::Write(write) => ([write.table.lineage].into(), true),
            Operation::Select(select) => ([select.table.lineage].into(), false),
            Operation::Batch(batch) => {
                let mut tables = SmallVec::<TableId, 2>::new();
                for write in &batch.writes {
                    if let Err(at) = tables.binary_search(&write.table.lineage) {
                        tables.insert(at, write.table.lineage);
                    }
                }
                (tables, true)
            }
            _ => return TableAccess::default(),
        };
        TableAccess { tables, is_write, tombstones: 0 }
    }
}

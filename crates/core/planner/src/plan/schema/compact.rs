//! The columns that Cassandra allows in a table with `COMPACT STORAGE`. Other tables pass these checks.

use crate::error::{PlanResult, invalid};
use crate::operation::ColumnChange;
use dunlin_types::schema::{ColumnType, TableDef};

/// Checks the columns of a new table.
pub(super) fn check_columns(table: &TableDef) -> PlanResult<()> {
    let problem = match (table.is_clustered(), table.regulars().len()) {
        _ if !table.is_compact => return Ok(()),
        _ if !table.statics().is_empty() => "cannot have static columns",
        _ if table.has_multi_cell_columns()
            && table.regulars().iter().any(|column| column.ty != ColumnType::Counter) =>
        {
            "needs its collections and user types to be frozen"
        }
        (true, 2..) => "and clustering columns can have only one column outside its primary key",
        (false, 0) => "needs a column besides its partition key",
        _ => return Ok(()),
    };
    Err(invalid(format!("a table with COMPACT STORAGE {problem}")))
}

/// Checks an `ALTER TABLE`. Names that it does not affect are left to its `IF [NOT] EXISTS`.
pub(super) fn check_change(table: &TableDef, change: &ColumnChange) -> PlanResult<()> {
    let exists = |name: &str| table.column(name).is_some();
    match change {
        ColumnChange::Add(added) if table.is_compact && !added.iter().all(|column| exists(&column.name)) => {
            Err(invalid("no column can be added to a table with COMPACT STORAGE: copy it to one without"))
        }
        ColumnChange::Drop(names, _)
            if table.is_compact && table.is_clustered() && names.iter().any(|name| exists(name)) =>
        {
            Err(invalid("no column can be dropped from a table with COMPACT STORAGE and clustering columns"))
        }
        _ => Ok(()),
    }
}

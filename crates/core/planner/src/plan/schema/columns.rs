//! Validation of column definitions and primary keys.

use crate::error::{PlanResult, invalid};
use crate::type_name::resolve_type;
use dunlin_cql::limits::COLUMN_NAME_BYTES_MAX;
use dunlin_cql::syntax::name::Quoted;
use dunlin_cql::syntax::statement::{ColumnDeclaration, CreateTable, PrimaryKey};
use dunlin_types::schema::{
    ColumnDef, ColumnError, ColumnKind, ColumnType, Columns, Schema, SortOrder, TableDef,
};

/// Returns the columns that a `CREATE TABLE` defines.
pub(super) fn of_new_table(create: &CreateTable, schema: &Schema, keyspace: &str) -> PlanResult<Columns> {
    let mut values = value_columns(&create.columns, schema, keyspace)?;
    let key = match &create.primary_keys[..] {
        [key] => key,
        [] => return Err(invalid(format!("No PRIMARY KEY: {}", ColumnError::NoPartitionKey))),
        _ => return Err(invalid("a table has one PRIMARY KEY: for several columns, use PRIMARY KEY (a, b)")),
    };

    let partition = key.partition.iter().map(|name| (name, ColumnKind::PartitionKey));
    let orders = sort_orders(key, &create.clustering_order)?.map(ColumnKind::Clustering);
    let mut keys: Vec<ColumnDef> = Vec::new();
    for (name, kind) in partition.chain(key.clustering.iter().zip(orders)) {
        let found = values.iter().position(|other| other.name == *name).map(|at| values.remove(at));
        let problem = match found {
            None if keys.iter().any(|other| other.name == *name) => "is listed more than once",
            None => {
                return Err(invalid(format!(
                    "Unknown column '{name}' referenced in PRIMARY KEY: it is not defined"
                )));
            }
            Some(ColumnDef { kind: ColumnKind::Static, .. }) => "cannot be static",
            Some(column) => {
                keys.push(checked(ColumnDef { kind, ..column })?);
                continue;
            }
        };
        return Err(invalid(format!("primary key column {} {problem}", Quoted(name))));
    }

    if values.iter().any(|column| column.ty == ColumnType::Counter)
        && values.iter().any(|column| column.ty != ColumnType::Counter)
    {
        return Err(invalid(ColumnError::MixedCounters.to_string()));
    }

    Columns::new(keys.into_iter().chain(values)).map_err(|error| match error {
        ColumnError::Duplicate(name) => {
            invalid(format!("Duplicate column '{name}': it is specified more than once"))
        }
        error => invalid(error.to_string()),
    })
}

/// Returns the order of each clustering column. `given` must name a prefix of them; the others ascend.
fn sort_orders(
    key: &PrimaryKey,
    given: &[(String, SortOrder)],
) -> PlanResult<impl Iterator<Item = SortOrder>> {
    if let Some((_, (name, _))) =
        given.iter().enumerate().find(|(at, (name, _))| key.clustering.get(*at) != Some(name))
    {
        let problem = if key.clustering.contains(name) { "is out of order" } else { "is not one" };
        return Err(invalid(format!(
            "CLUSTERING ORDER must list the clustering columns in key order, and {} {problem}",
            Quoted(name)
        )));
    }
    Ok(given.iter().map(|(_, order)| *order).chain(std::iter::repeat(SortOrder::Ascending)))
}

/// Resolves declarations as static and regular columns, without ids.
pub(super) fn value_columns(
    specs: &[ColumnDeclaration],
    schema: &Schema,
    keyspace: &str,
) -> PlanResult<Vec<ColumnDef>> {
    let column = |spec: &ColumnDeclaration| {
        check_name(&spec.name, "column")?;
        let ty = resolve_type(&spec.type_name, schema, keyspace)?;
        checked(ColumnDef {
            id: 0,
            name: spec.name.clone(),
            kind: if spec.is_static { ColumnKind::Static } else { ColumnKind::Regular },
            is_multi_cell: spec.type_name.is_multi_cell() || ty == ColumnType::Counter,
            ty,
        })
    };
    specs.iter().map(column).collect()
}

fn checked(column: ColumnDef) -> PlanResult<ColumnDef> {
    column.check_type().map_err(|error| invalid(error.to_string()))?;
    Ok(column)
}

pub(super) fn check_drop(table: &TableDef, name: &str) -> PlanResult<()> {
    if let Some(ColumnDef { ty: ColumnType::User(_), is_multi_cell: true, .. }) = table.column(name) {
        return Err(invalid(format!("cannot drop {}: its user type is not frozen", Quoted(name))));
    }
    Ok(())
}

pub(super) fn check_rename(table: &TableDef, from: &str, to: &str) -> PlanResult<()> {
    if table.column(from).is_some_and(|column| !column.kind.is_key()) {
        return Err(invalid(format!(
            "cannot rename {}: only primary key columns can be renamed",
            Quoted(from)
        )));
    }
    check_name(to, "column")
}

/// Validates the name of a column, type or field (`what`).
pub(super) fn check_name(name: &str, what: &str) -> PlanResult<()> {
    if name.len() <= COLUMN_NAME_BYTES_MAX && !name.chars().any(char::is_control) {
        return Ok(());
    }
    Err(invalid(format!(
        "a {what} name must be at most {COLUMN_NAME_BYTES_MAX} bytes long and contain no control characters"
    )))
}

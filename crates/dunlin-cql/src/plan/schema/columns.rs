//! Validation of column definitions and primary keys.

use super::with::syntax;
use crate::error::nearest;
use crate::error::{PlanError, PlanResult, invalid};
use crate::limits::COLUMN_NAME_BYTES_MAX;
use crate::name::Quoted;
use crate::statement::{ColumnDeclaration, CreateTable, PrimaryKey};
use dunlin_types::schema::{ColumnError, ColumnKind, ColumnType, Columns, SortOrder, TableDef};

/// Returns the columns that a `CREATE TABLE` defines.
pub(super) fn of_new_table(create: &CreateTable) -> PlanResult<Columns> {
    let mut values = create.columns.iter().map(value_column).collect::<PlanResult<Vec<_>>>()?;
    let key = match &create.primary_keys[..] {
        [key] => key,
        [] => return Err(invalid(ColumnError::NoPartitionKey.to_string())),
        _ => return Err(invalid("a table has one PRIMARY KEY: for several columns, use PRIMARY KEY (a, b)")),
    };
    let partition = key.partition.iter().map(|name| (name, ColumnKind::PartitionKey));
    let orders = sort_orders(key, &create.clustering_order)?.map(ColumnKind::Clustering);
    let mut keys: Vec<(String, ColumnType, ColumnKind)> = Vec::new();
    for (name, kind) in partition.chain(key.clustering.iter().zip(orders)) {
        let found = values.iter().position(|(other, ..)| other == name).map(|at| values.remove(at));
        let problem = match found {
            None if keys.iter().any(|(other, ..)| other == name) => "is listed more than once",
            None => "is not defined",
            Some((_, _, ColumnKind::Static)) => "cannot be static",
            Some((_, ColumnType::Duration, _)) => "cannot be a duration, because durations have no order",
            Some((name, ty, _)) => {
                keys.push((name, ty, kind));
                continue;
            }
        };
        return Err(invalid(format!("primary key column {} {problem}", Quoted(name))));
    }
    Columns::new(keys.into_iter().chain(values)).map_err(|error| match error {
        ColumnError::Duplicate(name) => {
            invalid(format!("column {} is specified more than once", Quoted(&name)))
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

/// Returns the name, type and kind of a column that is not part of the primary key.
pub(super) fn value_column(spec: &ColumnDeclaration) -> PlanResult<(String, ColumnType, ColumnKind)> {
    check_name(&spec.name)?;
    let ty = ColumnType::from_name(&spec.type_name).ok_or_else(|| unknown_type(&spec.type_name))?;
    Ok((spec.name.clone(), ty, if spec.is_static { ColumnKind::Static } else { ColumnKind::Regular }))
}

pub(super) fn check_rename(table: &TableDef, from: &str, to: &str) -> PlanResult<()> {
    if table.column(from).is_some_and(|column| !column.kind.is_key()) {
        return Err(invalid(format!(
            "cannot rename {}: only primary key columns can be renamed",
            Quoted(from)
        )));
    }
    check_name(to)
}

fn check_name(name: &str) -> PlanResult<()> {
    if name.len() <= COLUMN_NAME_BYTES_MAX && !name.chars().any(char::is_control) {
        return Ok(());
    }
    Err(invalid(format!(
        "a column name must be at most {COLUMN_NAME_BYTES_MAX} bytes long and contain no control characters"
    )))
}

/// Returns the CQL equivalent of a type name from another database, for error suggestions.
fn cql_equivalent(type_name: &str) -> Option<&'static str> {
    Some(match type_name {
        "string" | "char" | "character" | "nvarchar" => "text",
        "integer" | "int4" | "serial" => "int",
        "long" | "int8" | "bigserial" => "bigint",
        "short" | "int2" => "smallint",
        "byte" => "tinyint",
        "numeric" | "money" => "decimal",
        "real" => "float",
        "bool" => "boolean",
        "guid" => "uuid",
        "bytes" | "bytea" | "binary" | "varbinary" => "blob",
        "datetime" | "timestamptz" => "timestamp",
        _ => return None,
    })
}

fn unknown_type(name: &str) -> PlanError {
    let base = name.trim_start_matches("frozen<").split('<').next().unwrap_or(name);
    if let Some(ty) = ColumnType::from_name(base.trim_end_matches('>')) {
        return syntax(format!("type {ty} cannot be frozen and takes no parameters"));
    }
    if base.ends_with('>') {
        return invalid("frozen values and user-defined types are not supported");
    }
    if ["counter", "list", "map", "set", "tuple", "vector"].contains(&base) {
        return invalid(format!("{base} columns are not supported"));
    }
    let names = ColumnType::SCALARS.map(|ty| ty.name());
    let hint = cql_equivalent(name).or_else(|| nearest(name, names.iter().copied()));
    let hint = hint.map_or(String::new(), |hint| format!("; did you mean {hint}?"));
    invalid(format!(
        "unknown type {}; supported types: {}{hint}",
        crate::lexer::shorten(name),
        names.join(", ")
    ))
}

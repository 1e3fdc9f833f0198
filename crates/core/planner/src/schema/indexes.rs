//! Changes to indexes.
//!
//! An index is part of its table's definition, but its name belongs to the keyspace. Names and duplicates are
//! therefore checked here, against the schema that the vote starts from.

#[cfg(test)]
mod tests;

use super::context::{ChangeContext, SchemaOutcome};
use crate::error::{PlanResult, invalid};
use crate::schema::describe;
use dunlin_types::TableDef;
use dunlin_types::schema::{INDEXES_MAX, IndexDef, IndexId, IndexKind, Schema, SchemaStamp};

/// Adds `index` to `table`, a current definition; see [`super::apply`].
pub(super) fn create(
    context: ChangeContext<'_>,
    table: &TableDef,
    index: IndexDef,
) -> PlanResult<SchemaOutcome> {
    let index = IndexDef { id: IndexId(context.id), ..index };
    if let Some((owner, present)) = context.schema.index(&table.keyspace, &index.name) {
        let differs = owner.name != table.name || !present.is_duplicate_of(&index);
        let differs = differs.then(|| format!("has another definition: {}", describe::index(owner, present)));
        let error = invalid(format!("Index '{}' already exists", present.name));
        return context.already_exists(error, label(table, present), Vec::from_iter(differs));
    }

    if let Some(present) = table.indexes.iter().find(|present| present.is_duplicate_of(&index)) {
        let differs = (!index.name.is_empty()).then(|| format!("{} was not created", index.name));
        let name = if index.name.is_empty() { "without a name" } else { &index.name };
        let error = invalid(format!(
            "Index {name} is a duplicate of existing index {}: an equal index already exists",
            present.name
        ));
        let what = format!("the equal {}", label(table, present));
        return context.already_exists(error, what, Vec::from_iter(differs));
    }

    check_fits(table, &index)
        .map_err(|error| error.prefixed(format!("cannot index table {}.{}: ", table.keyspace, table.name)))?;
    Ok(context.with_table(with_index(context.schema, table.clone(), index)))
}

/// Drops an index of the table `planned`, but not a later index with the same name; see [`super::apply`].
pub(super) fn remove(
    context: ChangeContext<'_>,
    planned: &TableDef,
    index: &IndexDef,
) -> PlanResult<SchemaOutcome> {
    let Some(mut table) = table_with(context.schema, planned, index).cloned() else {
        return context.no_longer_exists(label(planned, index));
    };
    table.indexes.retain(|other| other != index);
    Ok(context.with_table(table))
}

/// Returns the current definition of the table `planned` if it still has `index`.
pub(super) fn table_with<'a>(
    schema: &'a Schema,
    planned: &TableDef,
    index: &IndexDef,
) -> Option<&'a TableDef> {
    schema.table(&planned.keyspace, &planned.name).filter(|table| table.indexes.contains(index))
}

/// Returns whether the table `planned` has since gained the requested `index`.
pub(super) fn is_created(schema: &Schema, planned: &TableDef, index: &IndexDef) -> bool {
    let present = schema.table(&planned.keyspace, &planned.name).into_iter().flat_map(|table| &table.indexes);
    let mut gained = present.filter(|other| !planned.indexes.contains(other));
    gained.any(|other| other.is_duplicate_of(index) && (index.name.is_empty() || index.name == other.name))
}

/// Gives the indexes of a restored table new ids, and names that are free in `schema`.
pub(super) fn assign_ids_and_names(schema: &Schema, mut table: TableDef, stamp: SchemaStamp) -> TableDef {
    // The table's id is random, but it is reused if the table's data is recovered.
    let first = table.id.0.wrapping_add(stamp.0.0);
    for (index, offset) in std::mem::take(&mut table.indexes).into_iter().zip(0..) {
        table = with_index(schema, table, IndexDef { id: IndexId(first.wrapping_add(offset)), ..index });
    }
    table
}

/// Checks what depends on the table's other indexes, or may have changed since `index` was planned.
fn check_fits(table: &TableDef, index: &IndexDef) -> PlanResult<()> {
    if table.column_by_id(index.column).is_none_or(|column| column.ty.has_duration()) {
        return Err(invalid("the column was dropped or its type was altered"));
    }
    let class = |def: &IndexDef| (def.target, def.kind == IndexKind::Legacy);
    if let Some(other) = table.indexes_on(index.column).find(|other| class(other) == class(index)) {
        let target = describe::index_target(table, other);
        let name = &other.name;
        return Err(invalid(format!(
            "Cannot create more than one storage-attached index on the same column: {target} already has the custom \
             index {name}: drop it first"
        )));
    }
    if table.indexes.len() >= INDEXES_MAX {
        return Err(invalid(format!("a table can have at most {INDEXES_MAX} indexes")));
    }
    Ok(())
}

/// Appends an index. If its name is empty or taken, it gets Cassandra's default name: `TABLE_COLUMN_idx`, then
/// `TABLE_COLUMN_idx_1` and so on.
fn with_index(schema: &Schema, mut table: TableDef, mut index: IndexDef) -> TableDef {
    let column = table.column_by_id(index.column).map_or("", |column| &column.name);
    let mut default = format!("{}_{column}_idx", table.name);
    default.retain(|c| c.is_ascii_alphanumeric() || c == '_');
    let is_taken = |name: &str| {
        schema.index(&table.keyspace, name).is_some() || table.indexes.iter().any(|other| other.name == name)
    };
    let mut suffix = 0;
    while index.name.is_empty() || is_taken(&index.name) {
        index.name = if suffix == 0 { default.clone() } else { format!("{default}_{suffix}") };
        suffix += 1;
    }
    table.indexes.push(index);
    table
}

fn label(table: &TableDef, index: &IndexDef) -> String {
    format!("index {}.{}", table.keyspace, index.name)
}

//! Validation of `CREATE INDEX` against its table. Conflicts with other indexes are found when the change is
//! applied to the latest schema.

use super::index_options;
use super::with::{SubOptions, config};
use crate::error::{PlanResult, invalid};
use crate::limits::INDEX_NAME_BYTES_MAX;
use crate::plan::lookup;
use crate::syntax::lexer::shorten;
use crate::syntax::name::Quoted;
use crate::syntax::statement::CreateIndex;
use dunlin_types::schema::{ColumnDef, ColumnType, IndexDef, IndexId, IndexKind, IndexTarget, TableDef};

/// Returns the index that a statement defines, with id 0. `options` are from [`index_options::of_statement`].
pub(super) fn define(table: &TableDef, create: &CreateIndex, options: SubOptions) -> PlanResult<IndexDef> {
    let [declared] = &create.columns[..] else {
        return Err(invalid("an index covers exactly one column: create one for each, with USING 'sai'"));
    };
    let column = lookup::column(table, &declared.name)?;
    let rejected = |reason| invalid(format!("cannot index column {}: {reason}", Quoted(&column.name)));
    check_column(table, column).map_err(rejected)?;
    let target = target_of(column, declared.target).map_err(rejected)?;
    let name = create.name.as_deref().unwrap_or_default();
    check_name(name)?;
    let legacy = IndexDef::new(IndexId(0), name, column.id, target);
    if options.is_empty() {
        return Ok(legacy);
    }
    index_options::check_storage_attached(&options)?;
    let types = indexed_types(&column.ty, target);
    check_storage_attached_types(&types).map_err(rejected)?;
    let similarity = index_options::similarity(&options, &column.ty)?;
    Ok(IndexDef {
        kind: similarity.map_or(IndexKind::StorageAttached, IndexKind::Vector),
        text: index_options::text(&options, column.kind, &types)?,
        options,
        ..legacy
    })
}

fn check_name(name: &str) -> PlanResult<()> {
    if name.len() <= INDEX_NAME_BYTES_MAX && name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_') {
        return Ok(());
    }
    Err(config(format!(
        "invalid index name {}: use at most {INDEX_NAME_BYTES_MAX} letters, digits or underscores",
        Quoted(&shorten(name))
    )))
}

fn check_column(table: &TableDef, column: &ColumnDef) -> Result<(), &'static str> {
    if table.has_counters() {
        Err("a table with counters cannot have indexes")
    } else if column.ty.has_duration() {
        Err("its type is or contains a duration, and durations have no order")
    } else if matches!(table.partition_key(), [only] if only.id == column.id) {
        Err("it is the whole partition key, which needs no index")
    } else if column.is_multi_cell && matches!(column.ty, ColumnType::User(_)) {
        Err("a user type must be frozen to be indexed")
    } else {
        Ok(())
    }
}

fn target_of(column: &ColumnDef, declared: Option<IndexTarget>) -> Result<IndexTarget, &'static str> {
    let is_map = matches!(column.ty, ColumnType::Map(_));
    let is_collection = is_map || matches!(column.ty, ColumnType::List(_) | ColumnType::Set(_));
    match declared {
        None if !is_collection => Ok(IndexTarget::Full),
        Some(_) if !is_collection => Err("KEYS, VALUES, ENTRIES and FULL apply only to collections"),
        Some(IndexTarget::Full) if column.is_multi_cell => Err("FULL applies only to frozen collections"),
        Some(IndexTarget::Full) => Ok(IndexTarget::Full),
        _ if !column.is_multi_cell => Err("a frozen collection is indexed as a whole, with FULL(column)"),
        Some(IndexTarget::Keys | IndexTarget::Entries) if !is_map => {
            Err("KEYS and ENTRIES apply only to maps")
        }
        _ => Ok(declared.unwrap_or(IndexTarget::Values)),
    }
}

/// Returns the type of the indexed values or, for map entries, the types of their two parts.
fn indexed_types(ty: &ColumnType, target: IndexTarget) -> Vec<&ColumnType> {
    match target {
        IndexTarget::Full => vec![ty],
        IndexTarget::Keys => ty.children().take(1).collect(),
        IndexTarget::Values => ty.children().last().into_iter().collect(),
        IndexTarget::Entries => ty.children().collect(),
    }
}

fn check_storage_attached_types(types: &[&ColumnType]) -> Result<(), &'static str> {
    match types {
        [ColumnType::Vector(vector)] if vector.0 != ColumnType::Float => {
            Err("a vector search needs elements of type float")
        }
        _ if types.contains(&&ColumnType::Blob) => Err("blobs need a legacy index, without CUSTOM and USING"),
        _ => Ok(()),
    }
}

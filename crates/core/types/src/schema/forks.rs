//! The merge of two definitions of one table, which may come from two forks of the schema (invariant L7).
//!
//! Values are stored under the id of a column and the position of a field. Both are handed out in order, so two forks
//! can give one of them two meanings. Nothing tells such values apart, so their column or field is renamed to
//! `forked_N`: no statement mistakes them, and they stay stored. Without a fork, the merge is the later definition.

use super::column::{ColumnDef, Columns};
use super::column_type::{ColumnType, FieldDef, UserType};
use super::table::TableDef;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Returns `later` with the columns of both definitions, or `None` if it stays as it is.
///
/// A merge keeps the stamp, so definitions of one stamp (`is_tie`) differ only by earlier merges. Their order must not
/// matter: whatever one of them has dropped or renamed stays so.
pub(super) fn merge_table(later: &TableDef, earlier: &TableDef, is_tie: bool) -> Option<TableDef> {
    if later.id != earlier.id || later.columns == earlier.columns {
        return None;
    }
    let columns = merge_columns(&later.columns, &earlier.columns, is_tie)?;
    (columns != later.columns).then(|| TableDef { columns, ..later.clone() })
}

/// Returns a hash of all that [`merge_table`] can change in a table.
pub(super) fn hash_columns(table: &TableDef) -> [u8; 32] {
    let mut hasher = blake3::Hasher::new();
    hasher.update(&table.columns.last_id().to_be_bytes());
    for column in table.columns() {
        hasher.update(&column.id.to_be_bytes()).update(column.name.as_bytes());
        for field in column.ty.user_types().flat_map(|def| &def.fields) {
            hasher.update(b"\0").update(field.name.as_bytes());
        }
    }
    hasher.finalize().into()
}

/// Returns `None` if the primary keys differ, as they can if a lost table was created again for its stored data, or if the
/// result would exceed the limits of a table.
fn merge_columns(later: &Columns, earlier: &Columns, is_tie: bool) -> Option<Columns> {
    let (keys, old_keys) = (later.primary_key(), earlier.primary_key());
    if keys.len() != old_keys.len() || !keys.iter().zip(old_keys).all(|(new, old)| is_same_column(new, old)) {
        return None;
    }
    let forked = |column: &ColumnDef| ColumnDef { name: forked_name(column.id.into()), ..column.clone() };
    let merged = later.all().iter().filter_map(|new| match earlier.by_id(new.id) {
        Some(old) if is_same_column(new, old) => {
            Some(ColumnDef { ty: merge_type(&new.ty, &old.ty, is_tie), ..new.clone() })
        }
        None if new.id > earlier.last_id() => Some(new.clone()),
        None if is_tie => None,
        _ => Some(forked(new)),
    });
    let mut live = Vec::from_iter(merged);
    for old in earlier.all().iter().filter(|old| old.id > later.last_id()) {
        live.push(if live.iter().any(|new| new.name == old.name) { forked(old) } else { old.clone() });
    }
    Columns::from_parts(live, later.last_id().max(earlier.last_id())).ok()
}

/// Only key columns can be renamed. The name of a type leaves out its fields.
fn is_same_column(new: &ColumnDef, old: &ColumnDef) -> bool {
    (new.id, new.kind, new.is_multi_cell) == (old.id, old.kind, old.is_multi_cell)
        && (new.name == old.name || new.kind.is_key())
        && new.ty.to_string() == old.ty.to_string()
}

fn merge_type(later: &ColumnType, earlier: &ColumnType, is_tie: bool) -> ColumnType {
    let old_types: BTreeMap<_, _> = earlier.user_types().map(|def| (&def.name, def)).collect();
    later.map_user_types(&|mut def: UserType| {
        let old_fields = old_types.get(&def.name).into_iter().flat_map(|old| &old.fields);
        for (at, old) in old_fields.enumerate() {
            let is_forked = match def.fields.get(at) {
                Some(new) => !new.is_same_field(old) || (is_tie && new.name != old.name),
                None => def.fields.iter().any(|new| new.name == old.name),
            };
            if at == def.fields.len() {
                def.fields.push(old.clone());
            }
            if is_forked {
                let FieldDef { name, original_name, .. } = &mut def.fields[at];
                *name = forked_name(at + 1);
                *original_name = Some(name.clone());
            }
        }
        ColumnType::User(Arc::new(def))
    })
}

fn forked_name(number: usize) -> String {
    format!("forked_{number}")
}

//! Changes to user types.
//!
//! Tables and types contain copies of the user types that they use. In every committed schema these copies
//! equal the definitions: a change to a type rewrites its users under the same stamp, and a statement that was
//! planned against an earlier schema gets the latest definitions when it is applied. Only the merge of two forks can
//! leave a table with another copy, which it then keeps until the next change.

#[cfg(test)]
mod tests;

use super::context::{ChangeContext, SchemaOutcome};
use crate::error::{PlanResult, dropped, invalid};
use crate::operation::{FieldChange, TypeChange};
use crate::schema::describe;
use dunlin_cql::syntax::type_name::TypeName;
use dunlin_types::TableDef;
use dunlin_types::schema::{
    COLUMNS_MAX, ColumnDef, ColumnKind, ColumnType, FieldDef, Schema, SchemaStamp, UserType,
};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Applies a change to a user type; see [`super::apply`].
pub(super) fn apply(context: ChangeContext<'_>, change: &TypeChange) -> PlanResult<SchemaOutcome> {
    let ChangeContext { schema, stamp, .. } = context;
    let UserType { keyspace, name, .. } = change.planned();
    let what = format!("type {keyspace}.{name}");

    let (verb, next) = match (change, schema.user_type(keyspace, name)) {
        (TypeChange::Create(def), Some(present)) => {
            let error =
                invalid(format!("A user type with name '{name}' already exists in keyspace {keyspace}"));
            return context.already_exists(
                error,
                what,
                Vec::from_iter(describe::type_difference(present, def)),
            );
        }
        (TypeChange::Create(_), None) if schema.keyspace(keyspace).is_none() => {
            return Err(dropped(format!("Keyspace '{keyspace}'")));
        }
        (TypeChange::Create(def), None) => ("create", define(schema, def, stamp)),
        (_, None) => return context.no_longer_exists(what),
        (TypeChange::Alter { change, if_needed: skips, .. }, Some(present)) => {
            let altered = match change {
                FieldChange::Add(field) if *skips && position(present, &field.name).is_some() => {
                    Ok(UserType::clone(present))
                }
                FieldChange::Add(field) => with_field(schema, present, field.clone()),
                FieldChange::Rename(pairs) => with_names(present, pairs, *skips),
            };
            if altered.as_ref() == Ok(present) {
                return Ok(SchemaOutcome::Unchanged(None));
            }
            ("alter", altered.and_then(|def| define(schema, &def, stamp)))
        }
        (TypeChange::Drop(_), Some(present)) => ("drop", remove(schema, present, stamp)),
    };

    debug_assert!(
        next.as_ref().ok().is_none_or(|next| has_current_copies(next) || !has_current_copies(schema)),
        "invariant L7: a change to a type rewrites its users"
    );
    next.map(SchemaOutcome::Changed)
        .map_err(|error| error.prefixed(format!("Cannot {verb} user type '{keyspace}.{name}': ")))
}

/// Returns whether the user types inside all tables and types equal their definitions.
pub(super) fn has_current_copies(schema: &Schema) -> bool {
    let columns = schema.tables().flat_map(TableDef::columns).map(|column| &column.ty);
    let fields = schema.user_types().flat_map(|def| &def.fields).map(|field| &field.ty);
    let mut copies = columns.chain(fields).flat_map(ColumnType::user_types);
    copies.all(|copy| schema.user_type(&copy.keyspace, &copy.name) == Some(copy))
}

/// Returns whether `schema` shows the effect of an `ALTER TYPE`.
pub(super) fn is_applied(schema: &Schema, change: &TypeChange) -> bool {
    let TypeChange::Alter { def: planned, change, .. } = change else { return false };
    let Some(present) = schema.user_type(&planned.keyspace, &planned.name) else { return false };
    match change {
        FieldChange::Add(added) => present.fields.iter().skip(planned.fields.len()).any(|field| {
            field.name == added.name && TypeName::of(&field.ty, false) == TypeName::of(&added.ty, false)
        }),
        FieldChange::Rename(pairs) => pairs
            .iter()
            .all(|(from, to)| position(planned, from).is_some_and(|at| position(present, to) == Some(at))),
    }
}

/// Returns `table` with the user types of `schema`. Fails if one was dropped, or no longer suits its column.
pub(super) fn refresh_table(schema: &Schema, table: TableDef) -> PlanResult<TableDef> {
    table.columns().iter().try_for_each(|column| check_defined(schema, &column.ty))?;
    let columns =
        table.columns.with_types(|ty| latest(schema, ty)).map_err(|error| invalid(error.to_string()))?;
    let table = TableDef { columns, ..table };
    let unordered = table.columns().iter().filter(|column| column.ty.has_duration());
    if let Some(index) = unordered.flat_map(|column| table.indexes_on(column.id)).next() {
        return Err(invalid(format!("index {} cannot contain a duration: drop the index first", index.name)));
    }
    Ok(table)
}

/// Fails if the stored values of `table` would change their meaning with the user types of `schema` (invariant L7).
pub(super) fn check_stored_fields(schema: &Schema, table: &TableDef) -> PlanResult<()> {
    let extends = |def: &UserType, copy: &UserType| {
        def.fields.len() >= copy.fields.len()
            && def.fields.iter().zip(&copy.fields).all(|(field, stored)| field.is_same_field(stored))
    };
    let differs = |copy: &&Arc<UserType>| {
        schema.user_type(&copy.keyspace, &copy.name).is_some_and(|def| !extends(def, copy))
    };
    match table.columns().iter().flat_map(|column| column.ty.user_types()).find(differs) {
        Some(copy) => Err(invalid(format!(
            "the rows have other fields than type {}, because its definition was lost in a rollback: copy them \
             to a new table, and drop this one",
            copy.name
        ))),
        None => Ok(()),
    }
}

/// Like [`refresh_table`], for the fields of a type.
fn refresh_type(schema: &Schema, def: &UserType) -> PlanResult<Arc<UserType>> {
    let checked = |def: UserType| {
        let def = Arc::new(def);
        ColumnType::User(def.clone()).check_limits().map(|()| def).map_err(|error| invalid(error.to_string()))
    };
    // The first check bounds the work that follows.
    checked(def.clone())?.fields.iter().try_for_each(|field| check_defined(schema, &field.ty))?;
    checked(def.map_fields(|ty| latest(schema, ty)))
}

fn check_defined(schema: &Schema, ty: &ColumnType) -> PlanResult<()> {
    let missing = ty.user_types().find(|def| schema.user_type(&def.keyspace, &def.name).is_none());
    missing.map_or(Ok(()), |def| {
        Err(invalid(format!("Unknown type {}.{}: it was dropped", def.keyspace, def.name)))
    })
}

fn latest(schema: &Schema, ty: &ColumnType) -> ColumnType {
    ty.map_user_types(&|def| {
        ColumnType::User(schema.user_type(&def.keyspace, &def.name).cloned().unwrap_or_else(|| Arc::new(def)))
    })
}

/// Returns `schema` with a new or changed definition, also in the types and tables that use it.
fn define(schema: &Schema, def: &UserType, stamp: SchemaStamp) -> PlanResult<Schema> {
    let mut names = BTreeSet::new();
    if let Some(repeated) = def.fields.iter().find(|field| !names.insert(&field.name)) {
        return Err(invalid(format!("Duplicate field name {}", repeated.name)));
    }
    let def = refresh_type(schema, def)?;
    if def.fields.iter().any(|field| field.ty.uses_type(&def.name)) {
        return Err(invalid("a type cannot contain itself"));
    }
    let mut next = schema.clone();
    next.set_user_type(&def.keyspace, &def.name, stamp, Some(def.clone()));
    for user in types_using(schema, &def) {
        let refreshed =
            refresh_type(&next, user).map_err(|error| error.prefixed(format!("in type {}, ", user.name)))?;
        next.set_user_type(&user.keyspace, &user.name, stamp, Some(refreshed));
    }
    for user in tables_using(schema, &def, |_| true) {
        let refreshed = check_stored_fields(&next, user)
            .and_then(|()| refresh_table(&next, user.clone()))
            .map_err(|error| error.prefixed(format!("in table {}, ", user.name)))?;
        next.set_table(&user.keyspace, &user.name, stamp, Some(refreshed));
    }
    Ok(next)
}

fn remove(schema: &Schema, def: &UserType, stamp: SchemaStamp) -> PlanResult<Schema> {
    let types = types_using(schema, def).map(|user| format!("user type {}", user.name));
    let tables = tables_using(schema, def, |_| true).map(|user| format!("table {}", user.name));
    if let Some(user) = types.chain(tables).next() {
        return Err(invalid(format!("it is still used by {user}")));
    }
    let mut next = schema.clone();
    next.set_user_type(&def.keyspace, &def.name, stamp, None);
    Ok(next)
}

fn with_field(schema: &Schema, def: &UserType, mut field: FieldDef) -> PlanResult<UserType> {
    if position(def, &field.name).is_some() {
        return Err(invalid(format!("a field with name {} already exists", field.name)));
    }
    if def.fields.len() >= COLUMNS_MAX {
        return Err(invalid(format!("a type can have at most {COLUMNS_MAX} fields")));
    }
    if let Some(table) = tables_using(schema, def, |column| column.kind == ColumnKind::PartitionKey).next() {
        return Err(invalid(format!("a new field would change the partition keys of table {}", table.name)));
    }
    // A field is one cell in any case. Declaring it frozen keeps the definitions of such tables valid.
    let is_unfrozen = |column: &ColumnDef| {
        column.is_multi_cell && matches!(&column.ty, ColumnType::User(used) if used.name == def.name)
    };
    field.is_multi_cell &= tables_using(schema, def, is_unfrozen).next().is_none();
    let mut altered = def.clone();
    altered.fields.push(field);
    Ok(altered)
}

fn with_names(def: &UserType, pairs: &[(String, String)], skips_unknown: bool) -> PlanResult<UserType> {
    let mut altered = def.clone();
    for (from, to) in pairs {
        match position(def, from) {
            Some(at) => altered.fields[at].name.clone_from(to),
            None if skips_unknown => {}
            None => return Err(invalid(format!("Unknown field {from}"))),
        }
    }
    Ok(altered)
}

fn position(def: &UserType, name: &str) -> Option<usize> {
    def.fields.iter().position(|field| field.name == name)
}

/// Returns the types that contain `def` at any depth, each after those that it contains.
fn types_using<'a>(schema: &'a Schema, def: &UserType) -> impl Iterator<Item = &'a UserType> {
    let types = describe::types_of_keyspace(schema, &def.keyspace).into_iter();
    types.filter(|user| user.fields.iter().any(|field| field.ty.uses_type(&def.name)))
}

/// Returns the tables that contain `def` at any depth, in a column that `is_relevant` accepts.
fn tables_using<'a>(
    schema: &'a Schema,
    def: &UserType,
    is_relevant: impl Fn(&ColumnDef) -> bool,
) -> impl Iterator<Item = &'a TableDef> {
    let uses = move |column: &ColumnDef| is_relevant(column) && column.ty.uses_type(&def.name);
    schema.tables().filter(move |table| table.keyspace == def.keyspace && table.columns().iter().any(&uses))
}

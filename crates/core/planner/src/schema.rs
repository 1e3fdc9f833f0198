//! Schema changes as pure functions.
//!
//! The cluster agrees on the order of changes, and each proposer calls [`apply`] on the latest schema.

mod context;
mod default_tables;
pub mod describe;
#[cfg(test)]
mod fork_tests;
mod indexes;
mod roles;
pub mod system_tables;
#[cfg(test)]
pub(crate) mod test_support;
mod user_types;

pub use context::SchemaOutcome;
pub use roles::existing_role;

use crate::error::{PlanError, PlanResult, already_exists, dropped, invalid};
use crate::operation::{ColumnChange, RoleChange, SchemaChange};
use context::ChangeContext;
use default_tables::default_tables;
use dunlin_cql::syntax::statement::RoleGrant;
use dunlin_cql::system::DEFAULT_KEYSPACE;
use dunlin_types::schema::{ColumnError, Replication, Schema, SchemaStamp};
use dunlin_types::{ErrorCode, KeyspaceDef, TableDef, TableId};

/// Returns the schema of a newly bootstrapped cluster: keyspace `dunlin` with the default tables. `table` is
/// the id of `kv`, from which the others are derived.
pub fn default_schema(stamp: SchemaStamp, table: u64, replication_factor: u32) -> Schema {
    let mut schema = Schema::default();
    let keyspace = new_keyspace(DEFAULT_KEYSPACE.to_owned(), replication_factor);
    schema.set_keyspace(DEFAULT_KEYSPACE, stamp, Some(keyspace));
    for def in default_tables(TableId(table)) {
        schema.set_table(DEFAULT_KEYSPACE, &def.name.clone(), stamp, Some(def));
    }
    schema
}

/// Returns whether a new cluster has a table of this name.
pub(crate) fn is_default_table_name(keyspace: &str, name: &str) -> bool {
    keyspace == DEFAULT_KEYSPACE && default_tables(TableId(0)).iter().any(|def| def.name == name)
}

/// Returns a keyspace with `SimpleStrategy`, the default options and no id.
pub(crate) fn new_keyspace(name: String, replication_factor: u32) -> KeyspaceDef {
    let replication = Replication::Simple(replication_factor);
    KeyspaceDef { name, replication, sloppy_quorum: false, was_sloppy: false, durable_writes: true, id: 0 }
}

/// Returns whether `schema` shows the effect of a change to columns, fields, indexes or memberships. A proposer that
/// retries needs this, because a concurrent change to the same object overwrites the stamp of its earlier attempt.
pub fn is_applied(schema: &Schema, change: &SchemaChange) -> bool {
    match change.inner() {
        SchemaChange::Role(RoleChange::Membership(RoleGrant { is_grant, role, member })) => {
            schema.role(member).is_some_and(|member| member.member_of.contains(role) == *is_grant)
        }
        SchemaChange::AlterColumns { table, change, .. } => schema
            .table(&table.keyspace, &table.name)
            .is_some_and(|present| change.is_applied(table, present)),
        SchemaChange::Type(change) => user_types::is_applied(schema, change),
        SchemaChange::CreateIndex { table, index } => indexes::is_created(schema, table, index),
        SchemaChange::DropIndex { table, index } => indexes::table_with(schema, table, index).is_none(),
        _ => false,
    }
}

/// Applies a change that was planned against an earlier schema, rechecking whatever may have changed since.
/// With `if_needed` (`IF [NOT] EXISTS`), a change that has nothing to do succeeds. `id` is a random id for a
/// new table, index or keyspace.
///
/// # Errors
///
/// Fails with `AlreadyExists` if the object to create exists, and with `Invalid` if an object that the change
/// refers to no longer exists, or is a table that has since been recreated. A role change also
/// fails if it exceeds the grant limit, makes a cycle, or its author may not make it.
pub fn apply(
    schema: &Schema,
    change: SchemaChange,
    if_needed: bool,
    stamp: SchemaStamp,
    id: u64,
) -> Result<SchemaOutcome, PlanError> {
    let context = ChangeContext { schema, if_needed, stamp, id };

    match change {
        SchemaChange::Role(change) => roles::apply(context, change),
        SchemaChange::RequireLogins(is_on) if schema.requires_logins() == is_on => {
            Ok(SchemaOutcome::Unchanged(None))
        }
        SchemaChange::RequireLogins(is_on) => {
            Ok(context.changed(|next| next.set_requires_logins(stamp, is_on)))
        }
        SchemaChange::Type(change) => user_types::apply(context, &change),
        SchemaChange::RequestedBy { role, password, change } => {
            roles::check_author(schema, &role, password.as_ref(), &change)?;
            let created = roles::created_resource(&change);
            let applied = apply(schema, *change, if_needed, stamp, id)?;
            roles::grant_to_creator(context, applied, created, &role)
        }
        SchemaChange::CreateKeyspace(def) => {
            if let Some(present) = schema.keyspace(&def.name) {
                let differs = describe::keyspace_differences(present, &def);
                return context.already_exists(
                    already_exists(&def.name, None),
                    format!("keyspace {}", def.name),
                    differs,
                );
            }
            let name = def.name.clone();
            Ok(context.changed(|next| next.set_keyspace(&name, stamp, Some(KeyspaceDef { id, ..def }))))
        }
        SchemaChange::AlterKeyspace { from, to, .. } => {
            change_keyspace(context, &to.name, |present| Some(present.with_changes(&from, &to)))
        }
        SchemaChange::DropKeyspace(name) => change_keyspace(context, &name, |_| None),
        SchemaChange::CreateTable(def) => {
            create_table(context, TableDef { id: TableId(id), lineage: TableId(id), ..def })
        }
        SchemaChange::AlterTable { from, to } => {
            // Several nodes may ask for the same Paxos table at once, and a dropped table needs none.
            let adds_paxos_table = to.has_paxos_table && !from.has_paxos_table;
            if adds_paxos_table && current(schema, &to).is_none_or(|present| present.has_paxos_table) {
                return Ok(SchemaOutcome::Unchanged(None));
            }
            change_table(context, &to, |present| Some(present.with_changes(&from, &to)))
        }
        SchemaChange::AlterColumns { table, change, if_needed: skips } => match current(schema, &table) {
            Some(present) => alter_columns(context, present, &change, skips)
                .map_err(|error| error.prefixed(format!("cannot alter {}: ", table_label(present)))),
            None => not_current(context, &table),
        },
        SchemaChange::CreateIndex { table, index } => match current(schema, &table) {
            Some(present) => indexes::create(context, present, index),
            None => not_current(ChangeContext { if_needed: false, ..context }, &table),
        },
        SchemaChange::DropIndex { table, index } => indexes::remove(context, &table, &index),
        SchemaChange::DropTable(def) => change_table(context, &def, |_| None),
        // Truncation gives the table a new id, so the old data is dropped along with the old id.
        SchemaChange::Truncate(def) => change_table(context, &def, |present| {
            Some(TableDef { id: TableId(id), truncations: present.truncations + 1, ..present.clone() })
        }),
    }
}

/// Replaces the definition of a keyspace with the result of `change`; `None` drops it.
fn change_keyspace(
    context: ChangeContext<'_>,
    name: &str,
    change: impl FnOnce(&KeyspaceDef) -> Option<KeyspaceDef>,
) -> PlanResult<SchemaOutcome> {
    match context.schema.keyspace(name).map(change) {
        Some(changed) => Ok(context.changed(|next| next.set_keyspace(name, context.stamp, changed))),
        None => context.no_longer_exists(format!("keyspace {name}")),
    }
}

fn create_table(context: ChangeContext<'_>, def: TableDef) -> PlanResult<SchemaOutcome> {
    let schema = context.schema;
    if schema.keyspace(&def.keyspace).is_none() {
        return Err(dropped(format!("Keyspace '{}'", def.keyspace)));
    }
    if let Some(present) = schema.table(&def.keyspace, &def.name) {
        let error = already_exists(&def.keyspace, Some(&def.name));
        return context.already_exists(error, table_label(&def), describe::table_differences(present, &def));
    }
    let def = user_types::refresh_table(schema, def)?;
    debug_assert!(
        def.columns()
            .iter()
            .flat_map(|column| column.ty.user_types())
            .all(|copy| schema.user_type(&copy.keyspace, &copy.name) == Some(copy))
            || !user_types::has_current_copies(schema),
        "invariant L7: a new table gets the latest definitions of its user types"
    );
    let def = TableDef { has_paxos_table: def.has_paxos_counters(), ..def };
    Ok(context.with_table(indexes::assign_ids_and_names(schema, def, context.stamp)))
}

/// Changes the columns of `table`, a current definition. `skips` is the `IF [NOT] EXISTS` of the columns.
fn alter_columns(
    context: ChangeContext<'_>,
    table: &TableDef,
    change: &ColumnChange,
    skips: bool,
) -> PlanResult<SchemaOutcome> {
    user_types::check_stored_fields(context.schema, table)?;
    let columns = change.apply(table, skips).map_err(|error| column_error(table, change, &error))?;
    let time = if let ColumnChange::Drop(_, Some(time)) = change { *time } else { context.stamp.0 };
    let altered = user_types::refresh_table(context.schema, table.with_columns(columns, time))?;
    Ok(if altered == *table { SchemaOutcome::Unchanged(None) } else { context.with_table(altered) })
}

/// Describes why a change to the columns of `table` is invalid.
fn column_error(table: &TableDef, change: &ColumnChange, error: &ColumnError) -> PlanError {
    let table = format!("{}.{}", table.keyspace, table.name);
    let message = match (error, change) {
        (ColumnError::Duplicate(name), _) => {
            format!("Column with name '{name}' already exists in table {table}")
        }
        (ColumnError::Unknown(name), ColumnChange::Drop(..)) => {
            format!("Column {name} was not found in table '{table}'")
        }
        (ColumnError::Unknown(name), _) => format!("Undefined column name {name} in table {table}"),
        (ColumnError::PrimaryKey(name), ColumnChange::Drop(..)) => {
            format!("Cannot drop PRIMARY KEY column {name}: the primary key cannot be changed")
        }
        (ColumnError::Indexed { column, index }, _) => {
            format!("column {column} has dependent secondary indexes ({index}): drop the index first")
        }
        _ => error.to_string(),
    };
    let code = if *error == ColumnError::MixedCounters { ErrorCode::Config } else { ErrorCode::Invalid };
    PlanError { code, message }
}

/// Replaces the current definition of a table with the result of `change`; `None` drops it.
fn change_table(
    context: ChangeContext<'_>,
    planned: &TableDef,
    change: impl FnOnce(&TableDef) -> Option<TableDef>,
) -> PlanResult<SchemaOutcome> {
    let Some(changed) = current(context.schema, planned).map(change) else {
        return not_current(context, planned);
    };
    Ok(context.changed(|next| next.set_table(&planned.keyspace, &planned.name, context.stamp, changed)))
}

/// Returns the current definition of a table, which may have been altered or truncated since a change was planned.
fn current<'a>(schema: &'a Schema, planned: &TableDef) -> Option<&'a TableDef> {
    schema.table(&planned.keyspace, &planned.name).filter(|table| table.lineage == planned.lineage)
}

/// Returns the result of a change to a table for which [`current`] finds no definition.
///
/// If the table was recreated, the change fails even with `IF EXISTS`. It cannot be skipped, because the name
/// exists, nor applied, because the new table has other columns and grants.
fn not_current(context: ChangeContext<'_>, planned: &TableDef) -> PlanResult<SchemaOutcome> {
    let what = table_label(planned);
    match context.schema.table(&planned.keyspace, &planned.name) {
        Some(_) => Err(invalid(format!("{what} was recreated by a concurrent statement"))),
        None => context.no_longer_exists(what),
    }
}

fn table_label(def: &TableDef) -> String {
    format!("table {}.{}", def.keyspace, def.name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::operation::SetRole;
    use dunlin_cql::syntax::statement::PermissionGrant;
    use dunlin_types::schema::role::{Permission, Resource};
    use dunlin_types::{HostId, Micros};

    #[test]
    fn if_exists_does_not_skip_a_recreated_table() {
        let stamp = (Micros(1), HostId::from_words(1, 1));
        let planned = default_schema(stamp, 7, 3).shared_table("dunlin", "kv").unwrap().clone();
        let recreated = default_schema(stamp, 8, 3);
        let change = SchemaChange::DropTable(planned.clone());
        let message = apply(&recreated, change.clone(), true, stamp, 0).unwrap_err().message;
        assert!(message.contains("was recreated"), "{message}");
        assert_eq!(apply(&Schema::default(), change, true, stamp, 0), Ok(SchemaOutcome::Unchanged(None)));
        let to = TableDef { has_paxos_table: true, ..(*planned).clone() };
        let add_paxos_table = SchemaChange::AlterTable { from: planned, to };
        assert_eq!(apply(&recreated, add_paxos_table, true, stamp, 0), Ok(SchemaOutcome::Unchanged(None)));
    }

    #[test]
    fn changes_apply_once() {
        let host = HostId::from_words(1, 1);
        let stamp = |n| (Micros(n), host);
        let schema = default_schema(stamp(1), 7, 3);
        let kv = schema.shared_table("dunlin", "kv").unwrap().clone();
        let create =
            SchemaChange::CreateTable(TableDef { name: "t".into(), id: TableId(0), ..(*kv).clone() });
        let apply = |schema: &Schema, change, stamp, id| match apply(schema, change, false, stamp, id) {
            Ok(SchemaOutcome::Changed(next)) => Ok(next),
            Ok(SchemaOutcome::Unchanged(_)) => panic!("expected the schema to change"),
            Err(rejected) => Err(rejected),
        };
        let schema = apply(&schema, create.clone(), stamp(2), 8).unwrap();
        assert_eq!(schema.table("dunlin", "t").unwrap().id, TableId(8));
        assert_eq!(apply(&schema, create, stamp(3), 9).unwrap_err().code, ErrorCode::AlreadyExists);
        // Two changes planned against the same definition.
        let alter = |to: TableDef| SchemaChange::AlterTable { from: kv.clone(), to };
        let set_comment = alter(TableDef { comment: "orders".into(), ..(*kv).clone() });
        let schema = apply(&schema, set_comment, stamp(3), 0).unwrap();
        let schema =
            apply(&schema, alter(TableDef { gc_grace_s: 60, ..(*kv).clone() }), stamp(4), 0).unwrap();
        let altered = schema.table("dunlin", "kv").unwrap();
        assert_eq!((altered.comment.as_str(), altered.gc_grace_s), ("orders", 60));
        let schema = apply(&schema, SchemaChange::Truncate(kv.clone()), stamp(5), 10).unwrap();
        assert_eq!(schema.table("dunlin", "kv").unwrap().id, TableId(10));
        let schema = apply(&schema, SchemaChange::Truncate(kv), stamp(6), 11).unwrap();
        let truncated = schema.table("dunlin", "kv").unwrap();
        assert_eq!((truncated.id, truncated.lineage), (TableId(11), TableId(7)));
        let schema = apply(&schema, SchemaChange::DropKeyspace("dunlin".into()), stamp(7), 0).unwrap();
        assert_eq!(schema.tables().count(), 0);
        // A grant on a dropped table would otherwise apply to a later table with the same name.
        let ann = SetRole { name: "ann".into(), is_new: true, ..SetRole::default() };
        let schema = apply(&schema, SchemaChange::Role(RoleChange::Set(ann)), stamp(8), 1).unwrap();
        let on = Resource::Table("dunlin".into(), "kv".into());
        let permissions = vec![Permission::Select];
        let grant =
            RoleChange::Grant(PermissionGrant { is_grant: true, permissions, on, role: "ann".into() });
        assert_eq!(
            apply(&schema, SchemaChange::Role(grant), stamp(9), 0).unwrap_err().code,
            ErrorCode::Invalid
        );
    }
}

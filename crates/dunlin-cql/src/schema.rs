//! Schema changes as pure functions.
//!
//! The cluster agrees on the order of changes, and each proposer calls [`apply`] on the latest schema.

pub mod describe;
mod indexes;
mod outcome;
mod roles;
#[cfg(test)]
mod test_support;
mod user_types;

pub use outcome::SchemaOutcome;

use crate::operation::{ColumnChange, SchemaChange};
use dunlin_types::schema::{ColumnError, IndexDef, IndexId, Replication, Schema, SchemaStamp};
use dunlin_types::{ConflictMode, ErrorCode, KeyspaceDef, TableDef, TableId};
use outcome::{already_exists, no_longer_exists};

/// Name of the keyspace that every new cluster starts with.
pub const DEFAULT_KEYSPACE: &str = "dunlin";
/// Name of the table in the default keyspace.
pub const DEFAULT_TABLE: &str = "kv";

/// Returns the schema of a newly bootstrapped cluster: keyspace `dunlin` with the table `kv (key text PRIMARY
/// KEY, value text)`.
pub fn default_schema(stamp: SchemaStamp, table: u64, replication_factor: u32) -> Schema {
    let mut schema = Schema::default();
    let keyspace = KeyspaceDef {
        name: DEFAULT_KEYSPACE.to_owned(),
        replication: Replication::Simple(replication_factor),
        sloppy_quorum: false,
        durable_writes: true,
        id: 0,
    };
    schema.set_keyspace(DEFAULT_KEYSPACE, stamp, Some(keyspace));
    let def = TableDef::key_value(TableId(table), DEFAULT_KEYSPACE, DEFAULT_TABLE, ConflictMode::Siblings);
    schema.set_table(DEFAULT_KEYSPACE, DEFAULT_TABLE, stamp, Some(def));
    schema
}

/// Returns whether `schema` shows the effect of a change to columns, fields or indexes. A proposer that retries
/// needs this, because a concurrent change to the same table or type overwrites the stamp of its earlier attempt.
pub fn is_applied(schema: &Schema, change: &SchemaChange) -> bool {
    match change {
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
/// refers to no longer exists, or is a table that has since been truncated or recreated. A role change also
/// fails if it exceeds the grant limit or its author's login has ended.
pub fn apply(
    schema: &Schema,
    change: SchemaChange,
    if_needed: bool,
    stamp: SchemaStamp,
    id: u64,
) -> Result<SchemaOutcome, (ErrorCode, String)> {
    let mut next = schema.clone();
    match change {
        SchemaChange::Role(change) => return roles::apply(next, change, if_needed, stamp, id),
        SchemaChange::Type(change) => return user_types::apply(schema, &change, if_needed, stamp),
        SchemaChange::CreatedBy(role, change) => {
            let created = roles::created_resource(&change);
            let applied = apply(schema, *change, if_needed, stamp, id)?;
            return roles::grant_to_creator(applied, created, &role, if_needed, stamp, id);
        }
        SchemaChange::CreateKeyspace(def) => {
            if let Some(present) = schema.keyspace(&def.name) {
                let differs = describe::keyspace_differences(present, &def);
                return already_exists(format!("keyspace {}", def.name), differs, if_needed);
            }
            next.set_keyspace(&def.name.clone(), stamp, Some(KeyspaceDef { id, ..def }));
        }
        SchemaChange::AlterKeyspace { from, to, .. } => {
            let Some(present) = schema.keyspace(&to.name) else {
                return no_longer_exists(format!("keyspace {}", to.name), if_needed);
            };
            next.set_keyspace(&to.name, stamp, Some(present.with_changes(&from, &to)));
        }
        SchemaChange::DropKeyspace(name) => {
            if schema.keyspace(&name).is_none() {
                return no_longer_exists(format!("keyspace {name}"), if_needed);
            }
            next.set_keyspace(&name, stamp, None);
        }
        SchemaChange::CreateTable(def) => {
            return create_table(next, TableDef { id: TableId(id), ..def }, if_needed, stamp);
        }
        SchemaChange::AlterTable { from, to } => return alter_table(next, &from, &to, if_needed, stamp),
        SchemaChange::AlterColumns { table, change, if_needed: skips } => {
            let Some(present) = current(schema, &table) else {
                return not_current(schema, &table, if_needed);
            };
            let altered = alter_columns(schema, present, &change, skips, stamp)?;
            if altered == *present {
                return Ok(SchemaOutcome::Unchanged(None));
            }
            next.set_table(&table.keyspace, &table.name, stamp, Some(altered));
        }
        SchemaChange::CreateIndex { table, index } => {
            let Some(present) = current(schema, &table) else {
                return not_current(schema, &table, false);
            };
            return indexes::create(schema, present, IndexDef { id: IndexId(id), ..index }, if_needed, stamp);
        }
        SchemaChange::DropIndex { table, index } => {
            return indexes::remove(schema, &table, &index, if_needed, stamp);
        }
        SchemaChange::DropTable(def) => return change_table(next, &def, if_needed, stamp, |_| None),
        SchemaChange::Truncate(def) => {
            // Truncation gives the table a new id, so the old data is dropped along with the old id.
            let emptied = |present: &TableDef| Some(TableDef { id: TableId(id), ..present.clone() });
            return change_table(next, &def, if_needed, stamp, emptied);
        }
    }
    Ok(SchemaOutcome::Changed(next))
}

fn create_table(
    mut schema: Schema,
    def: TableDef,
    if_needed: bool,
    stamp: SchemaStamp,
) -> Result<SchemaOutcome, (ErrorCode, String)> {
    if schema.keyspace(&def.keyspace).is_none() {
        return Err((ErrorCode::Invalid, format!("keyspace {} no longer exists", def.keyspace)));
    }
    if let Some(present) = schema.table(&def.keyspace, &def.name) {
        return already_exists(table_label(&def), describe::table_differences(present, &def), if_needed);
    }
    let def = user_types::refresh_table(&schema, def).map_err(|message| (ErrorCode::Invalid, message))?;
    debug_assert!(
        def.columns()
            .iter()
            .flat_map(|column| column.ty.user_types())
            .all(|copy| schema.user_type(&copy.keyspace, &copy.name) == Some(copy))
            || !user_types::has_current_copies(&schema),
        "invariant L7: a new table gets the latest definitions of its user types"
    );
    let def = TableDef { has_paxos_table: def.has_counters(), ..def };
    let def = indexes::assign_ids_and_names(&schema, def, stamp);
    schema.set_table(&def.keyspace.clone(), &def.name.clone(), stamp, Some(def));
    Ok(SchemaOutcome::Changed(schema))
}

fn alter_table(
    schema: Schema,
    from: &TableDef,
    to: &TableDef,
    if_needed: bool,
    stamp: SchemaStamp,
) -> Result<SchemaOutcome, (ErrorCode, String)> {
    // Several nodes may ask for the same Paxos table at once, and a dropped or truncated table needs none.
    let adds_paxos_table = to.has_paxos_table && !from.has_paxos_table;
    if adds_paxos_table && current(&schema, to).is_none_or(|present| present.has_paxos_table) {
        return Ok(SchemaOutcome::Unchanged(None));
    }
    change_table(schema, to, if_needed, stamp, |present| Some(present.with_changes(from, to)))
}

fn alter_columns(
    schema: &Schema,
    table: &TableDef,
    change: &ColumnChange,
    if_needed: bool,
    stamp: SchemaStamp,
) -> Result<TableDef, (ErrorCode, String)> {
    let invalid = |error| (ErrorCode::Invalid, format!("cannot alter {}: {error}", table_label(table)));
    let columns = change.apply(table, if_needed).map_err(|error| {
        let (code, message) = invalid(error.to_string());
        (if error == ColumnError::MixedCounters { ErrorCode::Config } else { code }, message)
    })?;
    user_types::refresh_table(schema, table.with_columns(columns, stamp.0)).map_err(invalid)
}

/// Replaces the current definition of a table with the result of `change`; `None` drops it.
fn change_table(
    mut schema: Schema,
    planned: &TableDef,
    if_needed: bool,
    stamp: SchemaStamp,
    change: impl FnOnce(&TableDef) -> Option<TableDef>,
) -> Result<SchemaOutcome, (ErrorCode, String)> {
    let Some(changed) = current(&schema, planned).map(change) else {
        return not_current(&schema, planned, if_needed);
    };
    schema.set_table(&planned.keyspace, &planned.name, stamp, changed);
    Ok(SchemaOutcome::Changed(schema))
}

/// Returns the current definition of a table, which may have been altered since a change was planned.
fn current<'a>(schema: &'a Schema, planned: &TableDef) -> Option<&'a TableDef> {
    schema.table(&planned.keyspace, &planned.name).filter(|table| table.id == planned.id)
}

/// Returns the result of a change to a table for which [`current`] finds no definition.
///
/// If the name has a new id, the change fails even with `IF EXISTS`. It cannot be skipped, because a truncated
/// table still exists, nor applied, because a recreated one has other columns and grants.
fn not_current(
    schema: &Schema,
    planned: &TableDef,
    if_needed: bool,
) -> Result<SchemaOutcome, (ErrorCode, String)> {
    let what = table_label(planned);
    match schema.table(&planned.keyspace, &planned.name) {
        Some(_) => {
            Err((ErrorCode::Invalid, format!("{what} was truncated or recreated by a concurrent statement")))
        }
        None => no_longer_exists(what, if_needed),
    }
}

fn table_label(def: &TableDef) -> String {
    format!("table {}.{}", def.keyspace, def.name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::operation::{RoleChange, SetRole};
    use dunlin_types::schema::role::{Permission, Resource};
    use dunlin_types::{HostId, Micros};

    #[test]
    fn if_exists_does_not_skip_a_truncated_table() {
        let stamp = (Micros(1), HostId::from_words(1, 1));
        let planned = default_schema(stamp, 7, 3).shared_table("dunlin", "kv").unwrap().clone();
        let truncated = default_schema(stamp, 8, 3);
        let change = SchemaChange::DropTable(planned.clone());
        let (_, message) = apply(&truncated, change.clone(), true, stamp, 0).unwrap_err();
        assert!(message.contains("truncated or recreated"), "{message}");
        assert_eq!(apply(&Schema::default(), change, true, stamp, 0), Ok(SchemaOutcome::Unchanged(None)));
        let to = TableDef { has_paxos_table: true, ..(*planned).clone() };
        let add_paxos_table = SchemaChange::AlterTable { from: planned, to };
        assert_eq!(apply(&truncated, add_paxos_table, true, stamp, 0), Ok(SchemaOutcome::Unchanged(None)));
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
        assert_eq!(apply(&schema, create, stamp(3), 9).unwrap_err().0, ErrorCode::AlreadyExists);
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
        assert_eq!(
            apply(&schema, SchemaChange::Truncate(kv), stamp(6), 11).unwrap_err().0,
            ErrorCode::Invalid
        );
        let schema = apply(&schema, SchemaChange::DropKeyspace("dunlin".into()), stamp(7), 0).unwrap();
        assert_eq!(schema.tables().count(), 0);
        // A grant on a dropped table would otherwise apply to a later table with the same name.
        let ann = SetRole { name: "ann".into(), is_new: true, ..SetRole::default() };
        let schema = apply(&schema, SchemaChange::Role(RoleChange::Set(ann)), stamp(8), 1).unwrap();
        let on = Resource::Table("dunlin".into(), "kv".into());
        let permissions = vec![Permission::Select];
        let grant = RoleChange::Grant { is_grant: true, permissions, on, role: "ann".into() };
        assert_eq!(apply(&schema, SchemaChange::Role(grant), stamp(9), 0).unwrap_err().0, ErrorCode::Invalid);
    }
}

//! Planned changes to keyspaces, tables, indexes, user types and roles.

use dunlin_cql::syntax::statement::{PermissionGrant, RoleGrant};
use dunlin_cql::syntax::type_name::TypeName;
use dunlin_types::Micros;
use dunlin_types::schema::role::{RoleDef, Secret};
use dunlin_types::schema::{
    ColumnDef, ColumnError, ColumnKind, ColumnType, Columns, FieldDef, IndexDef, KeyspaceDef, TableDef,
    UserType,
};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Planned change to a keyspace, table, index, user type or role.
#[derive(Debug, Clone, PartialEq)]
pub enum SchemaChange {
    /// Creates a keyspace.
    CreateKeyspace(KeyspaceDef),
    /// Alters a keyspace.
    AlterKeyspace {
        /// Keyspace definition at planning time.
        from: KeyspaceDef,
        /// Requested keyspace definition.
        to: KeyspaceDef,
        /// Whether the statement sets `replication`. Setting it to the previous value cancels a replication
        /// change in progress.
        sets_replication: bool,
    },
    /// Drops a keyspace and its tables.
    DropKeyspace(String),
    /// Creates a table. Its id is 0; the code that applies the change generates the real id. A table from a
    /// backup can have indexes; those whose names are taken get default names.
    CreateTable(TableDef),
    /// Changes a table's options.
    AlterTable {
        /// Table definition at planning time.
        from: Arc<TableDef>,
        /// Requested table definition.
        to: TableDef,
    },
    /// Adds, drops or renames columns. The change is applied to the definition that the schema vote starts
    /// from, so concurrent changes never give two columns the same id.
    AlterColumns {
        /// Table definition at planning time.
        table: Arc<TableDef>,
        /// Change to the columns.
        change: ColumnChange,
        /// `IF [NOT] EXISTS`: skip columns to add that exist, and columns to drop or rename that do not.
        if_needed: bool,
    },
    /// Drops a table.
    DropTable(Arc<TableDef>),
    /// Truncates a table by giving the same definition a new id.
    Truncate(Arc<TableDef>),
    /// Creates an index.
    CreateIndex {
        /// Table definition at planning time.
        table: Arc<TableDef>,
        /// The new index. The code that applies the change generates its id, and its name if that is empty.
        index: IndexDef,
    },
    /// Drops an index.
    DropIndex {
        /// Table definition at planning time.
        table: Arc<TableDef>,
        /// The index to drop.
        index: IndexDef,
    },
    /// Changes a user type.
    Type(TypeChange),
    /// Changes a role.
    Role(RoleChange),
    /// Sets whether clients must log in on every node.
    RequireLogins(bool),
    /// A change whose effect depends on the named role, which requested it. That role receives all permissions on a
    /// keyspace, table or role that it creates, and is limited in the roles that it may change.
    RequestedBy {
        /// Name of the role.
        role: String,
        /// Hash of the role's password at the time of its login, if that used a password.
        password: Option<Secret>,
        /// The requested change.
        change: Box<SchemaChange>,
    },
}

impl SchemaChange {
    /// Returns the underlying change, without the requesting role.
    pub fn inner(&self) -> &SchemaChange {
        match self {
            SchemaChange::RequestedBy { change, .. } => change.inner(),
            change => change,
        }
    }
}

/// Planned change to the columns of a table.
#[derive(Debug, Clone, PartialEq)]
pub enum ColumnChange {
    /// Adds static or regular columns, which have no ids yet.
    Add(Vec<ColumnDef>),
    /// Drops the named columns. The time is the one to show for the drop, if that is not the time of the change.
    Drop(Vec<String>, Option<Micros>),
    /// Renames primary key columns. Each pair holds a name that the table has and one that it does not have.
    Rename(Vec<(String, String)>),
}

impl ColumnChange {
    /// Returns the columns of `table` after this change. `if_needed` is as in [`SchemaChange::AlterColumns`].
    ///
    /// # Errors
    ///
    /// Fails if the change does not fit the table's columns, or would drop or rename one that has an index.
    pub fn apply(&self, table: &TableDef, if_needed: bool) -> Result<Columns, ColumnError> {
        let exists = |name: &str| table.column(name).is_some();
        match self {
            ColumnChange::Add(columns) => {
                let mut added = columns.iter().filter(|column| !if_needed || !exists(&column.name));
                let columns = table.columns.with_added(added.clone().cloned())?;
                added.try_for_each(|column| check_counter_rules(table, column))?;
                Ok(columns)
            }
            ColumnChange::Drop(names, _) => {
                let mut dropped = names.iter().map(String::as_str).filter(|name| !if_needed || exists(name));
                let columns = table.columns.with_dropped(dropped.clone())?;
                dropped.try_for_each(|name| check_not_indexed(table, name))?;
                Ok(columns)
            }
            ColumnChange::Rename(pairs) => pairs
                .iter()
                .filter(|(from, _)| !if_needed || exists(from))
                .try_fold(table.columns.clone(), |columns, (from, to)| match (exists(from), exists(to)) {
                    (false, _) => Err(ColumnError::Unknown(from.clone())),
                    (_, true) => Err(ColumnError::Duplicate(to.clone())),
                    _ => check_not_indexed(table, from).and_then(|()| columns.with_renamed(from, to)),
                }),
        }
    }

    /// Returns whether `present`, a later definition of the table `planned`, already shows this change.
    pub fn is_applied(&self, planned: &TableDef, present: &TableDef) -> bool {
        let id = |table: &TableDef, name: &str| table.column(name).map(|column| column.id);
        match self {
            ColumnChange::Add(columns) => columns.iter().all(|added| {
                let declared =
                    |column: &ColumnDef| (TypeName::of(&column.ty, column.is_multi_cell), column.kind);
                present.column(&added.name).map(declared) == Some(declared(added))
            }),
            ColumnChange::Drop(names, _) => {
                names.iter().all(|name| id(planned, name).is_some_and(|id| present.columns.is_dropped(id)))
            }
            ColumnChange::Rename(pairs) => pairs
                .iter()
                .all(|(from, to)| id(planned, from).is_some_and(|old| id(present, to) == Some(old))),
        }
    }
}

fn check_not_indexed(table: &TableDef, name: &str) -> Result<(), ColumnError> {
    match table.column(name).and_then(|column| table.indexes_on(column.id).next()) {
        Some(index) => Err(ColumnError::Indexed { column: name.to_owned(), index: index.name.clone() }),
        None => Ok(()),
    }
}

/// Checks Cassandra's rules about counters for a column that is added to `table`.
fn check_counter_rules(table: &TableDef, added: &ColumnDef) -> Result<(), ColumnError> {
    if table.has_counters() && table.dropped_columns.iter().any(|(column, _)| column.name == added.name) {
        return Err(ColumnError::DroppedCounter(added.name.clone()));
    }
    if table.has_counters() != (added.ty == ColumnType::Counter) {
        return Err(ColumnError::MixedCounters);
    }
    if table.has_available_counters() && added.kind == ColumnKind::Static {
        return Err(ColumnError::StaticCounter);
    }
    Ok(())
}

/// Planned change to a user type.
#[derive(Debug, Clone, PartialEq)]
pub enum TypeChange {
    /// Creates a type.
    Create(Arc<UserType>),
    /// Changes the fields of a type, in every table and type that uses it.
    Alter {
        /// Definition at planning time.
        def: Arc<UserType>,
        /// Change to the fields.
        change: FieldChange,
        /// `IF [NOT] EXISTS`: skip a field to add that exists, and fields to rename that do not.
        if_needed: bool,
    },
    /// Drops a type that nothing uses.
    Drop(Arc<UserType>),
}

impl TypeChange {
    /// Returns the definition at planning time.
    pub fn planned(&self) -> &UserType {
        let (TypeChange::Create(def) | TypeChange::Alter { def, .. } | TypeChange::Drop(def)) = self;
        def
    }
}

/// Planned change to the fields of a user type.
#[derive(Debug, Clone, PartialEq)]
pub enum FieldChange {
    /// Appends a field.
    Add(FieldDef),
    /// Renames fields from the first name of each pair to the second, all at once.
    Rename(Vec<(String, String)>),
}

/// Planned change to a role or its permissions.
#[derive(Debug, Clone, PartialEq)]
pub enum RoleChange {
    /// Creates or alters a role.
    Set(SetRole),
    /// Drops a role.
    Drop(String),
    /// Restores the roles of a backup that do not exist, with new ids. It is one step, because they refer to each
    /// other.
    Restore(Vec<RoleDef>),
    /// Grants a role to another, or revokes it.
    Membership(RoleGrant),
    /// Grants or revokes permissions.
    Grant(PermissionGrant),
}

/// Role attributes set by `CREATE ROLE` or `ALTER ROLE`. Omitted attributes stay unchanged, or are off for a
/// new role.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct SetRole {
    /// Role name.
    pub name: String,
    /// `true` to create the role, `false` to alter it.
    pub is_new: bool,
    /// Hash of the role's new password.
    pub password: Option<Secret>,
    /// Whether the role may log in.
    pub login: Option<bool>,
    /// Whether the role has all permissions.
    pub superuser: Option<bool>,
    /// New `OPTIONS`, which replace all earlier ones.
    pub options: Option<BTreeMap<String, String>>,
}

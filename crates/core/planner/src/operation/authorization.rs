//! Authorization requirements of statements. They are derived here for all protocols; the server enforces
//! them.

use crate::operation::{Operation, RoleChange, SchemaChange, SetRole, TypeChange, WriteOperation};
use dunlin_cql::syntax::statement::{PermissionGrant, RoleGrant, RoleListing};
use dunlin_types::TableDef;
use dunlin_types::schema::Schema;
use dunlin_types::schema::role::{Permission, Resource, RoleDef};

/// Requirement that a client must meet to execute a statement.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AuthRequirement {
    /// The client must be logged in, with any role.
    Login,
    /// The client must have this permission on this resource.
    Permission(Permission, Resource),
    /// The client must be logged in as this role, or have `ALTER` on it.
    Role(String),
    /// The client's role must be this role or a member of it, or have `DESCRIBE` on this resource.
    Member(String, Resource),
    /// The client must be a superuser. The text completes the error message "Only superusers ...".
    Superuser(&'static str),
}

/// Returns all authorization requirements of an operation. An empty list means that no login is required.
pub fn requirements(operation: &Operation) -> Vec<AuthRequirement> {
    match operation {
        // The outcome of a condition reveals stored data.
        Operation::Write(write) if write.is_conditional() => {
            vec![modify(write), select_permission(&write.table)]
        }
        Operation::Write(write) => vec![modify(write)],
        Operation::Batch(batch) => {
            let mut required: Vec<AuthRequirement> =
                batch.writes.chunk_by(|a, b| a.table.id == b.table.id).map(|of| modify(&of[0])).collect();
            // Even an empty batch requires a login.
            required.push(AuthRequirement::Login);
            required
        }
        Operation::Select(read) => vec![select_permission(&read.table)],
        Operation::Watch(watch) => vec![select_permission(&watch.select.table)],
        Operation::Explain { table, .. } => vec![select_permission(table)],
        Operation::Schema(change) | Operation::SchemaIfNeeded(change) => schema_change_requirements(change),
        Operation::SetRole { role, .. } => vec![set_role(role)],
        Operation::List(RoleListing::Roles { of: Some(name), .. }) => {
            vec![AuthRequirement::Member(name.clone(), Resource::AllRoles)]
        }
        Operation::List(RoleListing::Permissions { of: Some(name), .. }) => {
            vec![AuthRequirement::Member(name.clone(), Resource::Role(name.clone()))]
        }
        Operation::List(RoleListing::Permissions { of: None, .. }) => {
            vec![AuthRequirement::Permission(Permission::Describe, Resource::AllRoles)]
        }
        Operation::System(_)
        | Operation::Nothing
        | Operation::Use(_)
        | Operation::Describe(_)
        | Operation::List(RoleListing::Roles { of: None, .. } | RoleListing::Users) => {
            vec![AuthRequirement::Login]
        }
        Operation::Session(_) | Operation::ShowVersion | Operation::Help(_) => Vec::new(),
    }
}

/// Returns the requirement of `CREATE ROLE` or `ALTER ROLE`. The rules that depend on the roles' definitions are
/// checked when the change is applied.
fn set_role(role: &SetRole) -> AuthRequirement {
    match (role.is_new, role.superuser) {
        (true, Some(true)) => AuthRequirement::Superuser("can create a role with superuser status"),
        (false, Some(_)) => AuthRequirement::Superuser("are allowed to alter superuser status"),
        (true, _) => AuthRequirement::Permission(Permission::Create, Resource::AllRoles),
        (false, None) => AuthRequirement::Role(role.name.clone()),
    }
}

fn modify(write: &WriteOperation) -> AuthRequirement {
    AuthRequirement::Permission(Permission::Modify, table(&write.table))
}

/// Returns the requirement for reading a table.
pub fn select_permission(def: &TableDef) -> AuthRequirement {
    AuthRequirement::Permission(Permission::Select, table(def))
}

fn table(def: &TableDef) -> Resource {
    Resource::Table(def.keyspace.clone(), def.name.clone())
}

/// Returns the requirements of a schema change.
pub(crate) fn schema_change_requirements(change: &SchemaChange) -> Vec<AuthRequirement> {
    let (permission, on) = match change {
        SchemaChange::CreateKeyspace(_) => (Permission::Create, Resource::AllKeyspaces),
        SchemaChange::AlterKeyspace { to, .. } => (Permission::Alter, Resource::Keyspace(to.name.clone())),
        SchemaChange::DropKeyspace(name) => (Permission::Drop, Resource::Keyspace(name.clone())),
        SchemaChange::CreateTable(def) => (Permission::Create, Resource::AllTables(def.keyspace.clone())),
        SchemaChange::AlterTable { from, .. }
        | SchemaChange::AlterColumns { table: from, .. }
        | SchemaChange::CreateIndex { table: from, .. }
        | SchemaChange::DropIndex { table: from, .. } => (Permission::Alter, table(from)),
        SchemaChange::DropTable(def) => (Permission::Drop, table(def)),
        SchemaChange::Truncate(def) => (Permission::Modify, table(def)),
        SchemaChange::Type(change) => {
            let permission = match change {
                TypeChange::Create(_) => Permission::Create,
                TypeChange::Alter { .. } => Permission::Alter,
                TypeChange::Drop(_) => Permission::Drop,
            };
            (permission, Resource::AllTables(change.planned().keyspace.clone()))
        }
        SchemaChange::RequireLogins(_) => {
            return vec![AuthRequirement::Superuser("can turn logins on or off")];
        }
        SchemaChange::RequestedBy { change, .. } => return schema_change_requirements(change),
        SchemaChange::Role(RoleChange::Set(role)) => return vec![set_role(role)],
        SchemaChange::Role(RoleChange::Restore(_)) => {
            return vec![AuthRequirement::Superuser("can restore roles")];
        }
        SchemaChange::Role(RoleChange::Drop(name)) => (Permission::Drop, Resource::Role(name.clone())),
        SchemaChange::Role(RoleChange::Membership(RoleGrant { role, .. })) => {
            (Permission::Authorize, Resource::Role(role.clone()))
        }
        SchemaChange::Role(RoleChange::Grant(PermissionGrant { permissions, on, .. })) => {
            // Granting or revoking requires AUTHORIZE and each of the affected permissions.
            let all = [Permission::Authorize].into_iter().chain(permissions.iter().copied());
            return all.map(|permission| AuthRequirement::Permission(permission, on.clone())).collect();
        }
    };
    vec![AuthRequirement::Permission(permission, on)]
}

/// Checks that `role` meets all of `needs`, by itself or through the roles of which it is a member.
///
/// # Errors
///
/// Fails with a message for the user that names the first requirement that is not met.
pub fn check_requirements(schema: &Schema, role: &RoleDef, needs: &[AuthRequirement]) -> Result<(), String> {
    match needs.iter().find(|need| !satisfies(schema, role, need)) {
        None => Ok(()),
        Some(need) => Err(refusal(&role.name, need)),
    }
}

fn satisfies(schema: &Schema, role: &RoleDef, need: &AuthRequirement) -> bool {
    match need {
        AuthRequirement::Login => true,
        AuthRequirement::Permission(permission, on) => schema.has_permission(role, *permission, on),
        AuthRequirement::Role(name) => {
            role.name == *name
                || schema.has_permission(role, Permission::Alter, &Resource::Role(name.clone()))
        }
        AuthRequirement::Member(name, on) => {
            schema.has_role(role, name) || schema.has_permission(role, Permission::Describe, on)
        }
        AuthRequirement::Superuser(_) => schema.is_superuser(role),
    }
}

/// Returns the message for a `user` who does not meet `need`. It does not depend on whether another role exists.
fn refusal(user: &str, need: &AuthRequirement) -> String {
    let lacks = |permission: Permission, on: &Resource| {
        format!("User {user} has no {} permission on <{on}> or any of its parents", permission.name())
    };
    // Cassandra has other words where roles are managed.
    let lacks_on_role = |permission, on: &Resource| {
        format!(
            "User {user} does not have sufficient privileges to perform the requested operation: {}",
            lacks(permission, on)
        )
    };
    let may_not_view = |what: &str, on| {
        format!("You are not authorized to view {what}: {}", lacks(Permission::Describe, on))
    };

    match need {
        AuthRequirement::Login => "You have not logged in".to_owned(),
        AuthRequirement::Permission(Permission::Describe, on @ Resource::AllRoles) => {
            may_not_view("everyone's permissions", on)
        }
        AuthRequirement::Permission(permission, on @ (Resource::AllRoles | Resource::Role(_))) => {
            lacks_on_role(*permission, on)
        }
        AuthRequirement::Permission(permission, on) => lacks(*permission, on),
        AuthRequirement::Role(name) => lacks_on_role(Permission::Alter, &Resource::Role(name.clone())),
        AuthRequirement::Member(name, on @ Resource::AllRoles) => {
            may_not_view(&format!("roles granted to {name}"), on)
        }
        AuthRequirement::Member(name, on) => may_not_view(&format!("{name}'s permissions"), on),
        AuthRequirement::Superuser(what) => format!("Only superusers {what}, and {user} is not a superuser"),
    }
}

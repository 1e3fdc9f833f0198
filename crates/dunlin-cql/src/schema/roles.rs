//! Role changes as pure functions.

use super::context::{ChangeContext, SchemaOutcome};
use crate::error::{PlanError, PlanResult, invalid};
use crate::operation::{RoleChange, SchemaChange, SetRole};
use dunlin_types::ErrorCode;
use dunlin_types::schema::Schema;
use dunlin_types::schema::role::{Permission, Resource, RoleDef};
use std::collections::BTreeSet;

/// Maximum number of grants per role. Limited because the grants are searched for every statement.
const GRANTS_MAX: usize = 1000;

/// Applies a role change to the schema; see [`super::apply`].
pub(super) fn apply(context: ChangeContext<'_>, change: RoleChange) -> PlanResult<SchemaOutcome> {
    let ChangeContext { schema, stamp, id, .. } = context;
    let (RoleChange::Set(SetRole { name, .. })
    | RoleChange::Drop(name)
    | RoleChange::Restore(RoleDef { name, .. })
    | RoleChange::Grant { role: name, .. }) = &change;
    let name = name.clone();
    check_login(schema, &change)?;
    let present = schema.role(&name).cloned();
    let next = match (change, present) {
        (RoleChange::Set(SetRole { is_new: true, .. }), Some(_)) => {
            return context.already_exists(format!("role {name}"), Vec::new());
        }
        (RoleChange::Set(set), present) if set.is_new || present.is_some() => {
            Some(updated_role(set, present, id))
        }
        (RoleChange::Restore(role), None) => Some(restored(schema, RoleDef { id, ..role })?),
        // A restore must not undo a password change or a revocation made since the backup.
        (RoleChange::Restore(role), Some(present)) => {
            let differs = RoleDef { id: present.id, ..role } != present;
            let warning = format!(
                "role {name} exists and was left unchanged, but differs from the backup in its password, options or \
                 grants: to restore it, DROP ROLE first"
            );
            return Ok(SchemaOutcome::Unchanged(differs.then_some(warning)));
        }
        (RoleChange::Drop(_), Some(_)) => None,
        (RoleChange::Grant { is_grant: true, permissions, on, .. }, Some(mut role)) => {
            // The resource existed when the change was planned; the grant must not apply to a later one with
            // the same name.
            if !resource_exists(schema, &on) {
                return Err(invalid(format!("{on} no longer exists")));
            }
            role.grants.extend(permissions.into_iter().map(|permission| (on.clone(), permission)));
            if role.grants.len() > GRANTS_MAX {
                return Err(invalid(format!(
                    "a role can have at most {GRANTS_MAX} permissions: grant on the keyspace instead"
                )));
            }
            Some(role)
        }
        (RoleChange::Grant { is_grant: false, permissions, on, .. }, Some(mut role)) => {
            let before = role.grants.len();
            role.grants.retain(|(resource, permission)| *resource != on || !permissions.contains(permission));
            if role.grants.len() == before {
                let message = format!(
                    "role {name} was not granted any of these permissions directly on {on}: LIST ALL \
                     PERMISSIONS OF {name} shows its permissions"
                );
                return Ok(SchemaOutcome::Unchanged(Some(message)));
            }
            Some(role)
        }
        _ => return context.no_longer_exists(format!("role {name}")),
    };
    Ok(context.changed(|schema| schema.set_role(&name, stamp, next)))
}

/// Checks that the role that requested `change`, if any, can still log in with the same password.
fn check_login(schema: &Schema, change: &RoleChange) -> PlanResult<()> {
    if let RoleChange::Set(SetRole { requested_by: Some((by, password)), .. }) = change
        && !schema.role(by).is_some_and(|role| role.login && role.password.as_ref() == Some(password))
    {
        let message = format!("the login of {by} is no longer valid: log in again");
        return Err(PlanError { code: ErrorCode::Unauthenticated, message });
    }
    Ok(())
}

/// Checks a role from a backup against the rules that `GRANT` enforces.
fn restored(schema: &Schema, role: RoleDef) -> PlanResult<RoleDef> {
    let name = &role.name;
    if let Some((on, _)) = role.grants.iter().find(|(on, _)| !resource_exists(schema, on)) {
        return Err(invalid(format!("role {name} has a grant on {on}, which does not exist")));
    }
    if role.grants.len() > GRANTS_MAX {
        return Err(invalid(format!("role {name} has more than {GRANTS_MAX} permissions")));
    }
    Ok(role)
}

fn resource_exists(schema: &Schema, on: &Resource) -> bool {
    match on {
        Resource::AllKeyspaces => true,
        Resource::Keyspace(name) => schema.keyspace(name).is_some(),
        Resource::Table(keyspace, name) => schema.table(keyspace, name).is_some(),
    }
}

/// Returns the keyspace or table that a change creates, if any.
pub(crate) fn created_resource(change: &SchemaChange) -> Option<Resource> {
    match change {
        SchemaChange::CreateKeyspace(def) => Some(Resource::Keyspace(def.name.clone())),
        SchemaChange::CreateTable(def) => Some(Resource::Table(def.keyspace.clone(), def.name.clone())),
        _ => None,
    }
}

/// Adds to the result of a `CREATE` (`applied`) a grant to `role`, its author, of every permission on the
/// `created` keyspace or table.
pub(super) fn grant_to_creator(
    context: ChangeContext<'_>,
    applied: SchemaOutcome,
    created: Option<Resource>,
    role: &str,
) -> PlanResult<SchemaOutcome> {
    let (Some(on), SchemaOutcome::Changed(next)) = (created, &applied) else { return Ok(applied) };
    let Some(present) = next.role(role) else { return Ok(applied) };
    let permissions =
        Permission::ALL.into_iter().filter(|permission| !present.has_permission(*permission, &on)).collect();
    let grant = RoleChange::Grant { is_grant: true, permissions, on, role: role.to_owned() };
    apply(ChangeContext { schema: next, ..context }, grant)
}

/// Returns the role with the options in `set` applied; unspecified options keep their values.
fn updated_role(set: SetRole, present: Option<RoleDef>, id: u64) -> RoleDef {
    let SetRole { name, is_new: _, password, login, superuser, requested_by: _ } = set;
    let new = RoleDef { name, id, password: None, login: false, superuser: false, grants: BTreeSet::new() };
    let present = present.unwrap_or(new);
    RoleDef {
        password: password.or(present.password),
        login: login.unwrap_or(present.login),
        superuser: superuser.unwrap_or(present.superuser),
        ..present
    }
}

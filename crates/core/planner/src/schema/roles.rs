//! Role changes as pure functions.

use super::context::{ChangeContext, SchemaOutcome};
use crate::error::{PlanError, PlanResult, invalid};
use crate::operation::authorization::{check_requirements, schema_change_requirements};
use crate::operation::{RoleChange, SchemaChange, SetRole};
use dunlin_cql::syntax::statement::{PermissionGrant, RoleGrant};
use dunlin_cql::system;
use dunlin_types::ErrorCode;
use dunlin_types::schema::Schema;
use dunlin_types::schema::role::{Permission, Resource, RoleDef, Secret};

/// Maximum number of resources and roles that are granted to one role. Limited because they are searched for every
/// statement.
const GRANTS_MAX: usize = 1000;
/// Maximum number of roles. Limited because every schema change copies them, and every worker keeps them in memory.
const ROLES_MAX: usize = 10_000;

/// Applies a role change to the schema; see [`super::apply`].
pub(super) fn apply(context: ChangeContext<'_>, change: RoleChange) -> PlanResult<SchemaOutcome> {
    let ChangeContext { schema, stamp, id, if_needed } = context;
    let next = match change {
        RoleChange::Set(SetRole { name, is_new: true, .. }) if schema.role(&name).is_some() => {
            let error = invalid(format!("Role {name} already exists"));
            return context.already_exists(error, format!("role {name}"), Vec::new());
        }
        RoleChange::Set(SetRole { name, is_new: false, .. }) | RoleChange::Drop(name)
            if if_needed && schema.role(&name).is_none() =>
        {
            return Ok(SchemaOutcome::Unchanged(None));
        }
        RoleChange::Set(set @ SetRole { is_new: true, .. }) => {
            check_count(schema, 1)?;
            updated_role(RoleDef { name: set.name.clone(), id, ..RoleDef::default() }, set)
        }
        RoleChange::Set(set) => updated_role(existing_role(schema, &set.name)?.clone(), set),
        RoleChange::Drop(name) => {
            existing_role(schema, &name)?;
            return Ok(context.changed(|next| next.set_role(&name, stamp, None)));
        }
        RoleChange::Restore(roles) => return restore(context, roles),
        RoleChange::Membership(RoleGrant { is_grant, role, member }) => {
            with_membership(schema, is_grant, &role, existing_role(schema, &member)?.clone())?
        }
        RoleChange::Grant(PermissionGrant { is_grant, permissions, on, role }) => {
            let present = existing_role(schema, &role)?;
            check_resource(schema, &on)?;
            let next = with_permissions(present.clone(), is_grant, &permissions, &on);

            if next == *present {
                let warning = format!(
                    "role {role} was not granted any of these permissions directly on {on}: LIST ALL \
                     PERMISSIONS OF {role} shows its permissions"
                );
                return Ok(SchemaOutcome::Unchanged((!is_grant).then_some(warning)));
            }
            next
        }
    };

    check_size(&next)?;
    Ok(context.changed(|schema| schema.set_role(&next.name.clone(), stamp, Some(next))))
}

/// Returns the role with the given name.
///
/// # Errors
///
/// Fails if there is none. The error names no other role.
pub fn existing_role<'s>(schema: &'s Schema, name: &str) -> Result<&'s RoleDef, PlanError> {
    schema.role(name).ok_or_else(|| invalid(format!("Role {name} doesn't exist")))
}

/// Checks that `author`, whose login used the hash `password` or a certificate, may make `requested` if that is a role
/// change.
///
/// The login and the permissions were checked when the statement began, but against an earlier schema. Without a second
/// check, a statement in flight could undo the change that revoked them.
///
/// Unlike in Cassandra, only a superuser may alter or grant a superuser: either would let the author become one.
pub(super) fn check_author(
    schema: &Schema,
    author: &str,
    password: Option<&Secret>,
    requested: &SchemaChange,
) -> PlanResult<()> {
    let SchemaChange::Role(change) = requested else { return Ok(()) };

    let is_logged_in = |by: &&RoleDef| by.login && (password.is_none() || by.password.as_ref() == password);
    let Some(by) = schema.role(author).filter(is_logged_in) else {
        let message = format!("the login of {author} is no longer valid: log in again");
        return Err(PlanError { code: ErrorCode::Unauthenticated, message });
    };
    check_requirements(schema, by, &schema_change_requirements(requested))
        .map_err(|message| PlanError { code: ErrorCode::Unauthorized, message })?;

    let unauthorized =
        |message: &str| Err(PlanError { code: ErrorCode::Unauthorized, message: message.to_owned() });
    match change {
        RoleChange::Drop(name) if name == author => Err(invalid(format!(
            "Cannot DROP primary role for current login: log in as another role than {author}"
        ))),
        RoleChange::Set(SetRole { name, is_new: false, superuser: Some(_), .. })
            if schema.has_role(by, name) =>
        {
            unauthorized("You aren't allowed to alter your own superuser status or that of your roles")
        }
        _ if schema.is_superuser(by) => Ok(()),
        RoleChange::Set(SetRole { name, is_new: false, login, options, .. })
            if name == author && (login.is_some() || options.is_some()) =>
        {
            unauthorized("You aren't allowed to alter LOGIN or OPTIONS of your own role, only its password")
        }
        // The password would outlast the certificate.
        RoleChange::Set(SetRole { name, is_new: false, .. })
            if name == author
                && password.is_none()
                && !schema.has_permission(by, Permission::Alter, &Resource::Role(name.clone())) =>
        {
            unauthorized(
                "You aren't allowed to set your password after a login by certificate, without ALTER on your role",
            )
        }
        RoleChange::Set(SetRole { name, is_new: false, .. })
        | RoleChange::Drop(name)
        | RoleChange::Membership(RoleGrant { role: name, .. })
            if schema.role(name).is_some_and(|role| schema.is_superuser(role)) =>
        {
            unauthorized(
                "Only superusers can drop a role with superuser status, or alter, grant or revoke it",
            )
        }
        _ => Ok(()),
    }
}

/// Returns the role with the options in `set` applied; unspecified options keep their values.
fn updated_role(present: RoleDef, set: SetRole) -> RoleDef {
    RoleDef {
        password: set.password.or(present.password),
        login: set.login.unwrap_or(present.login),
        superuser: set.superuser.unwrap_or(present.superuser),
        options: set.options.unwrap_or(present.options),
        ..present
    }
}

fn with_permissions(mut role: RoleDef, is_grant: bool, permissions: &[Permission], on: &Resource) -> RoleDef {
    let held = role.grants.entry(on.clone()).or_default();
    if is_grant {
        held.extend(permissions);
    } else {
        held.retain(|permission| !permissions.contains(permission));
    }
    role.grants.retain(|_, held| !held.is_empty());
    role
}

fn with_membership(schema: &Schema, is_grant: bool, role: &str, mut member: RoleDef) -> PlanResult<RoleDef> {
    existing_role(schema, role)?;
    let name = &member.name;
    if is_grant {
        check_no_cycle(schema, role, name)?;
        // As in Cassandra, an indirect membership counts too.
        if schema.has_role(&member, role) {
            return Err(invalid(format!("{name} is a member of {role} already")));
        }
        member.member_of.insert(role.to_owned());
    } else if !member.member_of.remove(role) {
        return Err(invalid(format!("{name} is not a member of {role}, or only through another role")));
    }
    Ok(member)
}

/// Checks that `role` exists, and is not itself `member` or a member of that.
fn check_no_cycle(schema: &Schema, role: &str, member: &str) -> PlanResult<()> {
    if schema.has_role(existing_role(schema, role)?, member) {
        return Err(invalid(format!(
            "{role} is a member of {member}, so the grant would make {member} a member of itself"
        )));
    }
    Ok(())
}

fn check_count(schema: &Schema, added: usize) -> PlanResult<()> {
    if schema.roles().count() + added > ROLES_MAX {
        return Err(invalid(format!(
            "a cluster can have at most {ROLES_MAX} roles: drop those that are unused"
        )));
    }
    Ok(())
}

fn check_size(role: &RoleDef) -> PlanResult<()> {
    if role.grants.len() + role.member_of.len() > GRANTS_MAX {
        return Err(invalid(format!(
            "role {} would have more than {GRANTS_MAX} grants of resources and roles: grant on the keyspace or on ALL \
             ROLES instead",
            role.name
        )));
    }
    Ok(())
}

/// Checks that a resource exists, so that a grant cannot apply to a later one with the same name.
fn check_resource(schema: &Schema, on: &Resource) -> PlanResult<()> {
    let exists = match on {
        Resource::AllKeyspaces | Resource::AllRoles => true,
        Resource::Keyspace(name) | Resource::AllTables(name) => schema.keyspace(name).is_some(),
        Resource::Table(keyspace, name) => schema.table(keyspace, name).is_some(),
        Resource::Role(name) => schema.role(name).is_some(),
    };
    if exists || on.keyspace().is_some_and(system::is_keyspace) {
        return Ok(());
    }
    Err(invalid(format!("Resource <{on}> doesn't exist")))
}

/// Adds the roles of a backup, and checks them against the rules that `GRANT` enforces. Existing roles are kept: a
/// restore must not undo a password change or a revocation made since the backup. For the same reason, a role that this
/// cluster has dropped stays dropped, and the others lose their memberships in it and their grants on it.
fn restore(context: ChangeContext<'_>, mut roles: Vec<RoleDef>) -> PlanResult<SchemaOutcome> {
    let is_dropped = |name: &str| context.schema.is_role_dropped(name);
    roles.retain(|role| context.schema.role(&role.name).is_none() && !is_dropped(&role.name));
    for role in &mut roles {
        role.member_of.retain(|of| !is_dropped(of));
        role.grants.retain(|on, _| !matches!(on, Resource::Role(name) if is_dropped(name)));
    }
    if roles.is_empty() {
        return Ok(SchemaOutcome::Unchanged(None));
    }
    check_count(context.schema, roles.len())?;
    let mut next = context.schema.clone();
    for (role, index) in roles.iter().zip(0..) {
        let id = context.id.wrapping_add(index);
        next.set_role(&role.name, context.stamp, Some(RoleDef { id, ..role.clone() }));
    }
    for role in &roles {
        check_size(role)
            .and_then(|()| role.grants.keys().try_for_each(|on| check_resource(&next, on)))
            .and_then(|()| role.member_of.iter().try_for_each(|of| check_no_cycle(&next, of, &role.name)))
            .map_err(|error| error.prefixed(format!("cannot restore role {}: ", role.name)))?;
    }
    Ok(SchemaOutcome::Changed(next))
}

/// Returns the keyspace, table or role that a change creates, if any.
pub(super) fn created_resource(change: &SchemaChange) -> Option<Resource> {
    match change {
        SchemaChange::CreateKeyspace(def) => Some(Resource::Keyspace(def.name.clone())),
        SchemaChange::CreateTable(def) => Some(Resource::Table(def.keyspace.clone(), def.name.clone())),
        SchemaChange::Role(RoleChange::Set(SetRole { name, is_new: true, .. })) => {
            Some(Resource::Role(name.clone()))
        }
        _ => None,
    }
}

/// Adds to the result of a `CREATE` (`applied`) a grant to `role`, its author, of every permission on the `created`
/// resource.
pub(super) fn grant_to_creator(
    context: ChangeContext<'_>,
    applied: SchemaOutcome,
    created: Option<Resource>,
    role: &str,
) -> PlanResult<SchemaOutcome> {
    let (Some(on), SchemaOutcome::Changed(next)) = (created, &applied) else { return Ok(applied) };
    let Some(present) = next.role(role) else { return Ok(applied) };
    let permissions: Vec<_> =
        Permission::ALL.into_iter().filter(|permission| on.supports(*permission)).collect();
    // Redundant grants must not take a role that creates many objects to the limit.
    let is_redundant = || permissions.iter().all(|permission| next.has_permission(present, *permission, &on));
    if present.grants.len() + present.member_of.len() >= GRANTS_MAX / 2 && is_redundant() {
        return Ok(applied);
    }
    let granted = with_permissions(present.clone(), true, &permissions, &on);
    check_size(&granted)?;
    Ok(ChangeContext { schema: next, ..context }
        .changed(|next| next.set_role(role, context.stamp, Some(granted))))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::operation::Operation;
    use crate::schema::test_support::{commit, run, schema_of};
    use dunlin_types::{HostId, Micros};

    #[test]
    fn number_of_roles_is_limited() {
        let role = |name: &str| RoleDef { name: name.to_owned(), ..RoleDef::default() };
        let mut full = schema_of("");
        for name in (0..ROLES_MAX).map(|number| format!("r{number}")) {
            full.set_role(&name, (Micros(2), HostId::NONE), Some(role(&name)));
        }
        let restore = |name: &str| {
            commit(&full, Operation::Schema(SchemaChange::Role(RoleChange::Restore(vec![role(name)]))))
        };
        assert!(restore("other").unwrap_err().contains("at most 10000 roles"));
        assert!(restore("r0").is_ok());
        let create = |schema: &Schema| {
            let set = SetRole { name: "other".to_owned(), is_new: true, ..SetRole::default() };
            commit(schema, Operation::Schema(SchemaChange::Role(RoleChange::Set(set))))
        };
        assert!(create(&full).unwrap_err().contains("at most 10000 roles"));
        assert!(create(&run(&full, "DROP ROLE r0").unwrap()).is_ok());
    }

    #[test]
    fn restore_revives_no_dropped_role() {
        let role = |name: &str| RoleDef { name: name.to_owned(), ..RoleDef::default() };
        let restore = |schema: &Schema, roles| {
            commit(schema, Operation::Schema(SchemaChange::Role(RoleChange::Restore(roles)))).unwrap()
        };
        let schema = run(&restore(&schema_of(""), vec![role("leaked")]), "DROP ROLE leaked").unwrap();

        let mut member = role("member");
        member.member_of.insert("leaked".to_owned());
        member.grants.insert(Resource::Role("leaked".to_owned()), [Permission::Alter].into());
        let schema = restore(&schema, vec![role("leaked"), member]);
        assert_eq!(schema.role("leaked"), None);
        let member = schema.role("member").unwrap();
        assert!(member.member_of.is_empty() && member.grants.is_empty(), "{member:?}");
    }
}

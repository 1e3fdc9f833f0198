//! Planning of role and permission statements: `CREATE ROLE`, `GRANT`, `LIST` and related ones.
//!
//! Planning precedes authorisation, so it never looks at the roles: its errors would reveal which exist.

use super::planner::{Planner, system_table};
use super::schema::change;
use super::schema::with::{check_options, map, syntax};
use crate::error::{PlanError, PlanResult, invalid};
use crate::operation::{Operation, RoleChange, SchemaChange, SetRole};
use dunlin_cql::limits::{PASSWORD_BYTES_MAX, ROLE_NAME_BYTES_MAX};
use dunlin_cql::syntax::literal::Literal;
use dunlin_cql::syntax::name::TableName;
use dunlin_cql::syntax::statement::{HASHED_PASSWORD, OptionValue, RoleListing, RoleStatement, WithOption};
use dunlin_cql::system;
use dunlin_types::ErrorCode;
use dunlin_types::schema::role::{Permission, Resource, RoleLimits, SUPERUSER, Secret};
use std::collections::BTreeMap;

const ROLE_OPTIONS: [&str; 5] = ["password", HASHED_PASSWORD, "login", "superuser", "options"];

impl Planner<'_> {
    pub fn role_statement(&self, statement: RoleStatement) -> PlanResult<Operation> {
        let role_change = |if_needed, planned| change(if_needed, SchemaChange::Role(planned));
        Ok(match statement {
            RoleStatement::Set { is_new: false, options, .. } if options.is_empty() => {
                return Err(invalid(
                    "ALTER ROLE requires an option: WITH PASSWORD = '...', LOGIN = ... or SUPERUSER = ...",
                ));
            }
            RoleStatement::Set { is_new, if_needed, name, options } => {
                set_role(name, is_new, options, if_needed)?
            }
            RoleStatement::Drop { if_exists, name } => {
                check_role_name(&name)?;
                role_change(if_exists, RoleChange::Drop(name))
            }
            RoleStatement::Grant(mut grant) => {
                grant.on = self.resource(grant.on)?;
                grant.permissions = grantable(grant.permissions, &grant.on)?;
                check_role_name(&grant.role)?;
                role_change(false, RoleChange::Grant(grant))
            }
            RoleStatement::Membership(grant) => {
                check_role_name(&grant.role)?;
                check_role_name(&grant.member)?;
                role_change(false, RoleChange::Membership(grant))
            }
            RoleStatement::List(mut listing) => {
                if let RoleListing::Permissions { on, .. } = &mut listing {
                    *on = on.take().map(|on| self.resource(on)).transpose()?;
                }
                if let RoleListing::Roles { of, .. } | RoleListing::Permissions { of, .. } = &listing {
                    of.as_deref().map_or(Ok(()), check_role_name)?;
                }
                Operation::List(listing)
            }
        })
    }

    /// Validates a resource, and fills in the keyspace of a table.
    fn resource(&self, on: Resource) -> PlanResult<Resource> {
        match on {
            Resource::Keyspace(ref name) | Resource::AllTables(ref name) if !system::is_keyspace(name) => {
                self.keyspace(name)?;
            }
            Resource::Table(keyspace, table) => {
                let name = TableName { keyspace: (!keyspace.is_empty()).then_some(keyspace), table };
                let table = match self.keyspace_of(&name) {
                    keyspace if system::is_keyspace(keyspace) => {
                        system_table(keyspace, &name.table, self.wording)?
                    }
                    _ => self.table(&name)?,
                };
                return Ok(Resource::Table(table.keyspace.clone(), table.name.clone()));
            }
            Resource::Role(ref name) => check_role_name(name)?,
            _ => {}
        }
        Ok(on)
    }
}

/// Returns those of `permissions` that apply to the resource `on`, of which there must be one.
fn grantable(mut permissions: Vec<Permission>, on: &Resource) -> PlanResult<Vec<Permission>> {
    permissions.retain(|permission| on.supports(*permission));
    if permissions.is_empty() {
        return Err(syntax(format!("none of these permissions applies to {on}: see HELP GRANT")));
    }
    // Cassandra has virtual tables that can be written, so it accepts every grant on those.
    let is_restricted =
        on.keyspace().is_some_and(|name| system::is_keyspace(name) && !system::is_virtual(name));
    if is_restricted && permissions != [Permission::Select] {
        let message = format!("{on} is read-only: granting anything but SELECT on it is not permitted");
        return Err(PlanError { code: ErrorCode::Unauthorized, message });
    }
    Ok(permissions)
}

/// Checks that a role can have this name.
fn check_role_name(name: &str) -> PlanResult<()> {
    if name == SUPERUSER {
        return Err(invalid(format!(
            "{SUPERUSER} is not a role: the name is reserved for the superuser defined in the node configuration \
             (client.superuser_file)"
        )));
    }
    if (1..=ROLE_NAME_BYTES_MAX).contains(&name.len()) && !name.chars().any(char::is_control) {
        return Ok(());
    }
    Err(invalid(format!(
        "a role name must be 1 to {ROLE_NAME_BYTES_MAX} bytes long and contain no control characters"
    )))
}

fn set_role(name: String, is_new: bool, options: Vec<WithOption>, if_needed: bool) -> PlanResult<Operation> {
    check_role_name(&name)?;
    check_options(&options, &ROLE_OPTIONS)?;

    let mut role = SetRole { name, is_new, ..SetRole::default() };
    let mut password = None;
    for WithOption { name, value } in options {
        match (name.as_str(), value) {
            ("password", OptionValue::Literal(Literal::Text(given))) => {
                if !(1..=PASSWORD_BYTES_MAX).contains(&given.len()) {
                    return Err(invalid(format!("a password must be 1 to {PASSWORD_BYTES_MAX} bytes long")));
                }
                password = Some(Secret(given));
            }
            (HASHED_PASSWORD, OptionValue::Literal(Literal::Text(hash))) => {
                role.password = Some(Secret(hash))
            }
            ("password" | HASHED_PASSWORD, _) => {
                return Err(invalid("password must be a string in single quotes"));
            }
            ("options", value) => role.options = Some(custom_options(value)?),
            ("login", OptionValue::Literal(Literal::Boolean(is_on))) => role.login = Some(is_on),
            (_, OptionValue::Literal(Literal::Boolean(is_on))) => role.superuser = Some(is_on),
            _ => return Err(invalid(format!("{name} must be true or false"))),
        }
    }

    if password.is_some() && role.password.is_some() {
        return Err(syntax("give either PASSWORD or HASHED PASSWORD, not both".to_owned()));
    }
    Ok(Operation::SetRole { role, password, if_needed })
}

/// Returns the validated entries of `OPTIONS`.
fn custom_options(value: OptionValue) -> PlanResult<BTreeMap<String, String>> {
    let entries = map("options", value)?;
    RoleLimits::from_options(&entries).map_err(invalid)?;
    Ok(entries)
}

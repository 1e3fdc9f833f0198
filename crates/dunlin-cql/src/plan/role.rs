//! Planning of role and permission statements: `CREATE ROLE`, `GRANT`, `LIST` and related ones.

use super::planner::Planner;
use super::schema::change;
use super::schema::with::check_options;
use crate::error::{PlanResult, already_exists, hint, invalid};
use crate::limits::{NAME_BYTES_MAX, PASSWORD_BYTES_MAX};
use crate::operation::{Operation, RoleChange, SchemaChange, SetRole};
use crate::syntax::literal::Literal;
use crate::syntax::name::Quoted;
use crate::syntax::statement::{OptionValue, RoleStatement, Scope, WithOption};
use dunlin_types::schema::role::{Resource, SUPERUSER, Secret};

const ROLE_OPTIONS: [&str; 3] = ["password", "login", "superuser"];

impl Planner<'_> {
    pub fn role_statement(&self, statement: RoleStatement) -> PlanResult<Operation> {
        match statement {
            RoleStatement::Create { if_not_exists, name, options } => {
                check_role_name(&name)?;
                if !if_not_exists && self.schema.role(&name).is_some() {
                    return Err(already_exists(format!("role {}", Quoted(&name))));
                }
                set_role(name, true, options, if_not_exists)
            }
            RoleStatement::Alter { name, options } => {
                self.check_role(&name)?;
                if options.is_empty() {
                    return Err(invalid(
                        "ALTER ROLE requires an option: WITH PASSWORD = '...', LOGIN = ... or SUPERUSER = ...",
                    ));
                }
                set_role(name, false, options, false)
            }
            RoleStatement::Drop { if_exists, name } => {
                if if_exists && name != SUPERUSER && self.schema.role(&name).is_none() {
                    return Ok(Operation::Nothing);
                }
                self.check_role(&name)?;
                Ok(change(if_exists, SchemaChange::Role(RoleChange::Drop(name))))
            }
            RoleStatement::Grant { is_grant, permissions, on, role } => {
                self.check_role(&role)?;
                let on = self.resource(on)?;
                Ok(change(false, SchemaChange::Role(RoleChange::Grant { is_grant, permissions, on, role })))
            }
            RoleStatement::List { of } => {
                of.iter().try_for_each(|name| self.check_role(name))?;
                Ok(Operation::ListRoles { of })
            }
            RoleStatement::ListPermissions { permissions, on, of } => {
                of.iter().try_for_each(|name| self.check_role(name))?;
                let on = on.map(|on| self.resource(on)).transpose()?;
                Ok(Operation::ListPermissions { permissions, on, of })
            }
        }
    }

    /// Checks that a role exists in the schema. The superuser from the node configuration is not a role and
    /// is rejected.
    fn check_role(&self, name: &str) -> PlanResult<()> {
        if name == SUPERUSER {
            return Err(invalid(format!(
                "{SUPERUSER} is not a role: it is the superuser defined in the node configuration \
                 (client.superuser_file)"
            )));
        }
        if self.schema.role(name).is_some() {
            return Ok(());
        }
        let names = self.schema.roles().map(|role| role.name.as_str());
        Err(invalid(format!("role {} does not exist{}", Quoted(name), hint(name, names))))
    }

    fn resource(&self, scope: Scope) -> PlanResult<Resource> {
        Ok(match scope {
            Scope::AllKeyspaces => Resource::AllKeyspaces,
            Scope::Keyspace(name) => Resource::Keyspace(self.keyspace(&name)?.name.clone()),
            Scope::Table(name) => {
                let table = self.table(&name)?;
                Resource::Table(table.keyspace.clone(), table.name.clone())
            }
        })
    }
}

fn check_role_name(name: &str) -> PlanResult<()> {
    if name == SUPERUSER {
        return Err(invalid(format!(
            "the role name {SUPERUSER} is reserved for the superuser defined in the node configuration"
        )));
    }
    if (1..=NAME_BYTES_MAX).contains(&name.len()) && !name.chars().any(char::is_control) {
        return Ok(());
    }
    Err(invalid(format!(
        "a role name must be 1 to {NAME_BYTES_MAX} bytes long and contain no control characters"
    )))
}

fn set_role(name: String, is_new: bool, options: Vec<WithOption>, if_needed: bool) -> PlanResult<Operation> {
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
            ("password", _) => return Err(invalid("password must be a string in single quotes")),
            ("login", OptionValue::Literal(Literal::Boolean(is_on))) => role.login = Some(is_on),
            (_, OptionValue::Literal(Literal::Boolean(is_on))) => role.superuser = Some(is_on),
            _ => return Err(invalid(format!("{name} must be true or false"))),
        }
    }
    Ok(Operation::SetRole { role, password, if_needed })
}

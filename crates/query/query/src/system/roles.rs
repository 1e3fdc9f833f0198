//! Roles and permissions as rows: the tables of `system_auth` and the `LIST` statements, with Cassandra's columns.

use super::source::{SystemCell, SystemRows, SystemSource, boolean, sorted, text, text_map, texts};
use crate::error::QueryError;
use crate::logins::AuthenticatedUser;
use crate::result::{QueryResult, QueryRows};
use crate::services::ClientServices;
use dunlin_planner::ResultColumn;
use dunlin_planner::operation::authorization::AuthRequirement;
use dunlin_planner::schema::existing_role;
use dunlin_types::schema::role::{Permission, Resource, RoleDef, SUPERUSER};
use dunlin_types::schema::{ColumnType, Schema};
use std::sync::Arc;

/// Returns the columns of `LIST ROLES`.
pub fn role_columns() -> Vec<(&'static str, ColumnType)> {
    vec![
        ("role", ColumnType::Text),
        ("super", ColumnType::Boolean),
        ("login", ColumnType::Boolean),
        ("options", ColumnType::Map(Arc::new((ColumnType::Text, ColumnType::Text)))),
        ("datacenters", ColumnType::Text),
    ]
}

/// Returns the columns of `LIST USERS`.
pub fn user_columns() -> Vec<(&'static str, ColumnType)> {
    vec![("name", ColumnType::Text), ("super", ColumnType::Boolean), ("datacenters", ColumnType::Text)]
}

/// Returns the user's own role, unless it may list all roles.
pub(crate) fn restricted_to(services: &ClientServices, login: Option<&AuthenticatedUser>) -> Option<String> {
    let describe = || vec![AuthRequirement::Permission(Permission::Describe, Resource::AllRoles)];
    login.filter(|_| services.authorize(login, describe).is_err()).map(|login| login.name.clone())
}

/// Fails if `on` is a role that does not exist. Only a user who may list all roles is told so.
pub(crate) fn check_visible_role(
    services: &ClientServices,
    login: Option<&AuthenticatedUser>,
    on: Option<&Resource>,
) -> Result<(), QueryError> {
    if let (Some(Resource::Role(name)), None) = (on, restricted_to(services, login)) {
        existing_role(&services.view().schema, name)?;
    }
    Ok(())
}

/// Returns all roles, and the superuser from the configuration as if it were one.
fn all_roles(services: &ClientServices, schema: &Schema) -> Vec<RoleDef> {
    let configured =
        RoleDef { name: SUPERUSER.to_owned(), login: true, superuser: true, ..RoleDef::default() };
    services.superuser.get().map(|_| configured).into_iter().chain(schema.roles().cloned()).collect()
}

/// Returns the role `of` and those of which it is a member, or else all roles, sorted by name.
fn listed(
    services: &ClientServices,
    schema: &Schema,
    of: Option<String>,
    is_recursive: bool,
) -> Result<Vec<RoleDef>, QueryError> {
    let mut roles: Vec<RoleDef> = match of {
        None => all_roles(services, schema),
        Some(name) => {
            let of = existing_role(schema, &name)?;
            let is_listed =
                |role: &&RoleDef| is_recursive || role.name == name || of.member_of.contains(&role.name);
            schema.with_inherited(of).filter(is_listed).cloned().collect()
        }
    };
    roles.sort_unstable_by(|a, b| a.name.cmp(&b.name));
    Ok(roles)
}

fn typed_rows(columns: &[(&str, ColumnType)], rows: impl Iterator<Item = Vec<SystemCell>>) -> QueryRows {
    let columns = columns.iter().map(|(name, ty)| ResultColumn::new(*name, ty.clone()));
    QueryRows::new(columns.collect(), rows.flatten().collect())
}

/// Returns the result of `LIST ROLES`.
pub(crate) fn list_roles(
    services: &ClientServices,
    of: Option<String>,
    is_recursive: bool,
) -> Result<QueryRows, QueryError> {
    let rows = listed(services, &services.view().schema, of, is_recursive)?.into_iter().map(|role| {
        let options = text_map(&Vec::from_iter(role.options));
        vec![text(role.name), boolean(role.superuser), boolean(role.login), options, text("ALL")]
    });
    Ok(typed_rows(&role_columns(), rows))
}

/// Returns the result of `LIST USERS`: the roles that may log in. Its superuser status includes an inherited one.
pub(crate) fn list_users(services: &ClientServices, of: Option<String>) -> Result<QueryRows, QueryError> {
    let view = services.view();
    let users = listed(services, &view.schema, of, true)?.into_iter().filter(|role| role.login);
    let rows =
        users.map(|role| vec![text(&role.name), boolean(view.schema.is_superuser(&role)), text("ALL")]);
    Ok(typed_rows(&user_columns(), rows))
}

/// Returns the result of `LIST ... PERMISSIONS`. As in Cassandra, it has no columns either if it has no rows.
pub(crate) fn list_permissions(
    services: &ClientServices,
    wanted: &[Permission],
    on: Option<Resource>,
    of: Option<String>,
    is_recursive: bool,
) -> Result<QueryResult, QueryError> {
    let view = services.view();
    let applies =
        |granted: &Resource| on.as_ref().is_none_or(|on| granted == on || is_recursive && granted.covers(on));

    let mut rows = Vec::new();
    for RoleDef { name, grants, .. } in listed(services, &view.schema, of, true)? {
        let mut grants: Vec<_> = grants.into_iter().filter(|(resource, _)| applies(resource)).collect();
        grants.sort_by_cached_key(|(resource, _)| String::from(resource.clone()));
        for (resource, held) in grants {
            rows.extend(held.into_iter().filter(|permission| wanted.contains(permission)).map(
                |permission| {
                    [name.clone(), name.clone(), format!("<{resource}>"), permission.name().to_owned()]
                },
            ));
        }
    }

    if rows.is_empty() {
        return Ok(QueryResult::Done);
    }
    Ok(QueryResult::Rows(QueryRows::of_texts(["role", "username", "resource", "permission"], rows)))
}

/// Returns the rows of `system_auth.roles`.
pub(super) fn definitions(source: &SystemSource<'_>) -> SystemRows {
    sorted(all_roles(source.services, &source.view.schema).into_iter().map(|role| {
        let member_of = Vec::from_iter(role.member_of);
        vec![
            text(role.name),
            boolean(role.login),
            boolean(role.superuser),
            texts(&member_of).filter(|_| !member_of.is_empty()),
            role.password.filter(|_| source.shows_hashes).and_then(|hash| text(hash.0)),
        ]
    }))
}

/// Returns the rows of `system_auth.role_members`.
pub(super) fn members(source: &SystemSource<'_>) -> SystemRows {
    let roles = source.view.schema.roles();
    sorted(roles.flat_map(|member| member.member_of.iter().map(|role| vec![text(role), text(&member.name)])))
}

/// Returns the rows of `system_auth.role_permissions`.
pub(super) fn permissions(source: &SystemSource<'_>) -> SystemRows {
    sorted(source.view.schema.roles().flat_map(|role| {
        role.grants.iter().map(|(on, held)| {
            let mut names: Vec<_> = held.iter().map(|permission| permission.name()).collect();
            names.sort_unstable();
            vec![text(&role.name), text(String::from(on.clone())), texts(&names)]
        })
    }))
}

/// Returns the rows of `system_auth.resource_role_permissons_index`.
pub(super) fn grantees(source: &SystemSource<'_>) -> SystemRows {
    sorted(permissions(source).into_iter().map(|row| vec![row[1].clone(), row[0].clone()]))
}

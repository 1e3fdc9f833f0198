//! `LIST ROLES` and `LIST PERMISSIONS`. Superusers see all roles; other users see only their own.

use crate::logins::AuthenticatedUser;
use crate::result::QueryRows;
use crate::services::ClientServices;
use bytes::Bytes;
use dunlin_cql::ReplyCell;
use dunlin_cql::operation::authorization::AuthRequirement;
use dunlin_types::schema::role::{Permission, Resource, RoleDef, SUPERUSER};
use dunlin_types::schema::{ColumnType, Schema};

/// The columns of `LIST ROLES`.
pub const COLUMNS: [(&str, ColumnType); 3] =
    [("role", ColumnType::Text), ("super", ColumnType::Boolean), ("login", ColumnType::Boolean)];

/// Returns the result of `LIST ROLES`.
pub(crate) fn roles(
    services: &ClientServices,
    login: Option<&AuthenticatedUser>,
    of: Option<String>,
) -> QueryRows {
    let row = |name: &str, is_super: bool, login: bool| {
        let boolean = |is: bool| ReplyCell::Value(ColumnType::Boolean, Bytes::copy_from_slice(&[is.into()]));
        vec![ReplyCell::text(name), boolean(is_super), boolean(login)]
    };
    let view = services.view();
    let configured = services.superuser.get().is_some() && of.is_none() && is_superuser(services, login);
    let mut rows: Vec<_> = configured.then(|| row(SUPERUSER, true, true)).into_iter().collect();
    rows.extend(
        visible_roles(services, &view.schema, login, of)
            .map(|role| row(&role.name, role.superuser, role.login)),
    );
    QueryRows::new(COLUMNS.map(|(name, _)| name.to_owned()).to_vec(), rows)
}

/// Returns the result of `LIST ... PERMISSIONS`.
pub(crate) fn permissions(
    services: &ClientServices,
    login: Option<&AuthenticatedUser>,
    wanted: &[Permission],
    on: Option<Resource>,
    of: Option<String>,
) -> QueryRows {
    let view = services.view();
    let mut rows = Vec::new();
    for role in visible_roles(services, &view.schema, login, of) {
        let grants = role.grants.iter().filter(|(resource, permission)| {
            wanted.contains(permission) && on.as_ref().is_none_or(|on| resource.covers(on))
        });
        rows.extend(
            grants.map(|(on, permission)| [role.name.clone(), on.to_string(), permission.name().to_owned()]),
        );
    }
    QueryRows::of_texts(["role", "resource", "permission"], rows)
}

fn is_superuser(services: &ClientServices, login: Option<&AuthenticatedUser>) -> bool {
    services.authorize(login, || vec![AuthRequirement::Superuser]).is_ok()
}

/// Returns the roles that the user may see, restricted to the role `of` if that is given.
fn visible_roles<'s>(
    services: &ClientServices,
    schema: &'s Schema,
    login: Option<&AuthenticatedUser>,
    of: Option<String>,
) -> impl Iterator<Item = &'s RoleDef> {
    let own = if is_superuser(services, login) { None } else { login.map(|login| login.name.clone()) };
    let is_wanted =
        |wanted: &Option<String>, role: &RoleDef| wanted.as_ref().is_none_or(|name| *name == role.name);
    schema.roles().filter(move |role| is_wanted(&own, role) && is_wanted(&of, role))
}

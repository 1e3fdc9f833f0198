//! Execution of statements that change keyspaces, tables, indexes and roles.

use crate::diagnostics::StatementDiagnostics;
use crate::error::QueryError;
use crate::logins::AuthenticatedUser;
use crate::result::QueryResult;
use crate::services::ClientServices;
use dunlin_cluster::schema::{expand_replication, too_few_nodes};
use dunlin_cql::operation::{RoleChange, SchemaChange, SetRole};
use dunlin_types::ErrorCode;
use dunlin_types::schema::role::Secret;

const EXACT_SEARCH_WARNING: &str = "vector searches are exact: ANN OF reads every row that its WHERE clause \
    selects, so restrict it to a partition or an indexed value in a large table";

/// Returns the schema change for `CREATE ROLE` or `ALTER ROLE`, with the password hashed.
pub(crate) async fn role_change(
    services: &ClientServices,
    login: Option<&AuthenticatedUser>,
    role: SetRole,
    password: Option<Secret>,
) -> Result<SchemaChange, QueryError> {
    if !services.requires_login() {
        let message = "roles require authentication to be enabled: set client.superuser_file in each node's \
             configuration";
        return Err(QueryError::not_applied(ErrorCode::Invalid, message));
    }
    let password = match password {
        Some(password) => Some(services.passwords.hash(&**services.runtime(), password).await?),
        None => None,
    };
    // The login may be revoked during hashing and consensus. Attach its credentials, so that this change
    // cannot undo the one that revoked it.
    let by = login.and_then(|login| Some((login.name.clone(), login.password_hash()?.clone())));
    Ok(SchemaChange::Role(RoleChange::Set(SetRole { password, requested_by: by, ..role })))
}

/// Records the logged-in role as the creator in a `CREATE KEYSPACE` or `CREATE TABLE` change, so that it gets
/// all permissions on the new object. The superuser from the configuration has no role.
fn with_creator(login: Option<&AuthenticatedUser>, change: SchemaChange) -> SchemaChange {
    let creates = matches!(change, SchemaChange::CreateKeyspace(_) | SchemaChange::CreateTable(_));
    match login.filter(|login| creates && login.is_role()) {
        Some(login) => SchemaChange::CreatedBy(login.name.clone(), Box::new(change)),
        None => change,
    }
}

/// Commits a schema change. With `if_needed` (`IF EXISTS`, `IF NOT EXISTS`), a change that has nothing to do
/// succeeds.
pub(crate) async fn change_schema(
    services: &ClientServices,
    login: Option<&AuthenticatedUser>,
    mut change: SchemaChange,
    if_needed: bool,
    diagnostics: &mut StatementDiagnostics,
) -> Result<QueryResult, QueryError> {
    if let Some(layout) = services.view().newest_layout() {
        expand_replication(&mut change, layout)
            .map_err(|error| QueryError::not_applied(ErrorCode::Config, error.to_string()))?;
    }
    let change = with_creator(login, change);
    let advice = match change.inner() {
        SchemaChange::CreateKeyspace(def) | SchemaChange::AlterKeyspace { to: def, .. } => {
            let view = services.coordinator.core().views.load();
            view.read_layout().map_or_else(Vec::new, |layout| too_few_nodes(&def.replication, layout))
        }
        SchemaChange::CreateIndex { index, .. } if !index.is_stored() => {
            vec![EXACT_SEARCH_WARNING.to_owned()]
        }
        _ => Vec::new(),
    };
    let warnings =
        services.backend.change_schema(change, if_needed, services.settings.schema_timeout).await?;
    diagnostics.warnings.extend(advice.into_iter().chain(warnings));
    Ok(QueryResult::Done)
}

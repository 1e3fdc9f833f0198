//! Execution of the statements that change or describe the schema, which includes the roles.

use crate::auth::passwords::supported_hash;
use crate::diagnostics::StatementDiagnostics;
use crate::error::QueryError;
use crate::logins::AuthenticatedUser;
use crate::result::{QueryResult, QueryRows};
use crate::routing::{REPLICA_COLUMNS, replica_rows};
use crate::services::{ClientServices, SCHEMA_TIMEOUT};
use dunlin_planner::operation::{Describe, RoleChange, SchemaChange, SetRole};
use dunlin_planner::schema::{describe, system_tables};
use dunlin_ring::{Layout, too_few_nodes};
use dunlin_types::ErrorCode;
use dunlin_types::limits::REPLICATION_FACTORS_SUM_MAX;
use dunlin_types::schema::Replication;
use dunlin_types::schema::role::Secret;

const CDC_WARNING: &str = "cdc = true has no effect: to follow the changes of any table, use WATCH";
const EXACT_SEARCH_WARNING: &str = "this vector index is exact: ANN OF reads every row that its WHERE clause \
    selects, so restrict it to a partition or an indexed value in a large table";

/// Returns the schema change for `CREATE ROLE` or `ALTER ROLE`, with the password hashed.
pub(crate) async fn role_change(
    services: &ClientServices,
    role: SetRole,
    password: Option<Secret>,
) -> Result<SchemaChange, QueryError> {
    let password = match password {
        Some(password) => Some(services.passwords.hash(&**services.runtime(), password).await?),
        None => role.password.clone().map(supported_hash).transpose()?,
    };
    Ok(SchemaChange::Role(RoleChange::Set(SetRole { password, ..role })))
}

/// Records the logged-in role in a change whose effect depends on it. The superuser from the configuration has no
/// role.
fn with_author(login: Option<&AuthenticatedUser>, change: SchemaChange) -> SchemaChange {
    let depends = matches!(
        change,
        SchemaChange::CreateKeyspace(_) | SchemaChange::CreateTable(_) | SchemaChange::Role(_)
    );
    match login.filter(|login| depends && login.is_role()) {
        Some(login) => SchemaChange::RequestedBy {
            role: login.name.clone(),
            password: login.password_hash().cloned(),
            change: Box::new(change),
        },
        None => change,
    }
}

/// Expands the `replication_factor` of a `NetworkTopologyStrategy` keyspace to every data center of `layout`
/// that the statement does not name. As in Cassandra, an `ALTER` keeps the counts that the keyspace has.
///
/// # Errors
///
/// Fails if that gives no replicas or too many.
fn expand_replication(change: &mut SchemaChange, layout: &Layout) -> Result<(), QueryError> {
    let (def, before) = match change {
        SchemaChange::CreateKeyspace(def) => (def, None),
        SchemaChange::AlterKeyspace { from, to, .. } => (to, Some(&from.replication)),
        _ => return Ok(()),
    };
    let Replication::NetworkTopology(factors) = &mut def.replication else { return Ok(()) };
    let Some(default) = factors.remove("replication_factor") else { return Ok(()) };

    for center in layout.members.iter().map(|member| &member.data_center) {
        let present = match before {
            Some(Replication::NetworkTopology(before)) => before.get(center).copied(),
            _ => None,
        };
        factors.entry(center.clone()).or_insert(present.unwrap_or(default));
    }
    factors.retain(|_, count| *count > 0);

    match factors.values().sum() {
        1..=REPLICATION_FACTORS_SUM_MAX => Ok(()),
        _ => {
            let message =
                format!("a key needs 1 to {REPLICATION_FACTORS_SUM_MAX} replicas across all data centers");
            Err(QueryError::not_applied(ErrorCode::Config, message))
        }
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
    if matches!(change, SchemaChange::Role(_)) && !services.is_authenticated(login) {
        let message = "roles require authentication to be enabled: set client.superuser_file in each node's \
             configuration";
        return Err(QueryError::not_applied(ErrorCode::Invalid, message));
    }

    if let Some(layout) = services.view().newest_layout() {
        expand_replication(&mut change, layout)?;
    }
    let change = with_author(login, change);

    let advice = match change.inner() {
        SchemaChange::CreateKeyspace(def) | SchemaChange::AlterKeyspace { to: def, .. } => {
            let view = services.coordinator.core().views.load();
            view.read_layout().map_or_else(Vec::new, |layout| too_few_nodes(&def.replication, layout))
        }
        SchemaChange::CreateIndex { index, .. } if !index.is_stored() => {
            vec![EXACT_SEARCH_WARNING.to_owned()]
        }
        SchemaChange::CreateTable(def) | SchemaChange::AlterTable { to: def, .. }
            if def.kept_options.contains_key("cdc") =>
        {
            vec![CDC_WARNING.to_owned()]
        }
        _ => Vec::new(),
    };

    let warnings = services.backend.change_schema(change, if_needed, SCHEMA_TIMEOUT).await?;
    diagnostics.warnings.extend(advice.into_iter().chain(warnings));
    Ok(QueryResult::Done)
}

/// Returns the result of `DESCRIBE`.
pub(crate) fn describe(services: &ClientServices, what: Describe) -> QueryRows {
    let view = services.view();
    let schema = &view.schema;
    match what {
        Describe::Keyspaces => QueryRows::of_texts(
            ["keyspace"],
            system_tables::all_keyspace_names(schema).into_iter().map(|name| [name]),
        ),
        Describe::Tables(keyspace) => names(
            "table",
            system_tables::with_user_tables(schema).map(|def| [&def.keyspace, &def.name]),
            keyspace,
        ),
        Describe::Types(keyspace) => {
            names("type", schema.user_types().map(|def| [&def.keyspace, &def.name]), keyspace)
        }
        Describe::Type(def) => statements([describe::user_type(&def)]),
        Describe::Schema => statements(describe::schema(schema)),
        Describe::Keyspace(name) => statements(describe::keyspace_and_tables(schema, &name)),
        Describe::OnlyKeyspace(def) => statements([describe::keyspace(&def)]),
        Describe::SystemKeyspace { name, tables } => statements(
            [describe::system_keyspace(&name)]
                .into_iter()
                .chain(tables.iter().map(|def| describe::table(def))),
        ),
        Describe::NoObjects => names("name", std::iter::empty(), None),
        Describe::Table(def) => {
            statements([describe::table(&def)].into_iter().chain(describe::indexes(&def)))
        }
        Describe::Index(table, def) => statements([describe::index(&table, &def)]),
        Describe::Replicas(keyspace, token) => {
            QueryRows::of_texts(REPLICA_COLUMNS, replica_rows(&view, &keyspace, token))
        }
        Describe::Cluster => cluster(services),
        Describe::WithInternals(what) => describe(services, *what),
    }
}

/// Lists objects of one `kind` by keyspace and name; only those of `keyspace` if it is given.
fn names<'a>(kind: &str, all: impl Iterator<Item = [&'a String; 2]>, keyspace: Option<String>) -> QueryRows {
    let rows = all.filter(|[own, _]| keyspace.as_ref().is_none_or(|wanted| wanted == *own));
    QueryRows::of_texts(["keyspace", kind], rows)
}

fn statements(texts: impl IntoIterator<Item = String>) -> QueryRows {
    QueryRows::of_texts(["statement"], texts.into_iter().map(|text| [text]))
}

fn cluster(services: &ClientServices) -> QueryRows {
    let view = services.view();
    let mut rows = Vec::new();
    let mut row = |name: &str, value: String| rows.push([name.to_owned(), value]);
    if let Some(layout) = view.newest_layout() {
        row("name", layout.cluster_name.clone());
        row("id", layout.cluster.to_string());
        row("partitioner", layout.partitioner.algorithm().to_owned());
        row("vnodes", layout.vnodes.get().to_string());
        row("layout", layout.version.to_string());
        for member in &layout.members {
            let state = if view.is_alive(member.host) { "up" } else { "down" };
            row(
                "node",
                format!("{} {} {}/{} {state}", member.name, member.client, member.data_center, member.rack),
            );
        }
    }
    QueryRows::of_texts(["item", "value"], rows)
}

//! The cluster's requirement to log in.
//!
//! The requirement is part of the schema, and a node serves only once it has synchronised its schema with the other
//! members (invariant L8). A new node, a wiped one and one on an old disk therefore enforce it whatever their own
//! configuration says. Any node with `client.superuser_file` turns it on, and only an operator turns it off.
//! A lone node knows only its stored schema and its own configuration.

use crate::node::Node;
use dunlin_gossip::key;
use dunlin_planner::operation::SchemaChange;
use dunlin_query::services::SCHEMA_TIMEOUT;
use dunlin_query::{ClientServices, FileSecret, QueryError};
use dunlin_replication::view::View;
use dunlin_types::ErrorCode;
use std::sync::Arc;
use std::time::Duration;

/// Interval between attempts to turn logins on.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

const NO_SUPERUSER: &str = "the cluster requires logins, but this node has no client.superuser_file: roles can log in \
    here, and admin cannot; set it and restart the node, or turn logins off with `nodetool disablelogins`";

/// Gives a node that has just started the contents of `client.superuser_file`, if it has that setting. With it, the node
/// keeps logins turned on in the cluster. Without it, the node logs a warning when they are on.
pub fn configure(node: &Node, superuser: Option<FileSecret>) {
    let clients = node.main().clients.clone();
    match superuser {
        Some(secret) => {
            clients.superuser.get_or_init(|| secret);
            node.membership.gossiper().announce_superuser_file();
            node.spawn_background("logins", keep_required(clients));
        }
        None => node.spawn_background("logins", async move {
            clients.coordinator.core().views.wait_until(are_required).await;
            tracing::warn!("{NO_SUPERUSER}");
        }),
    }
}

async fn keep_required(clients: Arc<ClientServices>) {
    loop {
        clients.coordinator.core().views.wait_until(|view| !are_required(view)).await;
        if clients.backend.readiness().not_ready_reason().is_none() {
            let change = SchemaChange::RequireLogins(true);
            match clients.backend.change_schema(change, true, SCHEMA_TIMEOUT).await {
                Ok(_) => tracing::info!("clients must now log in on every node"),
                Err(error) => tracing::debug!(%error, "cannot turn logins on in the cluster; retrying"),
            }
        }
        clients.runtime().sleep(RETRY_INTERVAL).await;
    }
}

fn are_required(view: &View) -> bool {
    view.schema.requires_logins()
}

/// Returns a warning if this node's configuration and the cluster disagree on whether clients must log in.
pub fn mismatch(node: &Node) -> Option<&'static str> {
    match (are_required(&node.view()), node.main().clients.superuser.get().is_some()) {
        (true, false) => Some(NO_SUPERUSER),
        (false, true) if node.readiness.not_ready_reason().is_none() => Some(
            "nodes without client.superuser_file do not require logins yet: turning logins on needs a majority of \
             the members",
        ),
        _ => None,
    }
}

/// Turns logins off in the cluster. Roles and their grants are kept.
///
/// # Errors
///
/// Fails if the change cannot be committed. Changes nothing if a live node has `client.superuser_file`: that node would
/// turn logins on again, but the others would serve everyone until then.
pub async fn disable(node: &Node) -> Result<(), QueryError> {
    let nodes = node.membership.status().nodes().into_iter();
    let with_file =
        nodes.filter(|n| (n.up || n.host == node.host()) && n.value(key::SUPERUSER_FILE).is_some());
    let names: Vec<String> = with_file.map(|n| n.name).collect();
    if !names.is_empty() {
        let message = format!(
            "logins stay on: first remove client.superuser_file from the configuration of {}, and restart those nodes",
            names.join(", ")
        );
        return Err(QueryError::not_applied(ErrorCode::Invalid, message));
    }
    let clients = &node.main().clients;
    let change = SchemaChange::RequireLogins(false);
    clients.backend.change_schema(change, true, SCHEMA_TIMEOUT).await?;
    tracing::warn!("logins were turned off by an operator: every client now has all permissions");
    Ok(())
}

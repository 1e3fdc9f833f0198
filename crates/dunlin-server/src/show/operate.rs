//! What operators ask of the cluster: nodes join, leave, are taken out, and what was asked is taken back. Each begins at once and
//! goes on in the background.

use super::plan;
use super::work;
use crate::admin::{AdminError, Params};
use crate::membership::OperateError;
use crate::node::Node;
use dunlin_admin::Staged;
use dunlin_types::HostId;

/// Has this node ask to be a member: again, if that was taken back.
pub(super) fn join(node: &Node) -> Result<Staged, AdminError> {
    node.membership.ask_again().map_err(|why| AdminError::Conflict(why.to_owned()))?;
    staged(node.config.node.name.clone(), Some(node.host()), Ok(()))
}

/// Has this new node ask for the place of the dead one that `host=` names, whose name it has.
pub(super) fn replace(node: &Node, params: &Params) -> Result<Staged, AdminError> {
    node.membership.replace_namesake(work::given(params, "host")?).map_err(AdminError::Conflict)?;
    join(node)
}

/// Lets this node leave. Where a keyspace would be left with fewer nodes than it asks for replicas, only with `force=true`.
pub(super) async fn decommission(node: &Node, params: &Params) -> Result<Staged, AdminError> {
    let host = node.host();
    enough_remain(node, host, params)?;
    let name = node.view().name_of(host);
    staged(name, Some(host), node.membership.decommission().await)
}

/// Takes out the node that `host=` names, which is dead. Where too few remain, only with `force=true`.
pub(super) async fn remove(node: &Node, params: &Params) -> Result<Staged, AdminError> {
    let host = work::host(node, params)?;
    enough_remain(node, host, params)?;
    let name = node.view().name_of(host);
    // Who only accepts fewer copies has not vouched that the node never comes back.
    let vouched = work::is_on(params, "force") && plan::leaves_no_majority(node, host)?;
    staged(name, Some(host), node.membership.remove(host, vouched).await)
}

/// Takes back what is staged for the node, or the keyspace, that `host=` names.
pub(super) async fn abort(node: &Node, params: &Params) -> Result<Staged, AdminError> {
    let keyspace = params.get("host").filter(|name| {
        let chain = node.membership.chain();
        let altered =
            chain.iter().flat_map(|chain| chain.pending_keyspaces()).any(|(altered, _)| altered == *name);
        altered && node.membership.host_of(name).is_err()
    });
    if let Some(keyspace) = keyspace {
        return staged(keyspace.clone(), None, node.membership.abort_replication(keyspace).await);
    }
    let host = work::host(node, params)?;
    staged(node.view().name_of(host), Some(host), node.membership.abort_change(host).await)
}

fn staged(name: String, host: Option<HostId>, done: Result<(), OperateError>) -> Result<Staged, AdminError> {
    // People know nodes by name.
    let named = |error: OperateError| match host {
        Some(host) => error.to_string().replace(&host.to_string(), &name),
        None => error.to_string(),
    };
    done.map_err(|error| AdminError::Conflict(named(error)))?;
    Ok(Staged {
        staged: true,
        see: "nodetool layout".to_owned(),
        name,
        host_id: host.map(|host| host.to_string()),
    })
}

fn enough_remain(node: &Node, host: HostId, params: &Params) -> Result<(), AdminError> {
    let short = if work::is_on(params, "force") { Vec::new() } else { plan::short_without(node, host)? };
    if short.is_empty() {
        return Ok(());
    }
    Err(AdminError::Conflict(format!(
        "without {} there would be fewer copies than are asked for ({}): add a node first, ALTER KEYSPACE, or say --force",
        node.view().name_of(host),
        short.join("; ")
    )))
}

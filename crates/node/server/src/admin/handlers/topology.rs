//! Topology operations: join, replace, decommission, remove and abort. Each is recorded immediately and then
//! carried out in the background.

use super::counted_hints::removal_warning;
use super::{plan, work};
use crate::admin::AdminError;
use dunlin_admin::params::required;
use dunlin_admin::{ChangeParams, StagedResponse, VnodesResponse};
use dunlin_cluster::{OperateError, accept_flag};
use dunlin_node::Node;
use dunlin_ring::{StageError, StagedChange};
use dunlin_types::HostId;

/// Handles `join`: makes this node request membership, even if an earlier request was aborted.
/// `accept_data_loss=` lists the keyspaces for which the join may proceed although it would lose data.
pub(super) async fn join(node: &Node, params: &ChangeParams) -> Result<StagedResponse, AdminError> {
    node.membership.topology().retry_join().map_err(AdminError::conflict)?;
    let done = match accepted(params).as_slice() {
        [] => Ok(()),
        keyspaces => node.membership.topology().accept_data_loss(keyspaces).await,
    };
    staged(node.config.node.name.clone(), Some(node.host()), done)
}

/// Handles `replace`: makes this new node request the position of the dead node `host=`, which has the same
/// name.
pub(super) async fn replace(node: &Node, params: &ChangeParams) -> Result<StagedResponse, AdminError> {
    node.membership
        .topology()
        .replace_same_name(required(params.host.as_deref(), "host")?)
        .map_err(AdminError::conflict)?;

    let name = &node.config.node.name;
    let mut namesakes = node.membership.status().nodes().into_iter().filter(|seen| seen.name == *name);
    let dead = namesakes.find(|seen| seen.host != node.host() && seen.state != "left");
    let warning = dead.and_then(|dead| removal_warning(node, dead.host, &format!("the former {name}")));
    Ok(StagedResponse { warning, ..join(node, params).await? })
}

/// Handles `decommission`: makes this node leave the cluster. Requires `force=true` if a keyspace would be
/// left with fewer nodes than replicas.
pub(super) async fn decommission(node: &Node, params: &ChangeParams) -> Result<StagedResponse, AdminError> {
    let host = node.host();
    check_enough_nodes_remain(node, host, StagedChange::Leave, params)?;
    let name = node.config.node.name.clone();
    staged(name, Some(host), node.membership.topology().decommission(&accepted(params)).await)
}

/// Handles `removenode`: removes the dead node `host=`. Requires `force=true` if too few nodes would remain.
pub(super) async fn remove(node: &Node, params: &ChangeParams) -> Result<StagedResponse, AdminError> {
    let host = work::host(node, required(params.host.as_deref(), "host")?)?;
    let name = name_of(node, host);
    // Checked first, because the next error advises `force`, which does not remove a live node.
    if let Err(error) = node.membership.topology().check_is_down(host) {
        return staged(name, Some(host), Err(error));
    }
    check_enough_nodes_remain(node, host, StagedChange::ForceRemove, params)?;
    // `force` may only mean that fewer replicas are accepted, which is no promise that the node will never
    // return.
    let vouched = params.force && plan::leaves_no_majority(node, host)?;

    let warning = removal_warning(node, host, &name);
    let done = node.membership.topology().remove(host, vouched, &accepted(params)).await;
    Ok(StagedResponse { warning, ..staged(name, Some(host), done)? })
}

/// Returns the keyspaces in the comma-separated parameter `accept_data_loss=`.
fn accepted(params: &ChangeParams) -> Vec<String> {
    let names = params.accept_data_loss.iter().flat_map(|list| list.split(','));
    names.filter(|name| !name.is_empty()).map(str::to_owned).collect()
}

/// Handles `abort`: cancels the pending topology or replication change of the node or keyspace named by
/// `host=`.
pub(super) async fn abort(node: &Node, params: &ChangeParams) -> Result<StagedResponse, AdminError> {
    let name = required(params.host.as_deref(), "host")?;
    let chain = node.membership.chain();
    let is_altered =
        chain.iter().flat_map(|chain| chain.pending_keyspaces()).any(|(altered, _)| altered == name);
    if (is_altered || node.view().schema.keyspace(name).is_some()) && work::host(node, name).is_err() {
        return staged(name.to_owned(), None, node.membership.topology().abort_replication(name).await);
    }
    let host = work::host(node, name)?;
    staged(name_of(node, host), Some(host), node.membership.topology().abort_change(host).await)
}

/// Handles `doublevnodes`: splits every vnode in two.
pub(super) async fn double_vnodes(node: &Node) -> Result<VnodesResponse, AdminError> {
    let vnodes = node.membership.topology().double_vnodes().await.map_err(AdminError::conflict)?;
    Ok(VnodesResponse { vnodes })
}

/// Returns the name of a node, which need not be a member, or its host id if it is unknown.
fn name_of(node: &Node, host: HostId) -> String {
    let seen = node.membership.status().nodes().into_iter().find(|seen| seen.host == host);
    seen.map_or_else(|| host.to_string(), |seen| seen.name)
}

fn staged(
    name: String,
    host: Option<HostId>,
    done: Result<(), OperateError>,
) -> Result<StagedResponse, AdminError> {
    // Replace the host id with the node name, which is what operators know.
    let named = |error: OperateError| match (&error, host) {
        (OperateError::Stage(StageError::DataLoss(losses)), _) => {
            format!("{error}. To accept the data loss, add {}", accept_flag(losses))
        }
        (_, Some(host)) => error.to_string().replace(&host.to_string(), &name),
        (_, None) => error.to_string(),
    };
    done.map_err(|error| AdminError::Conflict(named(error)))?;
    Ok(StagedResponse {
        staged: true,
        see: "nodetool layout".to_owned(),
        name,
        host_id: host.map(|host| host.to_string()),
        warning: None,
    })
}

fn check_enough_nodes_remain(
    node: &Node,
    host: HostId,
    change: StagedChange,
    params: &ChangeParams,
) -> Result<(), AdminError> {
    if params.force {
        return Ok(());
    }
    let short = plan::replica_shortfall(node, host, change, &accepted(params))?;
    if short.is_empty() {
        return Ok(());
    }
    Err(AdminError::Conflict(format!(
        "without {} there would be fewer replicas than configured ({}): add a node first, ALTER KEYSPACE, \
         or use --force",
        node.view().name_of(host),
        short.join("; ")
    )))
}

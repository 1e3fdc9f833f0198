//! Status endpoints: the cluster, the token ring and topology changes, as seen by this node.

use crate::admin::AdminError;
use data_encoding::HEXLOWER;
use dunlin_admin::{
    ChainProgress, ClusterDescription, EndpointsResponse, GossipEntry, GossipInfo, InfoResponse, KeyParams,
    LayoutEntry, LayoutResponse, LayoutSummary, LocalStreaming, NodeProgress, NodeStatusEntry, NodeVersion,
    ReplicaEndpoint, RingResponse, RingVnode, SstablesResponse, StagedNodeChange, StagedReplication,
    StatusResponse, VersionResponse, VnodeGain,
};
use dunlin_cluster::ObservedNode;
use dunlin_cluster::message::announced_revision;
use dunlin_gossip::key;
use dunlin_node::observability::keys::KeyArgument;
use dunlin_node::settings::VERSION;
use dunlin_node::{Node, load_bytes};
use dunlin_planner::schema::describe;
use dunlin_replication::view::View;
use dunlin_ring::{Layout, Placement, moves_between};
use dunlin_types::schema::{ColumnDef, Replication};
use dunlin_types::{HostId, TableDef, Token};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

/// Returns the replicas of each vnode in the layout that reads use, for a keyspace or, if none is named, for all.
/// The result is empty if they differ in their replication.
fn replicas_by_vnode(view: &View, keyspace: Option<&str>) -> Result<Vec<Vec<HostId>>, AdminError> {
    keyspace.map_or(Ok(()), |name| super::work::check_keyspace(&view.schema, name))?;
    let Some(layout) = view.read_layout() else { return Ok(Vec::new()) };
    let selected = view.schema.keyspaces().filter(|def| keyspace.is_none_or(|name| name == def.name));
    let replications: BTreeSet<&Replication> = selected.map(|def| layout.replication_of(def)).collect();
    let Some(replication) = replications.first().filter(|_| replications.len() == 1) else {
        return Ok(Vec::new());
    };
    let placement = Placement::new(layout, replication);
    Ok(layout.vnodes.iter().map(|vnode| placement.replicas(vnode).to_vec()).collect())
}

/// Handles `status`: all nodes, warnings and pending topology changes.
pub(super) fn status(node: &Node, keyspace: Option<&str>) -> Result<StatusResponse, AdminError> {
    let replicas = replicas_by_vnode(&node.view(), keyspace)?;
    Ok(status_with(node, &replicas))
}

/// Returns the status, with the effective ownership that follows from the `replicas` of each vnode.
fn status_with(node: &Node, replicas: &[Vec<HostId>]) -> StatusResponse {
    let topology = node.membership.status().topology();
    let view = node.view();
    let me = node.host();
    let seen = &topology.nodes;
    let layout = view.read_layout();
    let share =
        |host| replicas.iter().filter(|hosts| hosts.contains(&host)).count() as f64 / replicas.len() as f64;
    let own_load = load_bytes(node.store.engine());

    let member_of = |n: &ObservedNode| view.layouts.iter().rev().find_map(|l| l.member(n.host));
    let internode = |n: &ObservedNode| {
        let gossiped = || -> Option<SocketAddr> { n.value(key::INTERNODE)?.parse().ok() };
        member_of(n).map(|m| m.internode).or_else(gossiped)
    };
    // Show the port for nodes that share an IP address.
    let ips: Vec<IpAddr> = seen.iter().filter_map(|n| Some(internode(n)?.ip())).collect();
    let shared = |ip: IpAddr| ips.iter().filter(|other| **other == ip).count() > 1;

    let mut nodes = Vec::new();
    for n in seen.iter().filter(|n| n.state != "left" || n.up) {
        let member = member_of(n);
        let value = |name: &str| n.value(name).map(str::to_owned);
        let load = if n.host == me { Some(own_load) } else { value(key::LOAD).and_then(|l| l.parse().ok()) };
        nodes.push(NodeStatusEntry {
            name: n.name.clone(),
            host_id: n.host.to_string(),
            address: internode(n).map(|a| if shared(a.ip()) { a.to_string() } else { a.ip().to_string() }),
            data_center: member.map(|m| m.data_center.clone()).or_else(|| value(key::DATA_CENTER)),
            rack: member.map(|m| m.rack.clone()).or_else(|| value(key::RACK)),
            up: n.up,
            state: n.state.to_owned(),
            obstacle: n.not_ready.filter(|_| n.up).map(|obstacle| obstacle.name().to_owned()),
            load_bytes: load,
            vnodes: layout.map_or(0, |l| l.vnodes_owned(n.host)),
            owns: layout.map_or(0.0, |l| f64::from(l.vnodes_owned(n.host)) / f64::from(l.vnodes.get())),
            owns_effective: (!replicas.is_empty()).then(|| share(n.host)),
            generation: n.generation,
            clock_ahead_us: n.clock_ahead_us,
            client: member.map(|m| m.client.to_string()).or_else(|| value(key::CLIENT)),
            admin: member.map(|m| m.admin.to_string()).or_else(|| value(key::ADMIN)),
            version: value(key::VERSION),
        });
    }

    let version = view.newest_layout().map_or(0, |l| l.version);
    let transition = super::changes::transition_in(&topology, &view);
    let active = view.layouts.len();

    StatusResponse {
        nodes,
        attention: super::warnings::lines(node),
        transition: transition.unwrap_or_default(),
        layout: LayoutSummary { version, active },
        cluster_name: node.config.cluster.name.clone(),
    }
}

/// Handles `info`: identity, state and key counters of this node.
pub(super) fn info(node: &Node) -> InfoResponse {
    let view = node.view();
    let layout = view.newest_layout();
    let stats = node.store.engine().stats();
    let obstacles = node.readiness.summary();

    InfoResponse {
        name: node.config.node.name.clone(),
        host_id: node.host().to_string(),
        cluster_name: node.config.cluster.name.clone(),
        requires_logins: node.main().clients.requires_login(),
        cluster_id: layout.map(|l| l.cluster.to_string()),
        data_center: view.data_center.clone(),
        rack: node.config.node.rack.clone(),
        version: VERSION.to_owned(),
        generation: node.identity.generation().0,
        incarnation: node.identity.actor().generation.0,
        ready: obstacles.is_none(),
        state: obstacles.unwrap_or_else(|| "serving".to_owned()),
        uptime_s: node.uptime().as_secs_f64(),
        load_bytes: load_bytes(node.store.engine()),
        data_dir: node.config.node.data_dir.display().to_string(),
        layout_version: layout.map_or(0, |l| l.version),
        vnodes: view.read_layout().map_or(0, |l| l.vnodes_owned(node.host())),
        client_connections: node.client_connections(),
        client_reads: node.total(|worker| &worker.coordinator.core().stats.reads),
        client_writes: node.total(|worker| &worker.coordinator.core().stats.writes)
            + node.total(|worker| &worker.coordinator.core().stats.forwarded_writes),
        hints: node.hints.count(),
        read_repairs: node.total(|worker| &worker.coordinator.core().stats.read_repairs),
        records_repaired: [&node.repairer.stats.records_sent, &node.repairer.stats.records_received]
            .iter()
            .map(|count| count.load(std::sync::atomic::Ordering::Relaxed))
            .sum(),
        commit_log_syncs: stats.log.syncs,
        commit_log_bytes: stats.log.bytes,
        memtable_bytes: stats.memtable_bytes,
        writes_waiting: node.store.waiting(),
        store_failure: stats.failure,
        tables_incomplete: node.ranges.untrusted().len(),
    }
}

/// Handles `version`: returns the version of every node that has not left the cluster.
pub(super) fn versions(node: &Node) -> VersionResponse {
    let nodes =
        node.membership.status().nodes().into_iter().filter(|n| n.state != "left").map(|n| NodeVersion {
            version: n.value(key::VERSION).map(str::to_owned),
            revision: announced_revision(n.value(key::REVISION)),
            up: n.up,
            name: n.name,
        });
    VersionResponse {
        version: VERSION.to_owned(),
        cluster_id: node.view().newest_layout().map(|layout| layout.cluster.to_string()),
        revision_in_use: node.view().revision,
        nodes: nodes.collect(),
    }
}

/// Handles `nodetool ring`: every vnode and its owner, in the version of the ring that reads currently use.
pub(super) fn ring(node: &Node, keyspace: Option<&str>) -> Result<RingResponse, AdminError> {
    let view = node.view();
    let Some(layout) = view.read_layout() else { return Ok(RingResponse::default()) };
    let replicas = replicas_by_vnode(&view, keyspace)?;
    let nodes = status_with(node, &replicas).nodes;
    let mut replicas = replicas.into_iter();
    let vnodes = layout.vnodes.iter().map(|vnode| {
        let range = layout.range_of(vnode);
        RingVnode {
            vnode: vnode.0,
            first_token: range.first.signed().to_string(),
            last_token: range.last.signed().to_string(),
            owner: view.name_of(layout.owner(vnode)),
            replicas: replicas.next().unwrap_or_default().iter().map(HostId::to_string).collect(),
        }
    });
    Ok(RingResponse { version: layout.version, vnodes: vnodes.collect(), nodes })
}

/// Handles `describecluster`: cluster-wide settings, keyspaces and schema versions.
pub(super) fn describe_cluster(node: &Node) -> ClusterDescription {
    let view = node.view();
    let layout = view.read_layout();
    let mut schemas: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (host, digest) in node.membership.status().schema_digests() {
        let digest = digest.map_or_else(|| "unknown".to_owned(), |d| HEXLOWER.encode(&d));
        schemas.entry(digest).or_default().push(view.name_of(host));
    }
    ClusterDescription {
        name: node.config.cluster.name.clone(),
        cluster_id: layout.map(|l| l.cluster.to_string()),
        partitioner: node.config.cluster.partitioner.algorithm().to_owned(),
        vnodes: layout.map_or(0, |l| l.vnodes.get()),
        members: layout.map_or(0, |l| l.members.len()),
        layout_version: view.newest_layout().map_or(0, |l| l.version),
        layouts_active: view.layouts.len(),
        schema_versions: schemas,
        keyspaces: view
            .schema
            .keyspaces()
            .map(|k| (k.name.clone(), describe::replication(&k.replication)))
            .collect(),
    }
}

/// Handles `gossipinfo`: the gossip state of every node.
pub(super) fn gossip_info(node: &Node) -> GossipInfo {
    let entry = |ObservedNode { name, host, up, state, generation, heartbeat, phi, values, .. }| {
        let values = values.into_iter().collect();
        GossipEntry {
            name,
            host_id: host.to_string(),
            up,
            state: state.to_owned(),
            generation,
            heartbeat,
            phi,
            values,
        }
    };
    GossipInfo { nodes: node.membership.status().nodes().into_iter().map(entry).collect() }
}

/// Handles `nodetool layout`: the ring versions in effect, the requested topology changes, and each node's
/// progress in them.
pub(super) fn layout(node: &Node) -> LayoutResponse {
    let topology = node.membership.status().topology();
    let Some(chain) = &topology.chain else { return LayoutResponse::default() };
    let view = node.view();

    let layouts = chain.write_layouts().iter().map(|layout| LayoutEntry {
        version: layout.version,
        digest: HEXLOWER.encode(&layout.digest()[..8]),
        members: layout.members.iter().map(|m| m.name.as_str()).collect::<Vec<_>>().join(" "),
    });
    let staged = chain.pending_changes().map(|(host, change)| StagedNodeChange {
        node: view.name_of(host),
        host_id: host.to_string(),
        change: change.name().to_owned(),
    });
    let altered = chain.pending_keyspaces().map(|(name, to)| StagedReplication {
        keyspace: name.to_owned(),
        replication: describe::replication(&to.replication),
    });

    let hosts: BTreeSet<HostId> =
        chain.write_layouts().iter().flat_map(|l| l.members.iter().map(|m| m.host)).collect();
    let progress = hosts.into_iter().map(|host| {
        let report = topology.progress.get(&host).copied().unwrap_or_default();
        NodeProgress {
            node: view.name_of(host),
            epoch: report.epoch,
            streamed: chain.in_transition() && report.streamed == chain.newest().version,
            failing: chain.in_transition() && report.is_failing(),
            behind: chain.missed().gains.contains_key(&host) || chain.missed().handovers.contains_key(&host),
        }
    });

    let copying = node.membership.streamer().sync_progress().map(|(started, transfer)| LocalStreaming {
        version: transfer.version,
        ranges: transfer.ranges,
        ranges_copied: transfer.ranges_copied,
        ranges_done: transfer.ranges_done,
        records_received: transfer.outcome.records_received,
        bytes: transfer.outcome.bytes,
        seconds: node.runtime.mono().since(started).as_secs_f64(),
        waiting_for: transfer.waiting_for.iter().map(|host| view.name_of(*host)).collect(),
        last_error: transfer.last_error,
    });

    LayoutResponse {
        layouts: layouts.collect(),
        staged: staged.collect(),
        progress: progress.collect(),
        chain: Some(ChainProgress {
            epoch: chain.epoch(),
            completed: chain.completed().version,
            reads_from: chain.read_layout().version,
            in_transition: chain.in_transition(),
            altered: altered.collect(),
            moves: moves(node, chain).into_iter().map(|(to, vnodes)| VnodeGain { to, vnodes }).collect(),
            copying,
        }),
    }
}

/// Returns the number of vnodes that each node gains in the current topology change, summed over all
/// keyspaces.
fn moves(node: &Node, chain: &dunlin_ring::LayoutChain) -> BTreeMap<String, usize> {
    let mut gains = BTreeMap::new();
    if !chain.in_transition() {
        return gains;
    }
    let view = node.view();
    for keyspace in view.schema.keyspaces() {
        let (old, new) = (chain.completed(), chain.newest());
        let placed = |layout: &Layout| Placement::new(layout, layout.replication_of(keyspace));
        for found in moves_between(old, &placed(old), &placed(new)) {
            *gains.entry(view.name_of(found.to)).or_default() += 1;
        }
    }
    gains
}

/// Returns the definition of a table that a request names.
pub(super) fn named_table(node: &Node, keyspace: &str, table: &str) -> Result<TableDef, AdminError> {
    let view = node.view();
    let found = view.schema.table(keyspace, table).cloned();
    found.ok_or_else(|| AdminError::BadRequest(format!("unknown table {keyspace}.{table}")))
}

/// Returns the table, key and token that a request names. `columns` selects
/// the columns whose values the key may give.
pub(super) fn named_key(
    node: &Node,
    params: &KeyParams,
    columns: fn(&TableDef) -> &[ColumnDef],
) -> Result<(TableDef, KeyArgument, Token), AdminError> {
    let def = named_table(node, &params.keyspace, &params.table)?;
    let view = node.view();
    let layout = view.read_layout().ok_or_else(AdminError::no_cluster)?;
    let key = KeyArgument::parse(&def, columns(&def), &params.key).map_err(AdminError::BadRequest)?;
    let token = layout.token(&def, &key.key);
    Ok((def, key, token))
}

/// Handles `getsstables`: the local SSTables whose token range contains the key.
pub(super) fn sstables_of(node: &Node, params: &KeyParams) -> Result<SstablesResponse, AdminError> {
    let (def, _, token) = named_key(node, params, TableDef::partition_key)?;
    let files = node
        .store
        .engine()
        .sstables_covering(def.id, token)
        .map_err(|e| AdminError::Failed(e.to_string()))?;
    let dir = &node.config.node.data_dir;
    let sstables = files.iter().map(|file| dir.join(file).display().to_string()).collect();
    Ok(SstablesResponse { token: token.signed().to_string(), sstables })
}

/// Handles `getendpoints`: the replicas of a key, in preference order.
pub(super) fn endpoints(node: &Node, params: &KeyParams) -> Result<EndpointsResponse, AdminError> {
    let (def, _, token) = named_key(node, params, TableDef::partition_key)?;
    let view = node.view();
    let layout = view.read_layout().ok_or_else(AdminError::no_cluster)?;
    let keyspace = view.schema.keyspace(&def.keyspace);
    let replication = keyspace.map_or(&Replication::Simple(1), |k| layout.replication_of(k));
    let placement = Placement::new(layout, replication);
    let vnode = layout.vnode_of(token);
    let endpoints = placement.replicas(vnode).iter().map(|host| {
        let member = layout.member(*host);
        ReplicaEndpoint {
            address: member.map(|m| m.internode.ip().to_string()),
            name: view.name_of(*host),
            up: view.is_alive(*host),
            host_id: host.to_string(),
            rack: member.map(|m| m.rack.clone()),
        }
    });
    Ok(EndpointsResponse {
        token: token.signed().to_string(),
        vnode: vnode.0,
        endpoints: endpoints.collect(),
    })
}

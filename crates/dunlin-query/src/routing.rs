//! Routing of a key: its position on the ring, and its replicas with the reason each was chosen. Used by the
//! `EXPLAIN` statement and by `nodetool explain`.

use crate::error::QueryError;
use crate::result::QueryRows;
use crate::select::key_too_long;
use crate::services::ClientServices;
use dunlin_replication::view::{CountedLayouts, LayoutPlacement, TableView, View};
use dunlin_ring::{Layout, Member, Partitioner, Vnode};
use dunlin_types::{Consistency, ErrorCode, HostId, Key, TableDef, Token, TokenRange};

/// Position of a key on the ring, and its replicas in each ring version in effect (several during a topology
/// change).
pub struct KeyRoute {
    /// Token of the key.
    pub token: Token,
    /// Vnode that contains the token.
    pub vnode: Vnode,
    /// Total number of vnodes in the ring.
    pub vnodes: u32,
    /// Token range of the key's vnode.
    pub range: TokenRange,
    /// The key's replicas in each ring version in effect (several during a topology change), oldest first.
    pub layouts: Vec<LayoutReplicas>,
}

/// Replicas of a key in one version of the token ring.
pub struct LayoutReplicas {
    /// Version number of the token ring.
    pub version: u64,
    /// Whether reads use this version of the ring. Writes use every version in effect.
    pub is_read: bool,
    /// Replicas, in preference order.
    pub replicas: Vec<RouteReplica>,
}

/// A replica of a key.
pub struct RouteReplica {
    /// Host id of the replica.
    pub host: HostId,
    /// Data centre of the replica.
    pub data_center: String,
    /// Rack of the replica.
    pub rack: String,
    /// Reason the node was chosen as a replica.
    pub why: &'static str,
}

impl KeyRoute {
    /// Computes the route of a storage key or partition prefix; `None` until the node is part of a cluster.
    pub fn for_key(view: &View, table: &TableView, key: &Key) -> Option<KeyRoute> {
        let layout = view.read_layout()?;
        let token = layout.token(&table.def, key);
        let vnode = layout.vnode_of(token);
        let owners = |placed: &LayoutPlacement| LayoutReplicas {
            version: placed.layout.version,
            is_read: placed.layout.version == layout.version,
            replicas: owners(&placed.layout, token, placed.replicas(token)),
        };
        Some(KeyRoute {
            token,
            vnode,
            vnodes: layout.vnodes.get(),
            range: layout.range_of(vnode),
            layouts: table.keyspace.placements.iter().map(owners).collect(),
        })
    }
}

/// The columns of `SHOW REPLICAS`.
pub const REPLICA_COLUMNS: [&str; 4] = ["node", "address", "data_center", "rack"];

/// Returns the rows of `SHOW REPLICAS`: the preference list of a token in the layout that serves reads.
pub fn replica_rows(view: &View, keyspace: &str, token: Token) -> Vec<[String; 4]> {
    let placed = view.keyspace(keyspace).and_then(|keyspace| keyspace.placements.get(keyspace.read));
    let Some(placed) = placed else { return Vec::new() };
    let members = placed.replicas(token).iter().filter_map(|host| placed.layout.member(*host));
    let row = |member: &Member| {
        [member.name.clone(), member.client.ip().to_string(), member.data_center.clone(), member.rack.clone()]
    };
    members.map(row).collect()
}

fn owners(layout: &Layout, token: Token, replicas: &[HostId]) -> Vec<RouteReplica> {
    let first = layout.owner(layout.vnode_of(token));
    let members: Vec<&Member> = replicas.iter().filter_map(|host| layout.member(*host)).collect();
    let owner = |(at, member): (usize, &&Member)| RouteReplica {
        host: member.host,
        data_center: member.data_center.clone(),
        rack: member.rack.clone(),
        why: if member.host == first {
            "owner of the vnode"
        } else {
            placement_reason(&members[..at], member)
        },
    };
    members.iter().enumerate().map(owner).collect()
}

/// Explains why the ring walk chose `member` after the replicas in `before`.
fn placement_reason(before: &[&Member], member: &Member) -> &'static str {
    let near = || before.iter().filter(|other| other.data_center == member.data_center);
    match near().next() {
        None => "next on the ring in its data centre",
        Some(_) if near().any(|other| other.rack == member.rack) => "next on the ring",
        Some(_) => "next on the ring in another rack",
    }
}

/// Executes `EXPLAIN`: returns the routing of a serialised partition key, without reading it.
pub(crate) fn explain(
    services: &ClientServices,
    table: &TableDef,
    partition: &Key,
    consistency: Consistency,
) -> Result<QueryRows, QueryError> {
    let key = &table.storage_key(partition, &[]).map_err(key_too_long)?;
    let view = services.view();
    let found = view.table(table.id).and_then(|found| Some((found, KeyRoute::for_key(&view, found, key)?)));
    let Some((found, route)) = found else {
        return Err(QueryError { applied: None, ..QueryError::no_cluster() });
    };
    let mut rows = Vec::new();
    let mut row = |item: &str, value: String, note: String| rows.push([item.to_owned(), value, note]);
    let KeyRoute { token, vnode, vnodes, range, layouts } = route;
    let how = match view.read_layout().map(|layout| layout.partitioner) {
        Some(Partitioner::Murmur3) => "Murmur3 of the key: Cassandra's token plus 2^63",
        _ => "SipHash-2-4 of the key under the cluster's partitioner key",
    };
    row("token", token.0.to_string(), how.to_owned());
    row("vnode", vnode.to_string(), format!("of {vnodes}; tokens {} to {}", range.first.0, range.last.0));
    row("coordinator", view.name_of(view.me), "the node that received this statement".to_owned());
    for owners in layouts {
        let version = owners.version;
        let reads = if owners.is_read { "receives reads and writes" } else { "receives writes only" };
        row("layout", version.to_string(), reads.to_owned());
        for owner in owners.replicas {
            let state = if view.is_alive(owner.host) { "up" } else { "down" };
            let place = format!("{}/{}", owner.data_center, owner.rack);
            let note = format!("{state}; {}; {place}; layout {version}", owner.why);
            row("replica", view.name_of(owner.host), note);
        }
    }
    let replicas = view.replicas(found, token);
    let required: u32 = view
        .needs(found, &replicas, CountedLayouts::Read, consistency, None)
        .iter()
        .map(|need| need.required)
        .sum();
    let alive = (replicas.read_mask() & replicas.alive).count_ones();
    let verdict = if alive >= required { "can be served" } else { ErrorCode::Unavailable.name() };
    row("consistency", consistency.to_string(), format!("needs {required}, {alive} are up: {verdict}"));
    Ok(QueryRows::of_texts(["item", "value", "note"], rows))
}

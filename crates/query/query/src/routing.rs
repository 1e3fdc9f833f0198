//! Routing of a key: its position on the ring, and its replicas with the reason each was chosen. Used by the
//! `EXPLAIN` statement and by `nodetool explain`.

use crate::error::QueryError;
use crate::result::QueryRows;
use crate::select::key_too_long;
use crate::services::ClientServices;
use dunlin_peers::view::{CountedLayouts, LayoutPlacement, View};
use dunlin_ring::{Member, Partitioner};
use dunlin_types::{Consistency, ErrorCode, Key, TableDef, Token};

/// The columns of `SHOW REPLICAS`.
pub const REPLICA_COLUMNS: [&str; 4] = ["node", "address", "data_center", "rack"];

/// Returns the rows of `SHOW REPLICAS`: the preference list of a token in the layout that serves reads.
pub fn replica_rows(view: &View, keyspace: &str, token: Token) -> Vec<[String; 4]> {
    let placed = view.keyspace(keyspace).and_then(|keyspace| keyspace.placements.get(keyspace.read));
    let Some(placed) = placed else { return Vec::new() };
    let row = |member: &Member| {
        [member.name.clone(), member.client.ip().to_string(), member.data_center.clone(), member.rack.clone()]
    };
    replicas_with_reasons(placed, token).into_iter().map(|(member, _)| row(member)).collect()
}

/// Returns the preference list of a token in one layout, with the reason why each replica was chosen.
pub fn replicas_with_reasons(placed: &LayoutPlacement, token: Token) -> Vec<(&Member, &'static str)> {
    let layout = &placed.layout;
    let owner = layout.owner(layout.vnode_of(token));
    let members: Vec<&Member> =
        placed.replicas(token).iter().filter_map(|host| layout.member(*host)).collect();
    let reason = |at: usize| {
        if members[at].host == owner {
            "owner of the vnode"
        } else {
            placement_reason(&members[..at], members[at])
        }
    };
    (0..members.len()).map(|at| (members[at], reason(at))).collect()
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
    let Some((found, layout)) = view.table(table.id).zip(view.read_layout()) else {
        return Err(QueryError { applied: None, ..QueryError::no_cluster() });
    };

    let mut rows = Vec::new();
    let mut row = |item: &str, value: String, note: String| rows.push([item.to_owned(), value, note]);

    let token = layout.token(table, key);
    let (vnode, vnodes) = (layout.vnode_of(token), layout.vnodes.get());
    let range = layout.range_of(vnode);
    let how = match layout.partitioner {
        Partitioner::Murmur3 => "Murmur3 of the key, as in Cassandra",
        Partitioner::SipHash => "SipHash-2-4 of the key under the cluster's partitioner key",
    };
    row("token", token.signed().to_string(), how.to_owned());
    row(
        "vnode",
        vnode.to_string(),
        format!("of {vnodes}; tokens {} to {}", range.first.signed(), range.last.signed()),
    );
    row("coordinator", view.name_of(view.me), "the node that received this statement".to_owned());

    for placed in &found.keyspace.placements {
        let version = placed.layout.version;
        let reads =
            if version == layout.version { "receives reads and writes" } else { "receives writes only" };
        row("layout", version.to_string(), reads.to_owned());
        for (owner, why) in replicas_with_reasons(placed, token) {
            let state = if view.is_alive(owner.host) { "up" } else { "down" };
            let note = format!("{state}; {why}; {}/{}; layout {version}", owner.data_center, owner.rack);
            row("replica", view.name_of(owner.host), note);
        }
    }
    for host in view.former_owners(found, token) {
        row("former owner", view.name_of(host), "has yet to hand over; ALL needs that".to_owned());
    }

    let replicas = view.replicas(found, token);
    let required: u32 = view
        .needs(found, &replicas, CountedLayouts::Read, consistency, None)
        .iter()
        .map(|need| need.required)
        .sum();
    let alive = (replicas.read_mask() & replicas.alive).count();
    let verdict = if alive >= required { "can be served" } else { ErrorCode::Unavailable.name() };
    row("consistency", consistency.to_string(), format!("needs {required}, {alive} are up: {verdict}"));

    Ok(QueryRows::of_texts(["item", "value", "note"], rows))
}

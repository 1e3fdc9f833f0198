//! `nodetool explain`: reports a key's replicas, the reason each was chosen, and the data each stores.
//! Read-only.

use super::status::named_key;
use super::vector_clocks::ClockDescriber;
use super::work::age_s;
use crate::admin::AdminError;
use dunlin_admin::{ExplainResponse, KeyParams, KeyReplica, PeerReachability};
use dunlin_cql::ReplyCell;
use dunlin_node::Node;
use dunlin_node::observability::keys::KeyArgument;
use dunlin_peers::view::View;
use dunlin_query::routing::replicas_with_reasons;
use dunlin_ring::Member;
use dunlin_types::record::Bundle;
use dunlin_types::{
    Actor, Generation, HostId, KeyAddress, Micros, Record, RecordValue, TableDef, TableId, TokenRange,
};
use std::time::Duration;

/// Timeout for reading the replicas; shorter than the timeout of `nodetool`.
const READ_TIMEOUT: Duration = Duration::from_secs(3);

/// Handles `nodetool explain`: returns the replicas of the key named in `params`, why each was chosen, and
/// what each stores for the key.
pub(super) async fn explain(node: &Node, params: &KeyParams) -> Result<ExplainResponse, AdminError> {
    let (def, KeyArgument { key, slice, literals }, token) = named_key(node, params, TableDef::primary_key)?;
    let view = node.view();
    let unavailable = || AdminError::conflict("the table is not yet available on this node");
    let (table, layout) = view.table(def.id).zip(view.read_layout()).ok_or_else(unavailable)?;

    let vnode = layout.vnode_of(token);
    let range = layout.range_of(vnode);

    let mut replicas: Vec<KeyReplica> = Vec::new();
    let mut hosts: Vec<HostId> = Vec::new();
    // List the replicas of the read layout first.
    for serves_reads in [true, false] {
        let placements = table.keyspace.placements.iter();
        let placements =
            placements.filter(|placed| (placed.layout.version == layout.version) == serves_reads);
        for (owner, why) in placements.flat_map(|placed| replicas_with_reasons(placed, token)) {
            if !hosts.contains(&owner.host) {
                hosts.push(owner.host);
                let known = replica(node, &view, range, def.id, owner);
                replicas.push(KeyReplica { serves_reads, why: why.to_owned(), ..known });
            }
        }
    }

    let at = KeyAddress { table: def.id, token, key };
    let copies = node.coordinator().read_each_replica(&view, &at, slice.as_ref(), &hosts, READ_TIMEOUT).await;
    let merged = copies.iter().flatten().flatten().cloned().reduce(|mut all, copy| {
        all.merge(&copy);
        all
    });
    let cut = if let Some(Record::Bundle(bundle)) = &merged { bundle.cut() } else { None };
    // Replicas may stop at different rows, and can be compared only as far as all of them have read.
    let comparable = |copy| match copy {
        Record::Bundle(bundle) => Record::Bundle(Bundle::new(bundle.into_members(), cut.cloned())),
        record => record,
    };

    let clocks = ClockDescriber::new(&def, latest_starts(node), node.runtime.wall());
    let reports = super::reachability::failure_detector(node).nodes;
    for (replica, copy) in replicas.iter_mut().zip(copies) {
        let is_down = |link: &PeerReachability| link.host_id == replica.host_id && link.through == "down";
        replica.down_to =
            reports.iter().filter(|by| by.hears.iter().any(is_down)).map(|by| by.name.clone()).collect();
        replica.down_to.sort_unstable();

        match copy.map(|copy| copy.map(comparable)) {
            Ok(copy) => {
                replica.is_behind = copy != merged;
                if let Some(copy) = &copy {
                    describe(replica, copy, node.runtime.wall());
                    replica.clocks = clocks.rows(at.key.as_bytes(), copy);
                }
            }
            Err(error) => replica.error = Some(error),
        }
    }

    Ok(ExplainResponse {
        table: format!("{}.{}", def.keyspace, def.name),
        key: literals,
        is_slice: slice.is_some(),
        is_truncated: cut.is_some(),
        token: token.signed().to_string(),
        vnode: vnode.0,
        vnodes: layout.vnodes.get(),
        first_token: range.first.signed().to_string(),
        last_token: range.last.signed().to_string(),
        layout_version: layout.version,
        node: view.name_of(view.me),
        replicas,
        former_owners: view.former_owners(table, token).map(|host| view.name_of(host)).collect(),
    })
}

/// Returns the name and the latest start of each node. One that has left is omitted, because its replacement may have
/// the same name.
fn latest_starts(node: &Node) -> impl Iterator<Item = (String, Actor)> {
    let present = node.membership.status().nodes().into_iter().filter(|n| n.state != "left");
    present.map(|n| (n.name, Actor { host: n.host, generation: Generation(n.generation) }))
}

/// Describes one replica of a key for `nodetool explain`, using only what this node knows without contacting
/// it.
fn replica(node: &Node, view: &View, range: TokenRange, table: TableId, owner: &Member) -> KeyReplica {
    let host = owner.host;
    let equal = node.ranges.repaired_at(table, range, &[host].into()).ok();
    let since = |at: Micros| age_s(node, at);
    KeyReplica {
        name: view.name_of(host),
        host_id: host.to_string(),
        address: view.peers.get(&host).map(|peer| peer.address.to_string()),
        data_center: owner.data_center.clone(),
        rack: owner.rack.clone(),
        up: view.is_alive(host),
        hints: node
            .hints
            .stats()
            .iter()
            .filter(|hints| hints.target.includes(view, host))
            .map(|hints| hints.count)
            .sum(),
        repaired_s_ago: equal.map(since),
        ..KeyReplica::default()
    }
}

fn describe(replica: &mut KeyReplica, copy: &Record, now: Micros) {
    let mut count = |value: &RecordValue| match (&value.data, value.visible(now)) {
        (None, _) => replica.tombstones += 1,
        (Some(_), None) => replica.expired += 1,
        (Some(_), Some(_)) => replica.values += 1,
    };
    match copy {
        Record::Siblings(set) => {
            let tombstones = set.values().iter().map(|(_, value)| value).filter(|value| value.data.is_none());
            for value in set.stored_rows().chain(tombstones) {
                count(value);
            }
        }
        Record::Latest(latest) => count(&latest.value),
        Record::Paxos(_) => {}
        Record::RangeTombstones(ranges) => replica.tombstones += ranges.intervals().len(),
        Record::Bundle(bundle) => {
            for member in bundle.records() {
                describe(replica, member, now);
            }
        }
    }
    replica.bytes = copy.to_bytes().len();
    replica.written = ReplyCell::WriteTime(copy.written_max()).to_text().map(|text| text.to_string());
}

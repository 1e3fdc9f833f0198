//! The `plan` endpoint: a dry run of a topology change. It applies the real topology code to a copy of the
//! cluster's ring state, so nothing changes.

use super::{changes, work};
use crate::admin::AdminError;
use dunlin_admin::params::required;
use dunlin_admin::{
    PlanDataCenter, PlanKeyspace, PlanNode, PlanParams, PlanResponse, PlannedChange, TopologyChange,
};
use dunlin_cluster::BlockedChangeReport;
use dunlin_cluster::schema::{check_data_centers, keyspaces_with_tables};
use dunlin_node::Node;
use dunlin_planner::operation::SchemaChange;
use dunlin_planner::schema::describe;
use dunlin_replication::view::View;
use dunlin_ring::{
    ChangeTarget, Layout, LayoutChain, LayoutPreview, Member, Placement, StageError, StagedChange, data_loss,
    moves_between, rack_distribution, too_few_nodes,
};
use dunlin_types::HostId;
use dunlin_types::schema::{KeyspaceDef, Replication};
use std::collections::BTreeMap;

/// Handles `plan`. Without a change, reports on the changes that are already requested or running.
pub(super) fn plan(node: &Node, params: &PlanParams) -> Result<PlanResponse, AdminError> {
    let view = node.view();
    let mut chain = node.membership.chain().ok_or_else(AdminError::no_cluster)?;
    let staged = changes::pending(&chain, &view).iter().map(TopologyChange::describe).collect();

    let mut obstacles = Vec::new();
    let change = match &params.change {
        Some(change) => stage(node, &mut chain, change, params, &mut obstacles)?,
        None => String::new(),
    };

    let LayoutPreview { mut before, mut after, blocked } =
        chain.forecast(&keyspaces_with_tables(&view.schema));
    if change.is_empty() {
        before = chain.completed().clone();
    } else if !blocked.is_empty() {
        // Show what would happen if the data loss were accepted.
        LayoutPreview { before, after, .. } = chain.forecast(&[]);
    }

    obstacles.extend(blocked.iter().map(|blocked| BlockedChangeReport::new(&chain, blocked).reason));
    let fewer = new_shortfalls(&view, &before, &after).into_iter();
    obstacles.extend(fewer.map(|short| {
        if before.members.len() > after.members.len() {
            format!("{short}: the change is rejected without --force")
        } else {
            short
        }
    }));
    let usable = view.alive.iter().copied().filter(|host| !view.is_stalled(*host)).collect();
    let awaited = chain.waits_for(&usable, &keyspaces_with_tables(&view.schema));
    // The nodes that a dry run adds do not exist yet.
    let awaited: BTreeMap<&str, HostId> =
        awaited.iter().filter_map(|host| view.peers.get(host)).map(|peer| (&*peer.name, peer.host)).collect();
    obstacles.extend(awaited.into_iter().map(|(name, host)| {
        if view.is_stalled(host) {
            return format!("the disk of {name} has stalled: the change waits until it responds");
        }
        format!("{name} is down: the change waits until it is up or removed (nodetool removenode {name})")
    }));

    let (nodes, keyspaces) = moved(node, &view, &before, &after);
    Ok(PlanResponse { change, staged, obstacles, nodes, keyspaces })
}

/// Returns whether removing `host` would leave no majority of the members, in which case the operator must
/// confirm that the removed nodes will never return.
///
/// Staging checks the majority of the last completed layout, and only for a member. The forecast also covers the
/// layout of a change in progress, which may have other members.
pub(super) fn leaves_no_majority(node: &Node, host: HostId) -> Result<bool, AdminError> {
    let mut chain = node.membership.chain().ok_or_else(AdminError::no_cluster)?;
    let staged = chain.stage(node.host(), host, StagedChange::Remove);
    Ok(matches!(staged, Err(StageError::NoMajority { .. })) || chain.forecast(&[]).after.contains(host))
}

/// Returns one message per keyspace that would have fewer replicas than configured after `change` removes
/// `host`. Empty if `host` has the last replica of a keyspace whose data loss is not `accepted`, because the
/// change is then reported as losing data instead.
pub(super) fn replica_shortfall(
    node: &Node,
    host: HostId,
    change: StagedChange,
    accepted: &[String],
) -> Result<Vec<String>, AdminError> {
    let mut chain = node.membership.chain().ok_or_else(AdminError::no_cluster)?;
    // Other staging errors are reported when the change is really staged.
    let staged = chain.stage(node.host(), host, change);
    let mut keyspaces = keyspaces_with_tables(&node.view().schema);
    keyspaces.retain(|def| !accepted.contains(&def.name));
    let LayoutPreview { before, after, .. } = chain.forecast(&keyspaces);
    Ok(if staged.is_ok() { new_shortfalls(&node.view(), &before, &after) } else { Vec::new() })
}

fn new_shortfalls(view: &View, before: &Layout, after: &Layout) -> Vec<String> {
    let short = view.schema.keyspaces().flat_map(|keyspace| {
        let found = |layout: &Layout| too_few_nodes(layout.replication_of(keyspace), layout);
        let known = found(before);
        let new = found(after).into_iter().filter(move |sentence| !known.contains(sentence));
        new.map(|sentence| format!("keyspace {}: {sentence}", keyspace.name))
    });
    short.collect()
}

/// Adds the requested topology change to `chain`, the dry run's copy of the ring state, and returns its
/// description. Conditions under which the real command would be rejected without `--force` are added to
/// `obstacles`.
fn stage(
    node: &Node,
    chain: &mut LayoutChain,
    change: &PlannedChange,
    params: &PlanParams,
    obstacles: &mut Vec<String>,
) -> Result<String, AdminError> {
    let me = node.host();
    let view = node.view();
    let named_host = || work::host(node, required(params.host.as_deref(), "host")?);
    let host = || if params.host.is_some() { named_host() } else { Ok(me) };
    let rejected = |error: StageError| AdminError::Conflict(error.to_string());

    match change {
        PlannedChange::Join => {
            let new = new_members(chain, me, params)?;
            let description =
                if new.len() == 1 { "a node joins".to_owned() } else { format!("{} nodes join", new.len()) };
            for member in new {
                chain.stage(me, member.host, StagedChange::Join(member)).map_err(rejected)?;
            }
            Ok(description)
        }
        PlannedChange::Decommission => {
            let host = host()?;
            chain.stage(me, host, StagedChange::Leave).map_err(rejected)?;
            Ok(format!("{} leaves", view.name_of(host)))
        }
        PlannedChange::RemoveNode => {
            let host = named_host()?;
            if view.is_alive(host) {
                obstacles.push(format!(
                    "{} is up: use nodetool decommission to make it leave",
                    view.name_of(host)
                ));
            }
            if let Err(error) = chain.stage(me, host, StagedChange::Remove) {
                obstacles.push(error.to_string());
                chain.stage(me, host, StagedChange::ForceRemove).map_err(rejected)?;
            }
            Ok(format!("{} is removed", view.name_of(host)))
        }
        PlannedChange::Replace => {
            let host = named_host()?;
            if view.is_alive(host) {
                obstacles.push(format!("{} is up: only a dead node can be replaced", view.name_of(host)));
            }
            chain.stage(me, host, replacement(chain, host).map_err(rejected)?).map_err(rejected)?;
            Ok(format!("{} is replaced by a new node", view.name_of(host)))
        }
        PlannedChange::Weight => {
            let host = host()?;
            let weight = required(params.weight, "weight")?;
            let member = chain.newest().member(host).ok_or_else(|| rejected(StageError::NotMember(host)))?;
            let member = Member { weight, ..member.clone() };
            chain.stage(me, host, StagedChange::Join(member)).map_err(rejected)?;
            Ok(format!("{} gets the weight {weight}", view.name_of(host)))
        }
        PlannedChange::Replication => stage_replication(&view, chain, params, obstacles),
        PlannedChange::Unknown(other) => Err(AdminError::BadRequest(format!(
            "unknown change={other}: expected join, decommission, removenode, replace, weight or replication"
        ))),
    }
}

/// Adds the requested change of a keyspace's replication to `chain`, the dry run's copy of the ring state,
/// and returns its description.
fn stage_replication(
    view: &View,
    chain: &mut LayoutChain,
    params: &PlanParams,
    obstacles: &mut Vec<String>,
) -> Result<String, AdminError> {
    let name = required(params.keyspace.as_deref(), "keyspace")?;
    let keyspace = view.schema.keyspace(name);
    let keyspace = keyspace.ok_or_else(|| AdminError::BadRequest(format!("unknown keyspace {name}")))?;
    let replication = replication(required(params.replication.as_deref(), "replication")?)?;
    let change = format!("keyspace {name} gets replication {}", describe::replication(&replication));
    let to = KeyspaceDef { replication: replication.clone(), ..keyspace.clone() };
    let alter = SchemaChange::AlterKeyspace { from: keyspace.clone(), to, sets_replication: true };
    obstacles
        .extend(check_data_centers(&view.schema, &alter, &view.layouts).err().map(|error| error.to_string()));
    chain.stage_keyspace(view.me, keyspace, replication);
    Ok(change)
}

/// Builds the hypothetical nodes that join in a dry run. Attributes not given in `params` are copied from
/// this node.
fn new_members(chain: &LayoutChain, me: HostId, params: &PlanParams) -> Result<Vec<Member>, AdminError> {
    let like = chain.newest().member(me).unwrap_or(&chain.newest().members[0]);
    let count = u8::try_from(required(params.nodes, "nodes")?).ok().filter(|count| *count > 0);
    let count =
        count.ok_or_else(|| AdminError::BadRequest("the number of new nodes must be 1 to 255".to_owned()))?;
    let new = |number: u8| Member {
        host: HostId::from_words(0, number.into()),
        name: format!("new {number}"),
        data_center: params.data_center.as_ref().unwrap_or(&like.data_center).clone(),
        rack: params.rack.as_ref().unwrap_or(&like.rack).clone(),
        weight: params.weight.unwrap_or(like.weight),
        internode: ([0, 0, 0, 0], number.into()).into(),
        ..like.clone()
    };
    Ok((1..=count).map(new).collect())
}

/// Builds a hypothetical replacement for the member `dead`, with the same rack and weight.
fn replacement(chain: &LayoutChain, dead: HostId) -> Result<StagedChange, StageError> {
    let member = chain.completed().member(dead).ok_or(StageError::NotMember(dead))?;
    let host = HostId(dead.0.map(|byte| !byte));
    let name = format!("new {}", member.name);
    Ok(StagedChange::Replace(Member { host, name, ..member.clone() }))
}

/// Parses a replication given as `3` or `dc1=3,dc2=2`.
fn replication(text: &str) -> Result<Replication, AdminError> {
    let wrong = || {
        AdminError::BadRequest(format!("replication {text:?} is neither a number nor DATA_CENTER=NUMBER,..."))
    };
    if let Ok(factor) = text.parse() {
        return Ok(Replication::Simple(factor));
    }
    let centers = text.split(',').map(|part| {
        let (center, factor) = part.split_once('=')?;
        Some((center.to_owned(), factor.parse().ok()?))
    });
    centers.collect::<Option<_>>().map(Replication::NetworkTopology).ok_or_else(wrong)
}

/// Computes the data that each node gains and loses, and each keyspace's replica placement, when the ring
/// changes from `before` to `after`.
fn moved(node: &Node, view: &View, before: &Layout, after: &Layout) -> (Vec<PlanNode>, Vec<PlanKeyspace>) {
    let members = before.members.iter().chain(&after.members);
    let row = |m: &Member| PlanNode {
        name: m.name.clone(),
        data_center: m.data_center.clone(),
        rack: m.rack.clone(),
        vnodes_before: before.vnodes_owned(m.host),
        vnodes_after: after.vnodes_owned(m.host),
        bytes_gained: Some(0),
        bytes_lost: Some(0),
        ..PlanNode::default()
    };
    let mut nodes: BTreeMap<HostId, PlanNode> = members.map(|m| (m.host, row(m))).collect();

    let mut keyspaces = Vec::new();
    for keyspace in view.schema.keyspaces() {
        let tables = view.schema.tables().filter(|table| table.keyspace == keyspace.name).count() as u64;
        if tables == 0 {
            continue;
        }

        let placed = |layout: &Layout| Placement::new(layout, layout.replication_of(keyspace));
        let (old, new) = (placed(before), placed(after));
        let size = vnode_bytes(node, view, keyspace);
        let mut gained = moves_between(before, &old, &new);
        let lost = moves_between(after, &new, &old);
        // Nothing is streamed for a range whose sources have all been removed.
        gained.retain(|found| found.from.iter().any(|source| !after.removed.contains(source)));
        let losses =
            data_loss(before, &ChangeTarget::of(after), std::slice::from_ref(keyspace), |_, _, _| false);

        let add = |bytes: &mut Option<u64>| *bytes = bytes.zip(size).map(|(bytes, size)| bytes + size);
        for found in &gained {
            let Some(node) = nodes.get_mut(&found.to) else { continue };
            node.ranges_gained += tables;
            add(&mut node.bytes_gained);
        }
        for found in &lost {
            let Some(node) = nodes.get_mut(&found.to) else { continue };
            node.ranges_lost += tables;
            add(&mut node.bytes_lost);
        }

        let place = |(center, found): (String, dunlin_ring::RackDistribution)| {
            let replicas = found.replicas_min;
            let racks = found.racks_min;
            (center, PlanDataCenter { replicas, racks, vnodes_by_rack: found.racks })
        };
        keyspaces.push(PlanKeyspace {
            keyspace: keyspace.name.clone(),
            replication: describe::replication(after.replication_of(keyspace)),
            ranges: tables * gained.len() as u64,
            ranges_without_copy: tables * losses.iter().map(|loss| u64::from(loss.vnodes)).sum::<u64>(),
            bytes: size.map(|size| size * gained.len() as u64),
            data_centers: rack_distribution(after, &new).into_iter().map(place).collect(),
        });
    }

    (nodes.into_values().collect(), keyspaces)
}

/// Returns the mean size of a vnode of the keyspace, over the vnodes stored on this node.
fn vnode_bytes(node: &Node, view: &View, keyspace: &KeyspaceDef) -> Option<u64> {
    let layout = view.read_layout()?;
    let held = u64::from(Placement::new(layout, layout.replication_of(keyspace)).load(view.me));
    let stats = node.store.engine().stats();
    let own = |table| view.schema.table_by_id(table).is_some_and(|def| def.keyspace == keyspace.name);
    let tables = stats.tables.iter().filter(|stats| own(stats.table));
    let bytes: u64 = tables.map(|stats| stats.sstable_bytes + stats.memtable_bytes).sum();
    bytes.checked_div(held)
}

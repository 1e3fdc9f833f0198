//! What a snapshot says of its cluster, so that the rows find their way back when nothing else is left of it.

use crate::config::Config;
use dunlin_admin::{Origin, OriginMember, OriginTable};
use dunlin_cql::describe;
use dunlin_replication::view::View;
use dunlin_ring::Member;
use dunlin_types::{HostId, TableDef};
use std::collections::{BTreeMap, BTreeSet};

/// Every member with its cluster as it is now; this node alone if it is in none.
pub(crate) fn origins(view: &View, config: &Config) -> Vec<(HostId, Origin)> {
    let table = |def: &TableDef| {
        let table = OriginTable { id: def.id.to_string(), definition: describe::table(def) };
        (format!("{}.{}", def.keyspace, def.name), table)
    };
    let mut origin = Origin {
        cluster_name: config.cluster.name.clone(),
        node: config.node.name.clone(),
        host_id: view.me.to_string(),
        keyspaces: view.schema.keyspaces().map(|def| (def.name.clone(), describe::keyspace(def))).collect(),
        tables: view.schema.tables().map(table).collect(),
        ..Origin::default()
    };
    // Whoever leaves holds what is its own until that has come about. Who was given up as dead is not asked.
    let lost: BTreeSet<HostId> = view.layouts.iter().flat_map(|layout| &layout.removed).copied().collect();
    let members = view.layouts.iter().flat_map(|layout| &layout.members);
    let members: BTreeMap<HostId, &Member> =
        members.filter(|member| !lost.contains(&member.host)).map(|member| (member.host, member)).collect();
    let Some(completed) = view.layouts.first().filter(|_| members.contains_key(&view.me)) else {
        return vec![(view.me, origin)];
    };
    origin.cluster_id = Some(completed.cluster.to_string());
    origin.layout_version = completed.version;
    origin.vnodes = completed.vnodes.get();
    origin.members = members.values().copied().map(member).collect();
    let of = |member: &Member| {
        let (node, host_id) = (member.name.clone(), member.host.to_string());
        (member.host, Origin { node, host_id, ..origin.clone() })
    };
    members.into_values().map(of).collect()
}

fn member(member: &Member) -> OriginMember {
    OriginMember {
        name: member.name.clone(),
        host_id: member.host.to_string(),
        data_center: member.data_center.clone(),
        rack: member.rack.clone(),
        weight: member.weight,
    }
}

//! Snapshot metadata: the cluster's members, schema and roles, needed to restore the rows after the whole
//! cluster is lost.

use crate::config::Config;
use bytes::Bytes;
use dunlin_admin::{SnapshotMember, SnapshotMetadata, SnapshotRole, SnapshotTableDef};
use dunlin_planner::schema::describe;
use dunlin_replication::view::View;
use dunlin_ring::Member;
use dunlin_storage::Engine;
use dunlin_storage::format::FORMAT;
use dunlin_types::schema::Replication;
use dunlin_types::schema::role::{Permission, Resource, RoleDef, RoleLimits, SUPERUSER, Secret};
use dunlin_types::{HostId, Micros, TableDef, TableId};
use std::collections::{BTreeMap, BTreeSet};

/// Builds the snapshot metadata of every member from the current view; only this node's if it is not in a
/// cluster.
pub fn metadata_by_member(view: &View, config: &Config) -> Vec<(HostId, SnapshotMetadata)> {
    let table = |def: &TableDef| {
        let table = SnapshotTableDef {
            id: def.id.to_string(),
            lineage: Some(def.lineage.to_string()),
            definition: describe::stored_table(def),
            tombstone_life_s: Some(config.repair.purge_margin_s.saturating_add(def.gc_grace_s.into())),
            replicas: view
                .schema
                .keyspace(&def.keyspace)
                .map_or(0, |def| min_replication_factor(&def.replication)),
        };
        (format!("{}.{}", def.keyspace, def.name), table)
    };

    let (changed_at, changed_by) = view.schema.version();
    let types = view.schema.keyspaces().flat_map(|def| describe::types_of_keyspace(&view.schema, &def.name));
    let mut metadata = SnapshotMetadata {
        format_version: Some(FORMAT.into()),
        schema_version: Some(format!("{:020}-{changed_by}", changed_at.0)),
        roles: view.schema.roles().map(export_role).collect(),
        requires_logins: view.schema.requires_logins(),
        cluster_name: config.cluster.name.clone(),
        node: config.node.name.clone(),
        host_id: view.me.to_string(),
        keyspaces: view.schema.keyspaces().map(|def| (def.name.clone(), describe::keyspace(def))).collect(),
        types: types.map(describe::user_type).collect(),
        tables: view.schema.tables().map(table).collect(),
        ..SnapshotMetadata::default()
    };

    let members = data_holders(view);
    let Some(completed) = view.layouts.first().filter(|_| members.contains_key(&view.me)) else {
        return vec![(view.me, metadata)];
    };

    metadata.cluster_id = Some(completed.cluster.to_string());
    metadata.layout_version = completed.version;
    metadata.ownership = Some(completed.ownership_digest());
    metadata.in_transition = view.layouts.len() > 1;
    metadata.vnodes = completed.vnodes.get();
    metadata.members = members.values().copied().map(member).collect();

    let of = |member: &Member| {
        let node = member.name.clone();
        let host_id = member.host.to_string();
        (member.host, SnapshotMetadata { node, host_id, ..metadata.clone() })
    };
    members.into_values().map(of).collect()
}

/// Returns this node's entry of [`metadata_by_member`], which always has one.
pub(super) fn of_this_node(view: &View, config: &Config) -> SnapshotMetadata {
    let own = metadata_by_member(view, config).into_iter().find(|(host, _)| *host == view.me);
    own.map(|(_, metadata)| metadata).unwrap_or_default()
}

/// Returns the encoded metadata for a snapshot of one table on this node.
pub(crate) fn of_table(view: &View, config: &Config, table: TableId) -> Bytes {
    let mut metadata = of_this_node(view, config);
    metadata.is_partial = true;
    metadata.tables.retain(|_, def| def.id == table.to_string());
    serde_json::to_vec(&metadata).expect("snapshot metadata always serialises to JSON").into()
}

/// Returns the metadata of the automatic snapshot taken before DROP or TRUNCATE: the cluster, and the members
/// that hold part of the table.
pub fn members_only(view: &View) -> SnapshotMetadata {
    SnapshotMetadata {
        format_version: Some(FORMAT.into()),
        cluster_id: view.newest_layout().map(|layout| layout.cluster.to_string()),
        host_id: view.me.to_string(),
        in_transition: view.layouts.len() > 1,
        members: data_holders(view).into_values().map(member).collect(),
        ..SnapshotMetadata::default()
    }
}

/// Returns, for each table in the snapshot that was created at `taken`, the time before which it may lack tombstones.
/// Returns `None` if the snapshot was deleted or has no readable metadata.
pub(crate) fn purge_horizons(engine: &Engine, taken: Micros) -> Option<BTreeMap<TableId, Micros>> {
    let snapshot = engine.snapshots().ok()?.into_iter().find(|snapshot| snapshot.created == taken)?;
    let bytes = engine.snapshot_metadata(&snapshot.name).ok()??;
    let metadata: SnapshotMetadata = serde_json::from_slice(&bytes).ok()?;
    let horizon = |table: &SnapshotTableDef| {
        let life_us = table.tombstone_life_s?.saturating_mul(1_000_000);
        Some((table.id.parse::<TableId>().ok()?, Micros(metadata.completed_us.saturating_sub(life_us))))
    };
    Some(metadata.tables.values().filter_map(horizon).collect())
}

/// Returns the members that hold data. A leaving node does until the change completes; a node that is being
/// removed as dead does not.
fn data_holders(view: &View) -> BTreeMap<HostId, &Member> {
    let dead: BTreeSet<HostId> = view.layouts.iter().flat_map(|layout| &layout.removed).copied().collect();
    let members = view.layouts.iter().flat_map(|layout| &layout.members);
    members.filter(|member| !dead.contains(&member.host)).map(|member| (member.host, member)).collect()
}

fn member(member: &Member) -> SnapshotMember {
    SnapshotMember {
        name: member.name.clone(),
        host_id: member.host.to_string(),
        data_center: member.data_center.clone(),
        rack: member.rack.clone(),
        weight: member.weight,
    }
}

fn min_replication_factor(replication: &Replication) -> u32 {
    match replication {
        Replication::Simple(replicas) => *replicas,
        Replication::NetworkTopology(centers) => {
            centers.values().copied().filter(|replicas| *replicas > 0).min().unwrap_or_default()
        }
    }
}

fn export_role(role: &RoleDef) -> SnapshotRole {
    let RoleDef { name, id: _, password, login, superuser, grants, member_of, options } = role.clone();
    let names =
        |held: BTreeSet<Permission>| held.iter().map(|permission| permission.name().to_owned()).collect();
    SnapshotRole {
        name,
        password_hash: password.map(|hash| hash.0),
        login,
        superuser,
        grants: grants.into_iter().map(|(on, held)| (on.into(), names(held))).collect(),
        member_of: member_of.into_iter().collect(),
        options,
    }
}

/// Converts a role from snapshot metadata back to a role definition with id 0. Fails on an invalid name or
/// grant.
pub fn import_role(role: SnapshotRole) -> Result<RoleDef, String> {
    let SnapshotRole { name, password_hash, login, superuser, grants, member_of, options } = role;
    if name.is_empty() || name == SUPERUSER {
        return Err(format!("{name:?} is not a valid role name"));
    }
    let permission =
        |name: &String| Permission::from_name(name).ok_or(format!("unknown permission {name:?}"));
    let grant = |(path, names): (String, Vec<String>)| -> Result<(Resource, BTreeSet<Permission>), String> {
        Ok((Resource::try_from(path)?, names.iter().map(permission).collect::<Result<_, _>>()?))
    };
    let grants = grants.into_iter().filter(|(_, names)| !names.is_empty()).map(grant);
    let grants = grants.collect::<Result<_, _>>().map_err(|error| format!("role {name}: {error}"))?;
    let password = password_hash.map(Secret);
    let member_of = member_of.into_iter().collect();
    RoleLimits::from_options(&options).map_err(|error| format!("role {name}: {error}"))?;
    Ok(RoleDef { name, id: 0, password, login, superuser, grants, member_of, options })
}

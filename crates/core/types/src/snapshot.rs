//! The metadata of a snapshot, which a node writes, and which restores and backups read.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Maximum time between the snapshots that are restored together (one day), regardless of table settings.
pub const SNAPSHOT_SKEW_S_MAX: u64 = 86_400;

/// Snapshot metadata, stored as `cluster.json` in the snapshot directory. Together with the rows, it is
/// enough to rebuild a lost cluster.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SnapshotMetadata {
    /// Format of the snapshot's files, as in `node.toml`; `None` if a development build took it.
    pub format_version: Option<i64>,
    /// The cluster's name.
    pub cluster_name: String,
    /// Cluster id; `None` if the node had not joined a cluster.
    pub cluster_id: Option<String>,
    /// Name of the node that took the snapshot.
    pub node: String,
    /// Host id of the node that took the snapshot.
    pub host_id: String,
    /// Version of the ring after the last completed topology change, under which the node had all the data it
    /// owned.
    pub layout_version: u64,
    /// Hash of which node owned which token ranges, used to detect that the ring has changed since the
    /// snapshot; `None` if the node had not joined a cluster, and in automatic snapshots.
    pub ownership: Option<String>,
    /// Number of vnodes in the ring.
    pub vnodes: u32,
    /// Cluster members at the time of the snapshot.
    pub members: Vec<SnapshotMember>,
    /// Version of the recorded schema; within a cluster, later versions sort after earlier ones. `None` in
    /// automatic snapshots.
    pub schema_version: Option<String>,
    /// `CREATE KEYSPACE` statement of each keyspace.
    pub keyspaces: BTreeMap<String, String>,
    /// `CREATE TYPE` statement of each user type, after those that it uses.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub types: Vec<String>,
    /// Tables by `KEYSPACE.TABLE`. An automatic snapshot has only the id and lineage of its table, by id.
    pub tables: BTreeMap<String, SnapshotTableDef>,
    /// Whether an operator limited the snapshot to `tables`. It then cannot restore a whole node.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_partial: bool,
    /// Roles, with their password hashes and grants.
    pub roles: Vec<SnapshotRole>,
    /// Whether clients had to log in.
    pub requires_logins: bool,
    /// Ids of tables in which the node had lost data that was not yet recovered. Its replica of these tables
    /// lacks writes, and may contain deleted rows whose tombstones the other replicas have purged.
    pub tables_stale: Vec<String>,
    /// Token ranges that the node owned. Records outside them may have been deleted since it gave them away.
    pub ranges: Vec<SnapshotRanges>,
    /// Whether a topology change was in progress, so that the node may have had only part of the rows that it owned.
    pub in_transition: bool,
    /// If the node archives its commit log: the time, in microseconds since 1970, up to which the archive
    /// contains nothing that the snapshot lacks.
    pub archived_us: Option<u64>,
    /// Upper bound on the time of any write in the snapshot, in microseconds since 1970.
    pub completed_us: u64,
}

/// The token ranges of some tables in one node's snapshot, each with its first and last token.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SnapshotRanges {
    /// Ids of the tables.
    pub tables: Vec<String>,
    /// Ranges that the node owned.
    pub held: Vec<(u64, u64)>,
    /// Ranges that the node did not serve, because they were lost or could contain old data.
    pub untrusted: Vec<(u64, u64)>,
}

impl SnapshotMetadata {
    /// Returns the ranges of the table with this id: the whole ring if none are recorded, as for a table that was
    /// just created.
    pub fn ranges_of(&self, table: &str) -> SnapshotRanges {
        let recorded = self.ranges.iter().find(|ranges| ranges.tables.iter().any(|id| id == table));
        recorded
            .cloned()
            .unwrap_or_else(|| SnapshotRanges { held: vec![(0, u64::MAX)], ..Default::default() })
    }

    /// Checks that token range ownership is the same as when the snapshot `name` was taken, so that each node
    /// can restore its own files. `layout_version` and `ownership` are the current ring's version and
    /// ownership hash.
    ///
    /// # Errors
    ///
    /// Fails if range ownership has changed since the snapshot.
    pub fn check_ring(&self, name: &str, layout_version: u64, ownership: &str) -> Result<(), RingChanged> {
        if self.ownership.as_ref().is_none_or(|then| then == ownership) {
            return Ok(());
        }
        let members: Vec<&str> = self.members.iter().map(|member| member.name.as_str()).collect();
        Err(RingChanged {
            name: name.to_owned(),
            then: self.layout_version,
            now: layout_version,
            members: members.join(", "),
        })
    }
}

/// Reason why one node's snapshot must not be restored together with another's. Both are named by their positions in
/// the input of [`find_conflicts`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SnapshotConflict<'a> {
    /// The snapshot that differs, or is too old.
    pub part: usize,
    /// The one with which it was compared.
    pub other: usize,
    /// The way in which they conflict.
    pub kind: SnapshotConflictKind<'a>,
}

/// Kind of a [`SnapshotConflict`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SnapshotConflictKind<'a> {
    /// They are from different clusters.
    OtherCluster,
    /// Ranges changed owners between them, so the data that moved may be in neither.
    OtherRing,
    /// The older one may have deleted rows whose tombstones the other has purged.
    TooOld {
        /// Id of the affected table; `None` for all tables.
        table: Option<&'a str>,
        /// The time between them that was exceeded, in seconds.
        limit_s: u64,
    },
}

/// Returns the conflicts among the snapshots of distinct nodes, in the order of [`SnapshotConflictKind`]. Each of `parts`
/// has its creation time, in microseconds since 1970. Backups and restores both decide that here (invariant D5).
pub fn find_conflicts<'a>(parts: &[(&'a SnapshotMetadata, u64)]) -> Vec<SnapshotConflict<'a>> {
    let mut conflicts = Vec::new();
    let Some((first, _)) = parts.first() else { return conflicts };

    if let Some(part) = parts.iter().position(|(about, _)| about.cluster_id != first.cluster_id) {
        conflicts.push(SnapshotConflict { part, other: 0, kind: SnapshotConflictKind::OtherCluster });
    }
    if let Some(part) = parts.iter().position(|(about, _)| about.ownership != first.ownership) {
        conflicts.push(SnapshotConflict { part, other: 0, kind: SnapshotConflictKind::OtherRing });
    }

    // The shortest lifetime of a table's tombstones counts, because it may have been altered between the snapshots.
    let mut limits_s = BTreeMap::from([(None, SNAPSHOT_SKEW_S_MAX)]);
    for table in parts.iter().flat_map(|&(about, _)| about.tables.values()) {
        let Some(life_s) = table.tombstone_life_s else { continue };
        let limit_s = limits_s.entry(Some(table.id.as_str())).or_insert(life_s);
        *limit_s = life_s.min(*limit_s);
    }

    // An automatic snapshot has no time of completion, and may be any time late: its table took no writes in between,
    // and purged only the tombstones that the late node had.
    let completed_us = |at: &usize| match parts[*at] {
        (about, _) if about.completed_us == 0 && about.schema_version.is_none() => 0,
        (about, created_us) => about.completed_us.max(created_us),
    };
    for (part, (_, created_us)) in parts.iter().enumerate() {
        let Some(other) = (0..parts.len()).filter(|at| *at != part).max_by_key(completed_us) else { break };
        let apart_us = completed_us(&other).saturating_sub(*created_us);
        for (&table, &limit_s) in &limits_s {
            if apart_us > limit_s.saturating_mul(1_000_000) {
                conflicts.push(SnapshotConflict {
                    part,
                    other,
                    kind: SnapshotConflictKind::TooOld { table, limit_s },
                });
            }
        }
    }
    conflicts
}

/// The ring has changed since a snapshot was taken. The message names the command that restores every row.
#[derive(Debug, thiserror::Error)]
#[error(
    "the ring has changed since snapshot {name} was taken (layout {then} then, {now} now), so restoring it node by \
     node would lose rows; nothing was changed. Copy the snapshots/ directories of {members} to DIR/NODE/ on one \
     machine, and with the cluster running: `dunlin backup restore {name} --from DIR` (TRUNCATE the tables first, \
     or add --merge to keep what was written since)"
)]
pub struct RingChanged {
    name: String,
    then: u64,
    now: u64,
    members: String,
}

/// A cluster member, as recorded in snapshot metadata.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SnapshotMember {
    /// Node name.
    pub name: String,
    /// Host id of the node.
    pub host_id: String,
    /// Data centre of the node.
    pub data_center: String,
    /// Rack of the node.
    pub rack: String,
    /// Weight of the node: its share of the ring relative to the other members.
    pub weight: u32,
}

/// A table, as recorded in snapshot metadata.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SnapshotTableDef {
    /// Table id, as 16 hexadecimal digits.
    pub id: String,
    /// Id with which the table was created, which `TRUNCATE` keeps; `None` if the node did not know it.
    pub lineage: Option<String>,
    /// `CREATE TABLE` statement of the table, followed by those that create its user types and indexes.
    pub definition: String,
    /// Minimum lifetime of a tombstone, in seconds: `gc_grace_seconds` plus `repair.purge_margin_s`, or the age of
    /// the node's purge horizon if that is less.
    pub tombstone_life_s: Option<u64>,
    /// Replication factor; with several data centres, the smallest one that is not zero.
    pub replicas: u32,
}

/// A role, as recorded in snapshot metadata. The request body of `loadrole` is a list of these.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SnapshotRole {
    /// Role name.
    pub name: String,
    /// Password hash, in Argon2id or bcrypt.
    pub password_hash: Option<String>,
    /// Whether the role may log in.
    pub login: bool,
    /// Whether the role has every permission.
    pub superuser: bool,
    /// Permissions granted to the role, spelled as in `GRANT`, by resource, such as `data/shop/orders`.
    pub grants: BTreeMap<String, Vec<String>>,
    /// Roles that were granted to the role.
    pub member_of: Vec<String>,
    /// Entries of the role's `OPTIONS`.
    pub options: BTreeMap<String, String>,
}

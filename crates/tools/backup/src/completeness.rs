//! Backup completeness check, shared by `create`, `list`, `verify`, `prune` and `restore`.
//!
//! A complete backup restores every write that was acknowledged before its first snapshot, and nothing that
//! was deleted before that. The check reads catalog records and listings only; `verify` also reads the
//! SSTables.

use crate::catalog::{Backup, BackupPart};
use crate::output::format_time;
use crate::sstables::Inventory;
use dunlin_types::snapshot::{
    SnapshotConflict, SnapshotConflictKind, SnapshotMetadata, SnapshotTableDef, find_conflicts,
};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of problems listed in a one-line backup summary.
const SUMMARY_MAX: usize = 3;

/// Category of a problem that makes a backup incomplete.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BackupProblemKind {
    /// The backup's node snapshots come from different clusters.
    MixedClusters,
    /// The token ring changed between the nodes' snapshots, so data that moved may be in none of them.
    MixedLayouts,
    /// One node's snapshot is so much older than another's that it may hold deleted rows whose tombstones the
    /// other has purged.
    TooFarApart,
    /// A cluster member has no fully uploaded snapshot in the backup.
    MissingNodes,
    /// A node was still refetching a table's lost data from other replicas, so its snapshot may lack writes
    /// and contain deleted rows.
    Resynchronising,
    /// A node's snapshot and the backup's schema disagree on a table that holds data.
    SchemaChanged,
    /// An SSTable of the backup is missing from the store.
    MissingFile,
    /// The catalog record (JSON file) that describes one node's snapshot cannot be decoded.
    CorruptRecord,
}

impl BackupProblemKind {
    /// Returns whether the backup's node snapshots contradict each other, so that adding more cannot complete
    /// the backup.
    pub fn is_conflict(self) -> bool {
        matches!(
            self,
            BackupProblemKind::MixedClusters
                | BackupProblemKind::MixedLayouts
                | BackupProblemKind::TooFarApart
        )
    }

    /// Returns whether a newer snapshot of the same node fixes the problem.
    pub fn needs_new_snapshot(self) -> bool {
        matches!(self, BackupProblemKind::Resynchronising | BackupProblemKind::SchemaChanged)
    }

    /// Returns the remedy that an operator can apply while the cluster is still running.
    pub fn remedy(self) -> &'static str {
        match self {
            BackupProblemKind::MixedClusters | BackupProblemKind::MixedLayouts => {
                "create a new backup under a different name on all nodes"
            }
            BackupProblemKind::TooFarApart => {
                "create a new backup under a different name on all nodes; run `nodetool snapshot --cluster \
                 --tag NAME` before `create NAME` to snapshot all nodes at the same time"
            }
            BackupProblemKind::MissingNodes => "run `dunlin backup create` on the missing nodes",
            BackupProblemKind::Resynchronising => {
                "run `dunlin backup create` on that node again after `nodetool wait synced`"
            }
            BackupProblemKind::SchemaChanged => "run `dunlin backup create` on that node again",
            BackupProblemKind::MissingFile => {
                "the next `dunlin backup create` uploads it again if the node still has it"
            }
            BackupProblemKind::CorruptRecord => {
                "repair or remove that file, unless it only has another format"
            }
        }
    }
}

/// One reason why a backup is incomplete.
#[derive(Clone, Debug)]
pub struct Problem {
    pub kind: BackupProblemKind,
    /// Host id of the affected node, if the problem concerns a single node's snapshot.
    pub host: Option<String>,
    /// Id of the affected table, if the problem concerns a single table.
    pub table: Option<String>,
    /// Human-readable description of the problem.
    pub text: String,
}

impl Problem {
    fn new(kind: BackupProblemKind, text: String) -> Problem {
        Problem { kind, host: None, table: None, text }
    }

    fn for_table(kind: BackupProblemKind, part: &BackupPart, table: &str, text: String) -> Problem {
        Problem { kind, host: Some(part.of.host_id.clone()), table: Some(table.to_owned()), text }
    }

    /// Returns the description of the problem followed by its remedy.
    pub fn with_remedy(&self) -> String {
        format!("{}: {}", self.text, self.kind.remedy())
    }
}

/// Result of a backup completeness check: the usable node snapshots and the problems found.
#[derive(Debug)]
pub struct Assessment {
    /// The node snapshots that a restore uses: at most one fully uploaded per member, ordered by node name.
    pub parts: Vec<BackupPart>,
    /// Reasons why the backup is incomplete; empty if it is complete.
    pub problems: Vec<Problem>,
}

/// Checks whether a backup is complete, including that the store has all of its SSTables. Every command decides
/// that here (invariant D5).
///
/// # Errors
///
/// Fails if the store's SSTables cannot be listed.
pub fn check(backup: &Backup, inventory: &mut Inventory<'_>) -> anyhow::Result<Assessment> {
    let mut parts: Vec<BackupPart> = backup.parts.iter().filter(|part| !part.unfinished).cloned().collect();
    parts.iter_mut().try_for_each(|part| inventory.locate(part))?;
    let mut assessment = Assessment::from_parts(parts);
    // A corrupt record is irrelevant if the readable parts already form a complete backup.
    if !assessment.is_complete() {
        let problem =
            |record| Problem::new(BackupProblemKind::CorruptRecord, format!("cannot read {record}"));
        assessment.problems.extend(backup.corrupt.iter().map(problem));
    }
    Ok(assessment)
}

impl Assessment {
    /// Checks fully uploaded backup parts (node snapshots) against each other. Those of nodes that were not
    /// cluster members hold stale data and are ignored.
    pub fn from_parts(mut all: Vec<BackupPart>) -> Assessment {
        all.retain(|part| part.of.cluster_id.is_some());
        // The map keeps the last part of each host: preferably one without stale tables, then the newest.
        all.sort_by_key(|part| (part.of.tables_stale.is_empty(), part.created_us));
        let best: BTreeMap<String, BackupPart> =
            all.into_iter().map(|part| (part.of.host_id.clone(), part)).collect();
        let mut parts: Vec<BackupPart> = best.into_values().collect();
        parts.sort_by(|a, b| a.of.node.cmp(&b.of.node));
        let mut problems = Vec::new();
        match newest_schema(&parts) {
            None => {
                problems.push(Problem::new(BackupProblemKind::MissingNodes, "lacks every member".to_owned()))
            }
            Some(schema) => {
                let conflicts =
                    find_conflicts(&Vec::from_iter(parts.iter().map(|part| (&part.of, part.created_us))));
                problems
                    .extend(conflicts.iter().find_map(|conflict| conflict_in_all_tables(&parts, conflict)));
                problems.extend(missing_nodes(&parts));
                for (name, table) in &schema.tables {
                    problems.extend(
                        conflicts.iter().filter_map(|conflict| too_old(&parts, conflict, name, table)),
                    );
                    problems.extend(lacking_table(&parts, name, table));
                    problems.extend(parts.iter().flat_map(|part| replica_problems(part, name, table)));
                }
                problems.extend(undefined_tables(&parts));
            }
        }
        debug_assert!(
            !parts.is_empty() || !problems.is_empty(),
            "invariant D5: an empty backup is not complete"
        );
        Assessment { parts, problems }
    }

    /// Returns whether the backup is complete, that is, no problem was found.
    pub fn is_complete(&self) -> bool {
        self.problems.is_empty()
    }

    /// Returns the snapshot metadata with the newest schema, which is the schema that a restore creates;
    /// `None` if the backup has no usable node snapshot.
    pub fn schema(&self) -> Option<&SnapshotMetadata> {
        newest_schema(&self.parts)
    }

    /// Returns the recovery point: the time of the backup's first snapshot, in microseconds since the Unix
    /// epoch.
    pub fn taken_us(&self) -> Option<u64> {
        self.parts.iter().map(|part| part.created_us).min()
    }

    /// Returns whether the copy of `table` in one node's snapshot (`part`) is stale, so that restoring it
    /// could resurrect deleted rows.
    pub fn is_stale(&self, part: &BackupPart, table: &str) -> bool {
        let is_too_old = |problem: &Problem| {
            problem.kind == BackupProblemKind::TooFarApart
                && problem.host.as_ref() == Some(&part.of.host_id)
                && problem.table.as_deref() == Some(table)
        };
        part.of.tables_stale.iter().any(|id| id == table) || self.problems.iter().any(is_too_old)
    }

    /// Returns a one-line summary: `complete`, or `incomplete` with the first few problems.
    pub fn summary(&self) -> String {
        let texts: Vec<&str> = self.problems.iter().take(SUMMARY_MAX).map(|problem| &*problem.text).collect();
        match self.problems.len() - texts.len() {
            _ if texts.is_empty() => "complete".to_owned(),
            0 => format!("incomplete: {}", texts.join("; ")),
            more => format!("incomplete: {}; and {more} more", texts.join("; ")),
        }
    }
}

/// Returns the metadata of the node snapshot with the highest schema version.
fn newest_schema(parts: &[BackupPart]) -> Option<&SnapshotMetadata> {
    parts.iter().max_by_key(|part| (&part.of.schema_version, part.created_us)).map(|part| &part.of)
}

/// Describes a conflict between a backup's node snapshots, unless it concerns only one table.
fn conflict_in_all_tables(parts: &[BackupPart], conflict: &SnapshotConflict<'_>) -> Option<Problem> {
    let one = &parts[conflict.part].of;
    let other = &parts[conflict.other].of;

    match conflict.kind {
        SnapshotConflictKind::OtherCluster => {
            let text =
                format!("the snapshots of {} and {} are from different clusters", one.node, other.node);
            Some(Problem::new(BackupProblemKind::MixedClusters, text))
        }
        SnapshotConflictKind::OtherRing => {
            let text = format!(
                "the cluster layout changed between the snapshots of {} (layout {}) and {} (layout {}), so \
                 data that moved may be missing from the backup",
                one.node, one.layout_version, other.node, other.layout_version
            );
            Some(Problem::new(BackupProblemKind::MixedLayouts, text))
        }
        SnapshotConflictKind::TooOld { table: None, limit_s } => {
            let text = describe_skew(parts, conflict, limit_s, "the limit for any backup");
            Some(Problem::new(BackupProblemKind::TooFarApart, text))
        }
        SnapshotConflictKind::TooOld { .. } => None,
    }
}

fn describe_skew(
    parts: &[BackupPart],
    conflict: &SnapshotConflict<'_>,
    limit_s: u64,
    reason: &str,
) -> String {
    let older = &parts[conflict.part];
    let later = &parts[conflict.other];
    format!(
        "the snapshots of {} ({}) and {} ({}) are more than {limit_s} s apart, {reason}",
        older.of.node,
        format_time(older.created_us),
        later.of.node,
        format_time(later.completed_us())
    )
}

/// Finds cluster members that have no snapshot in the backup, using the member lists recorded in the other
/// snapshots.
fn missing_nodes(parts: &[BackupPart]) -> Option<Problem> {
    let members = parts.iter().flat_map(|part| &part.of.members);
    let missing = members.filter(|member| parts.iter().all(|part| part.of.host_id != member.host_id));
    let names: Vec<&str> = missing.map(|member| &*member.name).collect::<BTreeSet<_>>().into_iter().collect();
    (!names.is_empty())
        .then(|| Problem::new(BackupProblemKind::MissingNodes, format!("lacks {}", names.join(", "))))
}

fn has_files(part: &BackupPart, table: &SnapshotTableDef) -> bool {
    part.files.iter().any(|file| file.table == table.id)
}

/// Returns the definition of `table` in one node's snapshot; `None` if that snapshot has no table with the
/// same name and id.
fn definition<'p>(
    part: &'p BackupPart,
    name: &str,
    table: &SnapshotTableDef,
) -> Option<&'p SnapshotTableDef> {
    part.of.tables.get(name).filter(|own| own.id == table.id)
}

/// Describes a conflict if it makes a replica of `table` too old. An empty one cannot bring deleted rows back.
fn too_old(
    parts: &[BackupPart],
    conflict: &SnapshotConflict<'_>,
    name: &str,
    table: &SnapshotTableDef,
) -> Option<Problem> {
    let SnapshotConflictKind::TooOld { table: Some(id), limit_s } = conflict.kind else { return None };
    let part = &parts[conflict.part];
    if id != table.id || !has_files(part, table) {
        return None;
    }

    let reason = format!("after which tombstones of {name} may be purged, so deleted rows could reappear");
    let text = describe_skew(parts, conflict, limit_s, &reason);
    Some(Problem::for_table(BackupProblemKind::TooFarApart, part, id, text))
}

/// Finds node snapshots that lack a non-empty table because it was created or truncated between the
/// snapshots. This is tolerated while fewer than a quorum of replicas lack it, since the others then have
/// every row written at QUORUM.
fn lacking_table(parts: &[BackupPart], name: &str, table: &SnapshotTableDef) -> Vec<Problem> {
    let lacks = |part: &&BackupPart| {
        definition(part, name, table).is_none() || part.absent_tables.contains(&table.id)
    };
    let lacking: Vec<&BackupPart> = parts.iter().filter(lacks).collect();
    if lacking.len() as u64 <= u64::from(table.replicas / 2)
        || !parts.iter().any(|part| has_files(part, table))
    {
        return Vec::new();
    }
    let problem = |part: &BackupPart| {
        let text =
            format!("{} lacks {name}, which was created or truncated between the snapshots", part.of.node);
        Problem::for_table(BackupProblemKind::SchemaChanged, part, &table.id, text)
    };
    lacking.into_iter().map(problem).collect()
}

/// Checks a table in one node's snapshot for missing SSTables, and for lost data that the node had not yet
/// refetched from other replicas.
fn replica_problems(part: &BackupPart, name: &str, table: &SnapshotTableDef) -> Vec<Problem> {
    let node = &part.of.node;
    let mut problems = Vec::new();
    if part.of.tables_stale.contains(&table.id) {
        let text = format!("{node} was resynchronising {name}, so its replica may be stale");
        problems.push(Problem::for_table(BackupProblemKind::Resynchronising, part, &table.id, text));
    }
    for file in part.files.iter().filter(|file| file.is_missing && file.table == table.id) {
        let text =
            format!("SSTable {} of {name} on {node} is missing, archived or of the wrong length", file.path);
        problems.push(Problem::for_table(BackupProblemKind::MissingFile, part, &table.id, text));
    }
    problems
}

/// Finds data that cannot be restored, because no node's snapshot has the definition of its table.
fn undefined_tables(parts: &[BackupPart]) -> Vec<Problem> {
    let defined: BTreeSet<&str> =
        parts.iter().flat_map(|part| part.of.tables.values()).map(|table| &*table.id).collect();
    let mut problems = Vec::new();
    for part in parts {
        let held: BTreeSet<&str> = part.files.iter().map(|file| &*file.table).collect();
        for id in held.difference(&defined) {
            let text =
                format!("{} holds data of table {id}, which no schema in the backup defines", part.of.node);
            problems.push(Problem::for_table(BackupProblemKind::SchemaChanged, part, id, text));
        }
    }
    problems
}

#[cfg(test)]
mod tests;

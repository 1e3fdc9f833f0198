//! Uploads a snapshot of the local node to the backup store.

use crate::catalog::{self, BackupPart};
use crate::completeness::{self, Assessment, BackupProblemKind, Problem};
use crate::options::AdminOptions;
use crate::output::{format_size, format_time};
use crate::probe;
use crate::sstables::{self, Inventory};
use crate::store::BackupStore;
use anyhow::{Context, bail};
use dunlin_admin::{
    ClearSnapshotParams, CompleteBackup, InfoResponse, SnapshotMetadata, SnapshotParams, endpoint as api,
};
use dunlin_admin_client::AdminClient;
use dunlin_storage::fs::{Fs, OsFs, read_file};
use dunlin_storage::snapshot;
use dunlin_terminal::{ProgressReporter, errln, explain, outln};
use dunlin_types::display::format_count;
use std::path::{Path, PathBuf};

/// Uploads the node's snapshot called `name`, skipping SSTables that the store already has. If there is no
/// such snapshot, takes a temporary one and clears it afterwards. With `data_dir`, reads the snapshot from
/// that directory and does not contact the node. Otherwise, if this part completes the backup, tells the node its
/// time for the metrics.
///
/// # Errors
///
/// Fails if the store, node or snapshot is inaccessible, if this node's part is unusable or conflicts with
/// the backup, or if it is the last part and the backup is still incomplete.
pub async fn create(
    store: &BackupStore,
    name: &str,
    data_dir: Option<PathBuf>,
    node: &AdminOptions,
) -> anyhow::Result<()> {
    probe::run(store)?;
    if let Some(dir) = data_dir {
        return add_existing(store, name, &dir, None).map(drop);
    }
    let mut admin = node.connect().await?;
    let backup = add_from_node(store, name, &mut admin).await?;
    if let Some(taken_us) = backup.taken_us().filter(|_| backup.is_complete())
        && let Err(error) =
            admin.call(api::RecordBackup, &CompleteBackup { taken_s: taken_us / 1_000_000 }).await
    {
        errln!("the backup is complete, but the node's metrics will not show it: {}", explain(&error));
    }
    Ok(())
}

/// Adds a running node's snapshot to the backup, and returns the backup's state afterwards.
async fn add_from_node(
    store: &BackupStore,
    name: &str,
    admin: &mut AdminClient,
) -> anyhow::Result<Assessment> {
    let info = admin.call(api::Info, &()).await?.read()?;
    let dir = PathBuf::from(&info.data_dir);
    if !dir.is_dir() {
        bail!(
            "data directory {} of node {} was not found on this machine: run this command on the node's machine",
            info.data_dir,
            info.name
        );
    }

    let present = admin.call(api::Snapshots, &()).await?.read()?;
    let snapshot_exists = |name: &str| present.snapshots.iter().any(|snapshot| snapshot.name == name);
    let temporary_name = format!("backup-{name}");
    for snapshot in present
        .snapshots
        .iter()
        .filter(|snapshot| snapshot.name.starts_with("backup-") && snapshot.name != temporary_name)
    {
        let name = &snapshot.name;
        let bytes = format_size(snapshot.size_bytes);
        errln!(
            "snapshot {name} ({bytes}) belongs to an unfinished backup: remove it with `nodetool \
             clearsnapshot {name}`"
        );
    }

    if snapshot_exists(name) {
        return add_existing(store, name, &dir, Some(&info));
    }

    let take = SnapshotParams { name: Some(temporary_name.clone()), ..SnapshotParams::default() };
    let clear = ClearSnapshotParams { name: take.name.clone(), all: false };
    let before = assess(store, name)?;
    // A snapshot left by an interrupted run may be arbitrarily old. Reuse it only if it matches parts already
    // in the backup.
    let resumes = snapshot_exists(&temporary_name)
        && !before.parts.is_empty()
        && open_snapshot(&dir, &temporary_name, Some(&info))
            .is_ok_and(|(_, snapshot)| admit(name, &before, &snapshot).is_ok());
    if !resumes {
        if snapshot_exists(&temporary_name) {
            admin.call_and_wait(api::ClearSnapshot, &clear, &mut ProgressReporter::silent()).await?;
        }
        admin.call_and_wait(api::Snapshot, &take, &mut ProgressReporter::start()).await?;
    }

    // If the upload fails, the temporary snapshot is kept so that a later run can resume from it.
    let (fs, part) = open_snapshot(&dir, &temporary_name, Some(&info))?;
    let admitted = admit(name, &before, &part);
    if admitted.is_ok() {
        upload(store, name, &fs, &part)?;
    }
    // A snapshot that was not admitted is cleared too: no later run could resume from it.
    admin.call_and_wait(api::ClearSnapshot, &clear, &mut ProgressReporter::silent()).await?;
    admitted?;

    let backup = assess(store, name)?;
    report(name, &backup, &part)?;
    Ok(backup)
}

/// Uploads an existing snapshot that the operator took under the backup's name, and returns the backup's state.
fn add_existing(
    store: &BackupStore,
    name: &str,
    dir: &Path,
    node: Option<&InfoResponse>,
) -> anyhow::Result<Assessment> {
    let (fs, part) = open_snapshot(dir, name, node)?;
    let context = || {
        format!(
            "used the node's existing snapshot {name}, taken at {} (remove it with `nodetool clearsnapshot \
             {name}`)",
            format_time(part.created_us)
        )
    };
    admit(name, &assess(store, name)?, &part).with_context(context)?;
    upload(store, name, &fs, &part)?;
    let backup = assess(store, name)?;
    report(name, &backup, &part).with_context(context)?;
    Ok(backup)
}

fn assess(store: &BackupStore, name: &str) -> anyhow::Result<Assessment> {
    completeness::check(&catalog::read(store, name)?, &mut Inventory::new(store))
}

/// Opens a snapshot in a data directory and describes it as a backup part. If `node` is given, the snapshot
/// must belong to that node.
fn open_snapshot(
    dir: &Path,
    snapshot: &str,
    node: Option<&InfoResponse>,
) -> anyhow::Result<(OsFs, BackupPart)> {
    let directory = format!("{}/{snapshot}", snapshot::DIR);
    let shown = dir.join(&directory).display().to_string();
    if !dir.join(&directory).is_dir() {
        bail!("{shown} does not exist: take a snapshot with `nodetool snapshot --tag {snapshot}`");
    }

    let fs = OsFs::new(dir).with_context(|| format!("cannot open data directory {}", dir.display()))?;
    let taken =
        snapshot::read(&fs, &directory)?.with_context(|| format!("snapshot {shown} is incomplete"))?;
    if taken.name.starts_with(snapshot::AUTO_SNAPSHOT_PREFIX) {
        bail!("{shown} is the automatic snapshot of one table and cannot be backed up: take a new snapshot");
    }

    let metadata = read_file(&fs, &format!("{directory}/{}", snapshot::METADATA));
    let metadata = metadata
        .with_context(|| format!("cannot read the node metadata of snapshot {shown}: take a new snapshot"))?;
    let of: SnapshotMetadata = serde_json::from_slice(&metadata).with_context(|| shown.clone())?;
    if let Some(info) = node.filter(|info| info.host_id != of.host_id) {
        bail!(
            "snapshot {shown} belongs to node {}, not {}: run this command on the machine of {}",
            of.node,
            info.name,
            info.name
        );
    }

    Ok((fs, BackupPart::from_snapshot(&taken, &directory, of)?))
}

/// Checks that a node's snapshot (`part`) may be added to a backup. It must not change a complete backup,
/// supersede a valid snapshot of the same node, or conflict with those of other nodes.
fn admit(name: &str, backup: &Assessment, part: &BackupPart) -> anyhow::Result<()> {
    let node = &part.of.node;
    let host = &part.of.host_id;
    if part.of.cluster_id.is_none() {
        bail!("{node} was not a member of a cluster when its snapshot was taken, so nothing was uploaded");
    }
    // It would count as a complete backup, for which `prune` removes one that has all tables.
    if part.of.is_partial {
        bail!("snapshot {name} has only some tables and cannot be backed up: take one of all tables");
    }

    let (own, mut others): (Vec<BackupPart>, Vec<BackupPart>) =
        backup.parts.iter().cloned().partition(|other| other.of.host_id == *host);
    // Repeating the command with the same snapshot is allowed, even if the backup is complete.
    if own.iter().any(|own| own.is_same_snapshot(part)) {
        return Ok(());
    }
    if let Some(taken_us) = backup.taken_us().filter(|_| backup.is_complete()) {
        bail!(
            "backup {name} taken at {} is complete and cannot be changed: use a different name",
            format_time(taken_us)
        );
    }

    let is_solved =
        |problem: &Problem| problem.kind.needs_new_snapshot() && problem.host.as_ref() == Some(host);
    if let Some(own) = own.first().filter(|_| !backup.problems.iter().any(is_solved)) {
        bail!(
            "backup {name} already has a snapshot of {node} taken at {}: use a different name",
            format_time(own.created_us)
        );
    }

    others.push(part.clone());
    match Assessment::from_parts(others).problems.iter().find(|problem| problem.kind.is_conflict()) {
        Some(conflict) => bail!("{node} was not added to backup {name}, because {}", conflict.with_remedy()),
        None => Ok(()),
    }
}

fn upload(store: &BackupStore, name: &str, from: &dyn Fs, part: &BackupPart) -> anyhow::Result<()> {
    let sent = format_size(sstables::upload(store, name, from, part)?);
    let node = &part.of.node;
    let at = format_time(part.created_us);
    let files = format_count(part.files.len() as u64, "SSTable");
    let all = format_size(part.bytes());
    outln!(
        "backup {name} has the snapshot of {node} taken at {at}: {files}, {all}, of which {sent} were sent"
    )?;
    Ok(())
}

/// Prints whether the backup is complete. Fails if node snapshots conflict, if this node's (`part`) has a
/// problem, and, if this is the last node to upload, on any problem. The snapshot stays in the store
/// regardless, since it may be the only remaining replica.
fn report(name: &str, backup: &Assessment, part: &BackupPart) -> anyhow::Result<()> {
    // A concurrent `prune` may have removed the part since the upload finished.
    if !backup.parts.iter().any(|stored| stored.of.host_id == part.of.host_id) {
        return Err(catalog::removed_error(name));
    }
    let is_last = backup.problems.iter().all(|problem| problem.kind != BackupProblemKind::MissingNodes);
    let is_fatal = |problem: &&Problem| {
        is_last || problem.kind.is_conflict() || problem.host.as_ref() == Some(&part.of.host_id)
    };
    let fatal: Vec<&Problem> = backup.problems.iter().filter(is_fatal).collect();
    if fatal.is_empty() {
        outln!("backup {name} is {}", backup.summary())?;
        return Ok(());
    }
    for problem in &fatal {
        errln!("{}", problem.with_remedy());
    }
    bail!("the snapshot of {} is stored, but backup {name} is incomplete", part.of.node)
}

#[cfg(test)]
mod tests;

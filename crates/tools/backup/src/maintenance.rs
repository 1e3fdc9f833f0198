//! Lists and verifies backups, and removes old ones with the files that only they referenced.

use crate::catalog::{self, Backup, BackupPart};
use crate::completeness::{self, Assessment, Problem};
use crate::forward::{self, LATEST, RollForward};
use crate::output::{format_size, format_time, show_progress};
use crate::sstables::{self, Inventory};
use crate::store::BackupStore;
use crate::{archive, probe};
use anyhow::bail;
use dunlin_terminal::{ProgressReporter, errln, outln};
use dunlin_types::display::format_count;
use std::collections::{BTreeMap, BTreeSet};

/// Reports each backup, oldest first: recovery point, size, nodes, and the reason if it is incomplete.
///
/// # Errors
///
/// Fails if the store cannot be read or the output cannot be written.
pub fn list(store: &BackupStore) -> anyhow::Result<()> {
    let backups = catalog::all(store)?;
    let mut lines = Vec::new();
    let mut inventory = Inventory::new(store);
    for (name, backup) in backups {
        let found = completeness::check(&backup, &mut inventory)?;
        let begun_us = backup.parts.iter().map(|part| part.created_us).min();
        let taken_us = found.taken_us().or(begun_us).unwrap_or_default();
        let nodes: Vec<&str> = found.parts.iter().map(|part| part.of.node.as_str()).collect();
        let bytes = format_size(found.parts.iter().map(BackupPart::bytes).sum());
        let state = if found.is_complete() { String::new() } else { format!("; {}", found.summary()) };
        lines.push((
            taken_us,
            format!("{name}  {}  {bytes}  {}{state}", format_time(taken_us), nodes.join(" ")),
        ));
    }
    lines.sort();
    for (_, line) in lines {
        outln!("{line}")?;
    }
    Ok(())
}

/// Checks that a backup is complete and verifies every checksum of its SSTables and commit logs.
///
/// # Errors
///
/// Fails if the backup does not exist, cannot be read, is incomplete or is corrupt.
pub fn verify(store: &BackupStore, name: &str) -> anyhow::Result<()> {
    let backup = completeness::check(&catalog::find(store, name)?, &mut Inventory::new(store))?;
    let mut problems: Vec<String> = backup.problems.iter().map(Problem::with_remedy).collect();

    let total: u64 = backup.parts.iter().map(BackupPart::bytes).sum();
    let mut progress = ProgressReporter::start();
    let before = problems.len();
    let mut done = 0;
    for stored in backup.parts.iter().flat_map(|part| &part.files).filter(|file| !file.is_missing) {
        if let Err(error) = stored.file()?.check(&*store.fs, stored.bytes) {
            problems.push(error.to_string());
        }
        done += stored.bytes;
        show_progress(&mut progress, done, total, "read");
    }
    drop(progress);

    if problems.len() > before {
        let remedy = "remove them, and the next `dunlin backup create` uploads them again";
        problems.push(format!("later backups share these files, which are corrupt or unreadable: {remedy}"));
    }
    verify_logs(store, &backup, &mut problems)?;

    if problems.is_empty() {
        let nodes = format_count(backup.parts.len() as u64, "node");
        outln!("backup {name} is valid: {nodes}, {}", format_size(total))?;
        return Ok(());
    }
    for problem in &problems {
        errln!("{problem}");
    }
    bail!("backup {name} failed verification")
}

/// Reports how far each archived commit log reaches, and adds any read errors to `problems`.
fn verify_logs(store: &BackupStore, backup: &Assessment, problems: &mut Vec<String>) -> anyhow::Result<()> {
    let is_archived = backup.parts.iter().any(|part| part.of.archived_us.is_some());
    let Some(schema) = backup.schema().filter(|_| is_archived) else { return Ok(()) };
    let forward = RollForward::find(store, &backup.parts, schema, LATEST)?;
    forward.log_ends().try_for_each(|line| outln!("{line}"))?;
    problems.extend(forward.logs.values().flat_map(|log| log.read_errors.iter().cloned()));
    // A gap only limits how far the backup can be rolled forward; the backup itself is still valid.
    for problem in forward.problems().iter().filter(|problem| !problems.contains(problem)) {
        errln!("{problem}");
    }
    Ok(())
}

struct PruneCandidate {
    name: String,
    backup: Backup,
    is_complete: bool,
    /// Time of the backup's last snapshot, in microseconds since the Unix epoch.
    last_us: u64,
    /// Number of the backup's last upload.
    upload_number: u64,
}

/// Keeps the latest `keep` complete backups of each cluster and everything newer, and removes the rest;
/// `keep` must be at least 1.
///
/// Backups are ordered both by their snapshot times and by their uploads, and kept if either order keeps them: the
/// clocks may have been wrong, and an old snapshot may be uploaded late.
///
/// An incomplete backup never displaces the last complete one, and a new cluster's backups never displace the
/// old cluster's, from which it may still be restoring.
///
/// # Errors
///
/// Fails if the store cannot be read or changed, or a catalog record is corrupt.
pub fn prune(store: &BackupStore, keep: usize) -> anyhow::Result<()> {
    let mut clusters: BTreeMap<Option<String>, Vec<PruneCandidate>> = BTreeMap::new();
    let backups = catalog::created(store)?;
    let mut inventory = Inventory::new(store);
    for (name, backup) in backups {
        let found = completeness::check(&backup, &mut inventory)?;

        // An abandoned upload under the name of a complete backup must not make that backup look newer.
        let parts = if found.is_complete() { &found.parts } else { &backup.parts };
        let last = parts.iter().max_by_key(|part| part.created_us);
        let cluster = last.and_then(|part| part.of.cluster_id.clone());
        let last_us = last.map_or(0, |part| part.created_us);
        let upload_number = parts.iter().map(|part| part.upload_number).max().unwrap_or(0);
        let candidate =
            PruneCandidate { name, is_complete: found.is_complete(), last_us, upload_number, backup };
        clusters.entry(cluster).or_default().push(candidate);
    }

    for mut all in clusters.into_values() {
        all.sort_by_key(|candidate| (candidate.upload_number, candidate.last_us));
        let old_by_upload = count_superseded(&all, keep);
        let uploaded_last: BTreeSet<String> = all[old_by_upload..].iter().map(|c| c.name.clone()).collect();

        all.sort_by_key(|candidate| candidate.last_us);
        let old_by_time = count_superseded(&all, keep);
        all[..old_by_time].sort_by_key(|candidate| uploaded_last.contains(&candidate.name));
        let oldest_kept =
            all[..old_by_time].partition_point(|candidate| !uploaded_last.contains(&candidate.name));

        for PruneCandidate { name, .. } in &all[oldest_kept..old_by_time] {
            errln!(
                "keeping {name}: it was uploaded after a backup with a later time, so the clocks may have been wrong"
            );
        }
        for PruneCandidate { name, backup, .. } in &all[..oldest_kept] {
            catalog::remove(store, name, backup)?;
            outln!("removed {name}")?;
        }
        prune_logs(store, &all, &all[oldest_kept..])?;
    }

    // Sweep last: an interruption then leaves unreferenced SSTables, never a backup with missing ones.
    let (files, bytes) = sstables::sweep(store)?;
    let note =
        if store.objects.is_some() { " (a bucket with versioning keeps them as old versions)" } else { "" };
    outln!("deleted {}: {}{note}", format_count(files as u64, "unreferenced SSTable"), format_size(bytes))?;
    probe::prune(store)
}

/// Returns the number of backups before the last `keep` complete ones; zero if there are fewer.
fn count_superseded(all: &[PruneCandidate], keep: usize) -> usize {
    (0..all.len()).rev().filter(|at| all[*at].is_complete).nth(keep - 1).unwrap_or(0)
}

/// Deletes the archived commit logs of a cluster's members that predate the retained backups.
fn prune_logs(store: &BackupStore, all: &[PruneCandidate], kept: &[PruneCandidate]) -> anyhow::Result<()> {
    // Includes the members of removed backups, so that the logs of nodes that have left are pruned too.
    let members = all.iter().flat_map(|candidate| &candidate.backup.parts).flat_map(|part| &part.of.members);
    let mut files = 0;
    for host in members.map(|member| &member.host_id).collect::<BTreeSet<_>>() {
        let needed_after =
            kept.iter().map(|candidate| forward::needed_after(&candidate.backup.parts, host)).min();
        files += archive::prune(store, host, needed_after.unwrap_or_default())?;
    }
    if files > 0 {
        outln!("removed {files} commit log files older than the oldest backup")?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testkit::{add, part, store_on};
    use dunlin_testkit::fs::MemFs;

    fn names(store: &BackupStore) -> Vec<String> {
        catalog::created(store).unwrap().into_keys().collect()
    }

    #[test]
    fn backups_are_retained_per_cluster() {
        let store = store_on(MemFs::new());
        for (name, cluster, second) in [("old", "lost", 1), ("last", "lost", 2), ("first", "new", 3)] {
            let mut part = part("n1", &["n1"], second, &[second]);
            part.of.cluster_id = Some(cluster.to_owned());
            add(&store, name, &part).unwrap();
        }
        prune(&store, 1).unwrap();
        assert_eq!(names(&store), ["first", "last"]);
    }

    #[test]
    fn backups_from_the_future_do_not_displace_a_new_one() {
        let store = store_on(MemFs::new());
        for (name, second) in [("a", 1), ("b", 9000), ("c", 9001), ("d", 2)] {
            add(&store, name, &part("n1", &["n1"], second, &[second])).unwrap();
        }
        prune(&store, 2).unwrap();
        assert_eq!(names(&store), ["b", "c", "d"]);
    }

    #[test]
    fn incomplete_backup_does_not_displace_a_complete_one() {
        let disk = MemFs::new();
        let store = store_on(disk.clone());
        add(&store, "good", &part("n1", &["n1"], 1, &[1])).unwrap();
        add(&store, "broken", &part("n1", &["n1"], 2, &[2])).unwrap();
        store.remove(&catalog::read(&store, "broken").unwrap().parts[0].files[0].path).unwrap();
        prune(&store, 1).unwrap();
        assert_eq!(names(&store), ["broken", "good"]);
    }
}

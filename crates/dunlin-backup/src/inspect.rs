//! Lists and verifies backups.

use crate::catalog::{self, BackupPart};
use crate::completeness::{self, Assessment, Problem};
use crate::forward::{LATEST, RollForward};
use crate::output::{BackupOutput, format_count, format_size, format_time, show_progress};
use crate::sstables::Inventory;
use crate::store::BackupStore;
use anyhow::bail;
use dunlin_terminal::ProgressReporter;

/// Reports each backup, oldest first: recovery point, size, nodes, and the reason if it is incomplete.
///
/// # Errors
///
/// Fails if the store cannot be read or the output cannot be written.
pub fn list(store: &BackupStore, out: &dyn BackupOutput) -> anyhow::Result<()> {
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
        out.line(&line)?;
    }
    Ok(())
}

/// Checks that a backup is complete and verifies every checksum of its SSTables and commit logs.
///
/// # Errors
///
/// Fails if the backup does not exist, cannot be read, is incomplete or is corrupt.
pub fn verify(store: &BackupStore, name: &str, out: &dyn BackupOutput) -> anyhow::Result<()> {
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
    verify_logs(store, &backup, &mut problems, out)?;
    if problems.is_empty() {
        let nodes = format_count(backup.parts.len() as u64, "node");
        out.line(&format!("backup {name} is valid: {nodes}, {}", format_size(total)))?;
        return Ok(());
    }
    problems.iter().for_each(|problem| out.warn(problem));
    bail!("backup {name} failed verification")
}

/// Reports how far each archived commit log reaches, and adds any read errors to `problems`.
fn verify_logs(
    store: &BackupStore,
    backup: &Assessment,
    problems: &mut Vec<String>,
    out: &dyn BackupOutput,
) -> anyhow::Result<()> {
    let is_archived = backup.parts.iter().any(|part| part.of.archived_us.is_some());
    let Some(schema) = backup.schema().filter(|_| is_archived) else { return Ok(()) };
    let forward = RollForward::find(store, &backup.parts, schema, LATEST)?;
    forward.log_ends().try_for_each(|line| out.line(&line))?;
    problems.extend(forward.logs.values().flat_map(|log| log.read_errors.iter().cloned()));
    // A gap only limits how far the backup can be rolled forward; the backup itself is still valid.
    forward
        .problems()
        .iter()
        .filter(|problem| !problems.contains(problem))
        .for_each(|problem| out.warn(problem));
    Ok(())
}

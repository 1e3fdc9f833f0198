//! `dunlin backup`: what nodes hold, kept where it survives them, and brought back into a cluster that runs.
//!
//! [`store`] is where backups are. [`create`] sends a node's snapshot there; [`restore`] pours what all nodes had into a
//! running cluster. [`archive`] sends commit logs, by which [`forward`] gets from a backup to a later time.

mod archive;
mod create;
mod forward;
mod objects;
mod pour;
mod restore;
mod store;

use crate::args::{BackupArgs, BackupVerb};
use anyhow::bail;
use bytesize::ByteSize;
use dunlin_terminal::{Progress, complain, say};
use forward::{Forward, LATEST};
use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;
use store::{Backups, Part, Store};

/// Does what the verb says.
pub async fn run(args: BackupArgs) -> anyhow::Result<ExitCode> {
    match args.verb {
        BackupVerb::Create { name, to, data_dir, node } => create::run(&name, &to, data_dir, &node).await?,
        BackupVerb::Archive(args) => archive::run(&args).await?,
        BackupVerb::List { from } => list(&from)?,
        BackupVerb::Verify { name, from } => verify(&name, &from)?,
        BackupVerb::Restore(args) => restore::run(&args).await?,
        BackupVerb::Prune { keep, from } => prune(&from, keep as usize)?,
    }
    Ok(ExitCode::SUCCESS)
}

fn size(bytes: u64) -> String {
    ByteSize(bytes).display().iec().to_string()
}

/// How many of so many bytes were sent, or read.
fn show(progress: &mut Progress, done: u64, total: u64, what: &str) {
    let share = done as f64 / total.max(1) as f64;
    progress.show(&format!("{} of {} {what}", size(done), size(total)), Some(share));
}

/// In UTC, to the second.
fn time(us: u64) -> String {
    let seconds = i64::try_from(us / 1_000_000).unwrap_or_default();
    jiff::Timestamp::from_second(seconds).map_or_else(|_| "?".to_owned(), |time| time.to_string())
}

/// Backups, the latest last.
fn by_time(backups: Backups) -> Vec<(String, Vec<Part>)> {
    let mut all: Vec<_> = backups.into_iter().collect();
    all.sort_by_key(|(_, parts)| parts.iter().map(|part| part.created_us).max());
    all
}

fn list(from: &str) -> anyhow::Result<()> {
    for (name, parts) in by_time(Store::open(from)?.all()?) {
        let nodes: Vec<&str> = parts.iter().map(|part| part.of.node.as_str()).collect();
        let lacks = match restore::missing(&parts) {
            missing if missing.is_empty() => String::new(),
            missing => format!("; lacks {}", missing.join(", ")),
        };
        let latest = parts.iter().map(|part| part.created_us).max().unwrap_or_default();
        let bytes = parts.iter().map(Part::bytes).sum();
        say!("{name}  {}  {}  {}{lacks}", time(latest), size(bytes), nodes.join(" "))?;
    }
    Ok(())
}

/// Reads every SSTable once, whichever nodes and backups share it.
fn verify(name: &str, from: &str) -> anyhow::Result<()> {
    let store = Store::open(from)?;
    let parts = store.backup(name)?;
    let (mut progress, mut wrong, mut done) = (Progress::start(), restore::missing(&parts), 0);
    wrong.iter_mut().for_each(|node| node.push_str(" is missing, or not whole"));
    if restore::has_moved(&parts) {
        wrong.push(
            "data moved between nodes while it was taken, and may be in no part: take another one".to_owned(),
        );
    }
    let total: u64 = parts.iter().map(Part::bytes).sum();
    let before = wrong.len();
    for stored in parts.iter().flat_map(|part| &part.files) {
        if let Err(error) = stored.file()?.check(&*store.fs, stored.bytes) {
            wrong.push(error.to_string());
        }
        done += stored.bytes;
        show(&mut progress, done, total, "read");
    }
    drop(progress);
    if wrong.len() > before {
        wrong.push("later backups share these files: remove them, and the next `dunlin backup create` sends them anew".to_owned());
    }
    if let Some(latest) =
        restore::latest(&parts).filter(|_| parts.iter().any(|part| part.of.archived_us.is_some()))
    {
        let forward = Forward::find(&store, &parts, latest, LATEST)?;
        for log in forward.logs.values() {
            say!("{}: commit log until {}", log.node, time(log.reached_us))?;
            wrong.extend(log.damage.iter().cloned());
        }
        // A gap limits how far the backup can be rolled forward, and takes nothing from it.
        forward.lacks().iter().filter(|what| !wrong.contains(what)).for_each(|what| complain!("{what}"));
    }
    if wrong.is_empty() {
        say!("backup {name} is sound: {} nodes, {}", parts.len(), size(total))?;
        return Ok(());
    }
    wrong.iter().for_each(|what| complain!("{what}"));
    bail!("backup {name} is not sound")
}

/// Only whole backups count: one that lacks a node must not drive out the last that has all. Each cluster's count by themselves:
/// those of a new one must not drive out what it is being restored from.
fn prune(from: &str, keep: usize) -> anyhow::Result<()> {
    let store = Store::open(from)?;
    let mut clusters: BTreeMap<Option<String>, Backups> = BTreeMap::new();
    for (name, parts) in store.made()? {
        let cluster = restore::latest(&parts).and_then(|part| part.of.cluster_id.clone());
        clusters.entry(cluster).or_default().insert(name, parts);
    }
    for all in clusters.into_values().map(by_time) {
        let is_whole =
            |at: &usize| restore::missing(&all[*at].1).is_empty() && !restore::has_moved(&all[*at].1);
        let oldest = (0..all.len()).rev().filter(is_whole).nth(keep - 1).unwrap_or(0);
        for (name, _) in &all[..oldest] {
            store.remove(name)?;
            say!("removed {name}")?;
        }
        let members = all.iter().flat_map(|(_, parts)| parts).flat_map(|part| &part.of.members);
        let mut files = 0;
        for host in members.map(|member| &member.host_id).collect::<BTreeSet<_>>() {
            let needed_after =
                all[oldest..].iter().map(|(_, parts)| forward::needed_after(parts, host)).min();
            files += archive::prune(&store, host, needed_after.unwrap_or_default())?;
        }
        if files > 0 {
            say!("removed {files} files of commit logs from before the oldest backup")?;
        }
    }
    let (files, bytes) = store.sweep()?;
    say!("{files} SSTables that no backup needs are gone: {}", size(bytes))?;
    Ok(())
}

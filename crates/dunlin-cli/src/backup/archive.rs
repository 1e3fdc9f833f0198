//! Archived commit logs in the store: `dunlin backup archive` brings them there, many chunks to a file.

#![allow(clippy::disallowed_methods, reason = "an edge: a command line waits in real time")]

use super::store::{COMMITLOG, Store};
use super::time;
use crate::args::ArchiveArgs;
use anyhow::{Context, bail};
use dunlin_storage::archive::{DIR, waiting};
use dunlin_storage::fs::{Fs, OsFs, read_file};
use dunlin_terminal::{complain, explain, say};
use std::time::Duration;

/// A file takes no more chunks beyond this.
const BUNDLE_BYTES: usize = 32 << 20;

/// A file of chunks.
pub struct Bundle {
    pub path: String,
    /// When its first chunk ends.
    pub first_us: u64,
    /// When its last one does.
    pub last_us: u64,
}

/// Those of a host, oldest first. They may overlap.
pub fn bundles(store: &Store, host: &str) -> anyhow::Result<Vec<Bundle>> {
    let dir = format!("{COMMITLOG}/{host}");
    let bundle = |name: String| {
        let (first, last) = name.strip_suffix(".chunks")?.split_once('-')?;
        Some(Bundle {
            path: format!("{dir}/{name}"),
            first_us: first.parse().ok()?,
            last_us: last.parse().ok()?,
        })
    };
    Ok(store.names(&dir)?.into_iter().filter_map(bundle).collect())
}

/// Removes those of a host that hold nothing later; how many.
pub fn prune(store: &Store, host: &str, until_us: u64) -> anyhow::Result<usize> {
    let mut old = bundles(store, host)?;
    old.retain(|bundle| bundle.last_us <= until_us);
    old.iter().try_for_each(|bundle| store.forget(&bundle.path))?;
    Ok(old.len())
}

/// Moves chunks to the store. Only the first round's error ends it: later ones are told, and tried again. It may be killed at
/// any moment.
pub async fn run(args: &ArchiveArgs) -> anyhow::Result<()> {
    let (store, dir) = (Store::open(&args.to)?, &args.data_dir);
    if !dir.join(DIR).is_dir() {
        bail!(
            "{} is not there: set storage.archive = true, and start the node again",
            dir.join(DIR).display()
        );
    }
    let fs = OsFs::new(dir).with_context(|| format!("cannot use {}", dir.display()))?;
    let mut sent_us = 0;
    round(&store, &fs, &mut sent_us).with_context(|| dir.display().to_string())?;
    match sent_us {
        0 => say!("the node has archived nothing yet")?,
        _ => say!("{} has the commit log until {}", args.to, time(sent_us))?,
    }
    if args.once {
        return Ok(());
    }
    loop {
        tokio::time::sleep(Duration::from_secs(args.every)).await;
        if let Err(error) = round(&store, &fs, &mut sent_us) {
            complain!("{}; it is tried again in {} s", explain(&error), args.every);
        }
    }
}

fn round(store: &Store, fs: &dyn Fs, sent_us: &mut u64) -> anyhow::Result<()> {
    let node: toml::Table = toml::from_slice(&read_file(fs, "node.toml").context("node.toml")?)?;
    let host = node.get("host_id").and_then(toml::Value::as_str).context("node.toml names no host id")?;
    let chunks = waiting(fs).context(DIR)?;
    let (mut first, mut removed) = (chunks.partition_point(|(until, ..)| until.0 <= *sent_us), 0);
    let mut bundle = Vec::new();
    for (at, (until, path, _)) in chunks.iter().enumerate().skip(first) {
        bundle.extend(read_file(fs, path).with_context(|| path.clone())?);
        if bundle.len() < BUNDLE_BYTES && at + 1 < chunks.len() {
            continue;
        }
        store
            .put(&format!("{COMMITLOG}/{host}/{:020}-{:020}.chunks", chunks[first].0.0, until.0), &bundle)?;
        *sent_us = until.0;
        // The newest one stays: the node goes on from it.
        for (_, path, _) in &chunks[removed..at] {
            fs.remove(path).with_context(|| format!("cannot remove {path}: run this as the node's user"))?;
        }
        (first, removed) = (at + 1, at);
        bundle.clear();
    }
    Ok(())
}

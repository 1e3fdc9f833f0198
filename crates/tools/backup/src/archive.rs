//! Moves a node's archived commit log chunks to the backup store, bundling many
//! chunks per file.

#![allow(clippy::disallowed_methods, reason = "I/O boundary: the CLI sleeps in real time")]

use crate::output::format_time;
use crate::probe;
use crate::store::{BackupStore, COMMITLOG};
use anyhow::{Context, bail};
use dunlin_storage::archive::{ArchiveChunk, DIR, chunk_path, list_chunks};
use dunlin_storage::fs::{Fs, OsFs, read_file};
use dunlin_terminal::{errln, explain, outln};
use dunlin_types::Micros;
use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::mem::take;
use std::path::Path;
use std::time::Duration;

/// Size in bytes at which a bundle is uploaded and a new one is started.
const BUNDLE_BYTES: usize = 32 << 20;

/// A file in the backup store that holds consecutive commit log chunks of one node.
pub struct ArchiveBundle {
    pub path: String,
    /// End time of the bundle's first chunk, in microseconds since the Unix epoch.
    pub first_us: u64,
    /// End time of the bundle's last chunk, in microseconds since the Unix epoch.
    pub last_us: u64,
}

/// Lists a host's commit log bundles, oldest first. Their time ranges may overlap.
///
/// # Errors
///
/// Fails if the backup store cannot be listed.
pub fn bundles(store: &BackupStore, host: &str) -> anyhow::Result<Vec<ArchiveBundle>> {
    let dir = format!("{COMMITLOG}/{host}");
    let bundle = |name: String| {
        let (first, last) = name.strip_suffix(".chunks")?.split_once('-')?;
        Some(ArchiveBundle {
            path: format!("{dir}/{name}"),
            first_us: first.parse().ok()?,
            last_us: last.parse().ok()?,
        })
    };
    Ok(store.names(&dir)?.into_iter().filter_map(bundle).collect())
}

/// Deletes a host's commit log bundles that end at or before `until_us`, and returns the number deleted.
///
/// # Errors
///
/// Fails if the bundles cannot be listed or deleted.
pub fn prune(store: &BackupStore, host: &str, until_us: u64) -> anyhow::Result<usize> {
    let mut old = bundles(store, host)?;
    old.retain(|bundle| bundle.last_us <= until_us);
    old.iter().try_for_each(|bundle| store.remove(&bundle.path))?;
    Ok(old.len())
}

/// Moves the archived commit log chunks in data directory `dir` to the backup store, at every `interval` or,
/// without one, once. The process can safely be killed at any time.
///
/// # Errors
///
/// Fails if archiving is not enabled, the store fails its probe, the first pass fails, or (without `interval`) a
/// chunk is unreadable. Errors in later passes are reported and retried.
pub async fn archive(store: &BackupStore, dir: &Path, interval: Option<Duration>) -> anyhow::Result<()> {
    if !dir.join(DIR).is_dir() {
        bail!("{} does not exist: set storage.archive = true and restart the node", dir.join(DIR).display());
    }
    let fs = OsFs::new(dir).with_context(|| format!("cannot open data directory {}", dir.display()))?;
    // Uploaded chunks are deleted from the node, so first check that the store can read back what is written.
    probe::run(store)?;

    let mut sent = BTreeSet::new();
    let unreadable = upload_pending(store, &fs, &mut sent).with_context(|| dir.display().to_string())?;
    if interval.is_none() && unreadable > 0 {
        bail!(
            "{unreadable} commit log chunks could not be read; all others were moved: run this command \
             again, or take a new backup"
        );
    }
    match sent.last().copied() {
        None => outln!("the node has not archived any commit log yet")?,
        Some(sent_us) => outln!("{} has the commit log up to {}", store.location, format_time(sent_us))?,
    }

    let Some(interval) = interval else { return Ok(()) };
    loop {
        tokio::time::sleep(interval).await;
        if let Err(error) = upload_pending(store, &fs, &mut sent) {
            errln!("{}; retrying in {} s", explain(&error), interval.as_secs());
        }
    }
}

/// Uploads the node's archived commit log chunks to the backup store, skipping those in `sent`, which holds
/// the end times of chunks already uploaded. Returns the number of unreadable chunks, which are left for the
/// next call.
pub fn upload_pending(store: &BackupStore, fs: &dyn Fs, sent: &mut BTreeSet<u64>) -> anyhow::Result<usize> {
    let node: toml::Table = toml::from_slice(
        &read_file(fs, "node.toml").context("cannot read the node's identity file node.toml")?,
    )?;
    let host = node
        .get("host_id")
        .and_then(toml::Value::as_str)
        .context("the node's identity file node.toml has no host_id")?;

    let chunks = list_chunks(fs).context(DIR)?;
    let unsent: Vec<_> = chunks.iter().filter(|(until, ..)| !sent.contains(&until.0)).collect();

    let mut send = |times: Vec<u64>, bundle: Vec<u8>| {
        if let (Some(first), Some(last)) = (times.first(), times.last()) {
            // Zero padding makes the order of names the order of times, which `bundles` relies on.
            store.put(&format!("{COMMITLOG}/{host}/{first:020}-{last:020}.chunks"), &bundle)?;
        }
        // Only after the bundle is durable in the store may its chunks be deleted from the node.
        sent.extend(times);
        remove_sent(fs, sent)
    };

    let mut times = Vec::new();
    let mut bundle = Vec::new();
    let mut unreadable = 0;
    for (until, path, _) in unsent {
        let file = match read_file(fs, path) {
            Ok(file) => file,
            // The node has discarded the chunk and reports the gap itself.
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            Err(error) => {
                if unreadable == 0 {
                    errln!(
                        "cannot read {path}: {error}; the archive has a gap until this commit log chunk can \
                         be read"
                    );
                }
                unreadable += 1;
                continue;
            }
        };

        // Keep each bundle contiguous, so that a chunk that becomes readable or listed later sorts between
        // two bundles.
        let since =
            ArchiveChunk::decode_all(path, &file).next().and_then(Result::ok).map(|chunk| chunk.since.0);
        if times.last().is_some_and(|last| since != Some(*last)) {
            send(take(&mut times), take(&mut bundle))?;
        }

        times.push(until.0);
        bundle.extend(file);
        // End the bundle after an undecodable chunk: a corrupt length would hide the chunks that follow it.
        if since.is_none() || bundle.len() >= BUNDLE_BYTES {
            send(take(&mut times), take(&mut bundle))?;
        }
    }

    send(times, bundle)?;
    Ok(unreadable)
}

/// Deletes uploaded chunks from the node, except the newest, from which the node resumes archiving.
fn remove_sent(fs: &dyn Fs, sent: &mut BTreeSet<u64>) -> anyhow::Result<()> {
    while let Some(oldest) = sent.first().filter(|_| sent.len() > 1) {
        let path = chunk_path(Micros(*oldest));
        match fs.remove(&path) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                return Err(error)
                    .context(format!("cannot remove {path}: run this command as the node's user"));
            }
            _ => sent.pop_first(),
        };
    }
    Ok(())
}

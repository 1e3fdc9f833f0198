//! Node identity: the data directory lock and `node.toml`.
//!
//! The file records the host id, generation, and whether the last run shut down cleanly. See
//! `docs/reference/semantics.md`, "Node identity, generations". Every change is durable before the call returns.

use dunlin_peers::message::REVISION_MIN;
use dunlin_storage::format::{self, FORMAT, UnsupportedFormat};
use dunlin_storage::fs::{Fs, LockGuard, OpenMode, read_file, replace_file};
use dunlin_storage::snapshot::RESTORED;
use dunlin_types::cluster_time::TimeBounds;
use dunlin_types::runtime::Runtime;
use dunlin_types::{Actor, ClusterId, Generation, HostId};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

pub(crate) const FILE: &str = "node.toml";
const LOCK: &str = "LOCK";
/// Subdirectories that only a node creates. If one exists, a missing `node.toml` means corruption.
const DATA_SUBDIRS: [&str; 3] = ["commitlog", "tables", "system"];
/// Number added to the generation (the node's start counter) after its data directory was restored from a
/// copy. Generations follow the clock in seconds, but quick restarts run ahead of it, and the copy has no
/// record of the generations used after it was made.
const RESTORE_SKIPS: u64 = 5;
/// Maximum random step of the generation while it is far ahead of the clock. With a fixed step, a rolled-back
/// directory would repeat the generations that were used after its copy was made.
const GENERATION_CHOICES: u64 = 4096;

/// Error that prevents a node from using its data directory.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum IdentityError {
    /// Another process has locked the data directory.
    #[error(
        "the data directory {0} is in use by another process: stop that node first, or give this one a directory of its own (node.data_dir)"
    )]
    InUse(PathBuf),
    /// The data directory belongs to another cluster.
    #[error(
        "the data directory {dir} belongs to cluster {found:?}, this node is configured for {wanted:?}: correct cluster.name or node.data_dir"
    )]
    OtherCluster {
        /// Path of the data directory.
        dir: PathBuf,
        /// Cluster name recorded in the data directory.
        found: String,
        /// Cluster name in the configuration.
        wanted: String,
    },
    /// The directory holds the nodes of `dunlin local`.
    #[error(
        "{0} holds a cluster of `dunlin local`: start it with that command, or give this node a directory of its own \
         (node.data_dir)"
    )]
    LocalCluster(PathBuf),
    /// The data directory was written in a format that this build cannot read.
    #[error(transparent)]
    Format(#[from] UnsupportedFormat),
    /// `node.toml` cannot be parsed, or is missing from a directory that contains data.
    #[error(
        "{file} is corrupt ({reason}): restore it from a backup, or move the directory away and let the \
         node rejoin with a new host id"
    )]
    Corrupt {
        /// Path of `node.toml`.
        file: PathBuf,
        /// Description of the corruption.
        reason: String,
    },
    /// The disk is full.
    #[error("no space left at {0}: free space on that file system, or move node.data_dir")]
    Full(PathBuf),
    /// The file system is read-only, or permission is denied.
    #[error(
        "{0} is not writable: mount its file system read-write and give this user write permission, or move \
         node.data_dir"
    )]
    NotWritable(PathBuf),
    /// Any other file system error.
    #[error("cannot use {path} (see node.data_dir): {source}")]
    Io {
        /// Path on which the operation failed.
        path: PathBuf,
        /// Underlying I/O error.
        source: io::Error,
    },
}

/// Contents of `node.toml`, the node's identity file in the data directory.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
struct NodeFile {
    format_version: u32,
    /// Version of the software that last used the directory.
    written_by: String,
    host_id: String,
    cluster_name: String,
    /// Cluster id; absent until the node has joined a cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    cluster_id: Option<String>,
    /// Protocol revision that all members are known to have reached; absent until it has risen.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    revision_in_use: Option<u32>,
    generation: u64,
    /// Whether the node shut down cleanly. `false` while it runs, and so after a crash.
    clean: bool,
}

/// A node's identity and its exclusive lock on the data directory. Dropping it releases the lock.
pub struct Identity {
    fs: Arc<dyn Fs>,
    dir: PathBuf,
    host: HostId,
    generation: Generation,
    previous_generation: Generation,
    clean_predecessor: Option<Generation>,
    rolled_back: bool,
    file: Mutex<NodeFile>,
    lock: Mutex<Option<Box<dyn LockGuard>>>,
}

impl Identity {
    /// Locks the data directory and increases the node's generation (start counter). The generation is
    /// durable on return, so the node may then send messages. `dir` is used only in error messages.
    ///
    /// # Errors
    ///
    /// Fails if the directory is locked, belongs to another cluster, has another format or a corrupt
    /// `node.toml`, or cannot be read or written.
    pub fn open(
        fs: Arc<dyn Fs>,
        dir: &Path,
        cluster_name: &str,
        runtime: &dyn Runtime,
    ) -> Result<Identity, IdentityError> {
        let lock = fs.lock(LOCK).map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock => IdentityError::InUse(dir.to_owned()),
            _ => io_error(dir, LOCK, error),
        })?;

        let old = read(&*fs, dir, cluster_name)?;
        let previous = old.as_ref().map_or(0, |f| f.generation);
        let rolled_back = exists(&*fs, RESTORED).map_err(|e| io_error(dir, RESTORED, e))?;
        let skipped = if rolled_back { RESTORE_SKIPS } else { 0 };
        let now_s = runtime.wall().0 / 1_000_000;
        let generation = if previous > now_s + TimeBounds::default().clock_error.as_secs() {
            previous + 1 + runtime.below(GENERATION_CHOICES) + skipped * GENERATION_CHOICES
        } else {
            // Seconds since 1970 as a lower bound keep generations increasing even after a rollback.
            (previous + 1).max(now_s) + skipped
        };
        assert!(generation > previous, "invariant V1: every start opens a new incarnation");

        let mut file = old.unwrap_or_else(|| NodeFile {
            host_id: HostId::from_words(runtime.random(), runtime.random()).to_string(),
            cluster_name: cluster_name.to_owned(),
            ..NodeFile::default()
        });
        // The format number must be durable before any other file is written in this build's formats.
        file.format_version = FORMAT;
        file.written_by = env!("CARGO_PKG_VERSION").to_owned();
        file.generation = generation;
        let host = parse(dir, &file.host_id)?;
        let clean_predecessor = (file.clean && !rolled_back).then_some(Generation(previous));
        // Persisted as unclean, so that only an orderly shutdown leaves the flag set.
        file.clean = false;
        write(&*fs, dir, &file)?;
        runtime.event("identity_opened", generation, 0);

        Ok(Identity {
            fs,
            dir: dir.to_owned(),
            host,
            generation: Generation(generation),
            previous_generation: Generation(previous),
            clean_predecessor,
            rolled_back,
            file: Mutex::new(file),
            lock: Mutex::new(Some(lock)),
        })
    }

    /// Returns the node's host id.
    pub fn host(&self) -> HostId {
        self.host
    }

    /// Returns the generation of this process: a number that increases at every start of the node.
    pub fn generation(&self) -> Generation {
        self.generation
    }

    /// Returns the generation that `node.toml` had before this start; zero at the first start.
    pub(crate) fn previous_generation(&self) -> Generation {
        self.previous_generation
    }

    /// Returns the generation of the node's previous start, if that process shut down cleanly and lost no
    /// data.
    pub fn clean_predecessor(&self) -> Option<Generation> {
        self.clean_predecessor
    }

    /// Returns the id under which this node's writes appear in version vectors. Invariant V1: it changes at every
    /// start, even after a clean shutdown, because a rolled-back directory may have used its next dots already.
    pub fn actor(&self) -> Actor {
        Actor { host: self.host, generation: self.generation }
    }

    /// Returns whether the data directory was restored to an earlier state, as shown by the marker file
    /// [`RESTORED`]. The file is removed once the node has recorded which token ranges it must refetch.
    pub fn was_rolled_back(&self) -> bool {
        self.rolled_back
    }

    /// Returns the id of the cluster that the node has joined, if any.
    pub fn cluster(&self) -> Option<ClusterId> {
        self.file.lock().cluster_id.as_deref().and_then(|id| id.parse().ok())
    }

    /// Durably records the cluster that the node has joined.
    ///
    /// # Errors
    ///
    /// Fails if `node.toml` cannot be written.
    pub fn set_cluster(&self, cluster: ClusterId) -> Result<(), IdentityError> {
        let mut file = self.file.lock();
        // Change a copy, so that a failed write does not leave a cluster id in memory only.
        let mut changed = file.clone();
        changed.cluster_id = Some(cluster.to_string());
        write(&*self.fs, &self.dir, &changed)?;
        *file = changed;
        Ok(())
    }

    /// Returns the protocol revision that all members were last known to have reached, and at least [`REVISION_MIN`].
    pub(crate) fn revision_in_use(&self) -> u32 {
        self.file.lock().revision_in_use.unwrap_or_default().max(REVISION_MIN)
    }

    /// Durably records [`Identity::revision_in_use`].
    pub(crate) fn set_revision_in_use(&self, revision: u32) -> Result<(), IdentityError> {
        let mut file = self.file.lock();
        file.revision_in_use = Some(revision);
        write(&*self.fs, &self.dir, &file)
    }

    /// Durably ensures that the next start uses a generation above `known`, a generation that peers have
    /// already seen.
    ///
    /// # Errors
    ///
    /// Fails if `node.toml` cannot be written.
    pub fn skip_generations(&self, known: Generation) -> Result<(), IdentityError> {
        let mut file = self.file.lock();
        file.generation = file.generation.max(known.0);
        write(&*self.fs, &self.dir, &file)
    }

    /// Releases the data directory lock so that another process may use the directory.
    pub fn release(&self) {
        self.lock.lock().take();
    }

    /// Records a clean shutdown. Call this once all writes are durable and no more can arrive, then call
    /// [`Identity::release`].
    ///
    /// # Errors
    ///
    /// Fails if `node.toml` cannot be written.
    pub fn record_clean_shutdown(&self) -> Result<(), IdentityError> {
        let mut file = self.file.lock();
        file.clean = true;
        write(&*self.fs, &self.dir, &file)
    }
}

fn exists(fs: &dyn Fs, name: &str) -> io::Result<bool> {
    Ok(fs.list("")?.iter().any(|entry| entry.name == name))
}

fn parse(dir: &Path, host: &str) -> Result<HostId, IdentityError> {
    host.parse::<HostId>()
        .map_err(|error| IdentityError::Corrupt { file: dir.join(FILE), reason: error.to_string() })
}

fn read(fs: &dyn Fs, dir: &Path, cluster_name: &str) -> Result<Option<NodeFile>, IdentityError> {
    let path = dir.join(FILE);
    let corrupt = |reason: String| IdentityError::Corrupt { file: path.clone(), reason };
    let bytes = match read_file(fs, FILE) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return ensure_no_data(fs, dir).map(|()| None);
        }
        Err(error) => return Err(io_error(dir, FILE, error)),
    };

    let text = String::from_utf8(bytes).map_err(|_| corrupt("not UTF-8".into()))?;
    let table: toml::Table = text.parse().map_err(|e: toml::de::Error| corrupt(e.message().to_owned()))?;
    // Check the format before decoding the fields, so that another build's file is not reported as corrupt.
    if !table.keys().any(|key| key.contains("format")) {
        return Err(corrupt("no format".into()));
    }
    let found = table.get("format_version").and_then(toml::Value::as_integer);
    format::check(path.display(), found, table.get("written_by").and_then(toml::Value::as_str))?;
    let file: NodeFile = table.try_into().map_err(|e: toml::de::Error| corrupt(e.message().to_owned()))?;

    // A node that has not joined a cluster yet may still change its cluster name.
    if file.cluster_id.is_none() {
        return Ok(Some(NodeFile { cluster_name: cluster_name.to_owned(), ..file }));
    }
    if file.cluster_name != cluster_name {
        let found = file.cluster_name;
        let wanted = cluster_name.to_owned();
        return Err(IdentityError::OtherCluster { dir: dir.to_owned(), found, wanted });
    }
    Ok(Some(file))
}

/// Returns the host id in `node.toml`, if that file can be read.
pub(crate) fn saved_host(fs: &dyn Fs) -> Option<HostId> {
    let file: NodeFile = toml::from_slice(&read_file(fs, FILE).ok()?).ok()?;
    file.host_id.parse().ok()
}

/// Fails if a directory without `node.toml` contains data, or other nodes. It must not get a new identity.
fn ensure_no_data(fs: &dyn Fs, dir: &Path) -> Result<(), IdentityError> {
    let entries = fs.list("").map_err(|e| io_error(dir, "", e))?;
    // `dunlin server` and `dunlin local` have the same default directory.
    if entries.iter().any(|e| e.is_dir && read_file(fs, &format!("{}/data/{FILE}", e.name)).is_ok()) {
        return Err(IdentityError::LocalCluster(dir.to_owned()));
    }

    match entries.iter().find(|e| e.is_dir && DATA_SUBDIRS.contains(&e.name.as_str())) {
        Some(subdir) => {
            let reason = format!("it is missing, but the directory contains {}/", subdir.name);
            Err(IdentityError::Corrupt { file: dir.join(FILE), reason })
        }
        None => Ok(()),
    }
}

fn write(fs: &dyn Fs, dir: &Path, file: &NodeFile) -> Result<(), IdentityError> {
    let text = toml::to_string(file).expect("plain values always serialise to TOML");
    replace_file(fs, FILE, text.as_bytes()).map_err(|e| io_error(dir, FILE, e))
}

/// Checks, without modifying it, whether a node of this cluster can use an existing data directory. Returns
/// `true` if a running node has it locked.
///
/// # Errors
///
/// Fails if the directory belongs to another cluster, has another format or a corrupt `node.toml`, or cannot
/// be read.
pub fn check_data_dir(fs: &dyn Fs, dir: &Path, cluster_name: &str) -> Result<bool, IdentityError> {
    read(fs, dir, cluster_name)?;
    // Locking would create the file, and this check must not modify the directory.
    if !exists(fs, LOCK).map_err(|e| io_error(dir, LOCK, e))? {
        return Ok(false);
    }
    match fs.lock(LOCK) {
        Ok(_) => Ok(false),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(true),
        Err(error) => Err(io_error(dir, LOCK, error)),
    }
}

/// Builds the error for a data directory that cannot be opened or created.
pub fn data_dir_error(dir: &Path, error: io::Error) -> IdentityError {
    io_error(dir, "", error)
}

/// Converts an I/O error to an [`IdentityError`] that names the path and the remedy.
fn io_error(dir: &Path, name: &str, error: io::Error) -> IdentityError {
    let path = if name.is_empty() { dir.to_owned() } else { dir.join(name) };
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => IdentityError::Full(path),
        io::ErrorKind::ReadOnlyFilesystem | io::ErrorKind::PermissionDenied => {
            IdentityError::NotWritable(path)
        }
        _ => IdentityError::Io { path, source: error },
    }
}

/// Checks that the data directory is writable, so that the node fails clearly at startup rather than later in
/// the commit log.
///
/// # Errors
///
/// Fails if a test file cannot be written, fsynced or removed.
pub fn check_writable(fs: &dyn Fs, dir: &Path) -> Result<(), IdentityError> {
    const PROBE: &str = "probe.tmp";
    let attempt = || -> io::Result<()> {
        let file = fs.open(PROBE, OpenMode::Truncate)?;
        file.write_at(0, &[0; 4096])?;
        file.sync()?;
        fs.remove(PROBE)
    };
    attempt().map_err(|e| io_error(dir, PROBE, e))
}

#[cfg(test)]
mod tests;

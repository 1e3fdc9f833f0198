//! Named snapshots of the engine's tables.
//!
//! A snapshot is a directory `snapshots/<name>` with the catalog, the manifests, hard links to the SSTables,
//! and a checksummed index. It is only valid while it has its index, which is written last and removed first.
//! [`restore`] reverts a stopped node to a snapshot; [`visit`] reads the rows of a snapshot in any location.

mod files;
mod restore;

pub use crate::sstable::UnreadableSstRanges;
pub(crate) use files::visit_with;
pub use files::{SstFile, SstMerge, SstOutline, visit};
pub use restore::{HINTS, mark_restored, restore, restore_times};
pub(crate) use restore::{REPLACED, finish, resume};

use crate::document::{self, DocumentFormat};
use crate::error::EngineError;
use crate::fs::{Fs, if_found, remove_tree, replace_file};
use crate::manifest::join_path;
use dunlin_types::{Micros, TableId};
use serde::{Deserialize, Serialize};
use std::io;

/// Parent directory of all snapshots.
pub const DIR: &str = "snapshots";
/// Marker file that [`restore`] writes to the data directory before changing anything. A node that finds it
/// has been reverted to older data: it must take a new identity in version vectors (a new generation), as
/// after an unclean shutdown, and remove the file only once that generation is durable.
pub const RESTORED: &str = "restored";
/// Name prefix reserved for the automatic snapshots that a node takes before it drops a table or rows. They expire.
pub const AUTO_SNAPSHOT_PREFIX: &str = "dropped-";
/// Maximum length of a snapshot name in bytes.
pub const NAME_BYTES_MAX: usize = 160;

/// Name of the file in a snapshot directory that holds caller-supplied metadata. The engine does not
/// interpret it.
pub const METADATA: &str = "cluster.json";

/// Name of the file that marks an automatic snapshot as possibly taken from rolled-back data.
pub(crate) const STALE: &str = "stale";

/// Name of the index file in a snapshot directory. A snapshot without it is incomplete.
pub const INDEX: &str = "index";
const FORMAT: DocumentFormat = DocumentFormat { magic: *b"DSNP", version: 1 };

/// Description of a snapshot: its name, creation time and tables.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EngineSnapshot {
    /// Snapshot name: letters, digits, `-`, `_` and `.`, not starting with `.`.
    pub name: String,
    /// Creation time, according to the caller's clock.
    pub created: Micros,
    /// Tables in the snapshot, sorted by id.
    pub tables: Vec<SnapshotTable>,
}

/// A table in a snapshot.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SnapshotTable {
    /// Table id.
    pub table: TableId,
    /// Directory of the table, relative to the data directory.
    pub dir: String,
    /// Sequence number and size in bytes of each SSTable, sorted by sequence number. The files are hard
    /// links, so they use extra space only after the live table has compacted or dropped them.
    pub sstables: Vec<(u64, u64)>,
}

impl SnapshotTable {
    /// Returns the total size of the SSTables in bytes.
    pub fn bytes(&self) -> u64 {
        self.sstables.iter().map(|(_, bytes)| bytes).sum()
    }
}

impl EngineSnapshot {
    /// Returns whether this is the automatic snapshot of an empty table. It only records that no rows are missing.
    pub fn is_placeholder(&self) -> bool {
        self.name.starts_with(AUTO_SNAPSHOT_PREFIX)
            && self.tables.iter().all(|table| table.sstables.is_empty())
    }
}

/// Marks all automatic snapshots as stale. A node does so when it learns that its data directory is an older copy,
/// because it may have dropped tables before it knew.
///
/// # Errors
///
/// Fails if the snapshots cannot be listed, or a file cannot be written.
pub fn mark_stale(fs: &dyn Fs) -> io::Result<()> {
    let entries = if_found(fs.list(DIR))?.unwrap_or_default();
    let mut automatic = entries.iter().filter(|e| e.is_dir && e.name.starts_with(AUTO_SNAPSHOT_PREFIX));
    automatic.try_for_each(|entry| replace_file(fs, &join_path(&snapshot_dir(&entry.name), STALE), b""))
}

/// Returns the directory of the snapshot `name`.
pub(crate) fn snapshot_dir(name: &str) -> String {
    format!("{DIR}/{name}")
}

/// Rejects snapshot names that are not portable path components.
pub(crate) fn check_name(name: &str) -> Result<(), EngineError> {
    let fits = |c: u8| c.is_ascii_alphanumeric() || b"-_.".contains(&c);
    if name.is_empty() || name.len() > NAME_BYTES_MAX || name.starts_with('.') || !name.bytes().all(fits) {
        return Err(EngineError::Rejected(format!(
            "invalid snapshot name {name:?}: use 1 to {NAME_BYTES_MAX} letters, digits, '-', '_' or '.', \
             not starting with '.'"
        )));
    }
    Ok(())
}

/// Writes a snapshot's index, which makes the snapshot valid.
pub(crate) fn write_index(fs: &dyn Fs, snapshot: &EngineSnapshot) -> Result<(), EngineError> {
    let path = format!("{}/{INDEX}", snapshot_dir(&snapshot.name));
    document::write(fs, &path, &FORMAT.encode(&(snapshot.created, &snapshot.tables)))
}

/// Reads a snapshot's index. Returns `None` if the snapshot does not exist.
pub(crate) fn read_index(fs: &dyn Fs, name: &str) -> Result<Option<EngineSnapshot>, EngineError> {
    read(fs, &snapshot_dir(name))
}

/// Reads the index of the snapshot in any directory, such as a copy outside the data directory. Returns
/// `None` if the directory is not a complete snapshot.
///
/// # Errors
///
/// Fails if the index is unreadable, corrupt or of an unsupported version.
pub fn read(fs: &dyn Fs, directory: &str) -> Result<Option<EngineSnapshot>, EngineError> {
    let name = directory.rsplit('/').next().unwrap_or_default();
    let index = FORMAT.load(fs, &join_path(directory, INDEX), "snapshot index")?;
    Ok(index.map(|(created, tables)| EngineSnapshot { name: name.to_owned(), created, tables }))
}

/// Lists the snapshot directories by name, each with whether it is complete (has an index).
pub(crate) fn list_dirs(fs: &dyn Fs) -> Result<Vec<(String, bool)>, EngineError> {
    let with_status = |name: String| {
        let is_complete =
            fs.list(&snapshot_dir(&name)).map_err(listing_failed)?.iter().any(|e| e.name == INDEX);
        Ok((name, is_complete))
    };
    names(fs)?.into_iter().map(with_status).collect()
}

/// Returns the names of all snapshot directories, complete or not.
pub(crate) fn names(fs: &dyn Fs) -> Result<Vec<String>, EngineError> {
    let entries = if_found(fs.list(DIR)).map_err(listing_failed)?.unwrap_or_default();
    Ok(entries.into_iter().filter(|e| e.is_dir).map(|e| e.name).collect())
}

fn listing_failed(error: io::Error) -> EngineError {
    EngineError::io("list the snapshots", &error)
}

/// Removes a complete or incomplete snapshot.
pub(crate) fn clear(fs: &dyn Fs, name: &str) -> Result<(), EngineError> {
    let directory = snapshot_dir(name);
    let attempt = || {
        // Remove the index first, durably, so that a crash cannot leave a valid snapshot with missing files.
        if if_found(fs.remove(&format!("{directory}/{INDEX}")))?.is_some() {
            fs.sync_dir(&directory)?;
        }
        remove_tree(fs, &directory)?;
        fs.sync_dir(DIR)
    };
    attempt().map_err(|e| EngineError::io(format!("remove {directory}"), &e))
}

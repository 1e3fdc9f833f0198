//! The catalog, which lists the tables, and the per-table manifests, which list the live SSTables.
//!
//! Both are replaced atomically and durably. A file that no manifest lists is the output of an unfinished
//! flush, compaction or ingestion, or the input of a finished compaction, and is deleted when the engine opens.

use crate::LogPosition;
use crate::compaction::LEVEL_MAX;
use crate::document::DocumentFormat;
use crate::error::EngineError;
use crate::file_digests;
use crate::fs::{DirEntry, Fs, LockGuard, if_found, install_temporary, write_temporary};
use crate::options::TableOptions;
use dunlin_types::TableId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;

/// Parent directory of all table directories.
pub(crate) const TABLES: &str = "tables";
/// File that is locked while an engine is open.
pub(crate) const LOCK: &str = "engine.lock";
/// Path of the catalog, the file that lists the tables.
pub(crate) const CATALOG: &str = "catalog";
const CATALOG_FORMAT: DocumentFormat = DocumentFormat { magic: *b"DCAT", version: 1 };
const MANIFEST_FORMAT: DocumentFormat = DocumentFormat { magic: *b"DMAN", version: 2 };

/// Content of the catalog file: the entry of every table, by id.
pub(crate) type Catalog = BTreeMap<TableId, TableCatalogEntry>;

/// Catalog entry of one table.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct TableCatalogEntry {
    pub(crate) options: TableOptions,
    /// Whether the table has a directory and manifest, so that their absence is corruption. A table that was
    /// never flushed may have neither, which lets table creation be a single catalog write.
    pub(crate) has_files: bool,
}

/// Persistent list of a table's live SSTables.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Manifest {
    /// Next unused SSTable sequence number.
    pub(crate) next_sequence: u64,
    /// Log position up to which the table's records are in SSTables or were purged. They must not be
    /// replayed.
    pub(crate) flushed: LogPosition,
    /// Sequence number and level of each SSTable, sorted by sequence number.
    pub(crate) sstables: Vec<(u64, u8)>,
    /// Footer checksum of each SSTable whose footer was readable, by sequence number. These numbers repeat after a
    /// restore, so the name of a file does not identify it.
    pub(crate) fingerprints: BTreeMap<u64, u64>,
    /// Sorted run of each SSTable, by sequence number, unless the two numbers are equal.
    pub(crate) runs: BTreeMap<u64, u64>,
    pub(crate) removals: Removals,
    /// Result of [`crate::Engine::ingest_note`].
    pub(crate) note: Vec<u8>,
}

impl Manifest {
    pub(crate) fn lists(&self, sequence: u64) -> bool {
        self.sstables.iter().any(|(listed, _)| *listed == sequence)
    }

    /// Returns the name of the first field whose decoded value is impossible.
    fn invalid_field(&self) -> Option<&'static str> {
        let Manifest { next_sequence, sstables, removals, .. } = self;
        // A listed SSTable at or above `next_sequence` would share its file name with a future one.
        let sequences = sstables.iter().map(|(sequence, _)| sequence).chain([next_sequence]);
        if !sequences.is_sorted_by(|a, b| a < b) {
            Some("SSTable sequence")
        } else if sstables.iter().any(|(_, level)| *level > LEVEL_MAX) {
            Some("SSTable level")
        } else {
            (removals.purged > LogPosition::STORED_MAX).then_some("purged position")
        }
    }
}

/// Summary of the records that have left a table, by which a reader of its changes detects a gap.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Removals {
    /// Highest log position at which a purged record had changed.
    pub(crate) purged: LogPosition,
    /// Number that changes whenever records are lost.
    pub(crate) losses: u64,
}

impl Removals {
    pub(crate) fn followed_by(self, later: Removals) -> Removals {
        Removals { purged: self.purged.max(later.purged), losses: self.losses.wrapping_add(later.losses) }
    }
}

/// Locks the data directory against engines and offline tools.
pub(crate) fn lock(fs: &dyn Fs) -> Result<Box<dyn LockGuard>, EngineError> {
    fs.lock(LOCK).map_err(|e| match e.kind() {
        io::ErrorKind::WouldBlock => {
            EngineError::Locked(format!("{LOCK} is locked by another process or engine"))
        }
        _ => EngineError::io(format!("lock {LOCK}"), &e),
    })
}

pub(crate) fn encode_catalog(catalog: &Catalog) -> Vec<u8> {
    CATALOG_FORMAT.encode(catalog)
}

/// Replaces the catalog of the data directory. After an error, either the old or the new catalog is in effect.
pub(crate) fn write_live_catalog(fs: &dyn Fs, catalog: &Catalog) -> Result<(), EngineError> {
    write_live(fs, CATALOG, &encode_catalog(catalog))
}

fn write_live(fs: &dyn Fs, path: &str, bytes: &[u8]) -> Result<(), EngineError> {
    file_digests::replace(fs, path, bytes).map_err(|e| EngineError::io(format!("write {path}"), &e))
}

/// Returns whether the live catalog or manifest at `path` is the one that was last written.
pub(crate) fn is_current(fs: &dyn Fs, path: &str) -> Result<bool, EngineError> {
    file_digests::check(fs, path).map_err(|e| EngineError::io(format!("check {path}"), &e))
}

/// Replaces the catalog `old` with `new`. On failure `old` stays in effect, unless the rollback also failed
/// (the second error), in which case either may be on disk.
pub(crate) fn change_catalog(
    fs: &dyn Fs,
    old: &Catalog,
    new: &Catalog,
) -> Result<(), (EngineError, Option<EngineError>)> {
    let failed = |e: io::Error| EngineError::io(format!("write {CATALOG}"), &e);
    let bytes = encode_catalog(new);
    // A failure before the rename leaves the old catalog untouched, so it needs no rollback.
    write_temporary(fs, CATALOG, &bytes).map_err(|e| (failed(e), None))?;
    let mut may_be_renamed = false;
    let changed = file_digests::change(fs, CATALOG, Some(&bytes), || {
        may_be_renamed = true;
        install_temporary(fs, CATALOG)
    });
    // The rename may have taken effect despite an error, so roll back by rewriting the old catalog.
    changed.map_err(|e| (failed(e), if may_be_renamed { write_live_catalog(fs, old).err() } else { None }))
}

/// Joins `path` to the directory `root`, which may be empty.
pub(crate) fn join_path(root: &str, path: &str) -> String {
    if root.is_empty() { path.to_owned() } else { format!("{root}/{path}") }
}

/// Reads the catalog in the directory `root`. Returns `None` if there is none.
pub(crate) fn read_catalog(fs: &dyn Fs, root: &str) -> Result<Option<Catalog>, EngineError> {
    CATALOG_FORMAT.load(fs, &join_path(root, CATALOG), "catalog")
}

/// Returns the path of a table's manifest.
pub(crate) fn manifest_path(dir: &str, table: TableId) -> String {
    format!("{dir}/{table}.manifest")
}

/// Returns the path of an SSTable.
pub(crate) fn sstable_path(dir: &str, table: TableId, sequence: u64) -> String {
    format!("{dir}/{table}-{sequence:016x}.sst")
}

/// Returns the path of the file with a table's checkpoints.
pub(crate) fn checkpoint_path(dir: &str, table: TableId) -> String {
    format!("{dir}/{table}.trees")
}

/// Returns the table id in the name of an SSTable, manifest or checkpoint file, or `None` for an unrelated file.
pub(crate) fn table_of(name: &str) -> Option<TableId> {
    let (stem, extension) = name.split_once('.')?;
    let stem = match extension {
        "sst" => stem.split_once('-')?.0,
        "manifest" | "manifest.tmp" | "trees" | "trees.tmp" => stem,
        _ => return None,
    };
    if stem.len() == 16 { u64::from_str_radix(stem, 16).ok().map(TableId) } else { None }
}

/// Lists a directory; a missing one is empty.
pub(crate) fn list(fs: &dyn Fs, dir: &str) -> Result<Vec<DirEntry>, EngineError> {
    let entries = if_found(fs.list(dir)).map_err(|e| EngineError::io(format!("list {dir}"), &e))?;
    Ok(entries.unwrap_or_default())
}

/// Returns the directory and the entry of everything in the tables' directories, `tables/<keyspace>/<table>`.
pub(crate) fn table_files(fs: &dyn Fs) -> Result<Vec<(String, DirEntry)>, EngineError> {
    let mut files = Vec::new();
    for keyspace in list(fs, TABLES)?.into_iter().filter(|entry| entry.is_dir) {
        let keyspace = format!("{TABLES}/{}", keyspace.name);
        for dir in list(fs, &keyspace)?.into_iter().filter(|entry| entry.is_dir) {
            let dir = format!("{keyspace}/{}", dir.name);
            files.extend(list(fs, &dir)?.into_iter().map(|entry| (dir.clone(), entry)));
        }
    }
    Ok(files)
}

/// Replaces a live table's manifest. After an error, either the old or the new manifest is in effect.
pub(crate) fn write_live_manifest(
    fs: &dyn Fs,
    dir: &str,
    table: TableId,
    manifest: &Manifest,
) -> Result<(), EngineError> {
    write_live(fs, &manifest_path(dir, table), &encode_manifest(table, manifest))
}

pub(crate) fn encode_manifest(table: TableId, manifest: &Manifest) -> Vec<u8> {
    MANIFEST_FORMAT.encode(&(table, manifest))
}

/// Reads the manifest of a table that the catalog lists as having files. A missing manifest is corruption.
pub(crate) fn read_manifest(fs: &dyn Fs, dir: &str, table: TableId) -> Result<Manifest, EngineError> {
    let path = manifest_path(dir, table);
    let corrupt = |what: &str| EngineError::corrupt(&path, 0, what);
    let (owner, manifest): (TableId, Manifest) =
        MANIFEST_FORMAT.load(fs, &path, "manifest")?.ok_or_else(|| corrupt("manifest is missing"))?;
    let invalid = if owner == table { manifest.invalid_field() } else { Some("table id") };
    invalid.map_or(Ok(manifest), |field| Err(corrupt(field)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fs::{MemFs, create_dirs, replace_file};

    #[test]
    fn manifest_with_a_valid_checksum_is_still_validated() {
        let read = |owner: u64, sstables: &[(u64, u8)], purged: u64| {
            let (fs, table) = (MemFs::new(), TableId(1));
            let removals = Removals { purged: LogPosition(purged), losses: 2 };
            let manifest =
                Manifest { next_sequence: 5, sstables: sstables.to_vec(), removals, ..Manifest::default() };
            create_dirs(&fs, "t").unwrap();
            replace_file(&fs, &manifest_path("t", table), &encode_manifest(TableId(owner), &manifest))
                .unwrap();
            read_manifest(&fs, "t", table).map(|found| assert_eq!(found, manifest))
        };
        let corrupt = |what: &str| Err(EngineError::corrupt(manifest_path("t", TableId(1)), 0, what));
        assert_eq!(read(1, &[(1, 0), (4, LEVEL_MAX)], 1 << 62), Ok(()));
        assert_eq!(read(2, &[], 0), corrupt("table id"));
        for sequences in [[2, 1], [1, 1], [1, 5]] {
            assert_eq!(read(1, &sequences.map(|sequence| (sequence, 0)), 0), corrupt("SSTable sequence"));
        }
        assert_eq!(read(1, &[(1, LEVEL_MAX + 1)], 0), corrupt("SSTable level"));
        assert_eq!(read(1, &[], (1 << 62) + 1), corrupt("purged position"));
    }
}

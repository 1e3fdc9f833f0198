//! The catalog, which lists the tables, and the per-table manifests, which list the live SSTables.
//!
//! Both are replaced atomically and durably. A file that no manifest lists is the output of an unfinished
//! flush, compaction or ingestion, or the input of a finished compaction, and is deleted when the engine opens.

use crate::LogPosition;
use crate::compaction::LEVEL_MAX;
use crate::document::{DocumentFormat, read_text};
use crate::error::EngineError;
use crate::file_digests;
use crate::fs::{DirEntry, Fs, LockGuard, if_found, install_temporary, write_temporary};
use crate::options::TableOptions;
use dunlin_types::TableId;
use dunlin_types::codec::{put_bytes, put_varint};
use dunlin_types::schema::{Compaction, Compression, TimeWindow};
use std::collections::BTreeMap;
use std::io;

/// Parent directory of all table directories.
pub(crate) const TABLES: &str = "tables";
/// File that is locked while an engine is open.
pub(crate) const LOCK: &str = "engine.lock";
/// Path of the catalog, the file that lists the tables.
pub(crate) const CATALOG: &str = "catalog";
const CATALOG_FORMAT: DocumentFormat = DocumentFormat { magic: *b"DCAT", version: 1 };
const MANIFEST_FORMAT: DocumentFormat = DocumentFormat { magic: *b"DMAN", version: 1 };

/// Content of the catalog file: the entry of every table, by id.
pub(crate) type Catalog = BTreeMap<TableId, TableCatalogEntry>;

/// Catalog entry of one table.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct TableCatalogEntry {
    pub(crate) options: TableOptions,
    /// Whether the table has a directory and manifest, so that their absence is corruption. A table that was
    /// never flushed may have neither, which lets table creation be a single catalog write.
    pub(crate) has_files: bool,
}

/// Persistent list of a table's live SSTables.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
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
    pub(crate) removals: Removals,
    /// Result of [`crate::Engine::ingest_note`].
    pub(crate) note: Vec<u8>,
}

impl Manifest {
    pub(crate) fn lists(&self, sequence: u64) -> bool {
        self.sstables.iter().any(|(listed, _)| *listed == sequence)
    }
}

/// Summary of the records that have left a table, by which a reader of its changes detects a gap.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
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
    let mut body = Vec::new();
    put_varint(&mut body, catalog.len() as u64);
    for (table, TableCatalogEntry { options, has_files }) in catalog {
        body.extend_from_slice(&table.0.to_le_bytes());
        body.push(match options.compression {
            Compression::None => 0,
            Compression::Lz4 => 1,
            Compression::Zstd => 2,
        });
        body.push(match options.compaction {
            Compaction::Leveled => 0,
            Compaction::Tiered => 1,
            Compaction::TimeWindow(_) => 2,
        });
        if let Some(window) = options.compaction.window() {
            put_varint(&mut body, window.seconds);
            put_varint(&mut body, window.ticks_per_second);
        }
        body.push(u8::from(*has_files));
        put_bytes(&mut body, options.dir.as_bytes());
        put_bytes(&mut body, options.definition.as_bytes());
        put_varint(&mut body, options.dropped_columns.len() as u64);
        body.extend(options.dropped_columns.iter().flat_map(|id| id.to_le_bytes()));
    }
    CATALOG_FORMAT.encode(&body)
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
    CATALOG_FORMAT.load(fs, &join_path(root, CATALOG), |mut reader| {
        let mut catalog = Catalog::new();
        // Minimum entry size: an 8-byte id and six one-byte fields.
        for _ in 0..reader.count(14, "tables")? {
            let table = TableId(u64::from_le_bytes(reader.array("table id")?));
            let bad = reader.error("compression");
            let compression = match reader.u8("compression")? {
                0 => Compression::None,
                1 => Compression::Lz4,
                2 => Compression::Zstd,
                _ => return Err(bad),
            };
            let bad = reader.error("compaction");
            let compaction = match reader.u8("compaction")? {
                0 => Compaction::Leveled,
                1 => Compaction::Tiered,
                2 => Compaction::TimeWindow(TimeWindow {
                    seconds: reader.varint("window length")?,
                    ticks_per_second: reader.varint("timestamp resolution")?,
                }),
                _ => return Err(bad),
            };
            let has_files = reader.u8("has-files flag")? != 0;
            let dir = read_text(&mut reader, "directory")?;
            let definition = read_text(&mut reader, "definition")?;
            let mut dropped_columns = Vec::new();
            for _ in 0..reader.count(2, "dropped columns")? {
                dropped_columns.push(u16::from_le_bytes(reader.array("dropped column")?));
            }
            let options = TableOptions { dir, compression, compaction, definition, dropped_columns };
            catalog.insert(table, TableCatalogEntry { options, has_files });
        }
        reader.finish("end of catalog")?;
        Ok(catalog)
    })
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
    let mut body = table.0.to_le_bytes().to_vec();
    put_varint(&mut body, manifest.next_sequence);
    put_varint(&mut body, manifest.flushed.0);
    put_varint(&mut body, manifest.sstables.len() as u64);
    for &(sequence, level) in &manifest.sstables {
        put_varint(&mut body, sequence);
        body.push(level);
        body.extend_from_slice(&manifest.fingerprints.get(&sequence).unwrap_or(&0).to_le_bytes());
    }
    put_varint(&mut body, manifest.removals.purged.0);
    put_varint(&mut body, manifest.removals.losses);
    if !manifest.note.is_empty() {
        put_bytes(&mut body, &manifest.note);
    }
    MANIFEST_FORMAT.encode(&body)
}

/// Reads the manifest of a table that the catalog lists as having files. A missing manifest is corruption.
pub(crate) fn read_manifest(fs: &dyn Fs, dir: &str, table: TableId) -> Result<Manifest, EngineError> {
    let path = manifest_path(dir, table);
    let manifest = MANIFEST_FORMAT.load(fs, &path, |mut reader| {
        let bad = reader.error("table id");
        if reader.array("table id")? != table.0.to_le_bytes() {
            return Err(bad);
        }
        let next_sequence = reader.varint("next sequence")?;
        let flushed = LogPosition(reader.varint("flushed position")?);
        let mut sstables: Vec<(u64, u8)> = Vec::new();
        let mut fingerprints = BTreeMap::new();
        for _ in 0..reader.count(10, "SSTables")? {
            let bad = reader.error("SSTable sequence");
            let sequence = reader.varint("SSTable sequence")?;
            // A listed SSTable at or above `next_sequence` would share its file name with a future one.
            if sequence >= next_sequence || sstables.last().is_some_and(|&(last, _)| last >= sequence) {
                return Err(bad);
            }
            let bad = reader.error("SSTable level");
            let level = reader.u8("SSTable level")?;
            if level > LEVEL_MAX {
                return Err(bad);
            }
            sstables.push((sequence, level));
            let fingerprint = u64::from_le_bytes(reader.array("SSTable fingerprint")?);
            fingerprints.extend((fingerprint != 0).then_some((sequence, fingerprint)));
        }
        let bad = reader.error("purged position");
        let purged = LogPosition(reader.varint("purged position")?);
        if purged > LogPosition::STORED_MAX {
            return Err(bad);
        }
        let removals = Removals { purged, losses: reader.varint("losses")? };
        let note = if reader.remaining() > 0 { reader.slice("note")?.to_vec() } else { Vec::new() };
        reader.finish("end of manifest")?;
        Ok(Manifest { next_sequence, flushed, sstables, fingerprints, removals, note })
    })?;
    manifest.ok_or_else(|| EngineError::corrupt(&path, 0, "manifest is missing"))
}

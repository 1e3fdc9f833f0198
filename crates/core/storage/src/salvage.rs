//! Offline recovery of a data directory with missing or corrupt files.
//!
//! The engine does not open such a directory automatically: a missing file may be on a volume that is not
//! mounted yet, and continuing without it would discard data. [`scrub_directory`] makes the directory
//! consistent again using the remaining files. It deletes no SSTable, and quarantines unusable files in
//! `quarantine/`.

use crate::commit_log::recovery::LogFiles;
use crate::commit_log::scrub::{LogScrub, scrub_log};
use crate::commit_log::segment;
use crate::compaction::LEVEL_MAX;
use crate::document;
use crate::error::EngineError;
use crate::file_digests;
use crate::fs::{Fs, create_dirs, if_found, replace_file};
use crate::manifest::{self, CATALOG, Catalog, Manifest, TABLES, TableCatalogEntry, list};
use crate::options::{EngineOptions, TableOptions};
use crate::quarantine::quarantine;
use crate::snapshot::{self, RESTORED};
use crate::sstable::{SsTable, SstShared};
use dunlin_types::{TableId, Token};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

/// A file that was missing or corrupt, outside the commit log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FileLoss {
    /// Path of the file, relative to the data directory.
    pub file: String,
    /// Description of the problem and of the action taken.
    pub what: &'static str,
    /// Path of the quarantined file; `None` if it was missing.
    pub quarantined: Option<String>,
}

/// Result of [`scrub_directory`].
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct DirectoryScrub {
    /// Missing or corrupt catalog, manifest and SSTable files.
    pub files: Vec<FileLoss>,
    /// Result of the commit log scrub.
    pub log: LogScrub,
}

impl DirectoryScrub {
    /// Returns whether synced writes may be lost.
    pub fn lost_data(&self) -> bool {
        !self.files.is_empty() || self.log.synced_lost
    }
}

/// Repairs a data directory that no engine has open, keeping every file and log record that can still be used.
///
/// If data may be lost, [`RESTORED`] is left in the directory, so that the node refetches its data from other
/// replicas before it serves reads. A missing or corrupt catalog is left absent for [`rebuild_catalog`].
/// Corruption inside an SSTable does not prevent a start and is left to [`crate::Engine::scrub`].
///
/// # Errors
///
/// Fails if the directory is in use, a file has another format version, or I/O fails. After an error or a crash, call
/// it again.
pub fn scrub_directory(fs: &dyn Fs, options: &EngineOptions) -> Result<DirectoryScrub, EngineError> {
    let _lock = manifest::lock(fs)?;
    let was_marked = list(fs, "")?.iter().any(|entry| entry.name == RESTORED);
    // The marker comes first: after a crash halfway, the directory must not look complete.
    if !was_marked {
        replace_file(fs, RESTORED, b"scrub").map_err(failed("write", RESTORED))?;
    }

    for dir in [segment::DIR, TABLES] {
        create_dirs(fs, dir).map_err(failed("create", dir))?;
    }
    snapshot::resume(fs)?;

    let mut files = Vec::new();
    let catalog = match manifest::read_catalog(fs, "") {
        Ok(Some(catalog)) if is_usable(fs, CATALOG)? => catalog,
        Ok(_) | Err(EngineError::Corrupt { .. }) => {
            let what = "the catalog is missing or corrupt, or is an older copy; the node rebuilds it from its schema";
            files.push(discard(fs, CATALOG, what)?);
            discover(fs)?
        }
        Err(error) => return Err(error),
    };

    let mut flushed = BTreeMap::new();
    for (&table, TableCatalogEntry { options, has_files }) in &catalog {
        // After a crash during a table's first flush, its manifest exists before the catalog says so.
        if *has_files || document::read(fs, &manifest::manifest_path(&options.dir, table))?.is_some() {
            flushed.insert(table, repair_table(fs, table, &options.dir, &mut files)?.flushed.0);
        }
    }

    let scrub = DirectoryScrub { files, log: scrub_log(fs, options, flushed)? };
    if !scrub.lost_data() && !was_marked {
        fs.remove(RESTORED).and_then(|()| fs.sync_dir("")).map_err(failed("remove", RESTORED))?;
    }
    Ok(scrub)
}

/// Writes the catalog if there is none, from the given tables and those that have files in the directory. Tables that
/// were never flushed are known only to the caller; log records of a table in neither set are discarded.
///
/// # Errors
///
/// Fails if the directory is in use or I/O fails.
pub fn rebuild_catalog(
    fs: &dyn Fs,
    tables: impl IntoIterator<Item = (TableId, TableOptions)>,
) -> Result<(), EngineError> {
    let _lock = manifest::lock(fs)?;
    // An interrupted restore installs its own catalog, but only once: it can be lost before the first startup.
    snapshot::resume(fs)?;
    if document::read(fs, CATALOG)?.is_some() {
        return Ok(());
    }
    let mut catalog = discover(fs)?;
    for (table, options) in tables {
        catalog.entry(table).or_insert(TableCatalogEntry { options, has_files: false });
    }
    // A directory that never had a catalog has no commit log either, and must stay without one.
    if !catalog.is_empty() {
        manifest::write_live_catalog(fs, &catalog)?;
    }
    Ok(())
}

/// Returns whether a readable catalog or manifest is the one that was last written. If the commit log was lost, and
/// its digests with it, the file is accepted.
fn is_usable(fs: &dyn Fs, path: &str) -> Result<bool, EngineError> {
    if LogFiles::list(fs)?.segments.is_empty() {
        file_digests::accept(fs, path).map_err(failed("record the digest of", path))?;
    }
    manifest::is_current(fs, path)
}

/// Builds a catalog of the tables that have files in the data directory. Their options are placeholders until
/// the server creates the tables again.
fn discover(fs: &dyn Fs) -> Result<Catalog, EngineError> {
    let mut catalog = Catalog::new();
    for (dir, file) in manifest::table_files(fs)? {
        let Some(table) = manifest::table_of(&file.name) else { continue };
        let options = TableOptions { dir, ..TableOptions::default() };
        catalog.insert(table, TableCatalogEntry { options, has_files: true });
    }
    Ok(catalog)
}

/// Repairs a table's manifest so that it lists only existing SSTables, and returns it.
fn repair_table(
    fs: &dyn Fs,
    table: TableId,
    dir: &str,
    losses: &mut Vec<FileLoss>,
) -> Result<Manifest, EngineError> {
    let files = list(fs, dir)?;
    let mut present: Vec<u64> = files.iter().filter_map(|file| sequence_of(table, &file.name)).collect();
    present.sort_unstable();

    let known = losses.len();
    let mut manifest = match manifest::read_manifest(fs, dir, table) {
        Ok(mut manifest) if is_usable(fs, &manifest::manifest_path(dir, table))? => {
            let (kept, missing) =
                manifest.sstables.iter().partition(|(sequence, _)| present.binary_search(sequence).is_ok());
            manifest.sstables = kept;
            let loss = |(sequence, _): (u64, u8)| FileLoss {
                file: manifest::sstable_path(dir, table, sequence),
                what: "the SSTable is missing; it was removed from the manifest",
                quarantined: None,
            };
            losses.extend(missing.into_iter().map(loss));
            manifest
        }
        Ok(Manifest { flushed, .. }) => {
            let file = manifest::manifest_path(dir, table);
            let quarantined = Some(quarantine(fs, &file).map_err(failed("quarantine", &file))?);
            let what =
                "the manifest or the commit log is an older copy; the manifest was rebuilt from the SSTables";
            losses.push(FileLoss { file, what, quarantined });
            // An older commit log may have records that were flushed and have since been deleted and purged.
            Manifest { flushed, ..rebuild_manifest(fs, table, dir, &present, losses)? }
        }
        Err(EngineError::Corrupt { .. }) => {
            let what = "the manifest is missing or corrupt; it was rebuilt from the SSTables";
            losses.push(discard(fs, &manifest::manifest_path(dir, table), what)?);
            create_dirs(fs, dir).map_err(failed("create", dir))?;
            rebuild_manifest(fs, table, dir, &present, losses)?
        }
        Err(error) => return Err(error),
    };

    if losses.len() > known {
        // The note may describe records that are lost.
        manifest.note.clear();
        manifest::write_live_manifest(fs, dir, table, &manifest)?;
    }
    Ok(manifest)
}

/// Builds a manifest of all complete SSTables. Records merge, so it does no harm if both the inputs and the output of
/// an interrupted compaction are among them, or if the whole commit log is replayed over them.
fn rebuild_manifest(
    fs: &dyn Fs,
    table: TableId,
    dir: &str,
    present: &[u64],
    losses: &mut Vec<FileLoss>,
) -> Result<Manifest, EngineError> {
    let shared = Arc::new(SstShared::new(1 << 20, 4096));
    let mut ranges = Vec::new();
    for &sequence in present {
        let path = manifest::sstable_path(dir, table, sequence);
        let sstable = SsTable::open(fs, &path, table, sequence, &shared)?;
        if sstable.has_known_range() {
            ranges.push((sstable.statistics.last, sstable.statistics.first, sequence))
        } else {
            losses.push(discard(fs, &path, "the SSTable is unfinished or truncated; it was discarded")?)
        }
    }

    // Put each SSTable in the deepest level where it overlaps no other: too many in level 0 would stall
    // writes.
    ranges.sort_unstable();
    let mut ends: [Option<Token>; LEVEL_MAX as usize + 1] = Default::default();
    let mut sstables = Vec::new();
    for (last, first, sequence) in ranges {
        let level = (1..=LEVEL_MAX).rev().find(|level| ends[usize::from(*level)] < Some(first)).unwrap_or(0);
        ends[usize::from(level)] = Some(last);
        sstables.push((sequence, level));
    }

    sstables.sort_unstable();
    let next_sequence = present.last().map_or(1, |last| last.saturating_add(1));
    Ok(Manifest { next_sequence, sstables, ..Manifest::default() })
}

fn sequence_of(table: TableId, name: &str) -> Option<u64> {
    let (_, sequence) = name.strip_suffix(".sst")?.split_once('-')?;
    u64::from_str_radix(sequence, 16).ok().filter(|_| manifest::table_of(name) == Some(table))
}

/// Moves a file to `quarantine/`, if it exists.
fn discard(fs: &dyn Fs, file: &str, what: &'static str) -> Result<FileLoss, EngineError> {
    let attempt = || {
        let target = quarantine(fs, file)?;
        fs.remove(file)?;
        fs.sync_dir(crate::fs::parent(file)).map(|()| target)
    };
    let quarantined = if_found(attempt()).map_err(failed("quarantine", file))?;
    Ok(FileLoss { file: file.to_owned(), what, quarantined })
}

fn failed(operation: &str, path: &str) -> impl FnOnce(io::Error) -> EngineError + use<> {
    let what = format!("{operation} {path}");
    move |error| EngineError::io(what, &error)
}

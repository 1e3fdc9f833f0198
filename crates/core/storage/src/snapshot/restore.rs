//! Offline restore of a snapshot into the data directory of a stopped node.
//!
//! A plan file is written before anything is changed, so that the next restore call or engine startup can
//! finish an interrupted restore. First all live files are hard-linked into `replaced/`, then the snapshot is
//! installed. The next engine startup begins an empty commit log and removes the plan and the replaced files.

use super::{DIR, EngineSnapshot, RESTORED, check_name, read_index, snapshot_dir};
use crate::LogPosition;
use crate::commit_log::segment;
use crate::document::{self, DocumentFormat};
use crate::error::EngineError;
use crate::file_digests;
use crate::fs::{Fs, create_dirs, if_found, parent, read_file, remove_tree, replace_file};
use crate::manifest::{self, CATALOG, LOCK, Manifest, TABLES, join_path};
use dunlin_types::Micros;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::io;

/// Name of the file that records the snapshot and phase of a restore in progress, so that an interrupted
/// restore can be finished.
const PLAN: &str = "restoring";
/// Directory that holds the pre-restore files until the engine has opened successfully.
pub(crate) const REPLACED: &str = "replaced";
/// Directory of the hints and the batch log. Their writes are newer than the snapshot and would undo the restore.
pub const HINTS: &str = "hints";
const PLAN_FORMAT: DocumentFormat = DocumentFormat { magic: *b"DRST", version: 1 };

/// Phase of a snapshot restore.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
enum SnapshotRestorePhase {
    /// The live files are being hard-linked into `replaced/`.
    SaveCurrent,
    /// The snapshot's files are being installed.
    Install,
    /// The snapshot is installed, and the engine has yet to start a new commit log.
    Installed,
}

/// Snapshot and phase of a restore in progress, as stored in the `restoring` file.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct SnapshotRestorePlan {
    phase: SnapshotRestorePhase,
    name: String,
}

/// Restores a snapshot into a data directory that no engine has open, and empties the commit log and
/// [`HINTS`]. Tables created after the snapshot are removed, and tables dropped after it reappear. The
/// [`RESTORED`] marker informs the node, also of the snapshot's time and of `now` ([`restore_times`]).
///
/// All snapshot files are verified first. A crash at any point leaves the old or the new content: an
/// interrupted restore is finished by the next [`crate::Engine::open`] or by calling this again.
///
/// # Errors
///
/// Fails if the directory is in use, the snapshot is missing or corrupt, the restore of another snapshot is
/// unfinished, or I/O fails.
pub fn restore(fs: &dyn Fs, name: &str, now: Micros) -> Result<EngineSnapshot, EngineError> {
    check_name(name)?;
    let _lock = fs.lock(LOCK).map_err(|e| match e.kind() {
        io::ErrorKind::WouldBlock => EngineError::Locked(format!("{LOCK} is locked: stop the node first")),
        _ => EngineError::io(format!("lock {LOCK}"), &e),
    })?;

    if let Some(plan) = SnapshotRestorePlan::read(fs)?
        && plan.name != name
        && plan.phase != SnapshotRestorePhase::Installed
    {
        let pending = plan.name;
        return Err(EngineError::Rejected(format!(
            "the restore of snapshot {pending} was interrupted: run it again to completion first"
        )));
    }

    let snapshot = read_index(fs, name)?
        .ok_or_else(|| EngineError::Rejected(format!("there is no snapshot {name} in {DIR}/")))?;
    check(fs, &snapshot)?;

    // The marker precedes the plan, so that a node never starts on restored data without noticing.
    let mark = mark_restored(fs, Some(snapshot.created), now);
    mark.map_err(|e| EngineError::io(format!("write {RESTORED}"), &e))?;
    SnapshotRestorePlan { phase: SnapshotRestorePhase::SaveCurrent, name: name.to_owned() }.write(fs)?;
    resume(fs)?;
    Ok(snapshot)
}

/// Durably writes the [`RESTORED`] marker, with the time at which a restored snapshot was `taken`. The node discards
/// the hints and logged batches from before `now`.
///
/// # Errors
///
/// Fails if the marker cannot be written.
pub fn mark_restored(fs: &dyn Fs, taken: Option<Micros>, now: Micros) -> io::Result<()> {
    let taken = taken.map_or_else(|| "-".to_owned(), |at| at.0.to_string());
    replace_file(fs, RESTORED, format!("{taken} {}", now.0).as_bytes())
}

/// Returns the two times of [`mark_restored`], as far as the [`RESTORED`] marker has them.
///
/// # Errors
///
/// Fails if the marker exists but cannot be read.
pub fn restore_times(fs: &dyn Fs) -> io::Result<(Option<Micros>, Option<Micros>)> {
    let bytes = if_found(read_file(fs, RESTORED))?.unwrap_or_default();
    let text = String::from_utf8_lossy(&bytes);
    let time = |digits: &str| digits.parse().ok().map(Micros);
    Ok(text.split_once(' ').map_or((None, None), |(taken, restored)| (time(taken), time(restored))))
}

/// Continues the snapshot restore recorded in the `restoring` file, if there is one. If this returns `true`,
/// the caller must start a new commit log and then call [`finish`].
pub(crate) fn resume(fs: &dyn Fs) -> Result<bool, EngineError> {
    let Some(mut plan) = SnapshotRestorePlan::read(fs)? else { return Ok(false) };
    let io = |what: &'static str| move |e: io::Error| EngineError::io(what, &e);

    if plan.phase == SnapshotRestorePhase::SaveCurrent {
        save_live_files(fs).map_err(io("save the files that the restore replaces"))?;
        // The new phase must be durable before any live file is removed. Otherwise a retry would save a
        // partly installed snapshot as the previous data.
        plan.phase = SnapshotRestorePhase::Install;
        plan.write(fs)?;
    }

    if plan.phase == SnapshotRestorePhase::Install {
        let snapshot = read_index(fs, &plan.name)?;
        let snapshot = snapshot.ok_or_else(|| {
            let text = format!(
                "snapshot {} was removed while it was being restored; the previous data is in {REPLACED}/",
                plan.name
            );
            EngineError::Rejected(text)
        })?;

        // This also removes what an interrupted attempt installed, so the phase can be repeated.
        remove_live_files(fs).map_err(io("remove the files that the restore replaces"))?;
        install(fs, &snapshot)?;
        plan.phase = SnapshotRestorePhase::Installed;
        plan.write(fs)?;
    }
    Ok(true)
}

/// Removes the `restoring` file and the saved pre-restore files, after the engine has opened the restored
/// data.
pub(crate) fn finish(fs: &dyn Fs) -> Result<(), EngineError> {
    let attempt = || {
        // The plan goes first, and durably: if it reappeared after a crash, startup would treat the data as
        // just restored. Files in `replaced/` are removed at the next startup.
        fs.remove(PLAN)?;
        fs.sync_dir("")?;
        remove_tree(fs, REPLACED)
    };
    attempt().map_err(|e| EngineError::io("finish the restore", &e))
}

impl SnapshotRestorePlan {
    fn read(fs: &dyn Fs) -> Result<Option<SnapshotRestorePlan>, EngineError> {
        PLAN_FORMAT.load(fs, PLAN, "restore plan")
    }

    fn write(&self, fs: &dyn Fs) -> Result<(), EngineError> {
        document::write(fs, PLAN, &PLAN_FORMAT.encode(self))
    }
}

/// Verifies a snapshot's catalog, manifests and SSTables against its index and checksums.
fn check(fs: &dyn Fs, snapshot: &EngineSnapshot) -> Result<(), EngineError> {
    let root = snapshot_dir(&snapshot.name);
    let differs = |path: &str| EngineError::corrupt(path, 0, "file does not match the snapshot index");
    let catalog = manifest::read_catalog(fs, &root)?;
    let catalog = catalog.ok_or_else(|| differs(&join_path(&root, CATALOG)))?;
    if !catalog.keys().eq(snapshot.tables.iter().map(|t| &t.table)) {
        return Err(differs(&join_path(&root, CATALOG)));
    }
    for table in &snapshot.tables {
        let dir = join_path(&root, &table.dir);
        let manifest = manifest::read_manifest(fs, &dir, table.table)?;
        let named = manifest.sstables.iter().map(|(sequence, _)| *sequence);
        if !named.eq(table.sstables.iter().map(|(sequence, _)| *sequence)) {
            return Err(differs(&manifest::manifest_path(&dir, table.table)));
        }
        table.files(&root).into_iter().try_for_each(|(file, bytes)| file.check(fs, bytes))?;
    }
    Ok(())
}

/// Appends the paths of all files under `dir`.
fn walk(fs: &dyn Fs, dir: &str, out: &mut Vec<String>) -> io::Result<()> {
    for entry in if_found(fs.list(dir))?.unwrap_or_default() {
        let path = join_path(dir, &entry.name);
        if entry.is_dir { walk(fs, &path, out)? } else { out.push(path) }
    }
    Ok(())
}

/// Returns the paths of all live files: tables, commit log and catalog.
fn live_files(fs: &dyn Fs) -> io::Result<Vec<String>> {
    let mut out = Vec::new();
    walk(fs, TABLES, &mut out)?;
    walk(fs, segment::DIR, &mut out)?;
    // The digests also cover files that a restore keeps.
    out.retain(|path| !path.starts_with(file_digests::DIR));
    out.extend(fs.list("")?.into_iter().filter(|e| e.name == CATALOG).map(|e| e.name));
    Ok(out)
}

fn save_live_files(fs: &dyn Fs) -> io::Result<()> {
    let mut dirs = BTreeSet::new();
    for path in live_files(fs)? {
        let saved = join_path(REPLACED, &path);
        let dir = parent(&saved).to_owned();
        if dirs.insert(dir.clone()) {
            create_dirs(fs, &dir)?;
        }
        link(fs, &path, &saved)?;
    }
    // The links must be durable before the originals are removed.
    dirs.iter().try_for_each(|dir| fs.sync_dir(dir))
}

/// Creates a hard link, unless an earlier attempt already did.
fn link(fs: &dyn Fs, from: &str, to: &str) -> io::Result<()> {
    match fs.hard_link(from, to) {
        Err(e) if e.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        result => result,
    }
}

fn remove_live_files(fs: &dyn Fs) -> io::Result<()> {
    let mut paths = live_files(fs)?;
    // Hints are not saved in `replaced/`: they may be on another volume, which allows no hard link.
    walk(fs, HINTS, &mut paths)?;
    let mut dirs = BTreeSet::new();
    for path in paths {
        fs.remove(&path)?;
        dirs.insert(parent(&path).to_owned());
    }
    dirs.iter().try_for_each(|dir| fs.sync_dir(dir))
}

fn install(fs: &dyn Fs, snapshot: &EngineSnapshot) -> Result<(), EngineError> {
    let root = snapshot_dir(&snapshot.name);
    for table in &snapshot.tables {
        let from = join_path(&root, &table.dir);
        let links = || {
            create_dirs(fs, &table.dir)?;
            table.sstables.iter().try_for_each(|&(sequence, _)| {
                let path = |dir: &str| manifest::sstable_path(dir, table.table, sequence);
                link(fs, &path(&from), &path(&table.dir))
            })
        };
        links().map_err(|e: io::Error| EngineError::io(format!("restore {}", table.dir), &e))?;

        // The commit log starts over, so no position in it has been flushed.
        let manifest = manifest::read_manifest(fs, &from, table.table)?;
        let manifest = Manifest { flushed: LogPosition(0), ..manifest };
        manifest::write_live_manifest(fs, &table.dir, table.table, &manifest)?;
    }

    let catalog = manifest::read_catalog(fs, &root)?.unwrap_or_default();
    manifest::write_live_catalog(fs, &catalog)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::FORMAT;
    use crate::fs::MemFs;

    #[test]
    fn plan_equals_the_golden_file() {
        let fs = MemFs::new();
        let plan = SnapshotRestorePlan { phase: SnapshotRestorePhase::Install, name: "saved".to_owned() };
        plan.write(&fs).unwrap();
        let path = format!("{}/tests/golden/{FORMAT}/restoring", env!("CARGO_MANIFEST_DIR"));
        dunlin_testkit::golden::assert_equal(path, read_file(&fs, PLAN).unwrap());
        assert_eq!(SnapshotRestorePlan::read(&fs).unwrap(), Some(plan));
    }
}

//! The backup catalog: lists the backups in a store and their parts (one part is one node's snapshot).
//!
//! Uploading a part writes two uniquely named, write-once records: `NODE.TAG.begin.json` before any SSTable,
//! and `NODE.TAG.end.json` after all of them. Both are kept until the backup is removed. Copies of node
//! snapshots below the store's directory are also read as parts.

use crate::store::{BACKUPS, BackupStore, COMMITLOG, SSTABLES, new_tag};
use anyhow::{Context, anyhow, bail, ensure};
use dunlin_admin::SnapshotMetadata;
use dunlin_storage::format;
use dunlin_storage::snapshot::{self, EngineSnapshot, SstFile};
use dunlin_types::{TableId, TokenRange};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;

const BEGIN: &str = ".begin.json";
const END: &str = ".end.json";
/// Name of the JSON field in a catalog record that holds the BLAKE3 hash of all other fields.
const CHECKSUM: &str = "checksum";
/// Maximum number of directory levels between the store's root and a copied snapshot.
const DEPTH_MAX: usize = 4;
/// Directory at the top of many file systems that only root can read.
const LOST_AND_FOUND: &str = "lost+found";

/// The description of one node's snapshot in a backup, called a part of that backup.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct BackupPart {
    /// Whether the part's SSTables are still being uploaded, or the upload was interrupted.
    pub unfinished: bool,
    /// Time at which the snapshot was taken, in microseconds since the Unix epoch.
    pub created_us: u64,
    /// One more than the highest such number in the store when the upload began. It orders backups without a clock.
    pub upload_number: u64,
    /// Metadata of the snapshot: the node, its cluster and the schema.
    pub of: SnapshotMetadata,
    /// Ids of tables that are defined in the metadata but absent from the snapshot, because the schema
    /// changed while it was taken.
    pub absent_tables: Vec<String>,
    /// All SSTables of the snapshot.
    pub files: Vec<StoredSstable>,
}

/// Catalog entry for one SSTable of a backup part.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct StoredSstable {
    /// Path of the SSTable in the backup store.
    pub path: String,
    /// Id of the SSTable's table, as 16 hexadecimal digits.
    pub table: String,
    /// Sequence number of the SSTable within its table.
    pub sequence: u64,
    /// File size in bytes.
    pub bytes: u64,
    /// Size in bytes of the copy at `path`, if it is encrypted and its upload has finished.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub encrypted_bytes: Option<u64>,
    /// Whether a lookup in the store found no copy of this SSTable with the right length.
    #[serde(skip)]
    pub is_missing: bool,
}

impl BackupPart {
    /// Builds a backup part from the snapshot in `dir`; its file paths point into that directory.
    ///
    /// # Errors
    ///
    /// Fails if the snapshot has another format.
    pub fn from_snapshot(
        snapshot: &EngineSnapshot,
        dir: &str,
        of: SnapshotMetadata,
    ) -> anyhow::Result<BackupPart> {
        format::check(dir, of.format_version, None)?;
        let stored = |(SstFile { path, table, sequence, .. }, bytes)| StoredSstable {
            path,
            table: table.to_string(),
            sequence,
            bytes,
            ..StoredSstable::default()
        };
        let files = snapshot.tables.iter().flat_map(|table| table.files(dir)).map(stored).collect();
        let present: Vec<String> = snapshot.tables.iter().map(|table| table.table.to_string()).collect();
        let defined = of.tables.values().map(|table| table.id.clone());
        let absent_tables = defined.filter(|id| !present.contains(id)).collect();
        Ok(BackupPart { created_us: snapshot.created.0, of, absent_tables, files, ..BackupPart::default() })
    }

    /// Returns an upper bound on the time of any write in the snapshot, in microseconds since the Unix epoch.
    pub fn completed_us(&self) -> u64 {
        self.of.completed_us.max(self.created_us)
    }

    /// Returns the time after which the node's commit log is needed to roll this snapshot forward in a
    /// point-in-time restore.
    pub fn needs_log_after(&self) -> u64 {
        self.of.archived_us.unwrap_or(self.created_us)
    }

    /// Returns whether both parts describe the same snapshot of the same node.
    pub fn is_same_snapshot(&self, other: &BackupPart) -> bool {
        self.of.host_id == other.of.host_id && self.created_us == other.created_us
    }

    /// Returns the total size of the part's SSTables in bytes.
    pub fn bytes(&self) -> u64 {
        self.files.iter().map(|file| file.bytes).sum()
    }
}

impl StoredSstable {
    /// Converts the catalog entry to the storage engine's `SstFile`.
    ///
    /// # Errors
    ///
    /// Fails if the table id is not hexadecimal.
    pub fn file(&self) -> anyhow::Result<SstFile> {
        let table = self.table.parse::<TableId>().with_context(|| self.path.clone())?;
        Ok(SstFile {
            path: self.path.clone(),
            table,
            sequence: self.sequence,
            ranges: TokenRange::ALL.into(),
        })
    }
}

/// Everything that a store holds under one backup name.
#[derive(Clone, Debug, Default)]
pub struct Backup {
    /// All parts (uploads of one node's snapshot), including unfinished and superseded ones.
    pub parts: Vec<BackupPart>,
    /// Catalog records that cannot be decoded, each formatted as its path and the decoding error.
    pub corrupt: Vec<String>,
    /// Paths of all files in the backup's catalog directory.
    paths: Vec<String>,
}

/// Backups by name.
pub type Backups = BTreeMap<String, Backup>;

/// Starts the upload of a backup part (one node's snapshot) by durably writing its `.begin.json` catalog
/// record, which keeps any later `prune` from deleting the snapshot's SSTables. Returns the path of the upload's
/// two records, without their suffixes.
///
/// # Errors
///
/// Fails if the record cannot be written.
pub fn begin(store: &BackupStore, name: &str, part: &BackupPart) -> anyhow::Result<String> {
    let stem = format!("{BACKUPS}/{name}/{}.{}", part.of.node, new_tag());
    write(store, &format!("{stem}{BEGIN}"), &BackupPart { unfinished: true, ..part.clone() })?;
    Ok(stem)
}

/// Writes the `.end.json` catalog record, which states that all SSTables of the node's snapshot are in
/// the store. `stem` is the result of [`begin`].
///
/// # Errors
///
/// Fails on a store error, or if the backup was removed during the upload.
pub fn finish(store: &BackupStore, name: &str, stem: &str, part: &BackupPart) -> anyhow::Result<()> {
    let path = format!("{stem}{END}");
    write(store, &path, part)?;
    // Check after writing: if `prune` removed the begin record, it may also have deleted this part's
    // SSTables.
    if store.length(&format!("{stem}{BEGIN}"))?.is_none() {
        store.remove(&path)?;
        return Err(removed_error(name));
    }
    Ok(())
}

/// Returns the error for an upload whose backup a concurrent `prune` has removed.
pub fn removed_error(name: &str) -> anyhow::Error {
    anyhow!("backup {name} was removed while this node's snapshot was being uploaded: run this command again")
}

fn checksum(record: &Value) -> Value {
    blake3::hash(record.to_string().as_bytes()).to_hex().as_str().into()
}

fn write(store: &BackupStore, path: &str, part: &BackupPart) -> anyhow::Result<()> {
    let mut record = serde_json::to_value(part)?;
    // Sort the keys so that the checksum does not depend on field order.
    record.sort_all_objects();
    record[CHECKSUM] = checksum(&record);
    store.write(path, &record)
}

fn decode(bytes: &[u8]) -> anyhow::Result<BackupPart> {
    let mut record: Value = serde_json::from_slice(bytes)?;
    let expected = record.as_object_mut().and_then(|fields| fields.remove(CHECKSUM));
    record.sort_all_objects();
    ensure!(expected == Some(checksum(&record)), "checksum mismatch");
    format::check("the backup", record["of"]["format_version"].as_i64(), None)?;
    Ok(serde_json::from_value(record)?)
}

/// Reads the catalog records of the named backup; returns an empty backup if there are none.
///
/// # Errors
///
/// Fails if the store cannot be listed or read. Undecodable records are reported in [`Backup::corrupt`]
/// instead.
pub fn read(store: &BackupStore, name: &str) -> anyhow::Result<Backup> {
    let dir = format!("{BACKUPS}/{name}");
    let paths: Vec<String> = store.names(&dir)?.iter().map(|file| format!("{dir}/{file}")).collect();
    let has_ended =
        |path: &str| path.strip_suffix(BEGIN).is_some_and(|stem| paths.contains(&format!("{stem}{END}")));
    let mut backup = Backup::default();
    for path in paths.iter().filter(|path| path.ends_with(".json") && !has_ended(path)) {
        match store.get(path)?.map(|bytes| decode(&bytes?)) {
            Some(Ok(part)) => backup.parts.push(part),
            Some(Err(error)) => backup.corrupt.push(format!("{}/{path} ({error})", store.location)),
            // A concurrent `prune` or failed upload removed the record after it was listed.
            None => {}
        }
    }
    Ok(Backup { paths, ..backup })
}

/// Reads all backups written by `dunlin backup create`.
///
/// # Errors
///
/// Fails if the store cannot be listed or read.
pub fn created(store: &BackupStore) -> anyhow::Result<Backups> {
    let mut found = Backups::new();
    for entry in store.entries(BACKUPS)?.into_iter().filter(|entry| entry.is_dir) {
        let backup = read(store, &entry.name)?;
        if !(backup.parts.is_empty() && backup.corrupt.is_empty()) {
            found.insert(entry.name, backup);
        }
    }
    Ok(found)
}

/// Reads all backups in the store, including copies of node snapshots.
///
/// # Errors
///
/// Fails if the store, or a snapshot in it, cannot be read.
pub fn all(store: &BackupStore) -> anyhow::Result<Backups> {
    let mut found = created(store)?;
    add_snapshots(store, "", DEPTH_MAX, &mut found)?;
    Ok(found)
}

/// Looks up a backup or copied snapshot by name among [`all`].
///
/// # Errors
///
/// Fails if the store cannot be read, or if the name does not exist; that error lists the existing names.
pub fn find(store: &BackupStore, name: &str) -> anyhow::Result<Backup> {
    let mut all = all(store)?;
    match all.remove(name) {
        Some(backup) => Ok(backup),
        None if all.is_empty() => bail!("{} contains no backups or snapshots", store.location),
        None => {
            let names = all.into_keys().collect::<Vec<_>>().join(", ");
            bail!("{} has no backup named {name}; available: {names}", store.location)
        }
    }
}

/// Searches recursively below `dir` for copies of node snapshots and adds them to `found` as backup parts.
fn add_snapshots(store: &BackupStore, dir: &str, depth: usize, found: &mut Backups) -> anyhow::Result<()> {
    for entry in store.entries(dir)? {
        let path = if dir.is_empty() { entry.name.clone() } else { format!("{dir}/{}", entry.name) };
        if !entry.is_dir
            || entry.name == LOST_AND_FOUND
            || [BACKUPS, SSTABLES, COMMITLOG].contains(&path.as_str())
        {
            continue;
        }
        match snapshot::read(&*store.fs, &path).with_context(|| store.location.clone())? {
            // An automatic snapshot holds a single table and is not a backup.
            Some(_) if entry.name.starts_with(snapshot::AUTO_SNAPSHOT_PREFIX) => {}
            Some(snapshot) => {
                if let Some(of) = store.read(&format!("{path}/{}", snapshot::METADATA))? {
                    let part = BackupPart::from_snapshot(&snapshot, &path, of)?;
                    found.entry(entry.name).or_default().parts.push(part);
                }
            }
            None if depth > 0 => add_snapshots(store, &path, depth - 1, found)?,
            None => {}
        }
    }
    Ok(())
}

/// Durably removes the catalog records listed in `backup`. Node uploads started after `backup` was read are
/// kept, as are all SSTables.
///
/// # Errors
///
/// Fails if a record cannot be deleted, or the directory cannot be listed or fsynced.
pub fn remove(store: &BackupStore, name: &str, backup: &Backup) -> anyhow::Result<()> {
    backup.paths.iter().try_for_each(|path| store.remove(path))?;
    let dir = format!("{BACKUPS}/{name}");
    // Removing the directory fails if a new part was started in it, or if a concurrent `prune` already
    // removed it.
    let changed =
        if store.fs.remove_dir(&dir).is_err() && !store.names(&dir)?.is_empty() { &dir } else { BACKUPS };
    store.fs.sync_dir(changed).with_context(|| format!("cannot remove {}/{dir}", store.location))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testkit::store_on;
    use dunlin_testkit::fs::MemFs;

    #[test]
    fn lost_and_found_is_not_searched_for_snapshots() {
        let store = store_on(MemFs::new());
        store.put("lost+found/index", b"not a snapshot index").unwrap();
        assert!(all(&store).unwrap().is_empty());
    }

    #[test]
    fn snapshot_of_another_format_is_rejected() {
        let snapshot =
            EngineSnapshot { name: "s".to_owned(), created: dunlin_types::Micros(1), tables: Vec::new() };
        for (format_version, expected) in [
            (None, "n1/s is from a development build"),
            (Some(1), "n1/s is from a development build"),
            (Some(999), "n1/s has format 999"),
        ] {
            let of = SnapshotMetadata { format_version, ..SnapshotMetadata::default() };
            let error = BackupPart::from_snapshot(&snapshot, "n1/s", of).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}

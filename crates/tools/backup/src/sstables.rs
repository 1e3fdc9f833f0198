//! SSTables in the backup store: each is uploaded once, shared by all backups, and deleted without locking
//! once unreferenced.
//!
//! An SSTable has an *identity*, `sstables/HOST/TABLE-SEQUENCE-MARK`. Each upload makes a *copy* of it under
//! a unique name, `IDENTITY.TAG.sst`. A backup part needs one copy of each of its identities.
//!
//! The uploader and the sweeper each record their intent first, and then check for the other's:
//!
//! | [`upload`] | [`sweep`] |
//! |---|---|
//! | 1. writes the part | 1. writes the list of copies that it may delete |
//! | 2. reads the lists, and then which copies exist | 2. reads the parts |
//! | 3. uploads what has no copy that is on no list | 3. deletes the listed copies that no part needs, then its list |
//!
//! At least one of them sees the other. The full argument is in `design/decisions/backup.md`.

use crate::catalog::{self, BackupPart, StoredSstable};
use crate::output::show_progress;
use crate::store::{BackupStore, SSTABLES, new_tag};
use anyhow::{Context, bail};
use dunlin_storage::fs::{Fs, parent};
use dunlin_terminal::{ProgressReporter, errln};
use std::collections::{BTreeMap, BTreeSet};

/// Directory in the backup store in which each `prune` lists the SSTables that it may delete, so that
/// concurrent uploads do not rely on them.
const PRUNING: &str = "pruning";

/// Returns the path of a stored SSTable without its random upload tag and suffixes, which is the same for all
/// copies of that SSTable.
fn identity(path: &str) -> &str {
    let name_at = path.rfind('/').map_or(0, |slash| slash + 1);
    path[name_at..].find('.').map_or(path, |dot| &path[..name_at + dot])
}

/// Cached listing of the files in a backup store. Directories are listed on first use, so it includes all
/// files of uploads that had finished before it was created.
pub struct Inventory<'a> {
    store: &'a BackupStore,
    listed: BTreeSet<String>,
    /// Sizes in bytes of the files that can be read, by path.
    files: BTreeMap<String, u64>,
    /// Recorded sizes of encrypted copies, by path. They do not follow from the content: headers vary in length.
    recorded: BTreeMap<String, u64>,
}

impl<'a> Inventory<'a> {
    /// Creates an empty inventory; directories are listed on demand.
    pub fn new(store: &'a BackupStore) -> Inventory<'a> {
        Inventory { store, listed: BTreeSet::new(), files: BTreeMap::new(), recorded: BTreeMap::new() }
    }

    fn add_recorded_sizes(&mut self, part: &BackupPart) {
        self.recorded
            .extend(part.files.iter().filter_map(|file| Some((file.path.clone(), file.encrypted_bytes?))));
    }

    /// Returns the paths of all copies of an SSTable that can be read, and have the expected length.
    fn copies(&mut self, file: &StoredSstable) -> anyhow::Result<Vec<String>> {
        let dir = parent(&file.path);
        let wanted = identity(&file.path);
        if self.listed.insert(dir.to_owned()) {
            self.files.extend(self.store.readable_files(dir)?);
        }
        let copies =
            self.files.range(format!("{wanted}.")..).take_while(|(path, _)| identity(path) == wanted);
        let mut whole = Vec::new();
        for (path, &bytes) in copies.filter(|(path, _)| path.ends_with(".sst")) {
            let is_whole = match self.recorded.get(path) {
                Some(&recorded) => bytes == recorded,
                None if self.store.key_id.is_some() => self.store.length(path)? == Some(file.bytes),
                None => bytes == file.bytes,
            };
            whole.extend(is_whole.then(|| path.clone()));
        }
        Ok(whole)
    }

    /// Sets the path of each SSTable in a node's snapshot to a copy that exists in the backup store,
    /// preferring the recorded path, or marks the SSTable as missing.
    ///
    /// # Errors
    ///
    /// Fails if a directory of the store cannot be listed.
    pub fn locate(&mut self, part: &mut BackupPart) -> anyhow::Result<()> {
        self.add_recorded_sizes(part);
        for file in &mut part.files {
            let mut copies = self.copies(file)?;
            file.is_missing = copies.is_empty();
            if !copies.contains(&file.path)
                && let Some(other) = copies.pop()
            {
                (file.path, file.encrypted_bytes) = (other, None);
            }
        }
        Ok(())
    }
}

/// The SSTables that each running or killed `prune` may delete, by the path of its list; `None` for a corrupt
/// list.
type DeletionLists = BTreeMap<String, Option<BTreeSet<String>>>;

fn deletion_lists(store: &BackupStore) -> anyhow::Result<DeletionLists> {
    let mut lists = DeletionLists::new();
    for name in store.names(PRUNING)?.iter().filter(|name| name.ends_with(".json")) {
        let path = format!("{PRUNING}/{name}");
        // The sweep that wrote the list may have finished and removed it since the listing.
        let Some(bytes) = store.get(&path)? else { continue };
        let list = bytes.and_then(|bytes| Ok(serde_json::from_slice::<BTreeSet<String>>(&bytes)?));
        if let Err(error) = &list {
            errln!(
                "{}/{path} is corrupt ({error}), so every backup uploads all its SSTables: remove the file \
                 while no `dunlin backup prune` is running",
                store.location
            );
        }
        lists.insert(path, list.ok());
    }
    Ok(lists)
}

/// Durably adds a node's snapshot (`local`, whose files are in `from`) to backup `name`, and returns the
/// number of bytes uploaded. Safe to kill at any time, and to run concurrently with any number of uploads and
/// [`sweep`]s.
///
/// # Errors
///
/// Fails if a source SSTable cannot be read, a store operation fails, or the backup is removed during the
/// upload.
pub fn upload(store: &BackupStore, name: &str, from: &dyn Fs, local: &BackupPart) -> anyhow::Result<u64> {
    let stored = catalog::created(store)?.into_values().flat_map(|backup| backup.parts);
    // Nothing is listed before its first use below.
    let mut inventory = Inventory::new(store);
    let stored = stored.inspect(|part| inventory.add_recorded_sizes(part));
    let upload_number = stored.map(|part| part.upload_number).max().unwrap_or(0).saturating_add(1);

    let mut part = BackupPart { upload_number, ..local.clone() };
    for file in &mut part.files {
        let mark = file.file()?.fingerprint(from).with_context(|| format!("cannot read {}", file.path))?;
        let host = &local.of.host_id;
        let table = &file.table;
        let sequence = file.sequence;
        file.path = format!("{SSTABLES}/{host}/{table}-{sequence:016x}-{mark:016x}.sst");
    }

    // Safety depends on this order: write the part, read the deletion lists, then list the copies.
    let stem = catalog::begin(store, name, &part)?;
    let lists = deletion_lists(store)?;
    // A corrupt deletion list could name any copy, so it makes all existing copies unsafe to reuse.
    let is_safe = |copy: &String| lists.values().all(|list| list.as_ref().is_some_and(|l| !l.contains(copy)));

    let mut uploads = Vec::new();
    for (file, source) in part.files.iter_mut().zip(&local.files) {
        match inventory.copies(file)?.into_iter().find(is_safe) {
            Some(copy) => file.path = copy,
            None => {
                file.path = format!("{}.{}.sst", identity(&file.path), new_tag());
                uploads.push((source, file.path.clone()));
            }
        }
    }

    let total: u64 = uploads.iter().map(|(source, _)| source.bytes).sum();
    let mut progress = ProgressReporter::start();
    let mut done = 0;
    for (source, path) in uploads {
        store.upload(from, &source.path, &path, &mut |bytes| {
            done += bytes;
            show_progress(&mut progress, done, total, "sent");
        })?;
    }

    if store.key_id.is_some() {
        inventory.listed.clear();
        for file in &mut part.files {
            if inventory.copies(file)?.contains(&file.path) {
                file.encrypted_bytes = inventory.files.get(&file.path).copied();
            }
        }
    }

    catalog::finish(store, name, &stem, &part)?;
    Ok(total)
}

/// Removes from `files` every SSTable that some backup references. Fails if a catalog record is corrupt,
/// because its references are unknown.
fn retain_unneeded(store: &BackupStore, files: &mut BTreeMap<String, u64>) -> anyhow::Result<()> {
    let backups = catalog::created(store)?;
    if let Some(corrupt) = backups.values().flat_map(|backup| &backup.corrupt).next() {
        bail!(
            "no SSTable was deleted, because catalog record {corrupt} is unreadable and could reference any of \
             them: repair or remove that file"
        );
    }
    let identities = |only_unfinished: bool| -> BTreeSet<&str> {
        let parts = backups.values().flat_map(|backup| &backup.parts);
        let parts = parts.filter(|part| part.unfinished || !only_unfinished);
        parts.flat_map(|part| &part.files).map(|file| identity(&file.path)).collect()
    };
    let (needed, uploading) = (identities(false), identities(true));
    // A temporary file is needed only while an upload of its SSTable is unfinished.
    files.retain(|path, _| {
        !(if path.ends_with(".tmp") { &uploading } else { &needed }).contains(identity(path))
    });
    Ok(())
}

/// Deletes the SSTables that no backup references, and returns their count and total size. Safe to kill or
/// pause at any time, and to run concurrently with any number of uploads and sweeps.
///
/// # Errors
///
/// Fails if a store operation fails or a catalog record is corrupt.
pub fn sweep(store: &BackupStore) -> anyhow::Result<(usize, u64)> {
    // Read the lists before listing the files. A newer list could name files missing from `present`, and
    // would be removed below as if they had been deleted.
    let earlier_lists = deletion_lists(store)?;
    let mut present = BTreeMap::new();
    for host in store.entries(SSTABLES)?.iter().filter(|entry| entry.is_dir) {
        let dir = format!("{SSTABLES}/{}", host.name);
        let files = store.entries(&dir)?.into_iter().filter(|entry| !entry.is_dir);
        present.extend(files.map(|entry| (format!("{dir}/{}", entry.name), entry.bytes)));
    }

    let mut garbage = present.clone();
    retain_unneeded(store, &mut garbage)?;
    if !garbage.is_empty() {
        let own_list = format!("{PRUNING}/{}.json", new_tag());
        store.write(&own_list, &garbage.keys().collect::<Vec<_>>())?;
        // Check the references again: any upload that starts after this check sees the deletion list.
        retain_unneeded(store, &mut garbage)?;
        // On an error the list is kept, because the store may still carry out the delete request.
        garbage.keys().try_for_each(|path| store.remove(path))?;
        store.remove(&own_list)?;
    }

    // The sweep that wrote a list may just be slow, so keep the list until none of its files remain.
    let is_gone = |path: &String| !present.contains_key(path) || garbage.contains_key(path);
    for (path, list) in &earlier_lists {
        if list.as_ref().is_some_and(|list| list.iter().all(is_gone)) {
            store.remove(path)?;
        }
    }
    Ok((garbage.len(), garbage.values().sum()))
}

#[cfg(test)]
mod scheduler;
#[cfg(test)]
mod tests;

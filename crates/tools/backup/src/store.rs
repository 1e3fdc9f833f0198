//! The backup store: a directory, or a prefix in object storage.
//!
//! | path | content |
//! |---|---|
//! | `backups/NAME/NODE.TAG.{begin,end}.json` | a node's part, before and after its upload: [`crate::catalog`] |
//! | `sstables/HOST/TABLE-SEQUENCE-MARK.TAG.sst` | an SSTable, shared by all backups: [`crate::sstables`] |
//! | `pruning/TAG.json` | the SSTables that a `prune` may be about to delete |
//! | `commitlog/HOST/FIRST-LAST.chunks` | a node's archived commit log between two times |
//! | `restoring/` | checkpoints of unfinished restores, and their commit logs sorted into SSTables |
//! | `encryption/KEY_ID.TAG` | marks the store as encrypted with that key: [`crate::encryption`] |
//! | `probe/` | short-lived test files: [`crate::probe`] |
//!
//! A `TAG` is random, so no two writes of a part or an SSTable use the same name, and nothing needs a lock
//! (invariant D5).

use crate::key::BackupKey;
use crate::object_storage::ObjectStorage;
use anyhow::{Context, bail};
use dunlin_storage::fs::{
    DirEntry, Fs, OpenMode, OsFs, create_dirs, install_temporary, parent, read_file, replace_file,
};
use dunlin_terminal::CheckpointLock;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;
use uuid::Uuid;

pub const BACKUPS: &str = "backups";
pub const SSTABLES: &str = "sstables";
pub const COMMITLOG: &str = "commitlog";
const ENCRYPTION: &str = "encryption";
/// URL scheme that selects object storage.
const S3_SCHEME: &str = "s3://";
/// Buffer size in bytes for copying a file to the store.
const COPY_BUFFER_BYTES: usize = 1 << 20;

/// Generates the random component of a file name: 10 hexadecimal digits, since some object stores limit names
/// to 130 bytes.
pub fn new_tag() -> String {
    Uuid::new_v4().simple().to_string()[..10].to_owned()
}

/// A backup store: a directory or an S3 prefix that holds backups.
pub struct BackupStore {
    pub(crate) fs: Arc<dyn Fs>,
    /// The file system of `fs`, without encryption, if the store is object storage; otherwise `None`.
    pub(crate) objects: Option<Arc<dyn ObjectStorage>>,
    /// Path or URL of the store, for messages.
    pub(crate) location: String,
    /// Id of the key with which `fs` encrypts, if it does.
    pub(crate) key_id: Option<String>,
}

impl BackupStore {
    /// Opens `s3://BUCKET/PREFIX` or an existing directory. The directory is never created, so that a
    /// mistyped path or an unmounted share does not become a store.
    ///
    /// # Errors
    ///
    /// Fails if the directory does not exist, the bucket cannot be listed, or the URL needs the feature `s3`
    /// and it is off. Also fails unless the store is empty, is encrypted with `key`, or neither has a key.
    pub fn open(url: &str, key: Option<BackupKey>) -> anyhow::Result<BackupStore> {
        let location = url.to_owned();
        if url.starts_with(S3_SCHEME) {
            let objects = open_s3(url)?;
            objects.list(BACKUPS).with_context(|| {
                format!(
                    "cannot access {location}: check AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION, \
                     AWS_ENDPOINT and AWS_ALLOW_HTTP, and that the bucket exists"
                )
            })?;
            return BackupStore { fs: objects.clone(), objects: Some(objects), location, key_id: None }
                .with_key(key);
        }
        if !Path::new(url).is_dir() {
            bail!("{location} is not an existing directory: create it, or mount its file system");
        }
        let fs = OsFs::new(url).with_context(|| format!("cannot open backup store {location}"))?;
        BackupStore { fs: Arc::new(fs), objects: None, location, key_id: None }.with_key(key)
    }

    /// Returns the location under which a node finds the store; `None` if it has no absolute path in UTF-8.
    pub(crate) fn location_for_nodes(&self) -> Option<String> {
        if self.objects.is_some() {
            return Some(self.location.clone());
        }
        std::path::absolute(&self.location).ok()?.into_os_string().into_string().ok()
    }

    /// Returns the files of the store at `location`, from which a node restores a slice. Reads and creates nothing.
    ///
    /// # Errors
    ///
    /// Fails unless the location is the absolute path of a directory, or a valid S3 URL.
    pub fn open_for_node(location: &str, key: Option<BackupKey>) -> anyhow::Result<Arc<dyn Fs>> {
        let path = Path::new(location);
        let fs: Arc<dyn Fs> = if location.starts_with(S3_SCHEME) {
            open_s3(location)?
        } else if path.is_absolute() && path.is_dir() {
            Arc::new(OsFs::new(path)?)
        } else {
            bail!("it is not a directory on this machine");
        };
        Ok(match key {
            Some(key) => (key.encrypt)(fs),
            None => fs,
        })
    }

    /// Encrypts all access to the store with `key`, if there is one.
    ///
    /// # Errors
    ///
    /// Fails if the store cannot be listed, or has backups with another key or without one.
    pub(crate) fn with_key(mut self, key: Option<BackupKey>) -> anyhow::Result<BackupStore> {
        if let Some(key) = key {
            self.key_id = Some(key.id);
            self.fs = (key.encrypt)(self.fs);
        }
        self.check_key()?;
        Ok(self)
    }

    /// Checks that the store's backups have the key of this command, and returns whether the store is marked with it.
    fn check_key(&self) -> anyhow::Result<bool> {
        let location = &self.location;
        // Listed before the markers, because a concurrent upload writes its marker first.
        let is_used =
            self.key_id.is_some() && !(self.names(BACKUPS)?.is_empty() && self.names(COMMITLOG)?.is_empty());
        let markers = self.names(ENCRYPTION)?;
        let mut ids = markers.iter().filter_map(|name| name.split('.').next()).filter(|id| !id.is_empty());
        match (ids.find(|id| Some(*id) != self.key_id.as_deref()), &self.key_id) {
            (Some(id), None) => bail!("{location} is encrypted with key {id}: give that key with --key-file"),
            (Some(id), Some(given)) => {
                bail!("wrong key: {location} is encrypted with key {id}, not with key {given}")
            }
            // Anyone who can write to the store can bring this about, and hope that the operator omits the key.
            (None, Some(_)) if is_used && markers.is_empty() => bail!(
                "{location} has unencrypted backups (it has no file in {ENCRYPTION}/): use another directory or prefix \
                 for encrypted backups. If it was encrypted before, someone has changed it: do not restore from it \
                 without the key"
            ),
            (None, _) => Ok(!markers.is_empty()),
        }
    }

    /// Marks a new store with the id of its key, if it has one, before the first upload.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error, or if a concurrent command has marked the store with another key.
    pub(crate) fn mark_key(&self) -> anyhow::Result<()> {
        if let Some(id) = &self.key_id
            && !self.check_key()?
        {
            let marker = format!("{ENCRYPTION}/{id}.{}", new_tag());
            self.put(&marker, &[])?;
            // Of two commands with different keys, at least one sees the other's marker.
            self.check_key().inspect_err(|_| drop(self.remove(&marker)))?;
        }
        Ok(())
    }

    /// Locks the checkpoint at `path`. Object storage has no locks, so a local file then stands in for it.
    ///
    /// # Errors
    ///
    /// Fails if another process holds the lock.
    pub(crate) fn lock_checkpoint(&self, path: &str) -> anyhow::Result<Option<CheckpointLock>> {
        if self.objects.is_some() {
            let name = format!("dunlin-restore-{}", blake3::hash(path.as_bytes()).to_hex());
            return CheckpointLock::take(&std::env::temp_dir().join(name));
        }
        // The store may be read-only.
        let _ = create_dirs(&*self.fs, parent(path));
        CheckpointLock::take(&Path::new(&self.location).join(path))
    }

    /// Durably copies the file `source` to the unused name `path`, calling `on_progress` with the size of
    /// each block copied.
    ///
    /// # Errors
    ///
    /// Fails if the source cannot be read or the store cannot be written.
    pub(crate) fn upload(
        &self,
        from: &dyn Fs,
        source: &str,
        path: &str,
        on_progress: &mut dyn FnMut(u64),
    ) -> anyhow::Result<()> {
        let mut copy = || -> io::Result<()> {
            create_dirs(&*self.fs, parent(path))?;
            let input = from.open(source, OpenMode::Read)?;
            let mut at = 0;
            // Copy under a temporary name, so that an interrupted copy is never taken for a complete file.
            let output = self.fs.open(&format!("{path}.tmp"), OpenMode::Truncate)?;

            let mut buffer = vec![0; COPY_BUFFER_BYTES];
            loop {
                let read = input.read_at(at, &mut buffer)?;
                if read == 0 {
                    break;
                }
                output.write_at(at, &buffer[..read])?;
                at += read as u64;
                on_progress(read as u64);
            }

            output.sync()?;
            install_temporary(&*self.fs, path)
        };

        match copy() {
            // Objects appear atomically: if this one exists, only the response to the completion request was
            // lost.
            Err(_) if self.objects.is_some() && matches!(self.length(path), Ok(Some(_))) => Ok(()),
            copied => copied.with_context(|| format!("cannot copy {source} to {}/{path}", self.location)),
        }
    }

    /// Returns the size in bytes of a file's content, or `None` if it does not exist or cannot be decrypted.
    ///
    /// # Errors
    ///
    /// Fails on any other I/O error.
    pub(crate) fn length(&self, path: &str) -> anyhow::Result<Option<u64>> {
        match self.fs.open(path, OpenMode::Read).and_then(|file| file.length()) {
            Err(error) if error.kind() == ErrorKind::InvalidData => Ok(None),
            length => self.none_if_not_found(path, length),
        }
    }

    /// Reads a small file; returns `None` if it does not exist, and the inner error if it cannot be decrypted.
    ///
    /// # Errors
    ///
    /// Fails on any other I/O error.
    pub(crate) fn get(&self, path: &str) -> anyhow::Result<Option<anyhow::Result<Vec<u8>>>> {
        match read_file(&*self.fs, path) {
            Err(error) if error.kind() == ErrorKind::InvalidData => Ok(Some(Err(error.into()))),
            read => self.none_if_not_found(path, read.map(Ok)),
        }
    }

    /// Reads a small JSON file; returns `None` if it does not exist.
    ///
    /// # Errors
    ///
    /// Fails on any other I/O error, or if the JSON cannot be decoded.
    pub(crate) fn read<T: DeserializeOwned>(&self, path: &str) -> anyhow::Result<Option<T>> {
        let parsed = self.get(path)?.map(|bytes| anyhow::Ok(serde_json::from_slice(&bytes?)?));
        parsed.transpose().with_context(|| format!("{}/{path}", self.location))
    }

    /// Durably writes a small JSON file.
    ///
    /// # Errors
    ///
    /// Fails if serialisation or the write fails.
    pub(crate) fn write(&self, path: &str, content: &impl Serialize) -> anyhow::Result<()> {
        self.put(path, &serde_json::to_vec_pretty(content)?)
    }

    /// Durably creates or replaces a file.
    ///
    /// # Errors
    ///
    /// Fails if the store cannot be written.
    pub(crate) fn put(&self, path: &str, bytes: &[u8]) -> anyhow::Result<()> {
        create_dirs(&*self.fs, parent(path))
            .and_then(|()| replace_file(&*self.fs, path, bytes))
            .with_context(|| format!("cannot write {}/{path}", self.location))
    }

    /// Removes a file if it exists.
    ///
    /// # Errors
    ///
    /// Fails on any I/O error other than not found.
    pub(crate) fn remove(&self, path: &str) -> anyhow::Result<()> {
        match self.fs.remove(path) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                Err(error).with_context(|| format!("cannot remove {}/{path}", self.location))
            }
            _ => Ok(()),
        }
    }

    /// Lists a directory in sorted order; returns an empty list if it does not exist.
    ///
    /// # Errors
    ///
    /// Fails on any other I/O error.
    pub(crate) fn entries(&self, dir: &str) -> anyhow::Result<Vec<DirEntry>> {
        Ok(self.none_if_not_found(dir, self.fs.list(dir))?.unwrap_or_default())
    }

    /// Returns the paths and sizes in bytes of a directory's files, without the objects that are listed but cannot be
    /// read. In object storage, that takes a request for each.
    ///
    /// # Errors
    ///
    /// Fails on any I/O error other than not found.
    pub(crate) fn readable_files(&self, dir: &str) -> anyhow::Result<BTreeMap<String, u64>> {
        let entries = self.entries(dir)?.into_iter().filter(|entry| entry.bytes > 0);
        let mut files: BTreeMap<_, _> =
            entries.map(|entry| (format!("{dir}/{}", entry.name), entry.bytes)).collect();
        if let Some(objects) = &self.objects {
            let unreadable = objects.unreadable(files.keys().cloned().collect());
            for path in unreadable.with_context(|| format!("{}/{dir}", self.location))? {
                files.remove(&path);
            }
        }
        Ok(files)
    }

    /// Lists the names in a directory, as [`BackupStore::entries`] does.
    ///
    /// # Errors
    ///
    /// Fails on any I/O error other than not found.
    pub(crate) fn names(&self, dir: &str) -> anyhow::Result<Vec<String>> {
        Ok(self.entries(dir)?.into_iter().map(|entry| entry.name).collect())
    }

    fn none_if_not_found<T>(&self, path: &str, result: io::Result<T>) -> anyhow::Result<Option<T>> {
        match result {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            result => result.map(Some).with_context(|| format!("{}/{path}", self.location)),
        }
    }
}

#[cfg(not(feature = "s3"))]
fn open_s3(url: &str) -> anyhow::Result<Arc<dyn ObjectStorage>> {
    bail!("cannot open {url}: this binary was built without S3 support; build it with `--features s3`")
}

#[cfg(feature = "s3")]
fn open_s3(url: &str) -> anyhow::Result<Arc<dyn ObjectStorage>> {
    Ok(Arc::new(crate::s3::ObjectFs::open(url)?))
}

//! Where backups are: a folder, or a prefix in object storage, and in it
//!
//! | path | what |
//! |---|---|
//! | `backups/NAME/NODE.json` | what a backup has of a node: a [`Part`]. Written before its SSTables are sent, and again once all are there |
//! | `sstables/HOST/TABLE-SEQUENCE-MARK.sst` | an SSTable, which never changes, and so is there once for all backups |
//! | `restoring/CLUSTER-NAME-KEYSPACE.TABLE.json` | how far a restore is that was not ended |
//! | `restoring/CLUSTER-NAME-.../` | its commit logs as SSTables |
//! | `commitlog/HOST/FIRST-LAST.chunks` | a node's archived commit log between two times |
//! | `sending/HOST` | locked while that node's SSTables are sent to a folder |
//! | `LOCK` | held while SSTables are removed, and while a part is begun, which from then on keeps its own from that |
//!
//! Copies of nodes' snapshots below a folder are read as if they were parts.

#![allow(clippy::disallowed_methods, reason = "an edge: a command line waits in real time")]

use super::objects::{LOCK_LIFE, Objects};
use anyhow::{Context, bail};
use dunlin_admin::Origin;
use dunlin_storage::fs::{
    Fs, LockGuard, OpenMode, OsFs, create_dirs, parent, put_in_place, read_file, remove_tree, replace_file,
};
use dunlin_storage::snapshot::{self, SstFile};
use dunlin_types::TableId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

const BACKUPS: &str = "backups";
const SSTABLES: &str = "sstables";
pub const COMMITLOG: &str = "commitlog";
const SENDING: &str = "sending";
/// Begins the address of object storage.
const OBJECTS: &str = "s3://";
const LOCK: &str = "LOCK";
/// Folders between the one that is given and a snapshot's.
const DEPTH_MAX: usize = 4;
/// How often a lock is tried, and the pause between.
const LOCK_TRIES: u32 = 600;
const LOCK_PAUSE: Duration = Duration::from_millis(100);
/// SSTables are removed for so long at a time.
const SWEEP: Duration = LOCK_LIFE.checked_div(2).expect("two is not zero");
/// Copied at a time.
const PIECE_BYTES: usize = 1 << 20;

/// What a backup has of one node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Part {
    /// SSTables are still being sent, or that was interrupted.
    #[serde(default)]
    pub unfinished: bool,
    /// When its snapshot was taken, microseconds since 1970.
    pub created_us: u64,
    /// The node, and its cluster with the schema.
    pub of: Origin,
    /// Every SSTable.
    pub files: Vec<Stored>,
}

/// An SSTable of it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Stored {
    /// Below the store's folder.
    pub path: String,
    /// The id of its table, 16 hexadecimal digits.
    pub table: String,
    /// Its number among the table's.
    pub sequence: u64,
    /// Its length.
    pub bytes: u64,
}

impl Part {
    /// From when on the node's commit log has what this lacks.
    pub fn needs_log_after(&self) -> u64 {
        self.of.archived_us.unwrap_or(self.created_us)
    }

    /// Names of the tables of which the node was still getting lost data back.
    pub fn in_doubt(&self) -> Vec<&str> {
        let tables = self.of.tables.iter().filter(|(_, table)| self.of.tables_in_doubt.contains(&table.id));
        tables.map(|(name, _)| name.as_str()).collect()
    }

    /// Length of its SSTables.
    pub fn bytes(&self) -> u64 {
        self.files.iter().map(|file| file.bytes).sum()
    }
}

impl Stored {
    /// For whoever reads it.
    pub fn file(&self) -> anyhow::Result<SstFile> {
        let table = u64::from_str_radix(&self.table, 16).with_context(|| self.path.clone())?;
        Ok(SstFile { path: self.path.clone(), table: TableId(table), sequence: self.sequence })
    }
}

fn part_path(name: &str, part: &Part) -> String {
    format!("{BACKUPS}/{name}/{}.json", part.of.node)
}

/// The parts of each backup, by its name.
pub type Backups = BTreeMap<String, Vec<Part>>;

/// A folder with backups.
pub struct Store {
    pub fs: Arc<dyn Fs>,
    shown: String,
}

impl Store {
    /// A folder that is there (a mistyped path, or a share that is not mounted, must not become one), or `s3://BUCKET/PREFIX`.
    pub fn open(place: &str) -> anyhow::Result<Store> {
        let shown = place.to_owned();
        let fs: Arc<dyn Fs> = match place.starts_with(OBJECTS) {
            true => {
                let objects = Objects::open(place)?;
                objects.list(BACKUPS).with_context(|| {
                    format!(
                        "cannot use {shown} (AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION and AWS_ENDPOINT say who asks where)"
                    )
                })?;
                Arc::new(objects)
            }
            false if !Path::new(place).is_dir() => {
                bail!("{shown} is no folder that is there: make it, or mount what it is on")
            }
            false => Arc::new(OsFs::new(place).with_context(|| format!("cannot use {shown}"))?),
        };
        Ok(Store { fs, shown })
    }

    /// Where an SSTable of a host is to be.
    pub fn place(&self, from: &dyn Fs, host: &str, file: &SstFile, bytes: u64) -> anyhow::Result<Stored> {
        let SstFile { path: source, table, sequence } = file;
        let mark = file.mark(from).with_context(|| format!("cannot read {source}"))?;
        let path = format!("{SSTABLES}/{host}/{table}-{sequence:016x}-{mark:016x}.sst");
        Ok(Stored { path, table: table.to_string(), sequence: *sequence, bytes })
    }

    /// Whether an SSTable is there: once it has its name, it is whole.
    pub fn has(&self, file: &Stored) -> bool {
        let length = self.fs.open(&file.path, OpenMode::Read).and_then(|file| file.length());
        length.is_ok_and(|length| length == file.bytes)
    }

    /// Copies an SSTable to its place; `went` is told of each piece.
    pub fn send(
        &self,
        from: &dyn Fs,
        source: &str,
        to: &Stored,
        went: &mut dyn FnMut(u64),
    ) -> anyhow::Result<()> {
        let copied = self.copy(from, source, &to.path, went);
        copied.with_context(|| format!("cannot copy {source} to {}/{}", self.shown, to.path))
    }

    fn copy(
        &self,
        from: &dyn Fs,
        source: &str,
        path: &str,
        went: &mut dyn FnMut(u64),
    ) -> std::io::Result<()> {
        create_dirs(&*self.fs, parent(path))?;
        let (input, mut at) = (from.open(source, OpenMode::Read)?, 0);
        let output = self.fs.open(&format!("{path}.tmp"), OpenMode::Truncate)?;
        let mut piece = vec![0; PIECE_BYTES];
        loop {
            let read = input.read_at(at, &mut piece)?;
            if read == 0 {
                break;
            }
            output.write_at(at, &piece[..read])?;
            at += read as u64;
            went(read as u64);
        }
        output.sync()?;
        put_in_place(&*self.fs, path)
    }

    /// Keeps other commands from sending that node's SSTables: two would write into one file. In object storage each makes an
    /// object of its own.
    pub fn send_alone(&self, host: &str) -> anyhow::Result<Option<Box<dyn LockGuard>>> {
        if self.shown.starts_with(OBJECTS) {
            return Ok(None);
        }
        let path = format!("{SENDING}/{host}");
        match create_dirs(&*self.fs, SENDING).and_then(|()| self.fs.lock(&path)) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => bail!(
                "another `dunlin backup create` is sending this node's SSTables to {}: run this one again when that is done",
                self.shown
            ),
            done => done.map(Some).with_context(|| format!("cannot lock {}/{path}", self.shown)),
        }
    }

    /// Begins a node's part: none of its SSTables is removed from now on.
    pub fn begin(&self, name: &str, part: &Part) -> anyhow::Result<()> {
        let _lock = self.lock()?;
        self.write(&part_path(name, part), part)
    }

    /// Says that all of a part is there.
    pub fn end(&self, name: &str, part: &Part) -> anyhow::Result<()> {
        let _lock = self.lock()?;
        let path = part_path(name, part);
        if self.read::<Part>(&path)?.is_none() {
            bail!(
                "backup {name} was removed while this node's part was sent, and SSTables with it: run this again"
            );
        }
        self.write(&path, part)
    }

    /// All nodes may begin at the same second.
    fn lock(&self) -> anyhow::Result<Box<dyn LockGuard>> {
        for _ in 0..LOCK_TRIES {
            match self.fs.lock(LOCK) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => std::thread::sleep(LOCK_PAUSE),
                done => return done.with_context(|| format!("cannot lock {}/{LOCK}", self.shown)),
            }
        }
        bail!(
            "{}/{LOCK} is held: `dunlin backup prune` is at work there; try again when it is done (in object storage the lock of \
             a command that was killed ends after an hour)",
            self.shown
        )
    }

    /// Reads a small file; `None` if it is not there.
    pub fn read<T: DeserializeOwned>(&self, path: &str) -> anyhow::Result<Option<T>> {
        let shown = || format!("{}/{path}", self.shown);
        match read_file(&*self.fs, path) {
            Ok(bytes) => serde_json::from_slice(&bytes).map(Some).with_context(shown),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error).with_context(shown),
        }
    }

    /// Replaces a small file.
    pub fn write(&self, path: &str, content: &impl Serialize) -> anyhow::Result<()> {
        self.put(path, &serde_json::to_vec_pretty(content)?)
    }

    /// Replaces a file, durably.
    pub fn put(&self, path: &str, bytes: &[u8]) -> anyhow::Result<()> {
        create_dirs(&*self.fs, parent(path))
            .and_then(|()| replace_file(&*self.fs, path, bytes))
            .with_context(|| format!("cannot write {}/{path}", self.shown))
    }

    /// Removes a small file, if it is there.
    pub fn forget(&self, path: &str) -> anyhow::Result<()> {
        match self.fs.remove(path) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                Err(error).with_context(|| format!("cannot remove {}/{path}", self.shown))
            }
            _ => Ok(()),
        }
    }

    /// All backups that `create` has made, by name.
    pub fn made(&self) -> anyhow::Result<Backups> {
        let mut found = Backups::new();
        for name in self.names(BACKUPS)? {
            let dir = format!("{BACKUPS}/{name}");
            for file in self.names(&dir)?.iter().filter(|file| file.ends_with(".json")) {
                found.entry(name.clone()).or_default().extend(self.read(&format!("{dir}/{file}"))?);
            }
        }
        Ok(found)
    }

    /// The same with copies of snapshots.
    pub fn all(&self) -> anyhow::Result<Backups> {
        let mut found = self.made()?;
        self.snapshots("", DEPTH_MAX, &mut found)?;
        Ok(found)
    }

    /// Every part of one backup.
    pub fn backup(&self, name: &str) -> anyhow::Result<Vec<Part>> {
        let mut all = self.all()?;
        match all.remove(name) {
            Some(parts) => Ok(parts),
            None if all.is_empty() => bail!("{} holds no backup and no snapshot", self.shown),
            None => {
                let names = all.into_keys().collect::<Vec<_>>().join(", ");
                bail!("{} holds no backup {name}; there is: {names}", self.shown)
            }
        }
    }

    /// What a folder holds, in order; nothing if it is not there.
    pub fn names(&self, dir: &str) -> anyhow::Result<Vec<String>> {
        match self.fs.list(dir) {
            Ok(entries) => Ok(entries.into_iter().map(|entry| entry.name).collect()),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
            Err(error) => Err(error).with_context(|| format!("{}/{dir}", self.shown)),
        }
    }

    /// Looks for copies of snapshots below a folder.
    fn snapshots(&self, dir: &str, depth: usize, found: &mut Backups) -> anyhow::Result<()> {
        for entry in self.fs.list(dir).with_context(|| format!("{}/{dir}", self.shown))? {
            let path = if dir.is_empty() { entry.name.clone() } else { format!("{dir}/{}", entry.name) };
            if !entry.is_dir || [BACKUPS, SSTABLES, COMMITLOG].contains(&path.as_str()) {
                continue;
            }
            match snapshot::read(&*self.fs, &path).with_context(|| self.shown.clone())? {
                Some(snapshot) => {
                    if let Some(part) = self.as_part(&path, &snapshot)? {
                        found.entry(entry.name).or_default().push(part);
                    }
                }
                None if depth > 0 => self.snapshots(&path, depth - 1, found)?,
                None => {}
            }
        }
        Ok(())
    }

    /// None if nobody knows whose it is: it is what DROP has left, or older than this.
    fn as_part(&self, folder: &str, snapshot: &snapshot::Snapshot) -> anyhow::Result<Option<Part>> {
        let Some(of) = self.read(&format!("{folder}/{}", snapshot::ABOUT))? else { return Ok(None) };
        let files = snapshot.tables.iter().flat_map(|table| table.files(folder));
        let stored = |(SstFile { path, table, sequence }, bytes)| Stored {
            path,
            table: table.to_string(),
            sequence,
            bytes,
        };
        Ok(Some(Part {
            created_us: snapshot.created.0,
            of,
            files: files.map(stored).collect(),
            unfinished: false,
        }))
    }

    /// Removes a backup, not its SSTables.
    pub fn remove(&self, name: &str) -> anyhow::Result<()> {
        let dir = format!("{BACKUPS}/{name}");
        remove_tree(&*self.fs, &dir)
            .and_then(|()| self.fs.sync_dir(BACKUPS))
            .with_context(|| format!("cannot remove {}/{dir}", self.shown))
    }

    /// Removes the SSTables that no backup names; how many, and their length. What it has not done in the time that the lock is
    /// its own for sure is left to the next time.
    pub fn sweep(&self) -> anyhow::Result<(usize, u64)> {
        let _lock = self.lock()?;
        let started = Instant::now();
        let all = self.made()?;
        let paths = all.values().flatten().flat_map(|part| &part.files).map(|file| &file.path);
        // Also under the name that it has while it is being sent.
        let needed: BTreeSet<String> = paths.flat_map(|path| [path.clone(), format!("{path}.tmp")]).collect();
        let (mut files, mut bytes) = (0, 0);
        for host in self.names(SSTABLES)? {
            let dir = format!("{SSTABLES}/{host}");
            for entry in self.fs.list(&dir)? {
                let path = format!("{dir}/{}", entry.name);
                if started.elapsed() < SWEEP && !needed.contains(path.as_str()) {
                    self.fs.remove(&path).with_context(|| format!("cannot remove {}/{path}", self.shown))?;
                    (files, bytes) = (files + 1, bytes + entry.bytes);
                }
            }
        }
        Ok((files, bytes))
    }
}

//! The batch log: batches over several partitions that may not have reached all their replicas yet.
//!
//! A batch is logged on two of three nodes before any part of it is applied. Each of them replays
//! it unless it is removed first. See `design/decisions/batch-log.md`.

pub(crate) mod copies;

use crate::framing::{put_frame, take_frame};
use bytes::Bytes;
use dunlin_peers::config::RETRY_AFTER_MS;
use dunlin_peers::core::ReplicationCore;
use dunlin_peers::message::hints::{BatchId, BatchLogRequest, FoldScope, LoggedBatch};
use dunlin_peers::message::{ReplicaRejection, ReplicaResponse};
use dunlin_peers::store::floor::AddedElements;
use dunlin_storage::fs::{self, Fs, FsFile, OpenMode};
use dunlin_types::runtime::{SharedRuntime, blocking};
use dunlin_types::{Backoff, MonoTime, TableId, Token};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;
use tokio::sync::{Notify, Semaphore};

/// Time after which a node replays a batch that another node has not removed.
const REPLAY_DELAY: Duration = Duration::from_secs(10);
/// Delay between attempts to replay a batch.
const REPLAY_BACKOFF: Backoff = Backoff { initial: Duration::from_secs(1), max: REPLAY_DELAY };
/// Maximum number of rows whose contexts are shortened at a time.
const SHORTENING_MAX: usize = 64;
const PATH: &str = "hints/batches.log";
/// Magic bytes at the start of the file; the last two are the format version.
const MAGIC: &[u8; 8] = b"DNLBAT01";
/// Number of bytes by which the file may exceed twice its size after the last rewrite.
const SLACK_BYTES: u64 = 4 << 20;

/// Batch log of one node, shared by its workers.
pub struct BatchLog {
    /// Counters, exported as metrics.
    pub stats: BatchLogStats,
    fs: Arc<dyn Fs>,
    runtime: SharedRuntime,
    /// Total size of the batches from which no other is accepted, in bytes.
    bytes_max: usize,
    /// Never held during disk I/O, because workers take it.
    state: Mutex<LogState>,
    /// Held during disk I/O; workers never take it. Lock order: before `state`.
    file: Mutex<Option<BatchFile>>,
    /// Held by the task that fsyncs on behalf of all waiting tasks (group commit).
    syncing: Arc<tokio::sync::Mutex<()>>,
    added: Notify,
    /// Permits for the rows whose contexts are being shortened.
    pub(super) shortening: Arc<Semaphore>,
}

/// Counters of a [`BatchLog`] since the node started.
#[derive(Debug, Default)]
pub struct BatchLogStats {
    /// Batches that this node has logged as their coordinator.
    pub coordinated: AtomicU64,
    /// Batches that this node has replayed.
    pub replayed: AtomicU64,
    /// Batches of which a part was dropped because it was older than its table's `gc_grace`.
    pub expired: AtomicU64,
}

#[derive(Default)]
struct LogState {
    entries: BTreeMap<BatchId, LogEntry>,
    bytes: usize,
    /// Entries that are not in the file yet.
    unsynced: BTreeSet<BatchId>,
    /// Batches that must never be replayed, but may still be in the file.
    withdrawn: BTreeSet<BatchId>,
    /// Counter of the last id that this node has assigned.
    last_counter: u64,
    /// Ids that this node has assigned and whose records may yet reach their first replica, each with the counter of
    /// the latest dot before its batch began.
    unfinished: BTreeMap<BatchId, u64>,
    /// Partitions whose fold floors a batch that this node is coordinating has read, or is about to read.
    floors_read: BTreeMap<BatchId, Vec<(TableId, Token)>>,
    is_closed: bool,
}

struct LogEntry {
    batch: Arc<LoggedBatch>,
    bytes: usize,
    /// Time of the next replay; `None` while this node is coordinating the batch.
    due: Option<MonoTime>,
    attempts: u32,
    /// Time until which the replay is left to another node.
    postponed_until: MonoTime,
}

/// A batch that this node is coordinating. If it is still in the log when this is dropped, it is replayed.
pub(crate) struct OpenBatch {
    log: Arc<BatchLog>,
    pub id: BatchId,
    /// Counter up to which the dots of this node's batches had reached their replicas, or never would, when this one
    /// began.
    pub finished: u64,
}

impl OpenBatch {
    /// Keeps a partition from being folded until the batch is in the log, which then does so, or has failed.
    pub fn prevent_fold(&self, table: TableId, token: Token) {
        self.log.state.lock().floors_read.entry(self.id).or_default().push((table, token));
    }

    /// Durably removes a batch that only this log has, and that was sent to no replica. Returns `false` if the file cannot
    /// be written; the batch is then replayed. Runs to completion even if the future is dropped.
    pub async fn withdraw(self, batch: Arc<LoggedBatch>) -> bool {
        let runtime = Arc::clone(&self.log.runtime);
        // The batch stays open until the file is written, so that it is neither replayed nor counted as finished.
        let withdraw = move || {
            let open = self;
            let OpenBatch { log, id, .. } = &open;
            log.release(*id);
            log.state.lock().withdrawn.insert(*id);
            let is_gone = log.erase_withdrawn(*id);
            if !is_gone {
                let bytes = batch.size();
                log.state.lock().insert(batch, bytes, None);
            }
            is_gone
        };
        blocking(&*runtime, withdraw).await == Some(true)
    }
}

impl Drop for OpenBatch {
    fn drop(&mut self) {
        let mut state = self.log.state.lock();
        state.floors_read.remove(&self.id);
        match state.entries.get_mut(&self.id) {
            Some(entry) => entry.due = Some(MonoTime::default()),
            None => drop(state.unfinished.remove(&self.id)),
        }
    }
}

impl LogState {
    fn insert(&mut self, batch: Arc<LoggedBatch>, bytes: usize, due: Option<MonoTime>) {
        if !self.entries.contains_key(&batch.id) {
            self.bytes += bytes;
            self.unsynced.insert(batch.id);
            self.entries.insert(
                batch.id,
                LogEntry { batch, bytes, due, attempts: 0, postponed_until: MonoTime::default() },
            );
        }
    }
}

impl BatchLog {
    /// Opens the log with the batches left by an earlier run. Blocks on disk I/O.
    pub(crate) fn open(
        fs: Arc<dyn Fs>,
        runtime: SharedRuntime,
        bytes_max: usize,
    ) -> io::Result<Arc<BatchLog>> {
        let mut state = LogState::default();
        for batch in read_batches(&*fs)? {
            let bytes = batch.size();
            state.insert(Arc::new(batch), bytes, Some(runtime.mono()));
        }

        Ok(Arc::new(BatchLog {
            stats: BatchLogStats::default(),
            fs,
            runtime,
            bytes_max,
            state: Mutex::new(state),
            file: Mutex::default(),
            syncing: Arc::default(),
            added: Notify::new(),
            shortening: Arc::new(Semaphore::new(SHORTENING_MAX)),
        }))
    }

    /// Returns the number of logged batches.
    pub fn count(&self) -> u64 {
        self.state.lock().entries.len() as u64
    }

    /// Returns the approximate size of the logged batches, in bytes.
    pub fn bytes(&self) -> u64 {
        self.state.lock().bytes as u64
    }

    /// Assigns the id of a batch that this node is about to coordinate.
    pub(crate) fn begin(self: &Arc<Self>, core: &ReplicationCore) -> OpenBatch {
        let mut state = self.state.lock();
        state.last_counter += 1;
        let id = BatchId { actor: core.dot_actor().batch_actor(), counter: state.last_counter };
        state.unfinished.insert(id, core.node.detached_dots.last());
        // Invariant V5: a version vector entry of the batch actor may cover only finished batches.
        let finished = *state.unfinished.values().next().expect("this batch is unfinished");
        OpenBatch { log: Arc::clone(self), id, finished }
    }

    /// Adds a batch in memory, unless the log or the disk is full. From then on it may be replayed.
    pub(crate) fn add(
        &self,
        core: &ReplicationCore,
        batch: Arc<LoggedBatch>,
        due: Option<MonoTime>,
    ) -> Result<(), ReplicaRejection> {
        let is_deletion = || batch.writes.iter().all(|write| write.record.is_deletion());
        core.local.check_space_for(is_deletion).map_err(|_| ReplicaRejection::DiskFull)?;

        let bytes = batch.size();
        let mut state = self.state.lock();
        if state.bytes >= self.bytes_max {
            return Err(ReplicaRejection::Overloaded { retry_after_ms: RETRY_AFTER_MS });
        }
        state.insert(batch, bytes, due);
        drop(state);
        self.added.notify_one();
        Ok(())
    }

    /// Waits until an added batch is durable or removed. Returns `false` if it could not be written.
    pub(crate) async fn sync(self: &Arc<Self>, core: &ReplicationCore, id: BatchId) -> bool {
        let turn = Arc::clone(&self.syncing).lock_owned().await;
        let is_unsynced = self.state.lock().unsynced.contains(&id);
        let log = Arc::clone(self);
        let write = move || {
            // Kept even if the caller stops waiting, so that a hung disk blocks only one thread.
            let _turn = turn;
            log.write(&mut log.file.lock())
        };
        !is_unsynced || blocking(&*core.runtime, write).await == Some(true)
    }

    /// Makes all entries durable, and returns whether that succeeded. Blocks on disk I/O.
    fn write(&self, file: &mut Option<BatchFile>) -> bool {
        let open = file.take().filter(|open| !open.is_full());
        let state = self.state.lock();
        if state.is_closed {
            return false;
        }
        debug_assert!(
            state.unsynced.iter().all(|id| state.entries.contains_key(id)),
            "invariant V5: every batch that waits to become durable is written"
        );

        // A new file replaces the old one, so it must also have the batches that were durable there.
        let batch_of = |entry: &LogEntry| Arc::clone(&entry.batch);
        let batches: Vec<_> = match open {
            Some(_) => state.unsynced.iter().filter_map(|id| state.entries.get(id)).map(batch_of).collect(),
            None => state.entries.values().map(batch_of).collect(),
        };
        drop(state);

        match open.map_or_else(|| BatchFile::create(&*self.fs, &batches), |open| open.append(&batches)) {
            Ok(open) => {
                *file = Some(open);
                let mut state = self.state.lock();
                for batch in &batches {
                    state.unsynced.remove(&batch.id);
                }
            }
            Err(error) => tracing::warn!(%error, "failed to write the batch log"),
        }
        file.is_some()
    }

    /// Drops the removed batches from the file, so that a restart does not replay them. Blocks on disk I/O.
    fn rewrite(&self, file: &mut Option<BatchFile>) {
        *file = None;
        self.write(file);
    }

    /// Makes sure that the file lacks a withdrawn batch. One rewrite serves all that wait. Blocks on disk I/O.
    fn erase_withdrawn(&self, id: BatchId) -> bool {
        let mut file = self.file.lock();
        let mut withdrawn = self.state.lock().withdrawn.clone();
        if !withdrawn.contains(&id) {
            return true;
        }
        self.rewrite(&mut file);
        if file.is_none() {
            withdrawn = BTreeSet::from([id]);
        }
        self.state.lock().withdrawn.retain(|other| !withdrawn.contains(other));
        file.is_some()
    }

    /// Stops all changes to the file, so that queued work cannot affect the next process. Blocks on disk I/O.
    pub(crate) fn close(&self) {
        let mut file = self.file.lock();
        if file.is_some() {
            self.rewrite(&mut file);
        }
        self.state.lock().is_closed = true;
    }

    /// Removes a batch that needs no replay by any node.
    pub(crate) fn remove(&self, id: BatchId) {
        self.release(id);
        self.state.lock().unfinished.remove(&id);
    }

    /// Removes a batch that another node will replay.
    pub(crate) fn release(&self, id: BatchId) {
        let mut state = self.state.lock();
        state.bytes -= state.entries.remove(&id).map_or(0, |entry| entry.bytes);
        state.unsynced.remove(&id);
        debug_assert_eq!(
            state.entries.is_empty(),
            state.bytes == 0,
            "the size limit counts exactly the logged batches"
        );
    }

    /// Returns whether an unfinished batch may add an element that a fold could hide. Its replay would not notice that.
    pub(crate) fn prevents_fold(&self, FoldScope { table, token, before }: FoldScope) -> bool {
        let state = self.state.lock();
        let writes = state.entries.values().flat_map(|entry| &entry.batch.writes);
        let mut added = writes
            .filter(|write| (write.at.table, write.at.token) == (table, token))
            .flat_map(|write| AddedElements::of(&write.record));
        state.floors_read.values().any(|partitions| partitions.contains(&(table, token)))
            || added.any(|elements| elements.is_any_up_to(before))
    }

    /// Executes a request from another node.
    pub(crate) async fn receive(
        self: &Arc<Self>,
        core: &ReplicationCore,
        request: BatchLogRequest,
    ) -> Result<ReplicaResponse, ReplicaRejection> {
        match request {
            BatchLogRequest::Remove(id) => self.remove(id),
            BatchLogRequest::Postpone(id) => {
                if let Some(entry) = self.state.lock().entries.get_mut(&id) {
                    entry.postponed_until = self.runtime.mono().after(REPLAY_DELAY);
                }
            }
            BatchLogRequest::CheckFold(scope) => {
                if self.prevents_fold(scope) {
                    return Err(ReplicaRejection::Failed("a logged batch adds an old element".to_owned()));
                }
            }
            BatchLogRequest::Store(batch) => {
                let id = batch.id;
                let is_early = core.runtime.buggify("batch_replayed_early");
                let due = self.runtime.mono().after(if is_early { Duration::ZERO } else { REPLAY_DELAY });
                self.add(core, Arc::new(batch), Some(due))?;
                if !self.sync(core, id).await {
                    return Err(ReplicaRejection::Failed("cannot write the batch log".to_owned()));
                }
            }
        }
        Ok(ReplicaResponse::BatchLogged)
    }

    /// Waits until the log has had a batch for a moment, and returns those that are due for replay. They become
    /// due again after a backoff. While `is_leaving` returns `true`, no batch is left to wait for its removal.
    pub(crate) async fn next_due(&self, is_leaving: impl Fn() -> bool) -> Vec<Arc<LoggedBatch>> {
        if self.count() == 0 {
            self.added.notified().await;
        }
        self.runtime.sleep(REPLAY_BACKOFF.initial).await;

        let now = self.runtime.mono();
        let is_leaving = is_leaving();
        let mut due = Vec::new();
        for entry in self.state.lock().entries.values_mut() {
            if entry.due.is_some_and(|due| is_leaving || due.max(entry.postponed_until) <= now) {
                entry.due = Some(now.after(REPLAY_BACKOFF.delay(entry.attempts)));
                entry.attempts = entry.attempts.saturating_add(1);
                due.push(Arc::clone(&entry.batch));
            }
        }
        due
    }

    /// Returns whether a batch that was due is still in the log, and no other node is known to be replaying it.
    pub(crate) fn needs_replay(&self, id: BatchId) -> bool {
        self.state.lock().entries.get(&id).is_some_and(|entry| entry.postponed_until <= self.runtime.mono())
    }

    /// Empties the file if no batch is left.
    pub(crate) async fn clear_if_empty(self: &Arc<Self>) {
        if self.count() == 0 {
            let log = Arc::clone(self);
            blocking(&*self.runtime, move || log.rewrite(&mut log.file.lock())).await;
        }
    }
}

/// The file of the batch log (`design/formats.md`), open for appending. Every function blocks on disk I/O.
///
/// Batches are appended. Removals are not recorded, because replaying an applied batch is harmless; the file is
/// rewritten once it consists mostly of removed batches.
struct BatchFile {
    file: Arc<dyn FsFile>,
    length: u64,
    length_max: u64,
}

impl BatchFile {
    /// Replaces the file atomically and durably.
    fn create(fs: &dyn Fs, batches: &[Arc<LoggedBatch>]) -> io::Result<BatchFile> {
        let bytes = encode(MAGIC.to_vec(), batches);
        fs::replace_file(fs, PATH, &bytes)?;
        let length = bytes.len() as u64;
        Ok(BatchFile { file: fs.open(PATH, OpenMode::Write)?, length, length_max: 2 * length + SLACK_BYTES })
    }

    /// Appends durably. After a failure the end of the file is unknown, so it cannot be appended to again.
    fn append(self, batches: &[Arc<LoggedBatch>]) -> io::Result<BatchFile> {
        let bytes = encode(Vec::new(), batches);
        self.file.write_at(self.length, &bytes)?;
        self.file.sync()?;
        Ok(BatchFile { length: self.length + bytes.len() as u64, ..self })
    }

    fn is_full(&self) -> bool {
        self.length > self.length_max
    }
}

fn encode(mut out: Vec<u8>, batches: &[Arc<LoggedBatch>]) -> Vec<u8> {
    for batch in batches {
        put_frame(&mut out, &**batch);
    }
    out
}

/// Returns the stored batches, up to the first that is torn or corrupt. Blocks on disk I/O.
fn read_batches(fs: &dyn Fs) -> io::Result<Vec<LoggedBatch>> {
    let bytes = match fs::read_file(fs, PATH) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        bytes => bytes?,
    };
    if !bytes.starts_with(MAGIC) {
        tracing::warn!(path = PATH, "the batch log has an invalid header; its batches will not be replayed");
        return Ok(Vec::new());
    }

    let mut frames = Bytes::from(bytes).slice(MAGIC.len()..);
    let batches = std::iter::from_fn(|| take_frame(&mut frames)).collect();
    if !frames.is_empty() {
        tracing::warn!(
            path = PATH,
            ignored_bytes = frames.len(),
            "the batch log has a torn or corrupt batch; it and any later batches will not be replayed"
        );
    }
    Ok(batches)
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_testkit::fs::MemFs;
    use dunlin_types::{Actor, Dot, Generation, HostId};

    #[test]
    fn corrupt_file_yields_a_prefix_of_its_batches() {
        let (fs, actor) = (MemFs::new(), Actor { host: HostId([1; 16]), generation: Generation(1) });
        fs.create_dir("hints").unwrap();
        let batches = [1, 2, 3].map(|counter| LoggedBatch { id: Dot { actor, counter }, writes: Vec::new() });
        let shared = batches.clone().map(Arc::new);
        BatchFile::create(&fs, &shared[..1]).unwrap().append(&shared[1..]).unwrap();
        assert_eq!(read_batches(&fs).unwrap(), batches);
        let whole = fs::read_file(&fs, PATH).unwrap();
        for at in 0..whole.len() {
            let mut flipped = whole.clone();
            flipped[at] ^= 1;
            for corrupt in [&whole[..at], &flipped] {
                fs::replace_file(&fs, PATH, corrupt).unwrap();
                let intact = at.saturating_sub(MAGIC.len()) * 3 / (whole.len() - MAGIC.len());
                assert_eq!(read_batches(&fs).unwrap(), batches[..intact]);
            }
        }
    }
}

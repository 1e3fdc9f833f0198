//! A slice of a backup that this node reads from the backup store, merges, and writes to its owners.
//!
//! Invariant D12: the node reads only SSTables whose footers the caller has read, and its response does not tell a file
//! that is missing from one that differs.

use super::calls::SLICE_TIME;
use super::checked_files::{CheckedFiles, sstable_of};
use super::error::RestoreWriteError;
use super::write::BatchWriter;
use dunlin_admin::{BackupSlice, LoadBatch, LoadFilesResponse, LoadResponse, RESTORE_JOBS_MAX};
use dunlin_storage::EngineError;
use dunlin_storage::fs::Fs;
use dunlin_storage::snapshot::{SstFile, SstMerge, UnreadableSstRanges};
use dunlin_types::runtime::{blocking, timeout};
use dunlin_types::{Token, TokenRange};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Maximum time to open the store and its first file. Without credentials, a client of S3 searches for them for minutes.
const ACCESS_TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum time to open the other files, or to read a batch.
const READ_TIMEOUT: Duration = Duration::from_secs(120);
/// Least time for which a request begins further batches. The command shows progress only when a request ends.
const SLICE_TIME_MIN: Duration = Duration::from_secs(2);
/// Multiple of the time to open a slice for which a request lasts, because the next one must open it again.
const OPEN_TIME_FACTOR: u32 = 20;
/// The only reason that a caller gets if the node does not see the files that it has named.
const NO_ACCESS: &str = "it does not see the same files, as its log explains";

/// Opens a backup store for reading, given its location and the id of its key. May wait for a disk or a network.
pub type OpenBackupStore = dyn Fn(&str, Option<&str>) -> Result<Arc<dyn Fs>, String> + Send + Sync;

/// A node's access to backup stores.
#[derive(Clone)]
pub struct BackupAccess {
    open: Arc<OpenBackupStore>,
    /// Invariant E2: a thread keeps its permit while it hangs in a store, also after its request has ended.
    jobs: Arc<Semaphore>,
}

/// The unread records of a slice.
struct SliceReader {
    merge: SstMerge,
    /// The next record to write, which has been read.
    next: Option<(Token, Vec<u8>, Vec<u8>)>,
    _permit: OwnedSemaphorePermit,
}

impl BackupAccess {
    /// Creates the access through `open`.
    pub fn new(open: Arc<OpenBackupStore>) -> BackupAccess {
        BackupAccess { open, jobs: Arc::new(Semaphore::new(RESTORE_JOBS_MAX.into())) }
    }

    /// Writes the first records of a slice: at least one batch, and further ones for 2 to 20 s. Idempotent.
    ///
    /// # Errors
    ///
    /// Fails if the node runs too many such requests, a record cannot be merged, the writer's purge check fails, or too
    /// few owners acknowledge the first batch. A slice that cannot be read is not an error.
    pub async fn restore(
        &self,
        writer: &BatchWriter,
        slice: BackupSlice,
    ) -> Result<LoadFilesResponse, RestoreWriteError> {
        let busy = |_| format!("the node already reads {RESTORE_JOBS_MAX} slices of backups");
        let permit = Arc::clone(&self.jobs).try_acquire_owned();
        let permit = permit.map_err(busy).map_err(RestoreWriteError::Unacknowledged)?;
        let unreadable = |reason| Ok(LoadFilesResponse { unreadable: Some(reason), ..Default::default() });

        let runtime = writer.runtime();
        let began = runtime.mono();
        let location = slice.location.clone();
        let lost = slice.skip_corrupt.then(UnreadableSstRanges::default);
        let mut reader = match self.open_slice(writer, slice, lost.clone(), permit).await {
            Ok(reader) => reader,
            Err(reason) => return unreadable(reason),
        };

        let opened = runtime.mono();
        let until = opened.after((opened.since(began) * OPEN_TIME_FACTOR).clamp(SLICE_TIME_MIN, SLICE_TIME));
        let mut records = 0;
        let mut next = reader.position();
        while next.is_some() && (records == 0 || runtime.mono() < until) {
            let read = move || Ok((reader.next_batch().map_err(|error| error.to_string())?, reader));
            let body;
            (body, reader) = match off_worker(writer, READ_TIMEOUT, read).await {
                Ok(read) => read,
                Err(reason) => return unreadable(reason),
            };

            let batch = writer.parse(body.into()).await?;
            match writer.write(&batch).await {
                // The next request meets the same error, if it lasts.
                Err(RestoreWriteError::Unacknowledged(_)) if records > 0 => break,
                written => written?,
            }
            records += batch.count();
            next = reader.position();
        }

        tracing::info!(?location, table = writer.table.name, records, "restored rows from a backup");
        let shown = |(path, range): (String, TokenRange)| {
            (path, range.first.signed().to_string(), range.last.signed().to_string())
        };
        let skipped = lost.iter().flat_map(|lost| lost.lock().clone()).map(shown).collect();
        let written = LoadResponse { records, fallback: writer.fallback(), missed: writer.missed() };
        Ok(LoadFilesResponse { written, unreadable: None, next, skipped })
    }

    /// Checks the files of a slice, and reads up to its first record. An error is the reason for the caller.
    async fn open_slice(
        &self,
        writer: &BatchWriter,
        slice: BackupSlice,
        lost: Option<UnreadableSstRanges>,
        permit: OwnedSemaphorePermit,
    ) -> Result<SliceReader, String> {
        let slice = Arc::new(slice);
        let no_access = |reason: String| {
            tracing::warn!(location = ?slice.location, reason, "cannot read a backup for its restore");
            NO_ACCESS.to_owned()
        };

        let (open, named) = (Arc::clone(&self.open), Arc::clone(&slice));
        let first = slice.files.len().min(1);
        let check_first = move || {
            let store = open(&named.location, named.key_id.as_deref())?;
            Ok((CheckedFiles::default().with(&*store, &named.files[..first])?, store, permit))
        };
        let (files, store, permit) =
            off_worker(writer, ACCESS_TIMEOUT, check_first).await.map_err(no_access)?;

        let named = Arc::clone(&slice);
        let check_others = move || Ok((files.with(&*store, &named.files[first..])?, permit));
        let (files, permit) = off_worker(writer, READ_TIMEOUT, check_others).await.map_err(no_access)?;

        let seek = move || SliceReader::open(&files, &slice, lost, permit).map_err(|error| error.to_string());
        off_worker(writer, READ_TIMEOUT, seek).await
    }
}

/// Runs work that may wait for a backup store, and gives up waiting for it after `limit`.
async fn off_worker<T: Send + 'static>(
    writer: &BatchWriter,
    limit: Duration,
    work: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    let done = timeout(writer.runtime(), limit, blocking(writer.runtime(), work)).await;
    let done = done.ok_or_else(|| format!("the backup store has not responded for {} s", limit.as_secs()))?;
    done.unwrap_or_else(|| Err(RestoreWriteError::stopping().to_string()))
}

impl SliceReader {
    fn open(
        fs: &dyn Fs,
        slice: &BackupSlice,
        lost: Option<UnreadableSstRanges>,
        permit: OwnedSemaphorePermit,
    ) -> Result<SliceReader, EngineError> {
        let files: Vec<SstFile> = slice.files.iter().map(|file| sstable_of(file, slice.tokens)).collect();
        // From the start of the partition, because its range tombstones apply to the remaining rows.
        let mut merge = SstMerge::open(fs, &files, slice.tokens.first, lost.as_ref())?;
        let mut next = None;
        merge.visit_while(&mut |token, key, record| {
            if (token, key) >= (slice.tokens.first, &slice.from_key[..]) {
                next = Some((token, key.to_vec(), record.to_vec()));
            }
            Ok(next.is_none())
        })?;
        Ok(SliceReader { merge, next, _permit: permit })
    }

    /// Returns [`LoadFilesResponse::next`] for the records that no batch has had.
    fn position(&self) -> Option<(String, Vec<u8>)> {
        self.next.as_ref().map(|(token, key, _)| (token.0.to_string(), key.clone()))
    }

    fn next_batch(&mut self) -> Result<Vec<u8>, EngineError> {
        let mut batch = LoadBatch::default();
        if let Some((token, key, record)) = self.next.take() {
            batch.push(token, &key, &record);
        }
        self.merge.visit_while(&mut |token, key, record| {
            if batch.is_full(token) {
                self.next = Some((token, key.to_vec(), record.to_vec()));
                return Ok(false);
            }
            batch.push(token, key, record);
            Ok(true)
        })?;
        Ok(batch.body)
    }
}

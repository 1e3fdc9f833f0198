//! Restore loader: reads a table's records from backup SSTables and sends them to the running cluster in
//! batches.

#![allow(
    clippy::disallowed_methods,
    reason = "I/O boundary: the CLI reads real files and sleeps in real time"
)]

use crate::options::AdminOptions;
use crate::output::BackupOutput;
use crate::store::BackupStore;
use anyhow::Context;
use bytes::Bytes;
use dunlin_admin::client::AdminClient;
use dunlin_admin::{LoadParams, endpoint as api};
use dunlin_storage::EngineError;
use dunlin_storage::fs::Fs;
use dunlin_storage::snapshot::{self, SstFile, UnreadableSstRanges};
use dunlin_terminal::ProgressReporter;
use dunlin_types::Token;
use dunlin_types::codec::put_bytes;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use tokio::sync::mpsc;

/// Approximate size in bytes of one batch of records sent to the node.
const BATCH_BYTES: usize = 1 << 20;
/// Number of batches read ahead of the sender.
const READ_AHEAD_BATCHES: usize = 4;
/// How long a failing batch is retried.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
/// Delay between two attempts to send a batch.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// Interval between two restore checkpoints.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(5);

/// Checkpoint of one table's restore, saved in the backup store so that an interrupted restore can resume.
#[derive(Clone, Serialize, Deserialize)]
pub struct RestoreCheckpoint {
    /// Id of the destination table; if the table is recreated, its restore starts over.
    pub id: String,
    /// Resume position: all records before this token of the source cluster's ring have been loaded.
    pub token: u64,
    /// Whether all records of the table have been loaded.
    pub done: bool,
    /// The snapshots from which the table is being restored.
    pub parts: SnapshotTimes,
}

/// Snapshot time of each host in a backup, in microseconds since the Unix epoch.
pub type SnapshotTimes = BTreeMap<String, u64>;

/// Admin API connection to the node that receives the restored records.
pub struct RestoreConnection {
    /// Kept for reconnecting.
    pub options: AdminOptions,
    pub admin: AdminClient,
}

impl RestoreConnection {
    /// Sends a batch of records, retrying for up to `RETRY_TIMEOUT` because a node may be briefly down or
    /// overloaded.
    async fn send(&mut self, request: &LoadParams, body: Bytes) -> anyhow::Result<()> {
        let until = Instant::now() + RETRY_TIMEOUT;
        loop {
            // Resending is safe even if the batch was applied, because records keep their original versions.
            let Err(error) = self.admin.upload(api::Load, request, body.clone()).await else { return Ok(()) };
            if Instant::now() >= until {
                return Err(error);
            }
            tokio::time::sleep(RETRY_DELAY).await;
            // Reconnect in case the connection itself was lost.
            if let Ok(admin) = self.options.connect().await {
                self.admin = admin;
            }
        }
    }
}

/// Source SSTables and destination of one table's restore.
pub struct TableLoad<'r> {
    /// The destination table, as `KEYSPACE.TABLE`.
    pub table: &'r str,
    /// Id of the source table in the backup.
    pub of: &'r str,
    /// The SSTables that hold the table's records.
    pub files: Vec<SstFile>,
    /// Whether to skip corrupt data instead of failing.
    pub partial: bool,
}

/// A batch of records encoded for the admin API's load endpoint.
#[derive(Default)]
struct RecordBatch {
    body: Vec<u8>,
    count: u64,
    /// Token of the last record in the batch.
    token: u64,
}

/// Loads a table's records from its SSTables into the cluster, resuming at `checkpoint` and saving progress
/// through `save_checkpoint`. Returns the number of records sent.
///
/// # Errors
///
/// Fails if the SSTables cannot be read, the node keeps rejecting a batch, or a checkpoint cannot be saved.
pub async fn load_table(
    store: &BackupStore,
    connection: &mut RestoreConnection,
    TableLoad { table, of, files, partial }: TableLoad<'_>,
    checkpoint: &mut RestoreCheckpoint,
    save_checkpoint: &mut dyn FnMut(&RestoreCheckpoint) -> anyhow::Result<()>,
    out: &dyn BackupOutput,
) -> anyhow::Result<u64> {
    let request = LoadParams { table: table.to_owned(), of: of.to_owned() };
    let (batches, mut ready) = mpsc::channel(READ_AHEAD_BATCHES);
    let fs = store.fs.clone();
    let from = Token(checkpoint.token);
    let reader = std::thread::Builder::new().name("backup".to_owned());
    let lost = partial.then(UnreadableSstRanges::default);
    let corrupt_ranges = lost.clone();
    let reader = reader.spawn(move || read_batches(&*fs, &files, from, corrupt_ranges.as_ref(), &batches))?;
    let mut count = 0;
    let mut last_checkpoint = Instant::now();
    let mut progress = ProgressReporter::start();
    while let Some(RecordBatch { body, count: more, token }) = ready.recv().await {
        connection.send(&request, body.into()).await?;
        count += more;
        // Advance the checkpoint only after the node has accepted the batch.
        checkpoint.token = token;
        progress.show(&format!("{table}: {count} keys"), Some(token as f64 / u64::MAX as f64));
        if last_checkpoint.elapsed() >= CHECKPOINT_INTERVAL {
            save_checkpoint(checkpoint)?;
            last_checkpoint = Instant::now();
        }
    }
    // The channel also closes when the reader fails, so check its result before marking the table done.
    reader.join().map_err(|_| anyhow::anyhow!("the SSTable reader thread panicked"))??;
    drop(progress);
    for (path, range) in lost.iter().flat_map(|lost| lost.lock().clone()) {
        out.warn(&format!(
            "{path} is corrupt: rows or tombstones of {table} with tokens {} to {} may be missing",
            range.first.0, range.last.0
        ));
    }
    checkpoint.done = true;
    save_checkpoint(checkpoint)?;
    Ok(count)
}

/// Reads records from the SSTables, starting at token `from`, and sends them to the channel in batches.
fn read_batches(
    fs: &dyn Fs,
    files: &[SstFile],
    from: Token,
    lost: Option<&UnreadableSstRanges>,
    batches: &mpsc::Sender<RecordBatch>,
) -> anyhow::Result<()> {
    let mut batch = RecordBatch::default();
    // A closed channel means that the restore has failed; it reports its own error.
    let gone = |_| EngineError::Interrupted;
    let read = snapshot::visit(fs, files, from, lost, &mut |token, key, record| {
        put_bytes(&mut batch.body, key);
        put_bytes(&mut batch.body, record);
        (batch.count, batch.token) = (batch.count + 1, token.0);
        if batch.body.len() >= BATCH_BYTES {
            batches.blocking_send(std::mem::take(&mut batch)).map_err(gone)?;
        }
        Ok(())
    });
    read.context(
        "cannot read the whole backup: `dunlin backup verify` lists all problems, and --partial restores \
         the readable data",
    )?;
    if batch.count > 0 {
        batches.blocking_send(batch).map_err(gone)?;
    }
    Ok(())
}

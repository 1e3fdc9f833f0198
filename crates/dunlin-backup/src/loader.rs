//! Restore loader: reads a table's records from backup SSTables and sends them to the running cluster in
//! batches.

#![allow(
    clippy::disallowed_methods,
    reason = "I/O boundary: the CLI reads real files and sleeps in real time"
)]

use crate::options::RestoreOptions;
use crate::output::BackupOutput;
use crate::store::BackupStore;
use anyhow::Context;
use bytes::Bytes;
use dunlin_admin::client::{AdminClient, InvalidAdminRequest};
use dunlin_admin::{LoadParams, SnapshotTableDef, endpoint as api};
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

/// A table being restored.
pub struct RestoreTable {
    /// The destination table, as `KEYSPACE.TABLE`.
    pub name: String,
    /// Definition of the table in the backup.
    pub source: SnapshotTableDef,
    /// The SSTables that hold the table's records.
    pub files: Vec<SstFile>,
    /// Path of the table's checkpoint file in the store, kept until all tables are restored.
    pub checkpoint_path: String,
}

/// A restore in progress, from a backup store to the node that receives the records.
pub struct RestoreRun<'a> {
    pub store: &'a BackupStore,
    pub options: &'a RestoreOptions,
    pub out: &'a dyn BackupOutput,
    pub admin: AdminClient,
    /// Whether checkpoints are saved. The store may be read-only; the restore then runs without them.
    pub has_checkpoints: bool,
}

impl RestoreRun<'_> {
    /// Loads a table's records from its SSTables into the cluster, resuming at `checkpoint` and saving
    /// its progress. Returns the number of records sent.
    ///
    /// # Errors
    ///
    /// Fails if the SSTables cannot be read, the node keeps rejecting a batch, or a checkpoint cannot be saved.
    pub async fn load_table(
        &mut self,
        table: &RestoreTable,
        mut checkpoint: RestoreCheckpoint,
    ) -> anyhow::Result<u64> {
        let name = &table.name;
        let request =
            LoadParams { table: name.clone(), of: table.source.id.clone(), into: checkpoint.id.clone() };
        let (batches, mut ready) = mpsc::channel(READ_AHEAD_BATCHES);
        let fs = self.store.fs.clone();
        let files = table.files.clone();
        let from = Token(checkpoint.token);
        let reader = std::thread::Builder::new().name("backup".to_owned());
        let lost = self.options.partial.then(UnreadableSstRanges::default);
        let corrupt_ranges = lost.clone();
        let reader =
            reader.spawn(move || read_batches(&*fs, &files, from, corrupt_ranges.as_ref(), &batches))?;
        let mut count = 0;
        let mut last_checkpoint = Instant::now();
        let mut progress = ProgressReporter::start();
        while let Some(RecordBatch { body, count: more, token }) = ready.recv().await {
            self.send(&request, body.into()).await?;
            count += more;
            // Advance the checkpoint only after the node has accepted the batch.
            checkpoint.token = token;
            progress.show(&format!("{name}: {count} keys"), Some(token as f64 / u64::MAX as f64));
            if last_checkpoint.elapsed() >= CHECKPOINT_INTERVAL {
                self.save_checkpoint(table, &checkpoint)?;
                last_checkpoint = Instant::now();
            }
        }
        // The channel also closes when the reader fails, so check its result before marking the table done.
        reader.join().map_err(|_| anyhow::anyhow!("the SSTable reader thread panicked"))??;
        drop(progress);
        for (path, range) in lost.iter().flat_map(|lost| lost.lock().clone()) {
            self.out.warn(&format!(
                "{path} is corrupt: rows or tombstones of {name} with tokens {} to {} may be missing",
                range.first.0, range.last.0
            ));
        }
        checkpoint.done = true;
        self.save_checkpoint(table, &checkpoint)?;
        Ok(count)
    }

    fn save_checkpoint(&self, table: &RestoreTable, checkpoint: &RestoreCheckpoint) -> anyhow::Result<()> {
        if self.has_checkpoints { self.store.write(&table.checkpoint_path, checkpoint) } else { Ok(()) }
    }

    /// Sends a batch of records, retrying for up to `RETRY_TIMEOUT` because a node may be briefly down or
    /// overloaded.
    async fn send(&mut self, request: &LoadParams, body: Bytes) -> anyhow::Result<()> {
        let until = Instant::now() + RETRY_TIMEOUT;
        loop {
            // Resending is safe even if the batch was applied, because records keep their original versions.
            let Err(error) = self.admin.upload(api::Load, request, body.clone()).await else { return Ok(()) };
            if Instant::now() >= until || error.is::<InvalidAdminRequest>() {
                return Err(error);
            }
            tokio::time::sleep(RETRY_DELAY).await;
            // Reconnect in case the connection itself was lost.
            if let Ok(admin) = self.options.node.connect().await {
                self.admin = admin;
            }
        }
    }
}

/// A batch of records encoded for the admin API's load endpoint.
#[derive(Default)]
struct RecordBatch {
    body: Vec<u8>,
    count: u64,
    /// Token of the last record in the batch.
    token: u64,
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

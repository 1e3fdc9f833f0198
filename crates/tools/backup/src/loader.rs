//! Restores one table: on the nodes, or else by merging its SSTables here and passing the records to a [`BulkLoader`].

use crate::bulk::BulkLoader;
use crate::options::RestoreOptions;
use crate::parallel::{ParallelRestore, UNREADABLE, warn_of_corruption};
use crate::sort::{LoadPosition, SortPass, SortSpace};
use crate::store::BackupStore;
use anyhow::Context;
use dunlin_admin::{LoadParams, SnapshotTableDef};
use dunlin_admin_client::AdminClient;
use dunlin_storage::EngineError;
use dunlin_storage::fs::Fs;
use dunlin_storage::snapshot::{self, SstFile, UnreadableSstRanges};
use dunlin_terminal::errln;
use dunlin_types::{Key, Micros, Token};
use serde::{Deserialize, Serialize};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

/// Size in bytes at which a [`MergedChunk`] ends.
const CHUNK_BYTES: usize = 256 << 10;
/// Maximum number of chunks that wait to be sorted.
const CHUNKS_WAITING_MAX: usize = 16;

/// Checkpoint of one table's restore, saved in the backup store so that an interrupted restore can resume.
#[derive(Clone, Serialize, Deserialize)]
pub struct RestoreCheckpoint {
    /// Id of the destination table; if the table is recreated, its restore starts over.
    pub id: String,
    /// Time from which the restore undoes no deletion in that table, in microseconds since the Unix epoch.
    pub started_us: u64,
    /// Whether records may have been sent.
    pub has_begun: bool,
    /// Position from which to resume. The input is measured in tokens of the source cluster's ring.
    pub position: LoadPosition,
    /// Whether all records of the table have been loaded.
    pub done: bool,
    /// The snapshots from which the table is being restored.
    pub parts: SnapshotTimes,
}

impl RestoreCheckpoint {
    /// Notes that records are about to be sent to a table, which was searched for rows after `now`.
    ///
    /// A table that has got no record and holds no row is in the state that a new restore accepts, so its start moves
    /// to `now`. Otherwise a client may have deleted a row that it had seen, and the start stays.
    fn begin(&mut self, now: Micros, holds_rows: bool) {
        if !self.has_begun && !holds_rows {
            self.started_us = now.0;
        }
        self.has_begun = true;
    }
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
    pub space: &'a SortSpace,
    pub admin: AdminClient,
    /// Whether checkpoints are saved. The store may be read-only; the restore then runs without them.
    pub has_checkpoints: bool,
    /// Names of the nodes that have failed to read the backup.
    pub unable: RefCell<BTreeSet<String>>,
}

impl RestoreRun<'_> {
    /// Loads a table's records from its SSTables into the cluster, resuming at `checkpoint` and saving
    /// its progress. Returns the number of records sent.
    ///
    /// # Errors
    ///
    /// Fails if the SSTables cannot be read, the nodes keep rejecting a batch, or a checkpoint cannot be saved.
    pub async fn load_table(
        &self,
        table: &RestoreTable,
        mut checkpoint: RestoreCheckpoint,
    ) -> anyhow::Result<u64> {
        let mut count = 0;
        if !table.files.is_empty() {
            let loader =
                BulkLoader::new(&self.options.node, &table.name, self.options.consistency, self.space)
                    .await?;
            checkpoint.begin(loader.time, loader.holds_rows);
            self.save_checkpoint(table, &checkpoint)?;

            let request = LoadParams {
                table: table.name.clone(),
                of: Some(table.source.id.clone()),
                was_empty: false,
                into: checkpoint.id.clone(),
                started_us: (!self.options.merge).then_some(checkpoint.started_us),
                consistency: Some(self.options.consistency.to_string()),
            };

            let start = checkpoint.position;
            let mut save = |position: LoadPosition| {
                checkpoint.position = position;
                self.save_checkpoint(table, &checkpoint)
            };
            let mut next = Some(start);
            if !self.options.read_locally {
                next = self.restore_on_nodes(table, (&loader, &request), start, &mut save).await?;
            }
            while let Some(position) = next {
                let mut pass = loader.begin_pass(position)?;
                self.read_pass(table, Token(position.from), &mut pass)?;
                next = loader.send(pass, &request, &mut save).await?;
            }
            count = loader.keys_sent();
        }

        checkpoint.done = true;
        self.save_checkpoint(table, &checkpoint)?;
        Ok(count)
    }

    /// Has the nodes restore a table from `start`. Returns the position from which they cannot read it, if there is one.
    async fn restore_on_nodes(
        &self,
        table: &RestoreTable,
        (loader, request): (&BulkLoader<'_>, &LoadParams),
        start: LoadPosition,
        save: &mut dyn FnMut(LoadPosition) -> anyhow::Result<()>,
    ) -> anyhow::Result<Option<LoadPosition>> {
        // The rest of `start` describes a pass that was sorted here, and holds only as long as that begins there.
        let position = |Token(from)| {
            if from == start.from { start } else { LoadPosition { from, ..LoadPosition::default() } }
        };
        let was_able = self.unable.borrow().is_empty();
        let RestoreRun { store, options, unable, .. } = self;
        let restore = ParallelRestore { store, options, loader, request, unable };
        let rest = restore.run(&table.files, Token(start.from), &mut |token| save(position(token))).await?;
        if rest.is_some() && was_able {
            errln!(
                "this command reads the backup itself, which is slower. For all nodes to read it in parallel, each needs \
                 the directory under the same path, or the AWS_ variables in its environment, and the key in \
                 DUNLIN_BACKUP_KEY_FILE if the backup is encrypted"
            );
        }
        Ok(rest.map(position))
    }

    /// Adds the merged records from the token `from` to a pass, until it ends. That is between two tokens, so the range
    /// tombstones of a partition are applied to all its rows.
    fn read_pass(&self, table: &RestoreTable, from: Token, pass: &mut SortPass<'_>) -> anyhow::Result<()> {
        let lost = self.options.partial.then(UnreadableSstRanges::default);
        let fs = &*self.store.fs;
        let files = &table.files;
        let unreadable = lost.as_ref();
        std::thread::scope(|scope| {
            let (chunks, ready) = sync_channel(CHUNKS_WAITING_MAX);
            let reader = scope.spawn(move || read_chunks(fs, files, from, unreadable, &chunks));
            let has_room = sort_chunks(ready, pass);
            let read = reader.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            // The reader is ahead, so an error after the end of this pass belongs to a later one.
            if has_room? { read } else { Ok(()) }
        })?;
        for (path, range) in lost.iter().flat_map(|lost| lost.lock().clone()) {
            let [first, last] = [range.first, range.last].map(|token| token.signed().to_string());
            warn_of_corruption(&table.name, &path, &first, &last);
        }
        Ok(())
    }

    fn save_checkpoint(&self, table: &RestoreTable, checkpoint: &RestoreCheckpoint) -> anyhow::Result<()> {
        if self.has_checkpoints { self.store.write(&table.checkpoint_path, checkpoint) } else { Ok(()) }
    }
}

/// Consecutive merged records of a backup.
#[derive(Default)]
struct MergedChunk {
    /// The token and key of each record, and its place in `records`.
    entries: Vec<(Token, Key, Range<usize>)>,
    records: Vec<u8>,
}

/// Merges SSTables from the token `from`, and sends their records to the channel. Fails if that is closed.
fn read_chunks(
    fs: &dyn Fs,
    files: &[SstFile],
    from: Token,
    lost: Option<&UnreadableSstRanges>,
    chunks: &SyncSender<MergedChunk>,
) -> anyhow::Result<()> {
    let mut chunk = MergedChunk::default();
    let mut bytes = 0;
    let send = |chunk: MergedChunk| chunks.send(chunk).map_err(|_| EngineError::Interrupted);

    let read = snapshot::visit(fs, files, from, lost, &mut |token, key, record| {
        let malformed = |_| EngineError::Malformed { what: "a key in the backup", offset: 0 };
        let place = chunk.records.len()..chunk.records.len() + record.len();
        chunk.entries.push((token, Key::new(key.to_vec()).map_err(malformed)?, place));
        chunk.records.extend_from_slice(record);
        bytes += key.len() + record.len();
        if bytes >= CHUNK_BYTES {
            bytes = 0;
            send(std::mem::take(&mut chunk))?;
        }
        Ok(())
    });

    read.context(UNREADABLE)?;
    Ok(send(chunk)?)
}

/// Adds records to a pass, and then closes their channel. Returns whether the pass has taken all.
fn sort_chunks(chunks: Receiver<MergedChunk>, pass: &mut SortPass<'_>) -> anyhow::Result<bool> {
    for MergedChunk { entries, records } in chunks {
        for (token, key, place) in entries {
            if !pass.push(token.0, &key, &records[place])? {
                return Ok(false);
            }
        }
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn start_moves_only_once_and_only_for_an_empty_table() {
        for (holds_rows, started_us) in [(false, 2), (true, 1)] {
            let mut checkpoint = RestoreCheckpoint {
                id: String::new(),
                started_us: 1,
                has_begun: false,
                position: LoadPosition::default(),
                done: false,
                parts: SnapshotTimes::new(),
            };
            checkpoint.begin(Micros(2), holds_rows);
            checkpoint.begin(Micros(3), false);
            assert_eq!(checkpoint.started_us, started_us);
        }
    }
}

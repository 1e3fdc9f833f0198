//! Enforcement of the limits on row size in `last_write_wins` tables, whose writes do not read the row
//! (invariant V12).
//!
//! The engine's estimate clears almost every row. Any other row is read, and its size is remembered until enough
//! has been written to its partition to change the outcome.

use super::read_pool::{ReadPool, ReadPriority};
use dunlin_peers::store::StoreError;
use dunlin_storage::Engine;
use dunlin_types::runtime::{BoxFuture, MaybeReady, SharedRuntime};
use dunlin_types::{KeyRef, MonoTime, TableId, Token};
use futures::FutureExt;
use futures::future::Shared;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Maximum number of rows whose size is remembered.
const ROWS_MAX: usize = 1024;
/// Time after which all sizes are forgotten, because compaction changes them too.
const LIFETIME: Duration = Duration::from_secs(10);
/// Minimum number of bytes written between two reads of a row that is below the limit.
const WRITTEN_BYTES_MIN: usize = 64 << 10;

/// Read of a row's size in bytes, which concurrent writes share.
type SizeRead = Shared<BoxFuture<'static, Result<usize, StoreError>>>;

#[derive(Default)]
struct MeasuredPartition {
    /// Bytes written to the partition since its first row was read.
    written: usize,
    /// For each row, its size and the value of `written` when the read began.
    rows: BTreeMap<Vec<u8>, (SizeRead, usize)>,
}

#[derive(Default)]
struct MeasuredRows {
    partitions: BTreeMap<(TableId, Token), MeasuredPartition>,
    rows: usize,
    expires: MonoTime,
}

/// Sizes of the rows that may be near the limit.
pub(super) struct RowSizes {
    runtime: SharedRuntime,
    measured: Mutex<MeasuredRows>,
    /// Whether `measured` has any row, so that writes normally need not lock it.
    is_in_use: AtomicBool,
}

impl RowSizes {
    pub(super) fn new(runtime: SharedRuntime) -> RowSizes {
        RowSizes { runtime, measured: Mutex::default(), is_in_use: AtomicBool::new(false) }
    }

    /// Counts a write that has been applied.
    #[inline]
    pub(super) fn note_write(&self, at: KeyRef<'_>, bytes: usize) {
        if !self.is_in_use.load(Ordering::SeqCst) {
            return;
        }
        let mut measured = self.measured.lock();
        if measured.expires <= self.runtime.mono() {
            *measured = MeasuredRows::default();
            self.is_in_use.store(false, Ordering::SeqCst);
        } else if let Some(partition) = measured.partitions.get_mut(&(at.table, at.token)) {
            partition.written += bytes;
        }
    }

    /// Fails if the row has reached `limit` bytes.
    pub(super) fn check(
        &self,
        engine: &Engine,
        reads: &ReadPool,
        at: KeyRef<'_>,
        limit: usize,
    ) -> MaybeReady<Result<(), StoreError>> {
        if !engine.estimate_row_bytes(at).is_ok_and(|bytes| bytes >= limit as u64) {
            return MaybeReady::ready(Ok(()));
        }
        let check = move |size: &Result<usize, StoreError>| match size {
            Ok(bytes) if *bytes >= limit => Err(StoreError::RowTooLarge),
            // Reads report corruption; it does not stop writes.
            Ok(_) | Err(StoreError::Corrupt(_)) => Ok(()),
            Err(error) => Err(error.clone()),
        };
        let read = self.row_size(reads, at, limit);
        match read.peek() {
            Some(size) => MaybeReady::ready(check(size)),
            None => MaybeReady::Pending(Box::pin(read.map(move |size| check(&size)))),
        }
    }

    fn row_size(&self, reads: &ReadPool, KeyRef { table, token, key }: KeyRef<'_>, limit: usize) -> SizeRead {
        let mut measured = self.measured.lock();
        let now = self.runtime.mono();
        if measured.expires <= now || measured.rows >= ROWS_MAX {
            *measured = MeasuredRows { expires: now.after(LIFETIME), ..MeasuredRows::default() };
            self.is_in_use.store(true, Ordering::SeqCst);
        }

        let MeasuredPartition { written, rows } = measured.partitions.entry((table, token)).or_default();
        if let Some((read, _)) =
            rows.get(key).filter(|(read, before)| is_current(read, *written - before, limit))
        {
            return read.clone();
        }

        // The read is shared, so that concurrent writes to the row wait for the same one.
        let owned = key.to_vec();
        let read = reads.run(ReadPriority::Client, move |engine, mode| {
            let found = engine.read(KeyRef { table, token, key: &owned }, mode)?;
            Ok(found.record.map_or(0, |record| record.len()))
        });
        let read = read.boxed().shared();
        let is_new = rows.insert(key.to_vec(), (read.clone(), *written)).is_none();
        measured.rows += usize::from(is_new);
        read
    }
}

/// Returns whether a size still decides the outcome after `written` more bytes.
fn is_current(read: &SizeRead, written: usize, limit: usize) -> bool {
    match read.peek() {
        None => true,
        Some(Err(_)) => false,
        // Any write may have been a deletion.
        Some(Ok(bytes)) if *bytes >= limit => written == 0,
        // Elements that shared a timestamp take more space once they are merged with others.
        Some(Ok(bytes)) => written < ((limit - bytes) / 2).max(WRITTEN_BYTES_MIN),
    }
}

//! Steps of clients' scans. They are read, hashed and filtered on the read pool, so a worker handles only the
//! rows that are returned.

use super::StoreCore;
use super::commit_queue::CommitQueue;
use super::error::store_error;
use super::filter::ReplicaRowFilter;
use super::read_pool::ReadPriority;
use dunlin_replication::message::scan::{ScanOutput, ScanSource, ScanStepReply, ScanStepRequest};
use dunlin_replication::replica::scan_step::{RowVerdict, StepBuilder};
use dunlin_replication::replica::store::StoreError;
use dunlin_storage::{Engine, LogPosition, ReadMode};
use dunlin_types::{Durability, KeyRef, TableDef};
use std::sync::Arc;
use std::time::Duration;

/// Number of bytes after which a step offers its core to other threads: some tens of microseconds of work. The
/// pool's low priority is not enough, because the kernel may let a running thread finish its time slice.
const YIELD_BYTES: usize = 32 << 10;
/// Time after which a step no longer offers its core, so that it finishes although all cores are busy.
const YIELDS_FOR: Duration = Duration::from_millis(20);

impl StoreCore {
    /// Executes one step; see [`dunlin_replication::replica::store::ReplicaStore::scan_step`].
    pub(super) async fn scan_step(
        &self,
        table: Arc<TableDef>,
        request: ScanStepRequest,
        queue: &CommitQueue,
    ) -> Result<ScanStepReply, StoreError> {
        let (id, mut pace) = (table.id, self.pacer());
        let read = move |engine: &Engine, mode: ReadMode| {
            let mut filter = match &request.output {
                ScanOutput::Filtered(filter) => ReplicaRowFilter::new(&table, filter),
                ScanOutput::Digest | ScanOutput::All => None,
            };
            Ok(read_step(engine, &request, mode, |key, record| {
                pace(key.len() + record.len());
                filter.as_mut().map_or(RowVerdict::Return, |filter| filter.verdict(key, record))
            }))
        };
        let (reply, visible_at) = self.reads.run(ReadPriority::Background, read).await??;
        if let Some(batch) = &reply.batch {
            self.note_reads(id, &batch.entries);
        }
        self.wait(visible_at, Durability::Synced, queue).await?;
        Ok(reply)
    }

    /// Returns a function that a step on the read pool calls with the size of each record, to yield now and then.
    pub(super) fn pacer(&self) -> impl FnMut(usize) + Send + use<> {
        let (yield_now, runtime) = (self.reads.yielder(), self.runtime.clone());
        let (started, mut total) = (runtime.mono(), 0);
        move |bytes| {
            total += bytes;
            if total >= YIELD_BYTES {
                total = 0;
                if runtime.mono().since(started) < YIELDS_FOR {
                    yield_now();
                }
            }
        }
    }
}

/// Returns the response to a step, and the log position that must be durable before it is sent.
fn read_step(
    engine: &Engine,
    request: &ScanStepRequest,
    mode: ReadMode,
    filter: impl FnMut(&[u8], &[u8]) -> RowVerdict,
) -> Result<(ScanStepReply, LogPosition), StoreError> {
    let (mut step, mut visible_at) = (StepBuilder::new(request, filter), LogPosition::default());
    match &request.source {
        ScanSource::Tokens { range, after } => {
            let (after, expected) =
                (after.as_ref().map(|(token, key)| (*token, key.as_bytes())), request.records as usize + 1);
            visible_at = engine
                .examine(request.table, *range, after, expected, mode, |token, key, record| {
                    step.add(token, key, record)
                })
                .map_err(store_error)?;
        }
        ScanSource::Partition { token, prefix, ranges, reversed } => {
            step.add_partition((*token, prefix), ranges, *reversed, |slice| {
                let found = engine
                    .slice(KeyRef::new(request.table, *token, prefix), slice, mode)
                    .map_err(store_error)?;
                visible_at = visible_at.max(found.visible_at);
                Ok(found.record)
            })?;
        }
    }
    Ok((step.finish()?, visible_at))
}

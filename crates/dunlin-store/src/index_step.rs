//! Execution of steps of index queries. A short step in a built index is served like a get: on the worker, unless
//! it needs the disk. All others are background reads, like the steps of scans.

use super::StoreCore;
use super::commit_queue::CommitQueue;
use super::error::store_error;
use super::filter::find_candidates;
use super::read_pool::ReadPriority;
use dunlin_replication::message::index::{CandidateOutput, IndexCandidate, IndexStepReply, IndexStepRequest};
use dunlin_replication::replica::index_step::CandidateList;
use dunlin_replication::replica::store::StoreError;
use dunlin_storage::{Engine, EngineError, ReadMode};
use dunlin_types::{Durability, KeyRef, TableDef};
use std::sync::Arc;

impl StoreCore {
    /// Executes one step; see [`dunlin_replication::replica::store::ReplicaStore::index_step`].
    pub(super) async fn index_step(
        &self,
        table: Arc<TableDef>,
        request: IndexStepRequest,
        queue: &CommitQueue,
    ) -> Result<IndexStepReply, StoreError> {
        let id = table.id;
        let is_built =
            self.engine.index_stats(id, request.predicate.index).is_some_and(|stats| stats.is_built());
        let is_short = is_built && request.candidates <= IndexStepRequest::SHORT_CANDIDATES;
        let read = move |engine: &Engine, mode: ReadMode, pace: &mut dyn FnMut(usize)| {
            let mut list = CandidateList::new(&table, &request, is_short);
            let visible_at = find_candidates(engine, &table, &request, mode, &mut list, pace)?;
            Ok((list.finish(is_built), visible_at))
        };
        let (reply, visible_at) =
            match is_short.then(|| read(&self.engine, self.reads.worker_mode(), &mut drop)) {
                None | Some(Err(EngineError::WouldBlock)) => {
                    let priority = if is_short { ReadPriority::Client } else { ReadPriority::Background };
                    let mut pace = self.pacer();
                    self.reads.run(priority, move |engine, mode| read(engine, mode, &mut pace)).await?
                }
                Some(found) => found.map_err(store_error)?,
            };
        let reply = reply?;
        for IndexCandidate { token, key, output, .. } in &reply.candidates {
            if let CandidateOutput::Record(record) = output {
                self.large.note_read(KeyRef::new(id, *token, key), record);
            }
        }
        self.wait(visible_at, Durability::Synced, queue).await?;
        Ok(reply)
    }
}

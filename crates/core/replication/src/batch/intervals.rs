//! Closes the gaps between the intervals that this node's batches have left in a row's context
//! (`design/decisions/intervals.md`). That needs every replica, so no batch waits for it.

use super::log::OpenBatch;
use crate::coordinator::{Coordinator, GetRequest};
use crate::message::MergeRequest;
use crate::quorum::fanout::Fanout;
use crate::quorum::target::RequestTarget;
use dunlin_types::{Consistency, Context, DotInterval, Key, Record, RecordBytes};
use std::sync::Arc;
use std::time::Duration;

/// Number of intervals of this node's finished batches from which a context is shortened.
const INTERVALS_MAX: usize = 8;
/// Time for reading the row and writing it back. After a failure, the next batch that writes the row tries again.
const TIMEOUT: Duration = Duration::from_secs(2);

impl Coordinator {
    /// Starts to shorten the context of a row in the background, if `batch` has `seen` many intervals there.
    pub(super) fn shorten_context_if_due(
        &self,
        batch: &OpenBatch,
        target: &RequestTarget,
        key: &Key,
        seen: &Context,
    ) {
        let actor = batch.id.actor.in_table(target.table_id());
        let own = seen.intervals().iter().filter(|interval| interval.actor == actor);
        let ends: Vec<_> = own.map(|interval| interval.last).filter(|last| *last <= batch.finished).collect();
        let is_due = ends.len() >= INTERVALS_MAX || self.core.runtime.buggify("batch_dots_replaced_early");
        let Some(last) = ends.into_iter().max() else { return };
        if !is_due || !target.replicas.are_all(target.replicas.alive) {
            return;
        }

        let Ok(permit) = Arc::clone(&self.hints.batches.shortening).try_acquire_owned() else { return };
        let timeout = TIMEOUT.min(self.core.time.bounds.send_delay);
        let read = GetRequest::new(&target.table.def, key.detached(), Consistency::All, timeout);
        let coordinator = self.clone();
        self.background_calls.add(Box::pin(async move {
            coordinator.cover_finished_batches(read, DotInterval { actor, first: 1, last }).await;
            drop(permit);
        }));
    }

    /// Adds the dots of `finished` batches to the context of a row, on all its replicas.
    ///
    /// Invariant V5: a read of all replicas has every such batch that wrote the row, or what superseded it. The record
    /// keeps all its siblings, so the larger context supersedes nothing.
    async fn cover_finished_batches(&self, read: GetRequest, finished: DotInterval) -> Option<()> {
        let core = &self.core;
        // Invariant R14: the age of the copy counts from before it was read.
        let made = core.runtime.wall();
        let deadline = core.runtime.mono().after(read.timeout);
        let Record::Siblings(mut set) = self.get(&read).await.ok()?.record?.decode().ok()? else {
            return None;
        };
        set.cover(finished);

        let target = self.target(core.views.load(), &read.table, &read.key, Consistency::All).ok()?;
        let record = RecordBytes::from_record(&Record::Siblings(set));
        let write = MergeRequest::repair(target.address(read.key), record, made);
        let now = Some(core.runtime.mono()).filter(|now| *now < deadline)?;
        let mut fanout = Fanout::new(core, &target, deadline);
        fanout.send(target.replicas.all(), &write, now);
        while fanout.next_response().await.is_some() {}
        Some(())
    }
}

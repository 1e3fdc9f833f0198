//! Write path on the node that received the client's request.

use crate::coordinator::{Coordinator, PutOutcome, PutRequest, WriteTime};
use crate::load::hot_keys::KeyAccess;
use crate::quorum::errors::not_applied;
use crate::quorum::target::RequestTarget;
use crate::view::View;
use dunlin_types::error::WriteApplied;
use dunlin_types::runtime::boxed;
use dunlin_types::schema::ConflictMode;
use dunlin_types::{ClusterError, Consistency, ErrorCode, Key, TableDef};
use std::sync::Arc;

impl Coordinator {
    /// Changes one partition. Not cancel-safe: the write may still be applied after the future is dropped.
    ///
    /// # Errors
    ///
    /// Fails if the request is invalid or exceeds a limit, or if too few replicas are up or acknowledge in
    /// time. The error's `applied` field says whether the write may have been applied.
    pub fn put(&self, request: &PutRequest) -> impl Future<Output = Result<PutOutcome, Box<ClusterError>>> {
        self.put_at(request, None)
    }

    /// Returns the time for the writes of a batch that begins now.
    pub fn write_time(&self) -> WriteTime {
        let wall = self.core.runtime.wall();
        WriteTime { wall, written: self.core.clock.tick(wall) }
    }

    /// Like [`Coordinator::put`], with the time of the batch that the write is part of, if any. The write still
    /// gets a later timestamp if it needs one to supersede an earlier write.
    ///
    /// # Errors
    ///
    /// Fails like [`Coordinator::put`].
    pub async fn put_at(
        &self,
        request: &PutRequest,
        time: Option<WriteTime>,
    ) -> Result<PutOutcome, Box<ClusterError>> {
        let (core, started) = (&*self.core, self.core.runtime.mono());
        let access = (KeyAccess::Write, request.table.id, &request.mutation.partition);
        let _in_flight = core.foreground.enter(&*core.runtime, started, access);
        let deadline = started.after(request.timeout);
        let wall = time.map_or_else(|| core.runtime.wall(), |time| time.wall);
        request.validate(wall)?;
        if request.mutation.changes.is_empty() {
            return Ok(PutOutcome::default());
        }
        if request.table.conflicts == ConflictMode::LastWriteWins {
            let tick = || if request.needs_timestamp() { core.clock.tick(wall) } else { wall };
            let time = time.unwrap_or_else(|| WriteTime { wall, written: tick() });
            return self.put_latest(request, time, deadline).await.map(|()| PutOutcome::default());
        }
        let write = request.sibling_write(wall)?;
        if request.ranges().next().is_some() {
            return boxed(self.put_with_ranges(request, &write, deadline))
                .await
                .map(|()| PutOutcome::default());
        }
        let context = self.put_siblings(&write, &request.table, deadline).await?;
        Ok(PutOutcome { context: request.context_row().map(|_| context) })
    }

    /// Resolves the replicas of a write under `view`. Fails if the table is unknown or too few replicas are
    /// up.
    pub fn target(
        &self,
        view: Arc<View>,
        def: &TableDef,
        key: &Key,
        level: Consistency,
    ) -> Result<Arc<RequestTarget>, Box<ClusterError>> {
        let table = self.table_view(&view, def).map_err(never_applied)?;
        let Some(token) = view.newest_layout().map(|layout| layout.token(def, key)) else {
            return Err(not_applied(ErrorCode::NotReady, "this node does not know the ring yet", level));
        };
        let target = RequestTarget::of_write(view, table, token, level);
        target.check_reachable(&self.core, Some(WriteApplied::No))?;
        Ok(Arc::new(target))
    }
}

fn never_applied(mut error: Box<ClusterError>) -> Box<ClusterError> {
    error.applied = Some(WriteApplied::No);
    error
}

//! Start of a write, on the node that received it.

use crate::coordinator::{Coordinator, PutOutcome, PutRequest, WriteTime};
use crate::write::confirmed_time::{check_horizons, confirmed_time};
use dunlin_peers::load::hot_keys::KeyAccess;
use dunlin_peers::message::SiblingOutcome;
use dunlin_types::cluster_time::Confirmed;
use dunlin_types::runtime::boxed;
use dunlin_types::schema::ConflictMode;
use dunlin_types::{ClusterError, Consistency};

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

    /// Returns the time for writes that begin now, such as those of a batch.
    ///
    /// # Errors
    ///
    /// Fails with `applied=no` if one of them depends on the time, and no majority of the members confirms it.
    pub async fn write_time(&self, requests: &[PutRequest]) -> Result<WriteTime, Box<ClusterError>> {
        let wall = match self.core.node.time.confirmed().map(Confirmed::micros) {
            Some(wall) => wall,
            None => match requests.iter().find(|request| self.depends_on_time(request)) {
                Some(request) => confirmed_time(&self.core, request.consistency, request.timeout).await?,
                None => self.core.runtime.wall(),
            },
        };
        Ok(WriteTime { wall, written: self.core.node.clock.tick(wall) })
    }

    /// Returns whether a wrong time could lose the write or hide later ones: it gets a timestamp or an expiry from this
    /// node, or may be stored only as hints.
    fn depends_on_time(&self, request: &PutRequest) -> bool {
        request.needs_timestamp()
            || request.mutation.changes.iter().any(|change| change.ttl_s > 0)
            || self.may_be_only_hinted(request)
    }

    fn may_be_only_hinted(&self, request: &PutRequest) -> bool {
        let view = self.core.views.load();
        request.consistency == Consistency::Any
            || view.table(request.table.id).is_some_and(|table| table.keyspace.def.sloppy_quorum)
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
        let core = &*self.core;
        let partition = &request.mutation.partition;
        let in_flight = core.foreground.enter(&*core.runtime, KeyAccess::Write, request.table.id, partition);
        let deadline = in_flight.started.after(request.timeout);

        let wall =
            match time.map(|time| time.wall).or_else(|| core.node.time.confirmed().map(Confirmed::micros)) {
                Some(wall) => wall,
                None => boxed(self.write_time(std::slice::from_ref(request))).await?.wall,
            };
        if core.node.time.behind_by(wall).is_some() {
            let table = (!self.may_be_only_hinted(request)).then_some(&*request.table);
            check_horizons(core, wall, table, request.consistency)?;
        }

        request.validate(wall)?;
        if request.mutation.changes.is_empty() {
            return Ok(PutOutcome::default());
        }

        if request.table.conflicts == ConflictMode::LastWriteWins {
            let tick = || if request.needs_timestamp() { core.node.clock.tick(wall) } else { wall };
            let time = time.unwrap_or_else(|| WriteTime { wall, written: tick() });
            return self.put_latest(request, time, deadline).await;
        }

        let write = request.sibling_write(wall)?;
        debug_assert!(
            write.rows.is_empty() || write.is_valid(&request.table),
            "invariant V2: a write names distinct rows of one partition"
        );
        if request.ranges().next().is_some() {
            return boxed(self.put_with_ranges(request, &write, deadline)).await;
        }
        let SiblingOutcome { context, fallbacks } =
            self.put_siblings(&write, &request.table, deadline).await?;
        Ok(PutOutcome { context: request.context_row().map(|_| context), fallbacks })
    }
}

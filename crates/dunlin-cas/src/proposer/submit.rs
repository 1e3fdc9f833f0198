//! Admission of an operation to this node's proposer, and the wait for its result.

use super::Proposer;
use super::partition::PartitionProposer;
use super::queue::{Enqueued, QUEUED_MAX, Submission};
use super::voters::PartitionVoters;
use dunlin_replication::core::count;
use dunlin_replication::load::hot_keys::KeyAccess;
use dunlin_replication::message::ReplicaRejection;
use dunlin_replication::message::paxos::{ProposeRequest, ProposeResult, ProposedOperation};
use dunlin_replication::quorum::errors::{not_applied, overloaded, with_applied};
use dunlin_replication::quorum::stale_layout::sync_schema_with;
use dunlin_replication::trace;
use dunlin_ring::Fence;
use dunlin_types::error::WriteApplied;
use dunlin_types::runtime::{boxed, timeout};
use dunlin_types::{ClusterError, ErrorCode, HostId, MonoTime};
use std::sync::Arc;

impl Proposer {
    /// Serves an operation that another node has forwarded. The caller has checked that this node is ready.
    ///
    /// # Errors
    ///
    /// Fails if the sender's ring layout or this node's schema is outdated.
    pub async fn serve(
        self: &Arc<Self>,
        request: Arc<ProposeRequest>,
        sender: (HostId, Fence),
        deadline: MonoTime,
    ) -> Result<ProposeResult, ReplicaRejection> {
        let core = &self.core;
        let is_behind = || core.views.peek().schema.version() < request.schema;
        if is_behind() {
            boxed(sync_schema_with(core, sender.0, core.remaining(deadline))).await;
            if is_behind() {
                return Err(ReplicaRejection::Failed("its schema is outdated".into()));
            }
        }
        core.views.check(&core.views.peek(), sender, Fence::check_forwarded_write)?;
        Ok(self.submit(request, deadline).await)
    }

    /// Has this node's proposer decide an operation. Once that has failed, no new proposal will contain it.
    pub(super) async fn submit(
        self: &Arc<Self>,
        request: Arc<ProposeRequest>,
        deadline: MonoTime,
    ) -> ProposeResult {
        let core = &*self.core;
        let (submission, result) = Submission::new(request, deadline, trace::current());
        self.enqueue(&submission)?;
        let error = match timeout(&*core.runtime, core.remaining(deadline), result).await {
            Some(Ok(Ok(outcome))) => return Ok(outcome),
            Some(Ok(Err(error))) => error,
            Some(Err(_)) | None => {
                let message = format!(
                    "the proposer on {} did not get a majority in time: replicas are slow or unreachable",
                    core.views.peek().name_of(core.me())
                );
                Box::new(ClusterError::new(ErrorCode::WriteTimeout, message))
            }
        };
        core.runtime.preemption_point("paxos_withdraw");
        // Invariant P4: after the withdrawal, no new proposal can contain the operation.
        Err(with_applied(error, if submission.withdraw() { WriteApplied::Maybe } else { WriteApplied::No }))
    }

    /// Queues an operation, and starts its register's proposer unless that is running on some worker.
    fn enqueue(self: &Arc<Self>, submission: &Arc<Submission>) -> Result<(), Box<ClusterError>> {
        let (core, ProposeRequest { table, partition, scope, operation, .. }) =
            (&self.core, &*submission.request);
        let voters = PartitionVoters::new(core.views.load(), *table, partition.clone(), scope.clone())?;
        let level = voters.target.level;
        let is_clustered = voters.table().is_clustered();
        if let ProposedOperation::Read(slice) = operation
            && !slice.as_ref().map_or(!is_clustered, |slice| is_clustered && slice.is_valid())
        {
            return Err(not_applied(ErrorCode::Internal, "the serial read has an invalid slice", level));
        }
        match self.queues.push(voters.register, Arc::clone(submission)) {
            Enqueued::First => {
                let proposer = PartitionProposer::new(Arc::clone(self), voters);
                drop(core.runtime.spawn("paxos-proposer", Box::pin(proposer.run())));
            }
            Enqueued::Contended => {
                count(&self.stats.contended);
                trace::event("partition is contended: waiting for the next Paxos round");
                core.foreground.sampler.begin(KeyAccess::Contended, *table, partition, core.runtime.mono());
            }
            Enqueued::Full => {
                let message = format!("{QUEUED_MAX} statements are waiting for this partition: retry later");
                return Err(overloaded(message, level, self.coordinator.retry_after_ms()));
            }
        }
        Ok(())
    }
}

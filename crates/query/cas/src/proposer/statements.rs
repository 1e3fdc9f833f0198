//! Conditional statements and serial reads on the node that receives them from a client.

use super::Proposer;
use super::round::vote_in;
use super::route::BUSY_HEDGE_DELAYS;
use super::voters::{PartitionVoters, corrupt};
use crate::acceptor::begin_step;
use crate::request::{CasOutcome, CasReads, CasRequest, SerialRead};
use dunlin_paxos::is_quiescent;
use dunlin_peers::core::{ReplicationCore, count};
use dunlin_peers::load::hot_keys::KeyAccess;
use dunlin_peers::message::paxos::{
    PaxosAction, PaxosReads, PaxosResponse, PaxosVote, ProposeOutcome, ProposeRequest, ProposedOperation,
    ProposedWrite,
};
use dunlin_peers::view::View;
use dunlin_peers::view::hedge::HedgedOperation;
use dunlin_replication::coordinator::GetRequest;
use dunlin_replication::quorum::errors::{outcome_unknown, with_applied};
use dunlin_replication::quorum::fanout::Fanout;
use dunlin_replication::quorum::tracker::QuorumProgress;
use dunlin_types::error::WriteApplied;
use dunlin_types::partition::Slice;
use dunlin_types::paxos::{PaxosScope, ReceiptId};
use dunlin_types::runtime::{boxed, timeout};
use dunlin_types::{
    ClusterError, Consistency, ErrorCode, Key, MonoTime, ReplicaOutcome, SerialConsistency, TableId,
};
use smallvec::SmallVec;
use std::sync::Arc;
use std::time::Duration;

/// Time after a change of shards in which a retry may follow an attempt in the earlier one: two minutes and a margin.
const SHARD_CHANGE_WINDOW: Duration = Duration::from_secs(180);

impl Proposer {
    /// Executes a conditional statement or counter update, linearizably and at most once for its request id. Not
    /// cancel-safe: the statement may still be applied after the future is dropped.
    ///
    /// # Errors
    ///
    /// Fails if the statement is invalid or exceeds a limit, or if too few replicas are up or respond in time.
    /// The error says `applied=no` unless a proposal may contain the statement.
    pub async fn compare_and_set(
        self: &Arc<Self>,
        request: CasRequest,
    ) -> Result<CasOutcome, Box<ClusterError>> {
        let core = &*self.core;
        let in_flight =
            core.foreground.enter(&*core.runtime, KeyAccess::Write, request.table.id, &request.partition);
        let deadline = in_flight.started.after(request.timeout);
        let mut result = match request.shard_deletions {
            Some(_) => boxed(self.decide_in_every_shard(request, deadline)).await,
            None => self.decide(request, None, deadline).await,
        };

        match result.as_mut().map_err(|error| *error.applied.get_or_insert(WriteApplied::No)) {
            Ok(CasOutcome::Applied { .. }) => count(&self.stats.applied),
            Ok(CasOutcome::NotApplied { .. }) => count(&self.stats.not_applied),
            Err(WriteApplied::Maybe) => count(&self.stats.unknown_outcomes),
            Err(WriteApplied::No) => {}
        }
        result
    }

    /// Has each local shard of a counter decide the statement's deletions, and then the global shard the statement.
    /// A shard that has ordered a deletion never writes its earlier total again. Each tombstone must also reach a
    /// majority in every data centre, so that later increments supersede it. A lower level is therefore raised.
    async fn decide_in_every_shard(
        self: &Arc<Self>,
        mut request: CasRequest,
        deadline: MonoTime,
    ) -> Result<CasOutcome, Box<ClusterError>> {
        let deletions = request.shard_deletions.take().unwrap_or_default();
        let mut scopes = Vec::new();
        if let Some(table) = self.core.views.peek().table(request.table.id) {
            scopes.extend(table.keyspace.local_shards().map(|name| PaxosScope::Local(name.into())));
        }
        let steps = scopes.len();
        if steps > 0 && request.consistency != Consistency::All {
            request.serial = SerialConsistency::Serial;
            request.consistency = Consistency::EachQuorum;
        }

        let failed_after = |done: usize, mut error: Box<ClusterError>| {
            if steps > 0 && error.code == ErrorCode::Unavailable {
                error.message.push_str(
                    "; deleting a counter needs a majority in every data centre: start the replicas that are \
                     down, or reset the counter by subtracting its value",
                );
            }
            if done > 0 { outcome_unknown(*error) } else { error }
        };

        for (step, scope) in scopes.into_iter().enumerate() {
            // The shards share their receipts, so each needs an id of its own.
            let request_id = request.request_id.map(|id| scope.part_id(id));
            let part = CasRequest { statement: deletions.clone(), request_id, ..request.clone() };
            self.decide(part, Some(scope), deadline).await.map_err(|error| failed_after(step, error))?;
        }
        self.decide(request, None, deadline).await.map_err(|error| failed_after(steps, error))
    }

    /// Decides a statement in `scope`, or else in that of its level.
    async fn decide(
        self: &Arc<Self>,
        request: CasRequest,
        scope: Option<PaxosScope>,
        deadline: MonoTime,
    ) -> Result<CasOutcome, Box<ClusterError>> {
        let CasRequest { table, partition, reads, statement, fingerprint, consistency, .. } = request;
        let CasReads { rows, any_row, deleted } = reads;
        let core = &self.core;
        let voters = self.live_voters(table.id, partition, request.serial, scope, deadline).await?;

        // A level that too few replicas are up for must fail now, while nothing is applied.
        let returns_rows = !voters.majority_meets(consistency);
        if returns_rows {
            self.coordinator.target(core.views.load(), &table, &voters.key, consistency)?;
        }
        if request.request_id.is_some() && self.is_new_shard(&voters) {
            boxed(self.finish_global_shard(&voters, deadline)).await?;
        }

        let generated = || ReceiptId::Server { issued: core.runtime.wall(), nonce: core.runtime.random() };
        let id = request.request_id.map_or_else(generated, ReceiptId::Client);
        let write = ProposedWrite { id, fingerprint, statement, rows, any_row, deleted, returns_rows };
        let operation = if request.wants_report {
            ProposedOperation::ReportedWrite(write)
        } else {
            ProposedOperation::Write(write)
        };
        let (written, rows, report) =
            match self.route(&voters, request_for(&voters, operation), deadline).await? {
                ProposeOutcome::Applied { written, rows } => (written, rows, None),
                ProposeOutcome::Reported { written, rows, report } => (written, rows, Some(report)),
                ProposeOutcome::NotApplied(result) => return Ok(CasOutcome::NotApplied { result }),
                ProposeOutcome::Failed(error) => return Err(error),
                ProposeOutcome::Read { .. } | ProposeOutcome::Finished => {
                    return Err(outcome_unknown(unexpected_outcome()));
                }
            };

        // A majority of the voters does not meet the level, so the rows are written to further replicas.
        if let Some(rows) = rows {
            let rows = rows.decode().map_err(|error| outcome_unknown(*corrupt(error)))?;
            let commit = self.coordinator.commit_decided(&table, (&voters.key, &rows), consistency, deadline);
            boxed(commit).await.map_err(|error| outcome_unknown(*error))?;
        }
        Ok(CasOutcome::Applied { written, report })
    }

    /// Returns whether `voters` are those of a local shard that has only just taken over from the global one.
    fn is_new_shard(&self, PartitionVoters { scope, target, .. }: &PartitionVoters) -> bool {
        let table = &target.table;
        if *scope == PaxosScope::Global || !table.def.has_counters() || !table.keyspace.is_gaining_shards() {
            return false;
        }

        let layout = target.view.fence.newest;
        let now = self.core.runtime.mono();
        let mut first_use = self.new_shards.lock();
        // Versions cannot be compared: the last layout may have been dropped, and its version used again.
        if first_use.0 != layout {
            *first_use = (layout, now);
        }
        now.since(first_use.1) < SHARD_CHANGE_WINDOW
    }

    /// Runs a ballot in the global shard. An earlier attempt there then has a receipt, or will never be decided.
    async fn finish_global_shard(
        self: &Arc<Self>,
        voters: &PartitionVoters,
        deadline: MonoTime,
    ) -> Result<(), Box<ClusterError>> {
        let table = voters.table().id;
        let partition = voters.partition.clone();
        let timeout = self.core.remaining(deadline);
        self.finish_register(table, partition, PaxosScope::Global, timeout).await.map_err(|mut error| {
            error
                .message
                .push_str("; just after a second data centre is added, counters need a global majority");
            with_applied(error, WriteApplied::No)
        })
    }

    /// Reads like [`Coordinator::get`](dunlin_replication::coordinator::Coordinator::get), but linearizably with the partition's conditional statements. Ignores
    /// the request's level and `after`. A table with clustering columns needs a slice. Cancel-safe.
    ///
    /// # Errors
    ///
    /// Fails if the table was dropped, or if too few replicas are up or respond in time.
    pub async fn get_serial(
        self: &Arc<Self>,
        request: &GetRequest,
        serial: SerialConsistency,
    ) -> Result<SerialRead, Box<ClusterError>> {
        let core = &*self.core;
        let in_flight =
            core.foreground.enter(&*core.runtime, KeyAccess::Read, request.table.id, &request.key);
        count(&self.stats.serial_reads);
        let read = self.read_serial(request, serial, in_flight.started.after(request.timeout)).await;
        read.map_err(|error| as_read_error(*error))
    }

    async fn read_serial(
        self: &Arc<Self>,
        GetRequest { table, key, slice, .. }: &GetRequest,
        serial: SerialConsistency,
        deadline: MonoTime,
    ) -> Result<SerialRead, Box<ClusterError>> {
        let partition = Key::new(key.bytes().slice_ref(table.partition_of(key.as_bytes())))
            .map_err(|error| ClusterError::new(ErrorCode::Invalid, error.to_string()))?;
        let voters = self.live_voters(table.id, partition, serial, None, deadline).await?;

        if let Some(read) = self.quick_read(&voters, slice.clone(), deadline).await {
            return Ok(read);
        }
        let request = request_for(&voters, ProposedOperation::Read(slice.clone()));
        match boxed(self.route(&voters, request, deadline)).await? {
            ProposeOutcome::Read { record, now } => Ok(SerialRead { record, now }),
            _ => Err(unexpected_outcome().into()),
        }
    }

    /// Reads a partition on which no change is in progress: one round from any node, and no write.
    ///
    /// Returns `None` if the read needs a proposer: a change may be in progress, the voters differ or do not
    /// respond, or a cell has a TTL. Only a proposal can record that a read has seen such a cell expired.
    async fn quick_read(
        &self,
        voters: &PartitionVoters,
        slice: Option<Slice>,
        deadline: MonoTime,
    ) -> Option<SerialRead> {
        let core = &*self.core;
        // All voters are asked, so a proposer can do better only if this node's own links are at fault.
        let hedge_delay = voters.target.hedge_delay(core, voters.members, HedgedOperation::Read);
        let within = hedge_delay.saturating_mul(BUSY_HEDGE_DELAYS).min(core.remaining(deadline) / 2);
        let votes = timeout(&*core.runtime, within, self.read_voters(voters, slice, deadline)).await??;

        let states: SmallVec<_, 3> = votes.iter().map(|vote| vote.state.summary()).collect();
        let record = votes.first()?.rows.first()?;
        if core.views.peek().supersedes(&voters.target.view)
            || !is_quiescent(&states)
            || votes.iter().any(|vote| vote.rows.first() != Some(record))
        {
            return None;
        }
        if let Some(record) = record {
            record.decode().ok().filter(|record| !record.has_ttl())?;
            core.local.observe(&record.view().ok()?);
        }

        count(&self.stats.quick_reads);
        core.runtime.event("paxos_quick_read", voters.target.token.0, 0);
        Some(SerialRead { record: record.clone(), now: core.runtime.wall() })
    }

    /// Returns the states and rows of the first quorum that responds.
    async fn read_voters(
        &self,
        voters: &PartitionVoters,
        slice: Option<Slice>,
        deadline: MonoTime,
    ) -> Option<Vec<PaxosVote>> {
        let core = &*self.core;
        let target = &voters.target;
        let request =
            voters.request(PaxosAction::Read, PaxosReads { rows: [slice].into(), ..PaxosReads::default() });
        let mut fanout = Fanout::new(&self.core, target, deadline);
        fanout.send(voters.members, &request, core.runtime.mono());

        let local = async {
            let own = voters.own_index(voters.members)?;
            let mut step = begin_step(core, (core.me(), target.view.fence), &request, deadline).await.ok()?;
            Some((own, step.finish(deadline).await.ok()?))
        };
        let mut local = std::pin::pin!(local);
        let mut is_local_done = false;
        let mut votes = Vec::new();

        while fanout.responses.progress() != QuorumProgress::Enough {
            let response = tokio::select! {
                biased;
                response = &mut local, if !is_local_done => {
                    is_local_done = true;
                    response
                }
                Some(response) = fanout.next_response() => vote_in(core, target, response),
                else => return None,
            };
            let Some((index, response)) = response else { continue };
            let PaxosResponse::Granted(vote) = response else { return None };
            fanout.responses.record(index, ReplicaOutcome::Ok);
            votes.push(vote);
        }
        Some(votes)
    }

    /// Has a proposer finish the changes in a register of the base table `table`. All replicas vote if the data
    /// centre of `scope` has none any more. The caller has checked that this node is ready. Cancel-safe.
    ///
    /// # Errors
    ///
    /// Fails if the table was dropped, or if too few replicas are up or respond in time.
    pub async fn finish_register(
        self: &Arc<Self>,
        table: TableId,
        partition: Key,
        scope: PaxosScope,
        timeout: Duration,
    ) -> Result<(), Box<ClusterError>> {
        let voters = PartitionVoters::new(self.core.views.load(), table, partition, scope)?;
        let deadline = self.core.runtime.mono().after(timeout);
        self.route(&voters, request_for(&voters, ProposedOperation::Finish), deadline).await.map(drop)
    }

    /// Returns the voters for a client's request. Fails unless a majority of them is up.
    async fn live_voters(
        &self,
        table: TableId,
        partition: Key,
        serial: SerialConsistency,
        scope: Option<PaxosScope>,
        deadline: MonoTime,
    ) -> Result<PartitionVoters, Box<ClusterError>> {
        ensure_paxos_table(&self.core, table, deadline).await?;
        let voters = match scope {
            Some(scope) => PartitionVoters::of_scope(self.core.views.load(), table, partition, scope)?,
            None => PartitionVoters::at_level(self.core.views.load(), table, partition, serial)?,
        };
        voters.target.check_reachable(&self.core).map_err(|failure| {
            let mut error = failure.into_write_error(WriteApplied::No);
            if voters.table().has_counters() {
                error.message.push_str("; counter updates need a majority at every consistency level, unless the table was created with conflicts = 'siblings'");
            }
            error
        })?;
        Ok(voters)
    }
}

/// Creates the Paxos table of `base` with a schema change, unless it exists or `base` was dropped. Cancel-safe.
///
/// # Errors
///
/// Fails if no majority of the members agrees before `deadline`.
async fn ensure_paxos_table(
    core: &ReplicationCore,
    base: TableId,
    deadline: MonoTime,
) -> Result<(), Box<ClusterError>> {
    let is_done = |view: &View| view.table(base).is_none_or(|table| table.def.has_paxos_table);
    if is_done(&core.views.peek()) {
        return Ok(());
    }

    // The schema change also waits for slow nodes, which fetch the schema when they need it.
    let created = async {
        tokio::select! {
            biased;
            _ = core.views.wait_until(is_done) => Ok(()),
            result = core.views.peer_sync().create_paxos_table(base) => result,
        }
    };
    let error = match boxed(timeout(&*core.runtime, core.remaining(deadline), created)).await {
        Some(Ok(())) => return Ok(()),
        Some(Err(error)) if error.code != ErrorCode::WriteTimeout => *error,
        _ => ClusterError::new(ErrorCode::Unavailable, "too few nodes voted in time"),
    };

    let name = core.views.peek().name_of_table(base);
    let message = format!(
        "the first use of IF or SERIAL on {name} must add a Paxos table to the schema: {}",
        error.message
    );
    Err(Box::new(ClusterError { message, applied: Some(WriteApplied::No), ..error }))
}

fn request_for(voters: &PartitionVoters, operation: ProposedOperation) -> Arc<ProposeRequest> {
    let table = voters.table().id;
    let schema = voters.target.view.schema.version();
    let partition = voters.partition.clone();
    let scope = voters.scope.clone();
    Arc::new(ProposeRequest { table, schema, partition, scope, operation })
}

fn unexpected_outcome() -> ClusterError {
    ClusterError::new(ErrorCode::Internal, "the proposer responded to another kind of operation")
}

/// Converts the error of a proposer, which words all operations as writes, into that of a serial read.
fn as_read_error(error: ClusterError) -> Box<ClusterError> {
    let code = match error.code {
        ErrorCode::WriteTimeout => ErrorCode::ReadTimeout,
        ErrorCode::WriteFailure => ErrorCode::ReadFailure,
        code => code,
    };
    Box::new(ClusterError { code, applied: None, ..error })
}

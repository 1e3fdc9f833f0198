//! Paxos proposer for changes of the schema and the ring: a majority of the members agrees on one change at a time, which
//! is then applied on every live node. The phases are in [`crate::schema::rounds`].

use crate::membership::shared::{CommittedSchema, MembershipCore};
use crate::schema::distributor::SchemaDistributor;
use crate::schema::electorate::{Electorate, schema_error};
use crate::schema::reused_names::ReusedName;
use crate::schema::rounds::{ProposedValue, VotingRounds};
use dunlin_paxos::Ballot;
use dunlin_planner::operation::SchemaChange;
use dunlin_planner::schema::{self, SchemaOutcome};
use dunlin_ring::LayoutChain;
use dunlin_types::error::WriteApplied;
use dunlin_types::runtime::timeout as within;
use dunlin_types::schema::{Schema, SchemaStamp};
use dunlin_types::{Backoff, ClusterError, ErrorCode, Micros, TableId};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::MutexGuard;

/// Interval at which this node checks whether a proposal that it accepted has been committed.
const UNDECIDED_VOTE_INTERVAL: Duration = Duration::from_secs(1);
/// Delay before retrying to learn whether a schema proposal that this node accepted was committed.
const RETRY: Duration = Duration::from_millis(50);
/// Upper limit of the random delay after a failed Paxos round.
const BACKOFF: Backoff = Backoff { initial: Duration::from_millis(10), max: Duration::from_millis(320) };

/// Paxos promise obtained along with this node's last schema change, which lets its next change skip the
/// prepare phase.
#[derive(Debug)]
struct PreparedBallot {
    epoch: u64,
    ballot: Ballot,
    /// Version of the change. A merge of forks can add definitions to its schema.
    version: SchemaStamp,
}

/// A change to propose.
#[derive(Clone, Copy)]
struct ChangeRequest<'a> {
    change: &'a SchemaChange,
    /// Whether it is no error if the change has nothing to do.
    if_needed: bool,
    /// [`ReusedName::dropped`] that every member is known to have.
    confirmed_drop: Option<SchemaStamp>,
}

/// Runs Paxos on changes of the schema and the ring.
pub(crate) struct SchemaProposer {
    core: Arc<MembershipCore>,
    pub(super) distributor: Arc<SchemaDistributor>,
    pub(crate) rounds: VotingRounds,
    /// Serialises this node's schema proposals, and stores the promise that lets the next one skip the
    /// prepare phase.
    proposing: tokio::sync::Mutex<Option<PreparedBallot>>,
}

impl SchemaProposer {
    pub(crate) fn new(
        core: &Arc<MembershipCore>,
        distributor: &Arc<SchemaDistributor>,
    ) -> Arc<SchemaProposer> {
        Arc::new(SchemaProposer {
            core: core.clone(),
            distributor: distributor.clone(),
            rounds: VotingRounds::new(core, distributor),
            proposing: tokio::sync::Mutex::default(),
        })
    }

    /// Commits through Paxos a schema change that moves no data, and waits up to `timeout` until every live
    /// node has it. Returns warnings for the client.
    pub(crate) async fn commit_definition(
        &self,
        change: SchemaChange,
        if_needed: bool,
        timeout: Duration,
    ) -> Result<Vec<String>, Box<ClusterError>> {
        let started = self.core.runtime.mono();
        let before = self.core.committed().schema.version();
        let proposed = AtomicBool::new(false);
        let agreed = within(&*self.core.runtime, timeout, async {
            let current = self.core.committed();
            let version = current.schema.version();
            // An IF [NOT] EXISTS statement that changes nothing needs no vote, so it succeeds without a
            // quorum.
            if if_needed
                && let Ok(SchemaOutcome::Unchanged(warning)) =
                    schema::apply(&current.schema, change.clone(), true, version, 0)
            {
                return Ok((None, (current, warning)));
            }

            self.check_own_disk()?;
            let (prepared, agreed) = self.agree_on(&change, if_needed, &proposed).await?;
            Ok((Some(prepared), agreed))
        });

        let late = || {
            let too_few =
                schema_error(ErrorCode::WriteTimeout, "schema change timed out: too few nodes voted");
            self.check_own_disk().err().unwrap_or(too_few)
        };
        let (prepared, (chosen, warning)) =
            agreed.await.unwrap_or_else(|| Err(late())).map_err(|mut error| {
                let unsure = matches!(error.code, ErrorCode::WriteTimeout | ErrorCode::Unavailable);
                if unsure && proposed.load(Ordering::Relaxed) {
                    // The next proposer may find this proposal accepted and complete it.
                    error.applied = Some(WriteApplied::Maybe);
                }
                error
            })?;

        let left = timeout.saturating_sub(self.core.runtime.mono().since(started));
        let here = async {
            let applied = self.apply_locally(&chosen, before, left).await;
            // Release the proposer lock only now, so that the next change starts from the applied schema.
            drop(prepared);
            applied
        };
        let (here, missing) = futures::join!(here, self.distributor.broadcast_schema(&chosen, before, left));
        here?;

        let mut warnings: Vec<String> = warning.into_iter().collect();
        if !missing.is_empty() {
            tracing::warn!(nodes = ?missing, "schema change has not reached all nodes yet");
            warnings.push(format!(
                "the schema change has not reached {} yet; it will propagate automatically",
                missing.join(", ")
            ));
        }
        self.core.runtime.event("schema_propagated", chosen.schema.stamp_max().0, missing.len() as u64);
        Ok(warnings)
    }

    /// Has a majority accept `change`, once every member has the drop of a name that it reuses. Returns the proposer's
    /// lock with the result.
    async fn agree_on(
        &self,
        change: &SchemaChange,
        if_needed: bool,
        proposed: &AtomicBool,
    ) -> Result<(MutexGuard<'_, Option<PreparedBallot>>, (CommittedSchema, Option<String>)), Box<ClusterError>>
    {
        let reused_name = || ReusedName::of(&self.core.committed().schema, change);
        loop {
            let reused = reused_name();
            if let Some(reused) = &reused {
                reused.confirm_drop(&self.core, &self.distributor).await?;
            }
            let confirmed_drop = reused.map(|reused| reused.dropped);
            let request = ChangeRequest { change, if_needed, confirmed_drop };
            let mut prepared = self.proposing.lock().await;
            match self.run_consensus(&mut prepared, Some(request), proposed).await {
                // The vote has brought a later drop.
                Err(_) if reused_name().map(|reused| reused.dropped) > confirmed_drop => {}
                agreed => return Ok((prepared, agreed?)),
            }
        }
    }

    /// Makes one attempt to commit `next`, a decision on this node's chain and schema. Returns whether it was chosen. That
    /// fails if either has changed meanwhile, and the decision must then be made again.
    pub(crate) async fn commit_chain(&self, next: LayoutChain) -> bool {
        let mut prepared = self.proposing.lock().await;
        let Ok(electorate) = Electorate::of(self.core.chain(), &self.core.views.load()) else { return false };
        let current = self.core.committed();
        if electorate.chain.epoch() + 1 != next.epoch() || current.schema.version() != next.schema_version() {
            return false;
        }

        let Some((ballot, latest)) = self.promise(prepared.take(), &electorate, &current).await else {
            return false;
        };
        if latest.version() != next.schema_version() {
            self.complete_latest(&mut prepared).await;
            return false;
        }
        self.rounds.commit_chain(&electorate, ballot, &next).await
    }

    /// Returns a ballot that a quorum has promised, and the latest accepted schema. A `stored` promise is usable only if
    /// neither the epoch nor the schema has changed since.
    async fn promise(
        &self,
        stored: Option<PreparedBallot>,
        electorate: &Electorate,
        current: &CommittedSchema,
    ) -> Option<(Ballot, Arc<Schema>)> {
        let now = (electorate.chain.epoch(), current.schema.version());
        match stored.filter(|promise| (promise.epoch, promise.version) == now) {
            Some(promise) => Some((promise.ballot, Arc::clone(&current.schema))),
            None => self.rounds.prepare(electorate, current).await,
        }
    }

    /// Commits and applies the most recently accepted proposal.
    async fn complete_latest(&self, prepared: &mut Option<PreparedBallot>) {
        let before = self.core.committed().schema.version();
        let proposed = AtomicBool::new(false);
        let agreed = self.run_consensus(prepared, None, &proposed);
        if let Some(Ok((chosen, _))) = within(&*self.core.runtime, UNDECIDED_VOTE_INTERVAL * 10, agreed).await
            && let Err(reason) =
                self.distributor.apply_schema(chosen.ballot, chosen.schema.since(before)).await
        {
            tracing::error!(
                reason = reason.to_string(),
                "cannot apply a committed schema change on this node"
            );
        }
    }

    /// Applies the committed changes since `base` on this node. After `timeout` that goes on in the background.
    async fn apply_locally(
        &self,
        chosen: &CommittedSchema,
        base: SchemaStamp,
        timeout: Duration,
    ) -> Result<(), Box<ClusterError>> {
        let applied = self.distributor.apply_schema(chosen.ballot, chosen.schema.since(base));
        let mut error = match within(&*self.core.runtime, timeout, applied).await {
            Some(Ok(())) => return Ok(()),
            Some(Err(reason)) => schema_error(ErrorCode::Internal, reason.to_string()),
            None => schema_error(
                ErrorCode::WriteTimeout,
                "schema change timed out: this node has not saved it yet",
            ),
        };
        error.applied = Some(WriteApplied::Maybe);
        Err(error)
    }

    /// Fails if this node could not apply a change for want of its disk, while another member could.
    fn check_own_disk(&self) -> Result<(), Box<ClusterError>> {
        let view = self.core.views.load();
        if view.is_stalled(view.me) && view.alive.iter().any(|host| !view.not_serving.contains_key(host)) {
            let message = "the disk of this node has stalled: change the schema through another node";
            return Err(schema_error(ErrorCode::Unavailable, message));
        }
        Ok(())
    }

    /// Resolves proposals that this node accepted but never saw committed. Their proposer may have crashed
    /// after reporting the change as successful.
    pub(crate) async fn resolve_undecided_votes(self: Arc<Self>) {
        let mut seen = None;
        loop {
            let Ok(open) = self.distributor.undecided_vote().await else {
                self.core.runtime.sleep(RETRY).await;
                continue;
            };

            let is_starting = self.core.state.lock().startup_sync.undecided_vote;
            // A vote is normally decided quickly, so intervene only at startup or if it is still open one
            // interval later.
            if open.is_some() && (is_starting || open == seen) {
                self.complete_latest(&mut *self.proposing.lock().await).await;
            } else if open.is_none() && is_starting {
                self.core.update_state(|state| state.startup_sync.undecided_vote = false);
                continue;
            }

            seen = open;
            self.core.runtime.sleep(if is_starting { RETRY } else { UNDECIDED_VOTE_INTERVAL }).await;
        }
    }

    /// Runs Paxos until a majority accepts the schema that results from `change`. With no `change`, it
    /// completes the most recently accepted proposal.
    async fn run_consensus(
        &self,
        prepared: &mut Option<PreparedBallot>,
        change: Option<ChangeRequest<'_>>,
        proposed: &AtomicBool,
    ) -> Result<(CommittedSchema, Option<String>), Box<ClusterError>> {
        let me = self.core.me();
        let mut stamps: Vec<SchemaStamp> = Vec::new();
        let mut retries = 0;
        let mut first_epoch = None;
        loop {
            let electorate = Electorate::of(self.core.chain(), &self.core.views.load())?;
            let epoch = electorate.chain.epoch();
            let current = self.core.committed();
            let version = current.schema.version();
            // The proposal that was to be completed has ended its epoch, or is void.
            if change.is_none() && *first_epoch.get_or_insert(epoch) != epoch {
                return Ok((current, None));
            }

            let stored = prepared.take().filter(|_| change.is_some());
            let promise = self.promise(stored, &electorate, &current).await;
            if let Some((ballot, latest)) = promise {
                let clock = self.core.clock.tick(self.core.runtime.wall()).0.max(latest.stamp_max().0 + 1);
                let stamp = (Micros(clock), me);
                debug_assert!(
                    stamp > latest.version() && latest.version() >= version,
                    "invariant L6: each change follows all committed ones"
                );

                let (next, response, recovered) = self.next_schema(latest, change, stamp, &stamps);
                if next.version() == version && change.is_some() {
                    return response.map(|warning| (current, warning));
                }

                // A retry recognises the change by its stamp if another proposer has completed it meanwhile.
                if next.version() == stamp {
                    stamps.push(stamp);
                    proposed.store(true, Ordering::Relaxed);
                }

                // A value read in the prepare phase may not be committed yet; the accept phase commits it.
                let proposal = Some(ProposedValue::Schema(&next));
                if self.rounds.collect_votes(&electorate, ballot, version, proposal).await.is_some() {
                    if let Some(table) = recovered.filter(|_| next.version() == stamp) {
                        tracing::warn!(%table, "the new table matches stored data whose definition was lost: the data is \
                             available again");
                    }

                    *prepared =
                        Some(PreparedBallot { epoch, ballot: ballot.next(me), version: next.version() });
                    let chosen = CommittedSchema { ballot, schema: next };
                    if response.is_err() {
                        drop(self.distributor.apply_schema(ballot, chosen.schema.since(version)).await);
                    }
                    return response.map(|warning| (chosen, warning));
                }
            }

            // Randomised backoff keeps competing proposers from preempting each other indefinitely.
            let pause_us = u64::try_from(BACKOFF.delay(retries).as_micros()).unwrap_or(u64::MAX);
            self.core.runtime.sleep(Duration::from_micros(self.core.runtime.below(pause_us))).await;
            retries += 1;
        }
    }

    /// Applies `change` to `latest`, unless an earlier attempt, with one of `stamps`, is already part of it.
    /// Returns the schema to propose, the client's warning or error, and the table whose data is recovered.
    fn next_schema(
        &self,
        latest: Arc<Schema>,
        change: Option<ChangeRequest<'_>>,
        stamp: SchemaStamp,
        stamps: &[SchemaStamp],
    ) -> (Arc<Schema>, Result<Option<String>, Box<ClusterError>>, Option<TableId>) {
        let mut recovered = None;
        let (next, response) = match change {
            None => (latest, Ok(None)),
            // Another proposer found this change accepted and completed it.
            Some(_) if stamps.iter().any(|stamp| latest.contains_change(*stamp)) => (latest, Ok(None)),
            Some(ChangeRequest { change, .. })
                if !stamps.is_empty() && schema::is_applied(&latest, change) =>
            {
                (latest, Ok(None))
            }
            // Invariant L15.
            Some(ChangeRequest { change, confirmed_drop, .. })
                if ReusedName::of(&latest, change).map(|reused| reused.dropped) > confirmed_drop =>
            {
                let message = "the name was dropped at the same time: repeat the statement";
                (latest, Err(schema_error(ErrorCode::Unavailable, message)))
            }
            Some(ChangeRequest { change, if_needed, .. }) => {
                let id;
                (id, recovered) = self.new_table_id(&latest, change);
                match schema::apply(&latest, change.clone(), if_needed, stamp, id) {
                    Ok(SchemaOutcome::Changed(next)) => (Arc::new(next), Ok(None)),
                    Ok(SchemaOutcome::Unchanged(warning)) => (latest, Ok(warning)),
                    Err(error) => (latest, Err(schema_error(error.code, error.message))),
                }
            }
        };
        (next, response, recovered)
    }

    /// Returns the id for a table that `change` creates. It is random, unless this node stores data under
    /// that table name whose definition was lost; that data's id is then reused, and is also the second
    /// value.
    fn new_table_id(&self, schema: &Schema, change: &SchemaChange) -> (u64, Option<TableId>) {
        let orphaned = match change.inner() {
            SchemaChange::CreateTable(def) => {
                self.core.tables.orphaned_table(schema, &def.keyspace, &def.name)
            }
            _ => None,
        };
        (orphaned.map_or_else(|| self.core.runtime.random(), |table| table.0), orphaned)
    }
}

//! Paxos proposer for schema changes: a majority of the members agrees on one change at a time, which is then
//! applied on every live node. The voting side is [`crate::schema::acceptor`].

use crate::error::{ExchangeError, MetadataError};
use crate::membership::shared::{CommittedSchema, MembershipCore};
use crate::message::MembershipMessage;
use crate::schema::acceptor::{SchemaAcceptor, SchemaProposal, Vote, VoteRequest};
use crate::schema::distributor::SchemaDistributor;
use crate::schema::electorate::{Electorate, schema_error};
use dunlin_cql::operation::SchemaChange;
use dunlin_cql::schema::{self, SchemaOutcome};
use dunlin_paxos::{Ballot, Phase, Preempted, Quorum, next_ballot};
use dunlin_ring::LayoutStamp;
use dunlin_types::error::WriteApplied;
use dunlin_types::runtime::timeout as within;
use dunlin_types::schema::{Schema, SchemaStamp};
use dunlin_types::{Backoff, ClusterError, ErrorCode, HostId, Micros, TableId};
use futures::stream::{FuturesUnordered, StreamExt};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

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
    newest: LayoutStamp,
    ballot: Ballot,
    schema: Arc<Schema>,
}

/// Runs Paxos on schema changes, and casts this node's votes.
pub(crate) struct SchemaProposer {
    core: Arc<MembershipCore>,
    distributor: Arc<SchemaDistributor>,
    /// Highest Paxos ballot round seen so far.
    highest_round: AtomicU64,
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
            highest_round: AtomicU64::new(distributor.acceptor.lock().promised().round),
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
            let mut prepared = self.proposing.lock().await;
            let agreed = self.run_consensus(&mut prepared, Some(change), if_needed, &proposed).await?;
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
            let Ok(open) = self.distributor.with_acceptor(|acceptor| Ok(acceptor.undecided_vote())).await
            else {
                self.core.runtime.sleep(RETRY).await;
                continue;
            };

            let is_starting = self.core.state.lock().startup_sync.undecided_vote;
            // A vote is normally decided quickly, so intervene only at startup or if it is still open one
            // interval later.
            if open.is_some() && (is_starting || open == seen) {
                let before = self.core.committed().schema.version();
                let mut prepared = self.proposing.lock().await;
                let proposed = AtomicBool::new(false);
                let agreed = self.run_consensus(&mut prepared, None, false, &proposed);
                if let Some(Ok((chosen, _))) =
                    within(&*self.core.runtime, UNDECIDED_VOTE_INTERVAL * 10, agreed).await
                    && let Err(reason) =
                        self.distributor.apply_schema(chosen.ballot, chosen.schema.since(before)).await
                {
                    tracing::error!(
                        reason = reason.to_string(),
                        "cannot apply a committed schema change on this node"
                    );
                }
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
        change: Option<SchemaChange>,
        if_needed: bool,
        proposed: &AtomicBool,
    ) -> Result<(CommittedSchema, Option<String>), Box<ClusterError>> {
        let me = self.core.me();
        let mut stamps: Vec<SchemaStamp> = Vec::new();
        let mut retries = 0;
        loop {
            let view = self.core.views.load();
            let electorate = Electorate::of(&view);
            electorate.check(&view)?;

            let current = self.core.committed();
            let version = current.schema.version();
            // A stored promise is usable only if neither the layout nor the schema has changed since.
            let reusable = prepared.take().filter(|promise| {
                change.is_some() && promise.newest == electorate.newest && promise.schema.version() == version
            });
            let promise = match reusable {
                Some(promise) => Some((promise.ballot, promise.schema)),
                None => self.prepare(&electorate, &current).await,
            };

            if let Some((ballot, latest)) = promise {
                let clock = self.core.clock.tick(self.core.runtime.wall()).0.max(latest.stamp_max().0 + 1);
                let stamp = (Micros(clock), me);
                debug_assert!(
                    stamp > latest.version() && latest.version() >= version,
                    "invariant L6: each change follows all committed ones"
                );

                let (next, response, recovered) =
                    self.next_schema(latest, change.as_ref(), if_needed, stamp, &stamps);
                if next.version() == version && change.is_some() {
                    return response.map(|warning| (current, warning));
                }

                // A retry recognises the change by its stamp if another proposer has completed it meanwhile.
                if next.version() == stamp {
                    stamps.push(stamp);
                    proposed.store(true, Ordering::Relaxed);
                }

                // A value read in the prepare phase may not be committed yet; the accept phase commits it.
                let round = self.collect_votes(&electorate, ballot, version, Some(&next)).await;
                // If the layout changed meanwhile, retry: the members of the new layout must accept the
                // schema too.
                if round.is_some() && self.core.views.load().fence.newest == electorate.newest {
                    if let Some(table) = recovered.filter(|_| next.version() == stamp) {
                        tracing::warn!(%table, "the new table matches stored data whose definition was lost: the data is \
                             available again");
                    }

                    let chosen = CommittedSchema { ballot, schema: next.clone() };
                    *prepared = Some(PreparedBallot {
                        newest: electorate.newest,
                        ballot: ballot.next(me),
                        schema: next,
                    });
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
        change: Option<&SchemaChange>,
        if_needed: bool,
        stamp: SchemaStamp,
        stamps: &[SchemaStamp],
    ) -> (Arc<Schema>, Result<Option<String>, Box<ClusterError>>, Option<TableId>) {
        let mut recovered = None;
        let (next, response) = match change {
            None => (latest, Ok(None)),
            // Another proposer found this change accepted and completed it.
            Some(_) if stamps.iter().any(|stamp| latest.contains_change(*stamp)) => (latest, Ok(None)),
            Some(change) if !stamps.is_empty() && schema::is_applied(&latest, change) => (latest, Ok(None)),
            Some(change) => {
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

    /// Runs the Paxos prepare phase with a new ballot. Returns the ballot and the latest accepted schema, or
    /// `None` without a quorum of promises.
    async fn prepare(
        &self,
        electorate: &Electorate,
        current: &CommittedSchema,
    ) -> Option<(Ballot, Arc<Schema>)> {
        let ballot =
            next_ballot(self.core.me(), current.ballot, self.highest_round.load(Ordering::Relaxed) + 1);
        let votes = self.collect_votes(electorate, ballot, current.schema.version(), None).await?;
        let promised = votes.into_iter().filter_map(|(_, vote)| match vote {
            Vote::Promised { latest, version, delta: news } => Some((latest, version, news)),
            _ => None,
        });
        // Paxos requires building on the value with the highest ballot: it may already be committed.
        let latest = promised.max_by_key(|(latest, version, _)| (*latest, *version));
        let mut schema = current.schema.clone();
        if let Some((_, _, news)) = latest {
            Arc::make_mut(&mut schema).merge(&news);
        }
        Some((ballot, schema))
    }

    /// Runs one Paxos phase: prepare if `next` is `None`, otherwise accept of `next`, sent as a delta from
    /// `version`. Returns `None` without a quorum.
    async fn collect_votes(
        &self,
        electorate: &Electorate,
        ballot: Ballot,
        version: SchemaStamp,
        next: Option<&Arc<Schema>>,
    ) -> Option<Vec<(HostId, Vote)>> {
        let me = self.core.me();
        // Never reuse this ballot, or the following one that is promised along with it.
        self.highest_round.fetch_max(ballot.round + 1, Ordering::Relaxed);

        let cluster = self.core.cluster();
        let request = |base: SchemaStamp| VoteRequest {
            from: me,
            cluster,
            newest: electorate.newest,
            ballot,
            base,
            proposal: next.map(|next| SchemaProposal { delta: next.since(base), next: ballot.next(me) }),
        };
        let request = &request;
        let request_vote =
            |host, address| async move { (host, self.request_vote(address, version, request).await) };

        let others = electorate.live.iter().map(|(host, address)| (*host, Some(*address)));
        let mut calls: FuturesUnordered<_> = std::iter::once((me, None))
            .chain(others)
            .map(|(host, address)| request_vote(host, address))
            .collect();

        let mut phase = Phase::new(me);
        while let Some((host, vote)) = calls.next().await {
            match vote {
                Some(Vote::Preempted(promised)) => phase.record(host, Err(Preempted(promised))),
                Some(Vote::StaleLayout(stamp)) => self.core.views.report(host, stamp),
                Some(vote) => phase.record(host, Ok(vote)),
                None => {}
            }
            if let Some(competing) = phase.preempted_by() {
                // Lets the next attempt start above the competing ballot.
                self.highest_round.fetch_max(competing.round, Ordering::Relaxed);
            }

            if phase.has_succeeded(electorate) {
                let granted = phase.into_granted();
                assert!(
                    electorate.has_quorum(|host| granted.iter().any(|(voter, _)| voter == host)),
                    "invariant L6: a majority of every active layout has voted"
                );
                return Some(granted);
            }
        }
        None
    }

    /// Asks the voter at `address`, or else this node, for its vote. `request` builds the request for a base version.
    async fn request_vote(
        &self,
        address: Option<SocketAddr>,
        mut base: SchemaStamp,
        request: impl Fn(SchemaStamp) -> VoteRequest,
    ) -> Option<Vote> {
        // A voter that lacks the base version is asked once more, with a delta from the version it has.
        for _ in 0..2 {
            let vote = match address {
                None => self.vote(request(base)).await.ok(),
                Some(address) => {
                    match self.core.send_request(address, &MembershipMessage::Vote(request(base))).await {
                        Some(MembershipMessage::Voted(vote)) => Some(vote),
                        _ => None,
                    }
                }
            };
            match vote {
                Some(Vote::Behind(older)) => base = older,
                vote => return vote,
            }
        }
        None
    }

    /// Casts this node's Paxos vote on a schema change. A request made under another ring layout than this node's
    /// newest gets `StaleLayout`, because its quorum may not be a majority of the members.
    pub(crate) async fn vote(&self, request: VoteRequest) -> Result<Vote, ExchangeError> {
        if request.cluster.is_none() || request.cluster != self.core.cluster() {
            return ExchangeError::conflict("vote request from a different cluster");
        }
        let mine = self.core.views.load().fence.newest;
        // Invariant L6: a higher version is no exception. It may be that of a dropped candidate on a retired layout.
        if request.newest != mine {
            if request.newest.version > mine.version {
                self.core.views.report(request.from, request.newest);
            }
            return Ok(Vote::StaleLayout(mine));
        }
        self.highest_round.fetch_max(request.ballot.round, Ordering::Relaxed);
        let vote = move |acceptor: &mut SchemaAcceptor| acceptor.vote(&request).map_err(MetadataError::Vote);
        Ok(self.distributor.with_acceptor(vote).await?)
    }

    /// Waits until the schema change that this node is proposing, if any, has succeeded or failed.
    pub(crate) async fn wait_for_proposal(&self) {
        drop(self.proposing.lock().await);
    }
}

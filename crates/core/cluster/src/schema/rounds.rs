//! The two phases of Paxos on the register of the schema and the ring, on the proposer's and on the voter's side.
//!
//! Each epoch of the ring is a separate instance of Paxos, with its own voters. It starts from the committed schema, and
//! ends when a proposal with the next chain is chosen. Such a proposal never changes the schema.

use crate::error::{ExchangeError, MetadataError};
use crate::layout::{exchange, store};
use crate::membership::shared::{CommittedSchema, MembershipCore};
use crate::message::{ChainMessage, MembershipMessage};
use crate::schema::acceptor::{SchemaAcceptor, SchemaProposal, Vote, VoteRequest, epoch_of, first_round};
use crate::schema::distributor::SchemaDistributor;
use crate::schema::electorate::{Electorate, PhaseQuorum};
use dunlin_paxos::{Ballot, Phase, Preempted, next_ballot};
use dunlin_ring::LayoutChain;
use dunlin_types::HostId;
use dunlin_types::consistency::majority;
use dunlin_types::schema::{Schema, SchemaStamp};
use futures::future::join_all;
use futures::stream::{FuturesUnordered, StreamExt};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The value that an accept phase proposes.
#[derive(Clone, Copy)]
pub(super) enum ProposedValue<'a> {
    Schema(&'a Schema),
    Chain(&'a LayoutChain),
}

/// Collects the votes of the members, and casts this node's.
pub(crate) struct VotingRounds {
    core: Arc<MembershipCore>,
    distributor: Arc<SchemaDistributor>,
    /// Highest Paxos ballot round seen so far.
    highest_round: AtomicU64,
}

impl VotingRounds {
    pub(super) fn new(core: &Arc<MembershipCore>, distributor: &Arc<SchemaDistributor>) -> VotingRounds {
        let highest_round = AtomicU64::new(distributor.acceptor.lock().promised().round);
        VotingRounds { core: core.clone(), distributor: distributor.clone(), highest_round }
    }

    /// Runs the prepare phase with a new ballot. Returns the ballot and the latest accepted schema, or `None` without a
    /// quorum of promises. If the latest accepted proposal has a chain, it commits that instead, and returns `None`.
    pub(super) async fn prepare(
        &self,
        electorate: &Electorate,
        current: &CommittedSchema,
    ) -> Option<(Ballot, Arc<Schema>)> {
        let (epoch, version) = (electorate.chain.epoch(), current.schema.version());
        let round = first_round(epoch).max(self.highest_round.load(Ordering::Relaxed) + 1);
        let ballot = next_ballot(self.core.me(), current.ballot, round);
        // Invariant L6: the instance starts from the schema of its epoch. Gossip brings that, or the later epoch.
        if electorate.chain.awaits_schema(version) || epoch_of(ballot) != epoch {
            return None;
        }

        let votes = self.collect_votes(electorate, ballot, version, None).await?;
        let promised = votes.into_iter().filter_map(|(host, vote)| match vote {
            Vote::Promised { latest, version, delta, chain } => Some(((latest, version), host, delta, chain)),
            _ => None,
        });
        // Paxos requires building on the value with the highest ballot: it may already be committed.
        let (_, host, delta, chain) = promised.max_by_key(|(rank, ..)| *rank)?;

        match chain {
            None => {
                let mut schema = current.schema.clone();
                Arc::make_mut(&mut schema).merge(&delta);
                return Some((ballot, schema));
            }
            // A voter accepts a chain only when it has committed its schema.
            Some(chain) if version < chain.schema_version() => {
                self.distributor.exchange_schema_with(host).await;
            }
            Some(chain) => _ = self.commit_chain(electorate, ballot, &chain).await,
        }
        None
    }

    /// Runs the accept phase for the chain of the next epoch, and makes it known. Returns whether it was chosen.
    pub(super) async fn commit_chain(
        &self,
        electorate: &Electorate,
        ballot: Ballot,
        next: &LayoutChain,
    ) -> bool {
        assert_eq!(next.epoch(), epoch_of(ballot) + 1, "invariant L6: each decision starts the next epoch");
        let proposal = Some(ProposedValue::Chain(next));
        let is_chosen =
            self.collect_votes(electorate, ballot, next.schema_version(), proposal).await.is_some();
        if is_chosen {
            self.publish_decision(next).await;
        }
        is_chosen
    }

    /// Makes a chain known on which the voters have just agreed. If that fails, they find it among their votes.
    async fn publish_decision(&self, decided: &LayoutChain) {
        let VotingRounds { core, distributor, .. } = self;
        if decided.completed().contains(core.me()) {
            core.update_state(|state| state.draft().map(|chain| chain.merge(decided)));
            return store::wait_until_saved(core).await;
        }

        // A node that leaves learns of that only from one that stays. It may be stopped at once, and without its vote the
        // others might not find the decision again.
        let mut members = core.state.lock().live_members();
        members.retain(|(host, _)| decided.completed().contains(*host));
        members.truncate(exchange::BROADCAST_PEERS_MAX);

        // Invariant L6: the next epoch starts from this node's schema, so that goes first.
        join_all(members.iter().map(|(_, address)| distributor.exchange_schema(*address))).await;
        let message = MembershipMessage::Chain(ChainMessage {
            chain: Some(decided.clone()),
            ..exchange::chain_message(core)
        });
        join_all(members.iter().map(|(_, address)| core.send_request(*address, &message))).await;
    }

    /// Runs one phase: prepare if `next` is `None`, otherwise accept of `next`, which is based on the committed schema
    /// `version`. Returns `None` without a quorum.
    pub(super) async fn collect_votes(
        &self,
        electorate: &Electorate,
        ballot: Ballot,
        version: SchemaStamp,
        next: Option<ProposedValue<'_>>,
    ) -> Option<Vec<(HostId, Vote)>> {
        let me = self.core.me();
        // Never reuse this ballot, or the following one that is promised along with it.
        self.highest_round.fetch_max(ballot.round + 1, Ordering::Relaxed);

        let cluster = self.core.cluster();
        let request = |base: SchemaStamp| {
            let proposal = next.map(|value| match value {
                ProposedValue::Schema(schema) => (schema.since(base), None),
                ProposedValue::Chain(chain) => (Schema::default(), Some(chain.clone())),
            });
            let proposal =
                proposal.map(|(delta, chain)| SchemaProposal { delta, chain, next: ballot.next(me) });
            VoteRequest { from: me, cluster, ballot, base, proposal }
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
        let mut quorum = PhaseQuorum { electorate, rolled_back: BTreeSet::new() };
        while let Some((host, response)) = calls.next().await {
            let Some((vote, is_rolled_back)) = response else { continue };
            quorum.rolled_back.extend(is_rolled_back.then_some(host));
            match vote {
                Vote::Preempted(promised) => {
                    // Lets the next attempt start above the competing ballot.
                    self.highest_round.fetch_max(promised.round, Ordering::Relaxed);
                    phase.record(host, Err(Preempted(promised)));
                }
                Vote::LaterEpoch => self.core.views.report(host, self.core.views.peek().fence.newest),
                vote => phase.record(host, Ok(vote)),
            }
            if phase.has_succeeded(&quorum) {
                return Some(phase.into_granted());
            }
        }
        None
    }

    /// Asks the voter at `address`, or else this node, for its vote and whether it was rolled back. `request` builds the
    /// request for a base version.
    async fn request_vote(
        &self,
        address: Option<SocketAddr>,
        mut base: SchemaStamp,
        request: impl Fn(SchemaStamp) -> VoteRequest,
    ) -> Option<(Vote, bool)> {
        let Some(address) = address else { return self.vote(request(base)).await.ok() };
        for _ in 0..2 {
            let request = request(base);
            let has_chain = request.proposal.as_ref().is_some_and(|proposal| proposal.chain.is_some());
            match self.core.send_request(address, &MembershipMessage::Vote(request)).await? {
                // A voter that lacks the base version is sent that, or a delta from the version that it has.
                MembershipMessage::Voted(Vote::Behind(_), _) if has_chain => {
                    self.distributor.exchange_schema(address).await?;
                }
                MembershipMessage::Voted(Vote::Behind(older), _) => base = older,
                MembershipMessage::Voted(vote, is_rolled_back) => return Some((vote, is_rolled_back)),
                _ => return None,
            }
        }
        None
    }

    /// Casts this node's vote. Also returns whether the node was rolled back, and so may have forgotten earlier votes.
    pub(crate) async fn vote(&self, request: VoteRequest) -> Result<(Vote, bool), ExchangeError> {
        if request.cluster.is_none() || request.cluster != self.core.cluster() {
            return ExchangeError::conflict("vote request from a different cluster");
        }
        let is_rolled_back = self.core.state.lock().ranges.is_everything_lost();
        match epoch_of(request.ballot).cmp(&self.core.epoch()) {
            std::cmp::Ordering::Less => return Ok((Vote::LaterEpoch, is_rolled_back)),
            std::cmp::Ordering::Equal => {}
            std::cmp::Ordering::Greater => {
                return ExchangeError::conflict("this node has not saved the latest ring yet");
            }
        }

        self.highest_round.fetch_max(request.ballot.round, Ordering::Relaxed);
        let vote = move |acceptor: &mut SchemaAcceptor| acceptor.vote(&request).map_err(MetadataError::Vote);
        Ok((self.distributor.with_acceptor(vote).await?, is_rolled_back))
    }

    /// Returns the latest epoch that this node has saved or voted for.
    pub(crate) async fn latest_epoch(&self) -> Result<u64, ExchangeError> {
        if self.core.is_disk_stalled() || self.core.state.lock().ranges.is_everything_lost() {
            return ExchangeError::conflict("this node cannot tell which ring it has voted for");
        }
        // Read first, because a vote is replaced only after its epoch was saved or superseded.
        let accepted = self.distributor.with_acceptor(|acceptor| Ok(acceptor.accepted_epoch())).await?;
        Ok(accepted.max(self.core.epoch()))
    }

    /// Invariant R19: returns whether no later epoch than this node's had been decided at the time of the call. That is
    /// so if half of the voters have not voted for one.
    pub(crate) async fn confirm_epoch(&self) -> bool {
        let (me, view) = (self.core.me(), self.core.views.load());
        let Some(chain) = self.core.chain() else { return false };
        let voters = chain.voters().count();
        let mut needed = voters + 1 - majority(voters);

        // Each node begins with itself and its successors, so that the requests are spread evenly.
        let mut live: Vec<HostId> = chain.voters().filter(|host| view.is_alive(*host)).collect();
        let own = live.partition_point(|host| *host < me);
        live.rotate_left(own);

        let asked =
            live.into_iter().map(|host| self.epoch_of_voter(host, view.peers.get(&host).map(|p| p.address)));
        let mut responses = futures::stream::iter(Vec::from_iter(asked)).buffer_unordered(needed);
        while needed > 0
            && let Some(epoch) = responses.next().await
        {
            needed -= usize::from(epoch.is_some_and(|epoch| epoch <= chain.epoch()));
        }
        needed == 0
    }

    async fn epoch_of_voter(&self, host: HostId, address: Option<SocketAddr>) -> Option<u64> {
        if host == self.core.me() {
            return self.latest_epoch().await.ok();
        }
        match self.core.send_request(address?, &MembershipMessage::AskEpoch).await? {
            MembershipMessage::Epoch(from, epoch) if from == host => Some(epoch),
            _ => None,
        }
    }
}

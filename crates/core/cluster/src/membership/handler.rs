//! Dispatch of incoming membership messages.

use super::Membership;
use crate::discovery::ADDRESSES_MAX;
use crate::error::ExchangeError;
use crate::layout::exchange;
use crate::message::{ChainMessage, MembershipMessage, MembershipRejection, gossiped_value};
use crate::schema::acceptor::{VoteRequest, epoch_of};
use dunlin_gossip::{GossipRejection, Syn, key};
use dunlin_transport::Incoming;
use dunlin_types::MonoTime;
use std::net::SocketAddr;

impl Membership {
    /// Serves a peer's membership request (gossip, ring, schema or rollback detection) and returns the
    /// encoded response. Malformed input is rejected and never panics.
    pub async fn handle(&self, incoming: &Incoming) -> bytes::Bytes {
        let response = match MembershipMessage::decode(&incoming.body) {
            Ok(message) => self.dispatch(message, incoming).await,
            Err(error) => Err(error.into()),
        };
        let response = response.unwrap_or_else(|reason| {
            self.core.contacts.log_rejection(incoming.peer_addr, &reason);
            let cluster_name = self.core.settings.cluster_name.clone();
            MembershipMessage::Rejected(MembershipRejection {
                reason: reason.to_string(),
                cluster: self.core.cluster(),
                cluster_name,
            })
        });
        response.encode()
    }

    async fn dispatch(
        &self,
        message: MembershipMessage,
        incoming: &Incoming,
    ) -> Result<MembershipMessage, ExchangeError> {
        let name = &incoming.peer_name;
        let now = self.core.runtime.mono();
        // A node without a cluster adopts one only from a response, which proves that the responder has
        // admitted it.
        if !self.core.has_cluster() && message.is_from_cluster(&self.core.settings.cluster_name) {
            self.record_caller(incoming.peer_addr);
            return Ok(MembershipMessage::Done);
        }

        match message {
            MembershipMessage::Syn(syn) => self.handle_syn(syn, incoming, now),
            MembershipMessage::Ack(ack) => {
                let from = ack.header.from;
                self.core.update_state(|state| {
                    let at = gossiped_value(&ack.delta, from, key::INTERNODE).and_then(|at| at.parse().ok());
                    state.admit(from, name, at)?;
                    state.check_revision(from, name, &ack.delta)?;
                    state.gossip.handle_ack(ack, now).map_err(ExchangeError::from)
                })?;
                self.gossiper.reconcile_with(from);
                Ok(MembershipMessage::Done)
            }
            MembershipMessage::Chain(message) => self.exchange_chain(message, name).await,
            MembershipMessage::Schema(message) => {
                self.core.state.lock().admit(message.from, name, None)?;
                self.distributor
                    .handle_schema(message, incoming.peer_addr)
                    .await
                    .map(MembershipMessage::Schema)
            }
            MembershipMessage::Vote(request) => self.handle_vote(request, incoming).await,
            MembershipMessage::AskEpoch => {
                Ok(MembershipMessage::Epoch(self.me(), self.proposer.rounds.latest_epoch().await?))
            }
            MembershipMessage::History(request) => self.rollback.handle_history(name, &request),
            MembershipMessage::Progress(from, report) => self.rollback.handle_progress(name, from, report),
            MembershipMessage::SynAck(..)
            | MembershipMessage::Voted(..)
            | MembershipMessage::Epoch(..)
            | MembershipMessage::Done
            | MembershipMessage::Rejected(_) => {
                ExchangeError::conflict("received a response message as a request")
            }
        }
    }

    /// Votes on a proposal, once this node has its epoch, and the proposer has not shown that it was rolled back.
    async fn handle_vote(
        &self,
        request: VoteRequest,
        incoming: &Incoming,
    ) -> Result<MembershipMessage, ExchangeError> {
        self.core.state.lock().admit(request.from, &incoming.peer_name, None)?;
        if !self.gate.is_sender_verified(&incoming.peer_name) && !self.gate.verify_sender(incoming).await {
            return ExchangeError::conflict("the check for a rolled-back data directory is not complete");
        }
        exchange::fetch_epoch(&self.core, incoming.peer_addr, epoch_of(request.ballot)).await;
        let (vote, is_rolled_back) = self.proposer.rounds.vote(request).await?;
        Ok(MembershipMessage::Voted(vote, is_rolled_back))
    }

    /// Responds to the first message of a gossip exchange, if its sender is admitted.
    fn handle_syn(
        &self,
        syn: Syn,
        incoming: &Incoming,
        now: MonoTime,
    ) -> Result<MembershipMessage, ExchangeError> {
        let name = &incoming.peer_name;
        let from = syn.header.from;
        let theirs = syn.header.cluster;
        self.core.state.lock().check_name(from, name)?;
        let admitted = self.core.state.lock().admit(from, name, None);
        if let Err(reason) = admitted {
            // The peer may have a newer layout that no longer contains the conflicting node.
            if theirs.is_some() && theirs == self.core.cluster() {
                self.gossiper.fetch(incoming.peer_addr, true, false);
            }
            return Err(reason);
        }

        let response = self.core.update_state(|state| state.gossip.handle_syn(syn, now));
        if let Err(GossipRejection::OtherCluster { theirs, .. }) = &response {
            self.core.contacts.record_foreign_cluster(*theirs, incoming.peer_addr, now);
        }
        Ok(MembershipMessage::SynAck(response?, self.core.clocks.sample()))
    }

    /// Serves a request for the chain from the node `name`.
    async fn exchange_chain(
        &self,
        message: ChainMessage,
        name: &str,
    ) -> Result<MembershipMessage, ExchangeError> {
        let from = message.from;
        let address = message.address;
        let replaces = message.replaces.clone();
        self.core.state.lock().check_name(from, name)?;
        // Merge the peer's layouts first: a newer layout may have freed the name.
        exchange::merge_chain(&self.core, message, false).await?;
        self.core.state.lock().admit_replacing(replaces.as_deref(), from, name, Some(address))?;
        Ok(MembershipMessage::Chain(exchange::chain_message(&self.core)))
    }

    /// Records that a member of a cluster with the configured name contacted this node, which has no cluster.
    /// The member is queried immediately and in every later round.
    fn record_caller(&self, address: SocketAddr) {
        let mut search = self.core.discovery.lock();
        if search.callers.len() < ADDRESSES_MAX {
            search.callers.insert(address);
        }
        drop(search);
        self.gossiper.fetch(address, true, false);
    }
}

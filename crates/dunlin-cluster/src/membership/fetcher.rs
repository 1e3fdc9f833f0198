//! Fetches the chain and the schema from peers that have different ones.

use crate::layout::exchange;
use crate::membership::shared::MembershipCore;
use crate::rollback::gate::TrafficGate;
use crate::schema::distributor::SchemaDistributor;
use dunlin_gossip::key;
use dunlin_types::HostId;
use std::net::SocketAddr;
use std::sync::Arc;

/// Fetches the chain and schema from peers in background tasks, one at a time per peer.
pub(crate) struct MetadataFetcher {
    pub(super) core: Arc<MembershipCore>,
    pub(super) distributor: Arc<SchemaDistributor>,
    pub(super) gate: Arc<TrafficGate>,
}

impl MetadataFetcher {
    /// Fetches a peer's chain and schema if its gossiped digests differ from this node's, or if this node is
    /// starting and has not compared them with that peer yet.
    pub(crate) fn reconcile_with(self: &Arc<Self>, peer: HostId) {
        self.gate.report_progress(peer);
        let (chain, schema, address) = {
            let state = self.core.state.lock();
            let differs = |name: &str| {
                state.needs_startup_sync(peer)
                    || (state.gossip.value(peer, name).is_some() && !state.agrees_on(peer, name))
            };
            if state.stopping || state.gossip.cluster().is_none() {
                return;
            }
            (differs(key::CHAIN_DIGEST), differs(key::SCHEMA_DIGEST), state.address(peer))
        };
        if let Some(address) = address
            && (chain || schema)
        {
            self.fetch(address, chain, schema);
        }
    }

    /// Fetches a peer's chain and schema, after a request revealed that the peer has a newer ring.
    pub(crate) fn fetch_from(self: &Arc<Self>, peer: HostId) {
        let address = self.core.state.lock().address(peer);
        if let Some(address) = address {
            self.fetch(address, true, true);
        }
    }

    pub(crate) fn fetch(self: &Arc<Self>, address: SocketAddr, chain: bool, schema: bool) {
        if !self.core.contacts.exchanging.lock().insert(address) {
            return;
        }
        let this = Arc::clone(self);
        let task = async move {
            // Fetch the schema first: a node may follow a layout only once it has the tables.
            if schema {
                this.distributor.exchange_schema(address).await;
            }
            if chain {
                exchange::fetch_chain(&this.core, address).await;
            }
            this.core.contacts.exchanging.lock().remove(&address);
        };
        drop(self.core.runtime.spawn("cluster-fetch", Box::pin(task)));
    }
}

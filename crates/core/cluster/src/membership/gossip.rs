//! Gossip rounds, the values that this node announces, and the fetching of chains and schemas that differ from its own.

use crate::layout::exchange;
use crate::membership::shared::MembershipCore;
use crate::membership::state::MembershipState;
use crate::membership::status::ClusterStatus;
use crate::rollback::gate::TrafficGate;
use crate::schema::distributor::SchemaDistributor;
use dunlin_gossip::key;
use dunlin_peers::node::handed_off::HandoffReport;
use dunlin_transport::routing::PeerPorts;
use dunlin_types::HostId;
use dunlin_types::cluster_time::{LEASE_ERROR_MAX, TimeSource};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// Minimum interval between two gossip rounds, however often the state changes.
const ROUND_PAUSE: Duration = Duration::from_millis(10);
/// Lateness of a gossip round from which this node logs that its process was paused. Peers mark an
/// unresponsive node down after about this long.
const PAUSE_WARNING_MIN: Duration = Duration::from_secs(2);
/// Interval between seed name resolutions while a name is unresolved or a member is down.
const RESOLVE_INTERVAL_DEGRADED: Duration = Duration::from_secs(1);
/// Interval between seed name resolutions while all names resolve and all members are up.
const RESOLVE_INTERVAL: Duration = Duration::from_secs(30);
/// Maximum number of corrupt tables that a node names in gossip.
const CORRUPT_TABLES_MAX: usize = 3;

/// Runs this node's gossip rounds, and fetches the chain and schema from peers whose digests differ.
pub struct Gossiper {
    pub(super) core: Arc<MembershipCore>,
    pub(super) distributor: Arc<SchemaDistributor>,
    pub(super) gate: Arc<TrafficGate>,
    pub(super) status: Arc<ClusterStatus>,
}

impl Gossiper {
    /// Announces through gossip that this node serves the CQL native protocol on `port` of its client
    /// address.
    pub fn announce_cql_port(&self, port: u16) {
        self.core.update_state(|state| {
            let me = state.me();
            let client = state.gossip.text(me, key::CLIENT).and_then(|at| at.parse::<SocketAddr>().ok());
            if let Some(client) = client {
                state.gossip.set(key::CQL, SocketAddr::new(client.ip(), port).to_string());
            }
        });
    }

    /// Announces the internode port of each of this node's workers through gossip, starting with worker 0.
    pub fn announce_worker_ports(&self, ports: &[u16]) {
        let ports: Vec<String> = ports.iter().map(u16::to_string).collect();
        self.core.update_state(|state| state.gossip.set(key::WORKER_PORTS, ports.join(" ")));
    }

    /// Announces through gossip that this node has `client.superuser_file`.
    pub fn announce_superuser_file(&self) {
        self.core.update_state(|state| state.gossip.set(key::SUPERUSER_FILE, "true"));
    }

    /// Returns the worker ports of every live peer that announces them.
    pub fn worker_ports(&self) -> Vec<PeerPorts> {
        let state = self.core.state.lock();
        let own_center = state.gossip.text(state.gossip.me(), key::DATA_CENTER);
        let announced = |(host, address)| {
            let node = state.gossip.state(host)?;
            let ports = node.text(key::WORKER_PORTS)?.split(' ').map(|port| port.parse().ok());
            let ports = ports.collect::<Option<Vec<u16>>>()?;
            let is_remote = node.text(key::DATA_CENTER) != own_center.as_deref();
            Some(PeerPorts { name: node.text(key::NAME)?.to_owned(), address, ports, is_remote })
        };
        state.live_members().into_iter().filter_map(announced).collect()
    }

    /// Announces this node's data size and pending hint count through gossip.
    pub fn announce_load(&self, load_bytes: u64, hints: u64) {
        self.core.update_state(|state| {
            state.gossip.set(key::LOAD, load_bytes.to_string());
            state.gossip.set(key::HINTS, hints.to_string());
        });
    }

    /// Announces through gossip how many of this node's tables have a compaction backlog.
    pub fn announce_backlog(&self, tables: usize) {
        self.core.update_state(|state| state.gossip.set(key::BACKLOG, tables.to_string()));
    }

    /// Announces through gossip the names of the tables of which this node has corrupt SSTables.
    pub fn announce_corruption(&self, tables: impl Iterator<Item = String>) {
        let tables = tables.take(CORRUPT_TABLES_MAX).collect::<Vec<_>>().join(", ");
        let is_announced = |state: &MembershipState| {
            state.gossip.text(state.me(), key::CORRUPT).unwrap_or_default() == tables
        };
        if !is_announced(&self.core.state.lock()) {
            self.core.update_state(|state| state.gossip.set(key::CORRUPT, tables));
        }
    }

    /// Returns whether a live peer has announced a compaction backlog.
    pub fn has_peer_with_backlog(&self) -> bool {
        let state = self.core.state.lock();
        let mut live = state.gossip.peers().filter(|peer| peer.up);
        live.any(|peer| peer.state.text(key::BACKLOG).is_some_and(|tables| tables != "0"))
    }

    /// Returns a node's last known report on its counted hints.
    pub fn handoff_report(&self, host: HostId) -> Option<HandoffReport> {
        self.core.state.lock().gossip.state(host)?.text(key::HANDED_OFF)?.parse().ok()
    }

    /// Updates the clock voters of a node without a majority. They depend on failed contacts, for which no view is
    /// published.
    fn update_absent_voters(&self) {
        let state = self.core.state.lock();
        if state.serves_without_majority() {
            self.core.clocks.set_voters(state.clock_voters());
        }
    }

    /// Runs gossip rounds at the configured interval, and immediately when this node's gossip state changes.
    pub(crate) async fn gossip_loop(self: Arc<Self>) {
        let interval = self.core.settings.gossip_interval;
        let mut next_tick = self.core.runtime.mono();
        let mut has_stepped = false;
        let mut was_stalled = false;
        loop {
            let now = self.core.runtime.mono();
            let due = now >= next_tick;
            let late = now.since(next_tick);
            if late >= PAUSE_WARNING_MIN {
                let still_s = late.as_secs();
                tracing::warn!(
                    still_s,
                    "this node was paused (process suspended or starved of CPU): peers may have marked it down"
                );
            }

            let seeds = self.core.seeds.addresses();
            let reads_clocks =
                std::mem::take(&mut has_stepped) || self.core.clocks.confirmed(LEASE_ERROR_MAX).is_none();
            // Peers lose the requests that they send to a stalled node, so that news must not take several rounds.
            let is_stalled = self.core.is_disk_stalled();
            let announces_stall = std::mem::replace(&mut was_stalled, is_stalled) != is_stalled;
            let targets = self.core.update_state(|state| {
                // Members that gossip has not seen yet count as seeds, so they are found even if the configured seeds
                // are down.
                let unseen = state.members().filter(|member| state.gossip.state(member.host).is_none());
                let seeds: BTreeSet<SocketAddr> =
                    unseen.map(|member| member.internode).chain(seeds).collect();
                state.gossip.set_seeds(seeds.into_iter().collect());

                let mut chosen = if due {
                    state.gossip.tick(now, &*self.core.runtime)
                } else {
                    state.gossip.choose_peers(&*self.core.runtime)
                };
                chosen.extend(state.startup_sync_targets());
                chosen.extend(self.take_progress_target(state));
                if reads_clocks || announces_stall {
                    chosen.extend(state.live_members().into_iter().map(|(_, address)| address));
                }

                // A node without a cluster does not gossip; the `bootstrap` module handles discovery.
                if state.chain.is_some() { with_reachability(state, chosen) } else { Vec::new() }
            });

            if due {
                next_tick = next_tick.after(interval).max(now);
                self.status.log_clock_skew(false);
                self.update_absent_voters();
            }
            for (address, is_reachable) in targets {
                self.spawn_exchange(address, is_reachable);
            }

            let wait = next_tick.since(self.core.runtime.mono());
            tokio::select! {
                biased;
                () = self.core.runtime.sleep(wait) => {}
                () = self.core.gossip_now.notified() => {
                    let pause = ROUND_PAUSE + exchange::throttle_delay(&self.core);
                    self.core.runtime.sleep(pause.min(wait)).await;
                }
                () = self.core.readiness.changed() => {}
                () = self.core.clocks.stepped() => {
                    has_stepped = true;
                    self.core.runtime.sleep(ROUND_PAUSE.min(wait)).await;
                }
            }
        }
    }

    /// Returns the address of the first proposer, if it has not been sent this node's latest progress in a topology
    /// change. Each step would otherwise wait for several rounds of gossip.
    fn take_progress_target(&self, state: &mut MembershipState) -> Option<SocketAddr> {
        if !std::mem::take(&mut state.is_progress_unsent) {
            return None;
        }
        let first = state.chain.as_ref()?.proposers(&state.gossip.live()).next()?;
        let address = state.address(first).filter(|_| first != state.me())?;
        // An exchange that is in progress may have sent the earlier report.
        if self.core.contacts.is_exchanging(address) {
            state.is_progress_unsent = true;
            self.core.gossip_now.notify_one();
        }
        Some(address)
    }

    /// Starts a gossip exchange in its own task, unless one with that address is in progress.
    fn spawn_exchange(self: &Arc<Self>, address: SocketAddr, is_reachable: bool) {
        if !self.core.contacts.begin_exchange(address, is_reachable) {
            return;
        }
        let this = Arc::clone(self);
        let task = async move {
            let peer = this.core.exchange_gossip(address).await;
            this.core.contacts.end_exchange(address, is_reachable);
            if let Some(peer) = peer {
                this.reconcile_with(peer);
            }
        };
        drop(self.core.runtime.spawn("gossip-exchange", Box::pin(task)));
    }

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
            let schema = differs(key::SCHEMA_DIGEST) || state.has_forked_schema(peer);
            (differs(key::CHAIN_DIGEST), schema, state.address(peer))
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

    /// Fetches the chain, the schema or both in a task, unless a fetch from that address is in progress.
    pub(crate) fn fetch(self: &Arc<Self>, address: SocketAddr, chain: bool, schema: bool) {
        if !self.core.contacts.fetching.lock().insert(address) {
            return;
        }
        let this = Arc::clone(self);
        let task = async move {
            if chain {
                exchange::fetch_chain(&this.core, address).await;
            }
            if schema {
                this.distributor.exchange_schema(address).await;
            }
            this.core.contacts.fetching.lock().remove(&address);
        };
        drop(self.core.runtime.spawn("cluster-fetch", Box::pin(task)));
    }

    /// Periodically re-resolves the seed host names.
    pub(crate) async fn resolve_seeds_loop(self: Arc<Self>) {
        while !self.core.seeds.names().is_empty() {
            self.core.seeds.resolve().await;
            let complete = self.core.seeds.unresolved().is_empty() && self.core.state.lock().all_members_up();
            self.core
                .runtime
                .sleep(if complete { RESOLVE_INTERVAL } else { RESOLVE_INTERVAL_DEGRADED })
                .await;
        }
    }
}

/// Pairs each address with whether a member is reachable there.
fn with_reachability(state: &MembershipState, addresses: Vec<SocketAddr>) -> Vec<(SocketAddr, bool)> {
    let live: BTreeMap<SocketAddr, HostId> =
        state.live_members().into_iter().map(|(host, at)| (at, host)).collect();
    let is_reachable = |address| live.get(&address).is_some_and(|host| state.is_reachable(*host));
    addresses.into_iter().map(|address| (address, is_reachable(address))).collect()
}

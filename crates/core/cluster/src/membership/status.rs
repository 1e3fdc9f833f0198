//! Read-only queries about the cluster as this node sees it, and the warnings that it logs.

use crate::clocks::Skew;
use crate::layout::store::OperateError;
use crate::membership::shared::MembershipCore;
use crate::membership::state::MembershipState;
use crate::membership::state::loss_check::BlockedChangeReport;
use dunlin_gossip::{UnreachablePeer, key};
use dunlin_ring::{LayoutChain, MemberProgress};
use dunlin_types::consistency::majority;
use dunlin_types::{Backoff, ClusterId, HostId, MonoTime, NotReadyReason, TableId, TokenRanges};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// Delay before each warning that an isolated node logs.
const WARNING_BACKOFF: Backoff = Backoff { initial: Duration::from_secs(5), max: Duration::from_secs(600) };

/// Status of a node as observed by this node.
#[derive(Clone, Debug, PartialEq)]
pub struct ObservedNode {
    /// Host id of the node.
    pub host: HostId,
    /// Name of the node.
    pub name: String,
    /// Whether the node is up.
    pub up: bool,
    /// Time since the node went down, if this node saw it go down.
    pub down_for: Option<Duration>,
    /// Membership state: `waiting`, `joining`, `normal`, `leaving` or `left`.
    pub state: &'static str,
    /// Generation number of the node's latest start.
    pub generation: u64,
    /// Gossip heartbeat counter within the current generation.
    pub heartbeat: u64,
    /// Microseconds by which the node's wall clock is ahead of the median of all nodes' clocks, if measured.
    pub clock_ahead_us: Option<i64>,
    /// Reason why the node is not ready to serve, as it last gossiped.
    pub not_ready: Option<NotReadyReason>,
    /// Phi value from the failure detector; `None` for this node.
    pub phi: Option<f64>,
    /// Peers from which the node receives no direct messages, and for how long, as it last gossiped.
    pub unreachable_peers: Vec<(UnreachablePeer, Duration)>,
    /// All key-value pairs that the node gossips. Binary values are shown in hexadecimal.
    pub values: Vec<(String, String)>,
}

impl ObservedNode {
    /// Returns the value that the node gossips under key `name`.
    pub fn value(&self, name: &str) -> Option<&str> {
        self.values.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }
}

/// The nodes and the topology changes at one moment, so that they agree with each other.
pub struct TopologySnapshot {
    /// All known nodes, as returned by [`ClusterStatus::nodes`].
    pub nodes: Vec<ObservedNode>,
    /// The chain, or `None` if this node is not part of a cluster yet.
    pub chain: Option<LayoutChain>,
    /// Each node's last known report on its part in topology changes.
    pub progress: BTreeMap<HostId, MemberProgress>,
    /// The nodes that hold up the pending changes: those without room for their new ranges, and those that the changes
    /// cannot do without and that are down, have a stalled disk, or fail to stream.
    pub awaited: BTreeSet<HostId>,
    /// Staged changes that are blocked because they would lose data.
    pub blocked: Vec<BlockedChangeReport>,
}

/// Reports the state of the cluster as this node sees it.
pub struct ClusterStatus {
    pub(super) core: Arc<MembershipCore>,
}

impl ClusterStatus {
    /// Returns all known nodes, including this one, sorted by name and host id.
    pub fn nodes(&self) -> Vec<ObservedNode> {
        let (skews, _) = self.skews();
        self.observe_nodes(&self.core.state.lock(), &skews)
    }

    /// Returns all known nodes together with the topology changes that determine their states.
    pub fn topology(&self) -> TopologySnapshot {
        let (skews, _) = self.skews();
        let mut state = self.core.state.lock();
        TopologySnapshot {
            awaited: state.awaited_nodes(),
            nodes: self.observe_nodes(&state, &skews),
            chain: state.chain.clone(),
            progress: state.progress_of_nodes(),
            blocked: state.loss_check.blocked.clone(),
        }
    }

    fn observe_nodes(&self, state: &MembershipState, skews: &[Skew]) -> Vec<ObservedNode> {
        let now = self.core.runtime.mono();
        let mut nodes: Vec<ObservedNode> =
            state.known_hosts().into_iter().map(|host| observe_node(state, host, skews, now)).collect();
        nodes.sort_by(|a, b| (&a.name, a.host).cmp(&(&b.name, b.host)));
        nodes
    }

    /// Returns the skew of every known node's clock, and whether a majority of the clocks agree; see
    /// [`crate::clocks::ClusterClock::skews`].
    pub fn skews(&self) -> (Vec<Skew>, bool) {
        self.core.clocks.skews(self.core.me())
    }

    /// Returns the CQL native protocol address that a node has announced, if any.
    pub fn cql_address(&self, host: HostId) -> Option<SocketAddr> {
        self.core.state.lock().gossip.text(host, key::CQL)?.parse().ok()
    }

    /// Returns the latest known generation of a node, or 0 if it is not in gossip.
    pub fn generation(&self, host: HostId) -> u64 {
        self.core.state.lock().gossip.state(host).map_or(0, |node| node.generation.0)
    }

    /// Returns the reason why the last membership request to `host` failed, if it did.
    pub fn failure_of(&self, host: HostId) -> Option<String> {
        let address = self.core.state.lock().address(host)?;
        self.core.contacts.failure(address).map(|failure| failure.to_string())
    }

    /// Returns the id and a node address of each recently seen cluster that has this cluster's name but a
    /// different id.
    pub fn foreign_clusters(&self) -> Vec<(ClusterId, SocketAddr)> {
        self.core.contacts.foreign_clusters(self.core.runtime.mono())
    }

    /// Resolves a node name or host id string to a host id.
    ///
    /// # Errors
    ///
    /// Fails if several nodes have that name, or if the text is neither a known name nor a valid host id.
    pub fn host_of(&self, text: &str) -> Result<HostId, OperateError> {
        let named: Vec<HostId> =
            self.nodes().into_iter().filter(|n| n.name == text).map(|n| n.host).collect();
        match named.as_slice() {
            [] => text.parse().map_err(|_| OperateError::UnknownNode(text.to_owned())),
            [host] => Ok(*host),
            several => {
                let ids = several.iter().map(ToString::to_string).collect();
                Err(OperateError::AmbiguousName(text.to_owned(), ids))
            }
        }
    }

    /// Returns the schema digest of every live node. The nodes agree on the schema when all digests are
    /// equal.
    pub fn schema_digests(&self) -> Vec<(HostId, Option<bytes::Bytes>)> {
        let state = self.core.state.lock();
        state
            .gossip
            .live()
            .into_iter()
            .map(|host| (host, state.gossip.value(host, key::SCHEMA_DIGEST)))
            .collect()
    }

    /// Returns whether some of the `lost` ranges could be refetched only from replicas that are being removed
    /// as dead, without an operator having accepted the loss. In that case the refetch, and with it the
    /// removal, must wait.
    pub fn lacks_resync_source(&self, table: TableId, lost: &TokenRanges) -> bool {
        let view = self.core.views.load();
        let state = self.core.state.lock();
        let (Some(table), Some(chain)) = (view.table(table), &state.chain) else { return false };
        let Some(placed) = table.keyspace.placements.first() else { return false };
        let resyncing = [state.resyncing(), vec![view.me]].concat();
        let ranges = placed.layout.vnodes.iter().map(|vnode| placed.layout.range_of(vnode));
        ranges.filter(|range| lost.overlaps(*range)).any(|range| {
            let holders = placed.replicas(range.first);
            holders.contains(&view.me) && chain.has_stale_source(&table.keyspace.def, holders, &resyncing)
        })
    }

    /// Checks whether this node has caught up with its cluster's chain and schema, as far as it can tell.
    pub fn has_caught_up(&self) -> bool {
        let state = self.core.state.lock();
        let Some(chain) = &state.chain else { return false };
        let agrees =
            |host| state.agrees_on(host, key::CHAIN_DIGEST) && state.agrees_on(host, key::SCHEMA_DIGEST);

        let voters = &chain.completed().members;
        let unsynced =
            || voters.iter().map(|m| m.host).filter(|h| *h == state.me() || !state.has_synced_with(*h));
        let is_synced = if state.ranges.is_everything_lost() {
            // A node that was rolled back may have forgotten a table, so every majority needs another member.
            unsynced().count() < majority(voters.len())
        } else {
            !state.readiness.reasons().contains_key(&NotReadyReason::Starting) && !state.is_lone(state.me())
        };

        // The removal of a dead majority waits for this check.
        let dead = &chain.newest().removed;
        let can_vote = voters.iter().filter(|m| !dead.contains(&m.host)).count() >= majority(voters.len());
        let committed = &state.startup_sync.committed_schema;
        let is_exempt = |h| h == state.me() || dead.contains(&h) || (!can_vote && committed.contains(&h));

        let mut up = state.members().map(|member| member.host).filter(|host| state.gossip.is_up(*host));
        (is_synced || unsynced().all(is_exempt)) && up.all(agrees)
    }

    /// Logs clocks that have become skewed or have recovered since the last call, ignoring nodes that are no
    /// longer in gossip. Unless `without_majority` is set, logs nothing while no majority of clocks agrees,
    /// as happens briefly at every startup.
    pub fn log_clock_skew(&self, without_majority: bool) {
        if !without_majority && !self.skews().1 {
            return;
        }
        let state = self.core.state.lock();
        self.core.clocks.retain(|host| state.gossip.state(host).is_some());
        for skew in self.core.clocks.skew_changes(state.me()) {
            let node = state.name(skew.host);
            let ahead_ms = skew.ahead_us / 1000;
            match (skew.is_excessive(), skew.host == state.me()) {
                (true, true) => {
                    tracing::warn!(node, ahead_ms, "this node's clock is skewed: check its NTP service")
                }
                (true, false) => {
                    tracing::warn!(node, ahead_ms, "peer clock is skewed: check its NTP service")
                }
                (false, _) => tracing::info!(node, ahead_ms, "node clock is back in sync"),
            }
        }
    }

    /// Periodically logs why this node cannot reach any other member, for as long as it is isolated.
    pub(crate) async fn log_isolation_loop(self: Arc<Self>) {
        let mut warnings = 0;
        loop {
            self.core.runtime.sleep(WARNING_BACKOFF.delay(warnings)).await;
            let why = self.core.state.lock().isolation_reason();
            warnings = match why {
                Some(why) => {
                    tracing::warn!(why, "this node cannot reach any other node of its cluster");
                    warnings + 1
                }
                None => 0,
            };
        }
    }
}

fn observe_node(state: &MembershipState, host: HostId, skews: &[Skew], now: MonoTime) -> ObservedNode {
    let node = state.gossip.state(host);
    let values = node.map(|n| n.values.iter().map(|(name, entry)| (name.clone(), text(entry))).collect());
    ObservedNode {
        host,
        name: state.name(host),
        up: state.gossip.is_up(host),
        down_for: state.down_peers.get(&host).map(|down| now.since(down.since)),
        state: state.status(host),
        generation: node.map_or(0, |n| n.generation.0),
        heartbeat: node.map_or(0, |n| n.heartbeat),
        clock_ahead_us: skews.iter().find(|skew| skew.host == host).map(|skew| skew.ahead_us),
        not_ready: state.not_ready_reason_of(host),
        phi: state.gossip.phi(host, now),
        unreachable_peers: state.gossip.unreachable_peers(host),
        values: values.unwrap_or_default(),
    }
}

fn text(entry: &dunlin_gossip::state::Versioned) -> String {
    match std::str::from_utf8(&entry.value) {
        Ok(text) if !text.chars().any(char::is_control) => text.to_owned(),
        _ => entry.value.iter().take(16).map(|b| format!("{b:02x}")).collect(),
    }
}

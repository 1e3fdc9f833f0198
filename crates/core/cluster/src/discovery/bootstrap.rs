//! Cluster discovery and bootstrap: a node without a cluster either finds one or creates one together with
//! other such nodes.
//!
//! Such a node, a *candidate*, queries every seed address and, transitively, every address that the
//! responders query. Each response is a cluster (which the candidate joins), a rejection with a reason, or
//! "no cluster" together with the responder's seeds and its nominee for bootstrap node. Responses carry host
//! ids, so seed lists may name the nodes in any order and under any names, with or without the node itself.
//!
//! A candidate nominates the lowest responding host id once every address has responded "no cluster" and a
//! minimum listening period has passed. The node that all candidates nominate bootstraps the cluster. A node
//! that is in no seed list therefore never does. If two nodes disagree on the set of candidates, neither
//! does, because a candidate that both query would have to nominate both. Until a later round completes, a
//! candidate keeps querying its last nominee, which may have bootstrapped since.
//!
//! An unreachable address blocks bootstrap, because it may belong to an existing cluster. An operator can
//! override this with `dunlin server --bootstrap`. If the certificate authority was only just created, no
//! older cluster can exist and other nodes may be set up later, so the first seed waits [`NEW_CLUSTER_WAIT`]
//! and then bootstraps. Cluster members keep contacting down members, about once per second in total, so a
//! node that lost its data and has no other seed is contacted during its listening period.

use crate::discovery::ADDRESSES_MAX;
use crate::error::ExchangeError;
use crate::layout::exchange;
use crate::membership::contacts::ContactFailure;
use crate::membership::shared::{CALL_TIMEOUT, MembershipCore};
use crate::membership::state::join_request::JoinMode;
use crate::message::{ChainMessage, MembershipMessage};
use crate::schema::acceptor::SchemaAcceptor;
use crate::schema::distributor::SchemaDistributor;
use dunlin_paxos::Ballot;
use dunlin_planner::schema::default_schema;
use dunlin_ring::{Layout, LayoutChain, VnodeCount};
use dunlin_types::runtime::timeout as within;
use dunlin_types::{ClusterId, HostId, PartitionerKey};
use futures::stream::{FuturesUnordered, StreamExt};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// Minimum time, as a duration and in gossip rounds, that a node without a cluster waits to be contacted by
/// an existing one before it nominates a node to create a new cluster.
const LISTEN_MIN: Duration = Duration::from_secs(3);
const LISTEN_ROUNDS: u32 = 15;
/// Delay between rounds of querying the seeds for an existing cluster.
const PAUSE: Duration = Duration::from_millis(100);
/// Delay before retrying a failed attempt to create a new cluster.
const RETRY: Duration = Duration::from_secs(1);
/// Timeout of a discovery round when the operator has forced bootstrap with `--bootstrap`.
const FORCED_ROUND_TIMEOUT: Duration = Duration::from_secs(1);
/// Time that the first seed of a new cluster waits for the other nodes before it bootstraps.
const NEW_CLUSTER_WAIT: Duration = Duration::from_secs(20);
/// Maximum time to wait for seed name resolution before a forced bootstrap proceeds.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(5);

/// Responses from one round of querying the seeds for an existing cluster.
#[derive(Default)]
struct DiscoveryRound {
    queried: BTreeSet<SocketAddr>,
    /// Responding nodes that have no cluster either, each with its address and the node that it nominates to
    /// create one.
    candidates: BTreeMap<HostId, (SocketAddr, Option<HostId>)>,
    rejected: Vec<String>,
    unreachable: Vec<String>,
}

/// Finds the cluster of a node that has none, or creates it.
pub(crate) struct Bootstrap {
    pub(crate) core: Arc<MembershipCore>,
    pub(crate) distributor: Arc<SchemaDistributor>,
}

impl Bootstrap {
    /// Queries the seeds repeatedly until this node has found its cluster or created a new one.
    pub(crate) async fn find_cluster(self) {
        let started = self.core.runtime.mono();
        let listen = LISTEN_MIN.max(self.core.settings.gossip_interval * LISTEN_ROUNDS);
        let mut forced = self.core.settings.join_mode == JoinMode::Bootstrap && !self.core.seeds.is_empty();
        if forced {
            self.core.discovery.lock().nominee = Some(self.core.me());
            // Resolve the seed names first, or no seed could be queried before the forced bootstrap.
            let _ = within(&*self.core.runtime, RESOLVE_TIMEOUT, self.core.seeds.resolve()).await;
        }

        loop {
            let round_timeout = if forced { FORCED_ROUND_TIMEOUT } else { 2 * CALL_TIMEOUT };
            let previous_nominee = self.core.discovery.lock().nominee;
            let responses = self.discovery_round(round_timeout).await;
            let waited = self.core.runtime.mono().since(started);
            let mut agreed = self.evaluate_round(&responses, waited >= listen);
            let is_first = || self.core.seeds.is_first_seed(self.core.transport.local_addr());
            if self.core.seeds.is_empty() {
                agreed = self.evaluate_alone(waited >= listen);
            } else if forced || self.core.settings.is_new && waited >= NEW_CLUSTER_WAIT && is_first() {
                (forced, agreed) = self.evaluate_forced_round(previous_nominee, &responses);
            }
            if self.core.has_cluster() {
                return;
            }

            let entry = self.core.state.lock().join_request.mode.clone();
            // A node that is to replace a member must not bootstrap: a new cluster has no member to replace.
            if let Some(dead) = entry.replaces().filter(|_| agreed) {
                let reason = format!(
                    "no seed belongs to a cluster with a member {dead} to replace: check cluster.seeds"
                );
                self.core.update_state(|state| state.discovery_status = reason);
            } else if agreed {
                match self.bootstrap().await {
                    Ok(()) => return,
                    Err(reason) => {
                        tracing::error!(reason = reason.to_string(), "cannot bootstrap the cluster; retrying")
                    }
                }
                self.core.runtime.sleep(RETRY).await;
            }
            self.core.runtime.sleep(PAUSE).await;
        }
    }

    /// Queries the seeds, and the addresses that they name, for an existing cluster. Stops early if one is
    /// found.
    async fn discovery_round(&self, within: Duration) -> DiscoveryRound {
        let queried = self.core.discovery.lock().addresses(&self.core.seeds);
        let mut responses = DiscoveryRound {
            queried,
            unreachable: self.core.seeds.unresolved(),
            ..DiscoveryRound::default()
        };

        let query = |address| async move { (address, self.query_address(address).await) };
        let mut calls: FuturesUnordered<_> = responses.queried.iter().copied().map(query).collect();
        let mut deadline = self.core.runtime.sleep(within);
        let mut completed = BTreeSet::new();
        while !self.core.has_cluster() {
            let (address, response) = tokio::select! {
                biased;
                response = calls.next() => match response {
                    Some(response) => response,
                    None => break,
                },
                () = &mut deadline => break,
            };

            completed.insert(address);
            match response {
                Ok(candidate) => {
                    responses.candidates.insert(candidate.from, (address, candidate.nominee));
                    for seed in candidate.seeds {
                        if responses.queried.len() < ADDRESSES_MAX && responses.queried.insert(seed) {
                            calls.push(query(seed));
                        }
                    }
                }
                Err(ContactFailure::Rejected(reason)) => {
                    responses.rejected.push(format!("{}: {reason}", self.core.seeds.describe(address)));
                }
                Err(ContactFailure::Unreachable(reason)) => {
                    responses.unreachable.push(format!("{} ({reason})", self.core.seeds.describe(address)));
                }
            }
        }

        let pending = responses.queried.difference(&completed);
        responses.unreachable.extend(
            pending.map(|address| format!("{} (no response yet)", self.core.seeds.describe(*address))),
        );
        responses
    }

    /// Asks the node at `address` for its cluster, and makes that this node's cluster if it has one.
    async fn query_address(&self, address: SocketAddr) -> Result<ChainMessage, ContactFailure> {
        let request = MembershipMessage::Chain(exchange::chain_message(&self.core));
        let unreachable = |why: &str| ContactFailure::Unreachable(why.to_owned());
        let response = match self.core.send_request(address, &request).await {
            Some(MembershipMessage::Chain(response)) => response,
            Some(_) => return Err(unreachable("unexpected response")),
            None => {
                let failure = self.core.contacts.failure(address);
                return Err(failure.unwrap_or_else(|| unreachable("no response")));
            }
        };
        if let Err(reason) = exchange::merge_chain(&self.core, response.clone(), true).await {
            self.core.contacts.log_rejection(address, &reason);
            return Err(ContactFailure::Rejected(reason.to_string()));
        }
        Ok(response)
    }

    /// After a round of querying the seeds, updates which node this one nominates to create the cluster.
    /// Returns whether this node should create it: all responders nominate it, and it has nominated itself in
    /// two consecutive rounds. `listened` means that the minimum wait for an existing cluster has passed.
    fn evaluate_round(&self, responses: &DiscoveryRound, listened: bool) -> bool {
        let me = self.core.me();
        let mut search = self.core.discovery.lock();
        // Any address that has not answered "no cluster" may belong to an existing one. That includes a
        // member that contacted this node after the round began.
        let complete = listened
            && responses.rejected.is_empty()
            && responses.unreachable.is_empty()
            && search.callers.is_subset(&responses.queried);

        let previous_nominee = search.nominee.take();
        if complete && let Some((host, (address, _))) = responses.candidates.first_key_value() {
            search.nominee = Some(*host);
            search.nominee_address = Some(*address);
        }
        let all_nominate_me = responses.candidates.values().all(|(_, nominee)| *nominee == Some(me));
        let agreed = previous_nominee == Some(me) && search.nominee == Some(me) && all_nominate_me;

        let is_first =
            self.core.settings.is_new && self.core.seeds.is_first_seed(self.core.transport.local_addr());
        let nominee = search.nominee.filter(|nominee| *nominee != me);
        let outcome = responses.describe(&self.core.settings.cluster_name, nominee, is_first);
        drop(search);
        self.core.update_state(|state| state.discovery_status = outcome);
        agreed
    }

    /// Returns whether a node without seeds should create the cluster now. It may be the first node of a cluster that has
    /// grown since, on an empty disk, so it waits for a member's call unless the operator has forced bootstrap.
    fn evaluate_alone(&self, listened: bool) -> bool {
        let mut search = self.core.discovery.lock();
        // This keeps a node that has this one as a seed from forcing a cluster of its own meanwhile.
        search.nominee = Some(self.core.me());
        search.callers.is_empty() && (listened || self.core.settings.join_mode == JoinMode::Bootstrap)
    }

    /// Evaluates a round of querying the seeds when no cluster is supposed to exist, so that unreachable
    /// seeds are ignored. Returns whether that assumption still holds, and whether this node should create
    /// the cluster now.
    ///
    /// The node nominates itself, and bootstraps after a round in which it did so and no candidate nominated
    /// another node. If several nodes nominate themselves, all switch to the lowest host id.
    fn evaluate_forced_round(
        &self,
        previous_nominee: Option<HostId>,
        responses: &DiscoveryRound,
    ) -> (bool, bool) {
        let me = self.core.me();
        let mut search = self.core.discovery.lock();
        // A rejection or a call from a member suggests that a cluster exists, and forcing would create a
        // second one.
        if !responses.rejected.is_empty() || !search.callers.is_empty() || self.core.has_cluster() {
            if self.core.settings.join_mode == JoinMode::Bootstrap {
                tracing::warn!("--bootstrap is ignored: a cluster already exists");
            }
            return (false, false);
        }
        let nominates_itself =
            |(host, (_, names)): &(&HostId, &(SocketAddr, Option<HostId>))| *names == Some(**host);
        let first = responses.candidates.iter().find(nominates_itself).map_or(me, |(host, _)| me.min(*host));
        search.nominee = Some(first);
        let uncontested =
            responses.candidates.values().all(|(_, names)| names.is_none_or(|names| names == me));
        (true, previous_nominee == Some(me) && first == me && uncontested)
    }

    /// Creates a new cluster with this node as its only member, and persists its schema and first ring
    /// layout.
    async fn bootstrap(&self) -> Result<(), ExchangeError> {
        let random = || self.core.runtime.random();
        let cluster = ClusterId::from_words(random(), random());
        let mut partitioner = [0; 16];
        partitioner[..8].copy_from_slice(&random().to_le_bytes());
        partitioner[8..].copy_from_slice(&random().to_le_bytes());
        let vnodes = VnodeCount::try_from(self.core.settings.vnodes)
            .map_err(|e| ExchangeError::Conflict(e.to_string()))?;
        let name = self.core.settings.cluster_name.clone();
        let member = self.core.state.lock().member.clone();
        let layout = Layout::bootstrap(cluster, name, PartitionerKey(partitioner), vnodes, member);
        let chain = LayoutChain::bootstrap(layout.with_partitioner(self.core.settings.partitioner));

        let stamp = (self.core.clock.tick(self.core.runtime.wall()), self.core.me());
        let mut first = default_schema(stamp, random() | 1, self.core.settings.default_replication_factor);
        if self.core.settings.requires_logins {
            first.set_requires_logins(stamp, true);
        }
        let first = Arc::new(first);

        let core = self.core.clone();
        let distributor = self.distributor.clone();
        let enter = async move {
            let saver = core.clone();
            let saved_chain = chain.clone();
            let schema = first.clone();
            // A crash between these writes leaves either consistent files or a directory that bootstraps
            // again.
            let save = move |acceptor: &mut SchemaAcceptor| {
                acceptor.commit(Ballot::NONE, &schema)?;
                saver.save_first_chain(&saved_chain)?;
                Ok(saver.tables.create_tables(&Vec::from_iter(schema.tables().cloned().map(Arc::new))))
            };
            let opened = distributor.with_acceptor(save).await?;

            core.update_state(|state| {
                // The cluster is on disk, so the node belongs to it even if its tables could not be created.
                state.gossip.set_cluster(cluster);
                state.chain = Some(chain);
                opened.map(|_| state.set_schema(first, Ballot::NONE))
            })?;
            core.runtime.event("cluster_bootstrapped", cluster.short(), 0);
            tracing::info!(%cluster, "bootstrapped a new cluster");
            Ok(())
        };
        self.core.enter_cluster(enter).await
    }
}

impl DiscoveryRound {
    /// Describes the discovery status for operators. `nominee` is another node that is expected to bootstrap;
    /// `is_first` means that this node bootstraps after a limited wait.
    fn describe(&self, cluster: &str, nominee: Option<HostId>, is_first: bool) -> String {
        if !self.rejected.is_empty() {
            return format!("it was rejected from cluster {cluster:?} by {}", self.rejected.join("; "));
        }

        if !self.unreachable.is_empty() && is_first {
            return format!(
                "cluster {cluster:?} is new and this node is its first seed: it will bootstrap the cluster \
                 within {} s. No response yet from {}",
                NEW_CLUSTER_WAIT.as_secs(),
                self.unreachable.join(", ")
            );
        }

        if !self.unreachable.is_empty() {
            return format!(
                "searching for cluster {cluster:?}, no response from {}: any of these may belong to it. Check \
                 that cluster.seeds has their internode addresses (port 7000 by default). If the cluster \
                 does not exist yet and these nodes will not be started, bootstrap it here: \
                 start this node once with `dunlin server --bootstrap`",
                self.unreachable.join(", ")
            );
        }

        match nominee.and_then(|nominee| self.candidates.get(&nominee)) {
            Some((address, _)) => {
                format!("no seed has a cluster; the node at {address} is about to bootstrap one")
            }
            None => "no seed has a cluster; waiting briefly before bootstrapping one".to_owned(),
        }
    }
}

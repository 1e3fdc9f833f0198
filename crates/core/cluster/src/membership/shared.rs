//! The core that all membership components share: the state, its lock, the step that follows every change, and
//! requests to peers.
//!
//! Every event (a message, a timer tick, an operator command) modifies the state through
//! [`MembershipCore::update_state`], which then rebuilds the view and wakes the
//! components that have work.

use crate::clocks::ClusterClock;
use crate::data_directory::LAYOUTS;
use crate::discovery::DiscoveryState;
use crate::discovery::seeds::Seeds;
use crate::error::{ExchangeError, MetadataError};
use crate::identity::Identity;
use crate::membership::contacts::{ContactFailure, Contacts};
use crate::membership::parts::{MembershipParts, MembershipSettings, SchemaSink};
use crate::membership::state::join_request::JoinRequest;
use crate::membership::state::lone_state::LoneState;
use crate::membership::state::loss_check::LossCheck;
use crate::membership::state::{MembershipState, StartupSync};
use crate::message::{MembershipMessage, MembershipRejection, gossiped_value};
use crate::rollback::{RollbackState, VerifiedPeers};
use crate::schema::acceptor::SchemaAcceptor;
use dunlin_gossip::{Gossip, GossipRejection, key};
use dunlin_paxos::Ballot;
use dunlin_peers::readiness::Readiness;
use dunlin_peers::view::View;
use dunlin_peers::view::current::{PeerSync, Views};
use dunlin_ring::{LayoutChain, Member, MemberProgress};
use dunlin_storage::fs::Fs;
use dunlin_storage::snapshot::{RESTORED, mark_restored, mark_stale};
use dunlin_transport::{Lane, Transport};
use dunlin_types::runtime::{SharedRuntime, spawn_detached};
use dunlin_types::schema::Schema;
use dunlin_types::{ClusterId, Generation, HlcClock, HostId, Micros, MonoTime, NotReadyReason};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{Notify, oneshot};

/// Timeout of a membership request to another node.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// Data centre of a node whose configuration names none. It is Cassandra's default, because applications name it
/// in their driver's settings.
const DEFAULT_DATA_CENTER: &str = "datacenter1";

/// A committed schema and the Paxos ballot under which it is known to be committed.
#[derive(Clone, Debug)]
pub(crate) struct CommittedSchema {
    pub(crate) ballot: Ballot,
    pub(crate) schema: Arc<Schema>,
}

/// Starts and stops the task that streams data during a topology change. It is called directly rather than
/// notified, because the task must change atomically with the membership state.
pub(crate) trait SyncControl: Send + Sync {
    /// Starts, replaces or stops the streaming task, according to the ring layout for which this node is to stream
    /// now. Called under the membership state lock.
    fn follow_chain(&self, state: &mut MembershipState);
}

/// Callback that is given each view before it is published. It runs under the membership state lock.
type ViewObserver = Box<dyn Fn(&Arc<View>) + Send + Sync>;

/// The node's dependencies and its membership state.
pub(crate) struct MembershipCore {
    pub(crate) runtime: SharedRuntime,
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) fs: Arc<dyn Fs>,
    pub(crate) identity: Arc<Identity>,
    pub(crate) clock: Arc<HlcClock>,
    pub(crate) clocks: Arc<ClusterClock>,
    pub(crate) settings: MembershipSettings,
    pub(crate) tables: Arc<dyn SchemaSink>,
    pub(crate) readiness: Arc<Readiness>,
    pub(crate) seeds: Arc<Seeds>,
    pub(crate) contacts: Arc<Contacts>,
    /// State of the search for a cluster, while this node has none.
    pub(crate) discovery: Mutex<DiscoveryState>,
    pub(crate) views: Arc<Views>,
    pub(crate) state: Mutex<MembershipState>,
    pub(crate) verified: Arc<VerifiedPeers>,
    /// Signalled when this node's gossip values have changed.
    pub(crate) gossip_now: Notify,
    /// Signalled when a changed chain has been saved and must be pushed to peers.
    pub(crate) broadcast_now: Notify,
    /// Signalled when a decision on the ring may have become due.
    pub(crate) decide_now: Notify,
    /// Signalled when the chain was modified and must be saved.
    pub(crate) save_now: Notify,
    /// Signalled when the protocol revision in use has risen, and must be saved.
    pub(crate) revision_raised: Notify,
    /// Signalled when the modifications of the chain have been saved or discarded.
    pub(crate) draft_ended: Notify,
    /// Held while this node stores the cluster that it has created or discovered; see
    /// [`MembershipCore::enter_cluster`].
    entering: Arc<tokio::sync::Mutex<()>>,
    /// Component that streams data during a topology change.
    streamer: Arc<dyn SyncControl>,
    view_observer: OnceLock<ViewObserver>,
    /// A time at which this process had opened its data directory.
    started: MonoTime,
}

impl MembershipCore {
    /// Builds the membership state from the saved chain and schema, and publishes its first snapshot (view) for
    /// requests.
    pub(crate) fn new(
        parts: MembershipParts,
        chain: Option<LayoutChain>,
        acceptor: &SchemaAcceptor,
        peer_sync: Arc<dyn PeerSync>,
        streamer: Arc<dyn SyncControl>,
    ) -> Arc<MembershipCore> {
        let MembershipParts { runtime, transport, identity, mut member, settings, readiness, .. } = parts;
        if member.data_center.is_empty() {
            member.data_center = default_data_center(chain.as_ref(), member.host);
        }
        let schema = acceptor.schema().clone();
        parts.clock.observe(schema.stamp_max(), runtime.wall());

        let mut config = settings.gossip(transport.local_addr(), &*runtime);
        config.cluster = chain.as_ref().map(LayoutChain::cluster);
        let mut gossip = Gossip::new(config, member.host, identity.generation(), runtime.mono());
        announce(&mut gossip, &member, &settings);
        let revision = identity.revision_in_use();
        gossip.set(key::REVISION_IN_USE, revision.to_string());

        let seeds = Arc::new(Seeds::new(parts.resolver, parts.seeds));
        let contacts = Arc::new(Contacts::default());
        let undecided_vote = acceptor.undecided_vote(chain.as_ref().map_or(0, LayoutChain::epoch)).is_some();
        let mut state = MembershipState {
            gossip,
            chain,
            draft: None,
            schema_checksum: schema.checksum(),
            schema,
            schema_ballot: acceptor.ballot(),
            member,
            revision,
            join_request: JoinRequest { mode: settings.join_mode.clone(), ..JoinRequest::default() },
            loss_check: LossCheck::default(),
            syncing: None,
            progress: MemberProgress::default(),
            is_progress_unsent: false,
            down_peers: BTreeMap::new(),
            stopping: false,
            readiness: readiness.clone(),
            not_ready: None,
            startup_sync: StartupSync { undecided_vote, ..StartupSync::default() },
            lone: LoneState::new(settings.lone_start, settings.requires_logins),
            rollback: RollbackState::new(parts.runs, parts.engine),
            ranges: parts.ranges,
            seeds: seeds.clone(),
            contacts: contacts.clone(),
            discovery_status: "it is searching for its cluster".to_owned(),
        };
        state.update_readiness(&*runtime);
        parts.clocks.set_voters(state.clock_voters());

        Arc::new(MembershipCore {
            started: runtime.mono(),
            runtime,
            transport,
            fs: parts.fs,
            identity,
            clock: parts.clock,
            clocks: parts.clocks,
            settings,
            tables: parts.tables,
            readiness,
            seeds,
            contacts,
            views: Arc::new(Views::with_peer_sync(state.view(None), peer_sync)),
            state: Mutex::new(state),
            discovery: Mutex::default(),
            verified: Arc::default(),
            gossip_now: Notify::new(),
            broadcast_now: Notify::new(),
            decide_now: Notify::new(),
            save_now: Notify::new(),
            revision_raised: Notify::new(),
            draft_ended: Notify::new(),
            entering: Arc::default(),
            streamer,
            view_observer: OnceLock::new(),
        })
    }

    /// Registers the observer of views, and passes it the current one. Only the first call has an effect.
    pub(crate) fn set_view_observer(&self, observer: ViewObserver) {
        let _state = self.state.lock();
        self.view_observer.get_or_init(|| observer)(&self.views.load());
    }

    /// Applies `change` to the membership state under its lock, publishes a new view for requests if needed, and wakes
    /// the background tasks that have work.
    pub(crate) fn update_state<T>(&self, change: impl FnOnce(&mut MembershipState) -> T) -> T {
        let (result, effects) = {
            let mut state = self.state.lock();
            let result = change(&mut state);
            let previous = self.views.load();
            let mut effects = state.reconcile(&previous, &*self.runtime);

            // Invariant S2: publish under the lock, so that views appear in order.
            if let Some(view) = effects.view.take() {
                self.clocks.set_voters(state.clock_voters());
                let view = Arc::new(view);
                self.view_observer.get().inspect(|observer| observer(&view));
                self.verified.clear();
                self.views.set(view);
            }
            debug_assert!(
                state.not_ready.is_some() || self.views.load().newest_layout().is_some(),
                "invariant S4: a node becomes ready only after its view is published"
            );

            state.clear_outdated_reasons();
            self.streamer.follow_chain(&mut state);
            (result, effects)
        };

        // The effects need no lock, so they follow its release.
        for change in effects.liveness_changes {
            change.log(&self.views.load());
        }
        if let Some(known) = effects.superseded {
            self.exit_rolled_back(known, "peers have seen a newer state of this node");
        }
        if effects.save_chain {
            self.save_now.notify_one();
        }
        if effects.save_revision {
            self.revision_raised.notify_one();
        }
        if effects.decide_now {
            self.decide_now.notify_one();
        }
        if effects.broadcast_chain {
            self.broadcast_now.notify_one();
        }
        if effects.gossip_now {
            self.gossip_now.notify_one();
        }
        result
    }

    /// Returns this node's host id.
    pub(crate) fn me(&self) -> HostId {
        self.identity.host()
    }

    /// Returns the cluster id, or `None` until the node has discovered or bootstrapped a cluster.
    pub(crate) fn cluster(&self) -> Option<ClusterId> {
        self.state.lock().gossip.cluster()
    }

    pub(crate) fn is_disk_stalled(&self) -> bool {
        self.readiness.reasons().contains_key(&NotReadyReason::DiskStalled)
    }

    pub(crate) fn has_cluster(&self) -> bool {
        self.state.lock().chain.is_some()
    }

    /// Returns a copy of the saved chain, or `None` if this node has no cluster yet.
    pub(crate) fn chain(&self) -> Option<LayoutChain> {
        self.state.lock().chain.clone()
    }

    /// Returns the epoch of the saved chain; zero if this node has no cluster yet.
    pub(crate) fn epoch(&self) -> u64 {
        self.state.lock().chain.as_ref().map_or(0, LayoutChain::epoch)
    }

    /// Returns the committed schema that this node has applied.
    pub(crate) fn committed(&self) -> CommittedSchema {
        let state = self.state.lock();
        CommittedSchema { ballot: state.schema_ballot, schema: state.schema.clone() }
    }

    /// Sends a membership request to a peer. Returns `None` if there is no response or the request is
    /// rejected; the reason is kept for status reports, and rejections are logged.
    pub(crate) async fn send_request(
        &self,
        address: SocketAddr,
        message: &MembershipMessage,
    ) -> Option<MembershipMessage> {
        let response = self.transport.call(address, Lane::Gossip, message.encode(), CALL_TIMEOUT).await;
        let failure = match response {
            Err(error) => ContactFailure::Unreachable(error.to_string()),
            Ok(response) => match MembershipMessage::decode(&response) {
                Ok(MembershipMessage::Rejected(MembershipRejection { reason, cluster, cluster_name })) => {
                    if let (Some(theirs), Some(ours)) = (cluster, self.cluster())
                        && theirs != ours
                        && cluster_name == self.settings.cluster_name
                    {
                        self.contacts.record_foreign_cluster(theirs, address, self.runtime.mono());
                    }
                    let failure = ContactFailure::Rejected(reason);
                    self.contacts.log_rejection(address, &failure);
                    failure
                }
                Ok(response) => {
                    self.contacts.record(address, None);
                    return Some(response);
                }
                Err(error) => {
                    self.contacts.log_rejection(address, &error);
                    ContactFailure::Rejected(error.to_string())
                }
            },
        };

        self.contacts.record(address, Some(failure));
        None
    }

    /// Performs one gossip exchange, and returns the peer's host id if it succeeded.
    pub(crate) async fn exchange_gossip(&self, address: SocketAddr) -> Option<HostId> {
        let syn = MembershipMessage::Syn(self.state.lock().gossip.syn());
        let sent_at = self.runtime.mono();
        let MembershipMessage::SynAck(response, sample) = self.send_request(address, &syn).await? else {
            return None;
        };

        let peer = response.header.from;
        let now = self.runtime.mono();
        let ack = self.update_state(|state| {
            let name = gossiped_value(&response.delta, peer, key::NAME).unwrap_or_else(|| state.name(peer));
            let at = gossiped_value(&response.delta, peer, key::INTERNODE).and_then(|at| at.parse().ok());
            state.admit(peer, &name, at)?;
            state.check_revision(peer, &name, &response.delta)?;
            Ok(state.gossip.handle_syn_ack(response, now)?)
        });

        match ack {
            Ok(ack) => {
                self.clocks.record_sample(peer, sample, sent_at, now);
                if !ack.delta.nodes.is_empty() {
                    self.send_request(address, &MembershipMessage::Ack(ack)).await;
                }
                return Some(peer);
            }
            Err(ExchangeError::Gossip(GossipRejection::OwnHostId)) => {}
            Err(reason) => self.contacts.log_rejection(address, &reason),
        }
        None
    }

    /// Runs blocking disk work off the node's main thread, one job at a time.
    pub(crate) async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, MetadataError> + Send + 'static,
    ) -> Result<T, MetadataError> {
        let (response, result) = oneshot::channel();
        self.tables.run(Box::new(move || drop(response.send(work())))).await?;
        result.await.unwrap_or(Err(MetadataError::Stopping))
    }

    /// Makes this node part of its first cluster by running `enter`, which stores the cluster's files and then sets
    /// its chain in the membership state. Until then the node behaves as if it had no cluster. Calls run one at a
    /// time, and do nothing if the node has a cluster by then.
    pub(crate) async fn enter_cluster(
        &self,
        enter: impl Future<Output = Result<(), ExchangeError>> + Send + 'static,
    ) -> Result<(), ExchangeError> {
        let entering = Arc::clone(&self.entering).lock_owned().await;
        if self.has_cluster() {
            return Ok(());
        }
        let task = async move {
            let _entering = entering;
            enter.await
        };
        // Cancellation between the disk write and the state update would let the node enter a second cluster,
        // so the work runs in its own task.
        spawn_detached(&*self.runtime, "bootstrap", task).await.unwrap_or(Err(MetadataError::Stopping.into()))
    }

    /// Saves the protocol revision in use whenever it has risen, until the task is aborted.
    pub(crate) async fn save_revision_loop(self: Arc<Self>) {
        loop {
            self.revision_raised.notified().await;
            let (identity, revision) = (Arc::clone(&self.identity), self.state.lock().revision);
            if let Err(error) = self.run_blocking(move || Ok(identity.set_revision_in_use(revision)?)).await {
                // Peers announce it too.
                tracing::debug!(%error, "cannot save the protocol revision in use");
                self.runtime.sleep(CALL_TIMEOUT).await;
                self.revision_raised.notify_one();
            }
        }
    }

    /// Durably records `chain` and its cluster. Blocks on disk I/O.
    pub(crate) fn save_first_chain(&self, chain: &LayoutChain) -> Result<(), MetadataError> {
        LAYOUTS.save(&*self.fs, chain)?;
        Ok(self.identity.set_cluster(chain.cluster())?)
    }

    /// Marks the data directory as rolled back and exits the process. The next start refetches the data from other
    /// replicas, and uses a generation above `known`.
    pub(crate) fn exit_rolled_back(&self, known: Generation, reason: &str) {
        // The other workers run until the process exits.
        self.readiness.set_not_ready(NotReadyReason::Draining, "the node is shutting down; use another node");
        self.runtime.event("rollback_detected", known.0, self.me().short());
        self.runtime.abort_process_after(reason, &|| self.mark_rolled_back(known));
    }

    fn mark_rolled_back(&self, known: Generation) {
        // If a write fails, the peers still have their reports, and the next start detects the rollback
        // again.
        let raised = self.identity.skip_generations(known).map_err(MetadataError::from);
        let marked = raised.and_then(|()| {
            let fs = &*self.fs;
            // Once the marker exists, no later start detects the rollback and marks the snapshots.
            let stale = mark_stale(fs);
            let own = self.identity.generation();
            let uptime = self.runtime.mono().since(self.started);
            mark_restored(fs, None, rollback_time(known, own, self.runtime.wall(), uptime))?;
            // Again, for the snapshots that began before the marker was written. Later ones mark themselves.
            Ok(mark_stale(fs).and(stale)?)
        });

        if let Err(error) = marked {
            tracing::error!(
                error = error.to_string(),
                "cannot write the file `{RESTORED}` that marks the data directory as an older copy"
            );
        }
    }
}

/// Invariant R14: returns the earliest time by which the directory had certainly been put back, given a lost generation
/// that a peer knows. Earlier hints are discarded, so a later time would lose writes from after the rollback.
pub(super) fn rollback_time(known: Generation, own: Generation, now: Micros, uptime: Duration) -> Micros {
    // A process that was resumed from a VM image is older than its rollback.
    if known < own { now.before(uptime) } else { now }
}

/// Publishes this node's name, addresses, placement and version through gossip.
fn announce(gossip: &mut Gossip, member: &Member, settings: &MembershipSettings) {
    for (name, value) in [
        (key::NAME, member.name.clone()),
        (key::CLIENT, member.client.to_string()),
        (key::ADMIN, member.admin.to_string()),
        (key::DATA_CENTER, member.data_center.clone()),
        (key::RACK, member.rack.clone()),
        (key::WEIGHT, member.weight.to_string()),
        (key::REVISION, settings.revision.to_string()),
        (key::VERSION, settings.version.to_owned()),
    ] {
        gossip.set(name, value);
    }
}

/// Returns the data centre of a node whose configuration names none. A member keeps the one that it has.
fn default_data_center(chain: Option<&LayoutChain>, host: HostId) -> String {
    let own = chain.into_iter().flat_map(LayoutChain::write_layouts).find_map(|layout| layout.member(host));
    own.map_or(DEFAULT_DATA_CENTER, |own| &own.data_center).to_owned()
}

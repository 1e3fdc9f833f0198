//! One node of a test cluster: a coordinator and a replica with their store.

use crate::network::RecordingNetwork;
use crate::store::FaultyStore;
use bytes::Bytes;
use dunlin_replication::config::ReplicationConfig;
use dunlin_replication::coordinator::Coordinator;
use dunlin_replication::core::{CoreParts, ReplicationCore};
use dunlin_replication::hints::{HintConfig, HintStore};
use dunlin_replication::message::{Envelope, ReplicaRejection, ReplicaRequest, ReplicaResponse};
use dunlin_replication::readiness::Readiness;
use dunlin_replication::replica::Replica;
use dunlin_replication::view::View;
use dunlin_replication::view::current::{PeerSync, Views};
use dunlin_ring::LayoutStamp;
use dunlin_testkit::fs::MemFs;
use dunlin_testkit::time::time_of;
use dunlin_transport::{Handler, Incoming, Transport};
use dunlin_types::runtime::BoxFuture;
use dunlin_types::{Actor, Generation, HlcClock, HostId};
use std::net::SocketAddr;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

/// A node of a test cluster, with access to its parts.
#[allow(missing_docs, reason = "the types of the fields document them")]
pub struct TestClusterNode {
    pub host: HostId,
    pub address: SocketAddr,
    pub store: Arc<FaultyStore>,
    pub coordinator: Coordinator,
    pub handler: Arc<ReplicaHandler>,
    pub views: Arc<Views>,
    pub hints: Arc<HintStore>,
    pub core: Arc<ReplicationCore>,
    pub peer_sync: Arc<RecordingPeerSync>,
    pub readiness: Arc<Readiness>,
}

impl TestClusterNode {
    /// Starts the node whose view this is, with an empty store and its hints on `fs`. It replaces any other node
    /// at `address`.
    pub fn start(
        net: &RecordingNetwork,
        address: SocketAddr,
        view: View,
        fs: Arc<MemFs>,
        generation: Generation,
    ) -> TestClusterNode {
        let (runtime, transport) = net.add_machine(address);
        let host = view.me;
        let store = Arc::new(FaultyStore::new(runtime.clone()));
        let hints =
            HintStore::open(fs, runtime.clone(), time_of(runtime.clone()), HintConfig::default()).unwrap();
        let peer_sync = Arc::new(RecordingPeerSync::default());
        let views = Arc::new(Views::with_peer_sync(view, peer_sync.clone()));
        let core = ReplicationCore::new(CoreParts {
            ranges: Arc::default(),
            time: time_of(runtime.clone()),
            runtime,
            views: Arc::clone(&views),
            transport: transport.clone(),
            store: store.clone(),
            clock: Arc::new(HlcClock::default()),
            actor: Actor { host, generation },
            dots: Arc::new(AtomicU64::new(0)),
            config: ReplicationConfig::default(),
        });
        let coordinator = Coordinator::new(Arc::clone(&core), Arc::clone(&hints));
        let readiness = Arc::new(Readiness::default());
        let replica = Replica::new(coordinator.clone(), readiness.clone());
        let handler = Arc::new(ReplicaHandler { replica, other: OnceLock::new() });
        transport.listen(handler.clone());
        TestClusterNode {
            host,
            address,
            store,
            coordinator,
            handler,
            views,
            hints,
            core,
            peer_sync,
            readiness,
        }
    }

    /// Passes the requests that the replica does not serve (Paxos, `WATCH`, repair and streaming) to `receiver`,
    /// with the replica and the sender's timeout.
    ///
    /// # Panics
    ///
    /// Panics if the node has a receiver already.
    pub fn serve<F>(&self, receiver: impl Fn(Replica, Envelope, Duration) -> F + Send + Sync + 'static)
    where
        F: Future<Output = Result<ReplicaResponse, ReplicaRejection>> + Send + 'static,
    {
        let boxed: Receiver =
            Box::new(move |replica, envelope, timeout| Box::pin(receiver(replica, envelope, timeout)));
        assert!(self.handler.other.set(boxed).is_ok(), "the node has a receiver already");
    }
}

type Receiver = Box<
    dyn Fn(Replica, Envelope, Duration) -> BoxFuture<'static, Result<ReplicaResponse, ReplicaRejection>>
        + Send
        + Sync,
>;

/// Passes each request to its receiver, as a node does.
pub struct ReplicaHandler {
    replica: Replica,
    other: OnceLock<Receiver>,
}

impl ReplicaHandler {
    /// Executes a request whose sender waits for `timeout`.
    pub fn dispatch(
        self: &Arc<Self>,
        envelope: Envelope,
        timeout: Duration,
    ) -> BoxFuture<'_, ReplicaResponse> {
        use ReplicaRequest::{Paxos, PaxosClose, Propose, Repair, Stream, Watch};
        Box::pin(async move {
            if let ReplicaRequest::Relay(request) = envelope.request {
                let handler = Arc::clone(self);
                let execute = move |inner| async move { handler.dispatch(inner, timeout).await };
                let relayed = self.replica.relay(*request, timeout, execute);
                return relayed.await.unwrap_or_else(ReplicaResponse::Rejected);
            }
            self.replica.resolve_tables(&envelope, timeout).await;
            if !matches!(
                envelope.request,
                Paxos(_) | PaxosClose(_) | Propose(_) | Repair(_) | Stream(_) | Watch(_)
            ) {
                return self.replica.serve(envelope, timeout).await;
            }
            let receiver = self.other.get().expect("the test has added a receiver");
            receiver(self.replica.clone(), envelope, timeout).await.unwrap_or_else(ReplicaResponse::Rejected)
        })
    }

    async fn execute(self: &Arc<Self>, call: &Incoming) -> Bytes {
        self.dispatch(Envelope::decode(&call.body).unwrap(), call.timeout).await.encode()
    }
}

impl Handler for ReplicaHandler {
    fn handle(self: Arc<Self>, incoming: Incoming) -> BoxFuture<'static, Bytes> {
        Box::pin(async move {
            let (handler, call) = (&self, &incoming);
            let execute = move || handler.execute(call);
            handler.replica.reserve_response(call, execute().await, execute).await
        })
    }
}

/// Test double that records reported layouts and simulates schema exchanges.
#[derive(Default)]
pub struct RecordingPeerSync {
    /// The newer layouts that peers had.
    pub layouts: Mutex<Vec<(HostId, LayoutStamp)>>,
    /// Peers with which a schema exchange was attempted.
    pub schema_exchanges: Mutex<Vec<HostId>>,
    /// Callback that publishes the schema resulting from an exchange; `None` makes exchanges fail.
    pub publish_schema: Mutex<Option<Box<dyn Fn() + Send>>>,
}

impl PeerSync for RecordingPeerSync {
    fn on_newer_layout(&self, peer: HostId, stamp: LayoutStamp) {
        self.layouts.lock().unwrap().push((peer, stamp));
    }

    fn compare_schema(&self, peer: HostId) -> BoxFuture<'static, bool> {
        self.schema_exchanges.lock().unwrap().push(peer);
        let publish_schema = self.publish_schema.lock().unwrap();
        if let Some(publish) = &*publish_schema {
            publish();
        }
        Box::pin(std::future::ready(publish_schema.is_some()))
    }
}

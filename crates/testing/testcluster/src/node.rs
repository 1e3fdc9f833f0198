//! One node of a test cluster: a coordinator and a replica with their store.

use crate::network::RecordingNetwork;
use crate::store::FaultyStore;
use bytes::Bytes;
use dunlin_peers::config::ReplicationConfig;
use dunlin_peers::core::{CoreParts, ReplicationCore};
use dunlin_peers::message::{Envelope, ReplicaResponse};
use dunlin_peers::readiness::Readiness;
use dunlin_peers::view::View;
use dunlin_peers::view::current::{PeerSync, Views};
use dunlin_replication::coordinator::Coordinator;
use dunlin_replication::hints::{HintConfig, HintStore};
use dunlin_replication::replica::Replica;
use dunlin_replication::replica::dispatcher::Dispatcher;
use dunlin_replication::replica::receivers::{ReceivedCall, Receivers, RequestReceiver, Serving};
use dunlin_ring::LayoutStamp;
use dunlin_testkit::fs::MemFs;
use dunlin_testkit::time::time_of;
use dunlin_transport::{Handler, Incoming, Transport};
use dunlin_types::runtime::BoxFuture;
use dunlin_types::{Actor, Generation, HlcClock, HostId};
use std::fmt::Debug;
use std::net::SocketAddr;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};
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
        let handler = Arc::new(ReplicaHandler(Mutex::new(Dispatcher { replica, receivers: no_receivers() })));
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
}

/// Passes each request to the node's dispatcher.
pub struct ReplicaHandler(Mutex<Dispatcher>);

impl ReplicaHandler {
    /// Returns the dispatcher, with the receivers that it has now.
    pub fn dispatcher(&self) -> Dispatcher {
        self.0.lock().unwrap().clone()
    }

    /// Lets a test add its receivers. A request for which it has added none causes a panic.
    pub fn add_receivers(&self, add: impl FnOnce(&mut Receivers)) {
        add(&mut self.0.lock().unwrap().receivers);
    }

    /// Executes a request whose sender waits for `timeout`.
    pub fn dispatch(&self, envelope: Envelope, timeout: Duration) -> BoxFuture<'static, ReplicaResponse> {
        let dispatcher = self.dispatcher();
        Box::pin(async move { dispatcher.handle(envelope, timeout).await })
    }
}

impl Handler for ReplicaHandler {
    fn handle(self: Arc<Self>, call: Incoming) -> BoxFuture<'static, Bytes> {
        let dispatcher = self.dispatcher();
        Box::pin(async move {
            let response = dispatcher.serve(Dispatcher::decode(&call), call.timeout).await;
            dispatcher.reserve_response(&call, response).await
        })
    }
}

/// Stands in for the receivers that a test has not added.
struct NoReceiver;

impl<Request: Debug> RequestReceiver<Request> for NoReceiver {
    fn receive(self: Arc<Self>, _: ReceivedCall<'_>, request: Request) -> Serving<'_> {
        panic!("the test has added no receiver for {request:?}")
    }
}

fn no_receivers() -> Receivers {
    Receivers {
        vote: |_, _, _, step, _| panic!("the test has added no receiver for {step:?}"),
        close_ballots: |call, steps| Arc::new(NoReceiver).receive(call, steps),
        propose: Arc::new(NoReceiver),
        watch: Arc::new(NoReceiver),
        repair: Arc::new(NoReceiver),
        stream: Arc::new(NoReceiver),
        restore: Arc::new(NoReceiver),
        reset: Arc::new(NoReceiver),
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

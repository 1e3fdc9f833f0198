//! The virtual time and the network of a test cluster.

use dunlin_peers::message::Envelope;
use dunlin_testkit::executor::{MachineId, SimRuntime, SimWorld};
use dunlin_testkit::network::{Bottleneck, LinkState, Network, NetworkConditions, SimTransport};
use dunlin_types::time::{MILLISECOND, Nanos};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// A [scripted](SimWorld::scripted) world, whose tasks end when this is dropped.
pub struct VirtualTime(Arc<SimWorld>);

impl Default for VirtualTime {
    fn default() -> VirtualTime {
        VirtualTime(SimWorld::scripted())
    }
}

impl std::ops::Deref for VirtualTime {
    type Target = Arc<SimWorld>;

    fn deref(&self) -> &Arc<SimWorld> {
        &self.0
    }
}

impl Drop for VirtualTime {
    fn drop(&mut self) {
        self.0.close();
    }
}

impl VirtualTime {
    /// Runs all tasks until `main` completes; see [`SimWorld::block_on`].
    pub fn run<T>(&self, main: impl Future<Output = T>) -> T {
        self.0.block_on(main)
    }

    /// Returns the time since the start, in whole milliseconds.
    pub fn now_ms(&self) -> u64 {
        self.0.now() / MILLISECOND
    }
}

/// A network that records the calls, and in which the calls to each node have a [`LinkState`].
pub struct RecordingNetwork {
    /// Each request that was sent, with the address that it went to.
    pub calls: std::sync::Mutex<Vec<(SocketAddr, Envelope)>>,
    /// Total size of those requests.
    pub bytes: AtomicU64,
    world: Arc<SimWorld>,
    network: Arc<Network>,
    nodes: Mutex<BTreeMap<SocketAddr, (MachineId, LinkState)>>,
    rule: Mutex<Box<dyn Fn(SocketAddr, &Envelope) -> Option<LinkState> + Send>>,
}

impl RecordingNetwork {
    /// Creates a network in which each message takes `delay`.
    pub fn new(world: &Arc<SimWorld>, delay: Nanos) -> Arc<RecordingNetwork> {
        let net = Arc::new(RecordingNetwork {
            calls: std::sync::Mutex::default(),
            bytes: AtomicU64::new(0),
            world: world.clone(),
            network: Network::new(world.clone(), NetworkConditions::constant(delay)),
            nodes: Mutex::default(),
            rule: Mutex::new(Box::new(|_, _| None)),
        });
        let recorder = Arc::downgrade(&net);
        net.network.intercept(move |to, request| {
            let Some(net) = recorder.upgrade() else { return LinkState::Unreachable };
            let envelope = Envelope::decode(&request.body).expect("nodes send valid requests");
            let link = net.nodes.lock().get(&to).map_or(LinkState::Unreachable, |(_, link)| *link);
            let link = (net.rule.lock())(to, &envelope).unwrap_or(link);
            if link != LinkState::Unreachable {
                net.bytes.fetch_add(request.body.len() as u64, Ordering::Relaxed);
                net.calls.lock().expect("no test has panicked").push((to, envelope));
            }
            link
        });
        net
    }

    /// Sets what happens to further calls to the node at `to`.
    pub fn set(&self, to: SocketAddr, link: LinkState) {
        self.nodes.lock().get_mut(&to).expect("a node has this address").1 = link;
    }

    /// Sets a rule that decides what happens to further calls, by their receivers and requests. If it returns `None`, the
    /// state of the link applies.
    pub fn set_rule(&self, rule: impl Fn(SocketAddr, &Envelope) -> Option<LinkState> + Send + 'static) {
        *self.rule.lock() = Box::new(rule);
    }

    /// Returns the machine of the node at `address`.
    pub fn machine(&self, address: SocketAddr) -> MachineId {
        self.nodes.lock().get(&address).expect("a node has this address").0
    }

    /// Makes all messages from the nodes at `from` to those at `to` share a link of limited bandwidth.
    pub fn limit_bandwidth(
        &self,
        from: &[SocketAddr],
        to: &[SocketAddr],
        bytes_per_second: u64,
    ) -> Arc<Bottleneck> {
        let paths = from.iter().flat_map(|from| to.iter().map(|to| (self.machine(*from), self.machine(*to))));
        self.network.limit_bandwidth(paths, bytes_per_second)
    }

    /// Starts a machine that takes over `address`, and returns its runtime and its transport.
    pub(crate) fn add_machine(&self, address: SocketAddr) -> (Arc<SimRuntime>, Arc<SimTransport>) {
        let runtime = SimRuntime::start(&self.world);
        let (machine, process) = runtime.process();
        let mut nodes = self.nodes.lock();
        let link = nodes.get(&address).map_or(LinkState::Up, |(_, link)| *link);
        let replaced = nodes.insert(address, (machine, link));
        drop(nodes);
        if let Some((replaced, _)) = replaced {
            self.network.host_down(replaced);
        }
        let transport = SimTransport::bind(&self.world, &self.network, machine, process, "test", address);
        (runtime, transport.expect("the address was released"))
    }
}

impl Drop for RecordingNetwork {
    fn drop(&mut self) {
        // The network and the nodes that listen on it refer to each other.
        for (machine, _) in self.nodes.lock().values() {
            self.network.host_down(*machine);
        }
    }
}

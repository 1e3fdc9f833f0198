//! Simulated network between machines, modelling the behaviour that QUIC exposes to its users.
//!
//! Whole messages arrive late, in any order and at most once, or the caller gets an error:
//! - Delay is heavy-tailed. Packet loss appears as extra delay (retransmission), and at worst as a broken
//!   connection.
//! - A blocked direction queues messages. If it reopens within the idle timeout they arrive late, even if the
//!   caller has timed out; otherwise they are lost and the path counts as unreachable.
//! - Messages to a peer that is down are dropped; after the idle timeout the peer counts as unreachable.
//! - Paths may share a [`Bottleneck`], at which their messages queue.
//! - Responses travel like requests, in the opposite direction.
//! - Each worker of a node has a port of its own. A firewall may drop what is sent to all but the main one.
//!
//! QUIC never delivers a message twice, and the transport trait guarantees this.
//! [`NetworkConditions::duplication`] deliberately breaks the guarantee on the Gossip and Bulk lanes, whose
//! messages must be idempotent anyway (a peer may resend a heartbeat, hint or Merkle exchange after an
//! error). Messages on the Request lane are never duplicated: a forwarded client write applied twice would
//! get two dots, so the protocol relies on the guarantee there.

mod bottleneck;
mod link;
mod transport;

pub use bottleneck::Bottleneck;
pub use link::{IDLE_TIMEOUT, LinkState, NetworkConditions, SimLink};
pub use transport::SimTransport;

use crate::executor::{MachineId, RandomStream, SimWorld};
use bottleneck::{SimMessage, SimPath};
use bytes::Bytes;
use dunlin_transport::{Handler, Incoming, Lane, TransportError};
use dunlin_types::random::SeededRng;
use dunlin_types::time::{MILLISECOND, Nanos};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use tokio::sync::oneshot;

/// Maximum number of messages queued on a blocked direction; further ones are lost.
const HELD_MAX: usize = 2000;
/// Maximum delay before the duplicate of a message arrives.
const DUPLICATE_DELAY_MAX: Nanos = 3000 * MILLISECOND;

/// Message counters of the simulated network.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NetworkStatistics {
    /// Number of requests and responses sent.
    pub sent: u64,
    /// Total size of the messages sent, in bytes.
    pub bytes: u64,
    /// Number of messages delivered late because their path was blocked.
    pub late: u64,
    /// Number of messages lost permanently.
    pub lost: u64,
    /// Number of messages delivered twice.
    pub duplicated: u64,
}

/// Simulated network that connects all machines.
pub struct Network {
    world: Arc<SimWorld>,
    state: Mutex<SimNetworkState>,
}

struct SimNetworkState {
    rng: SeededRng,
    conditions: NetworkConditions,
    endpoints: BTreeMap<SocketAddr, SimEndpoint>,
    links: BTreeMap<SimPath, SimLink>,
    held: BTreeMap<SimPath, Vec<HeldMessage>>,
    bottlenecks: BTreeMap<SimPath, Arc<Bottleneck>>,
    down_since: BTreeMap<MachineId, Nanos>,
    firewalls: BTreeMap<MachineId, SimFirewall>,
    /// For each machine, a handle to each of its calls on the request lane; dead once the call was handled or lost.
    requests: BTreeMap<MachineId, Vec<Weak<()>>>,
    statistics: NetworkStatistics,
    interceptor: Option<Interceptor>,
}

/// Decides what happens to a request to an address.
type Interceptor = Arc<dyn Fn(SocketAddr, &Incoming) -> LinkState + Send + Sync>;

/// Firewall that drops the requests to all ports of a machine except that of its main worker.
#[derive(Clone, Copy)]
struct SimFirewall {
    since: Nanos,
    /// Whether it also drops the responses to calls from those ports.
    drops_responses: bool,
}

#[derive(Clone)]
struct SimEndpoint {
    host: MachineId,
    process: u32,
    worker: usize,
    handler: Option<Arc<dyn Handler>>,
}

struct HeldMessage {
    since: Nanos,
    message: SimMessage,
}

/// Return path of a request. If it is dropped without a response, the caller eventually gets a broken
/// connection error.
struct SimResponder {
    network: Weak<Network>,
    /// Direction of the response: from the callee to the caller.
    path: SimPath,
    lane: Lane,
    sender: Option<oneshot::Sender<Result<Bytes, TransportError>>>,
    /// Keeps the call among [`Network::unhandled_requests`].
    unhandled: Arc<()>,
    delay_min: Nanos,
}

type SimCallResult = Result<Bytes, TransportError>;

impl Network {
    /// Creates a network with no endpoints.
    pub fn new(world: Arc<SimWorld>, conditions: NetworkConditions) -> Arc<Network> {
        let rng = SeededRng::new(world.seed(), RandomStream::Network);
        let state = SimNetworkState {
            rng,
            conditions,
            endpoints: BTreeMap::new(),
            links: BTreeMap::new(),
            held: BTreeMap::new(),
            bottlenecks: BTreeMap::new(),
            down_since: BTreeMap::new(),
            firewalls: BTreeMap::new(),
            requests: BTreeMap::new(),
            statistics: NetworkStatistics::default(),
            interceptor: None,
        };
        Arc::new(Network { world, state: Mutex::new(state) })
    }

    /// Shows every further call to `decide` before it is sent, with the address that it goes to. The result applies
    /// in addition to the faults of the link.
    pub fn intercept(&self, decide: impl Fn(SocketAddr, &Incoming) -> LinkState + Send + Sync + 'static) {
        self.state.lock().interceptor = Some(Arc::new(decide));
    }

    fn link_state(&self, to: SocketAddr, request: &Incoming) -> LinkState {
        let interceptor = self.state.lock().interceptor.clone();
        interceptor.map_or(LinkState::Up, |decide| decide(to, request))
    }

    /// Returns the current message counters.
    pub fn statistics(&self) -> NetworkStatistics {
        self.state.lock().statistics
    }

    /// Returns a function that tells whether any request that a machine has sent until now is still in the network
    /// or being handled.
    pub fn unhandled_requests(&self, from: MachineId) -> impl Fn() -> bool + use<> {
        let requests = self.state.lock().requests.get(&from).cloned().unwrap_or_default();
        move || requests.iter().any(|request| request.strong_count() > 0)
    }

    /// Changes the properties of the link in one direction. To block it, use `block` and `unblock` instead.
    pub fn change_link(&self, from: MachineId, to: MachineId, change: impl FnOnce(&mut SimLink)) {
        change(self.state.lock().links.entry((from, to)).or_default());
    }

    /// Makes the paths, each from one machine to another, share a new link of limited bandwidth.
    pub fn limit_bandwidth(
        &self,
        paths: impl IntoIterator<Item = (MachineId, MachineId)>,
        bytes_per_second: u64,
    ) -> Arc<Bottleneck> {
        let link = Bottleneck::new(self.world.clone(), bytes_per_second);
        self.state.lock().bottlenecks.extend(paths.into_iter().map(|path| (path, link.clone())));
        link
    }

    /// Blocks all messages in one direction.
    pub fn block(&self, from: MachineId, to: MachineId) {
        let now = self.world.now();
        self.change_link(from, to, |link| {
            link.blocks += 1;
            link.blocked_since.get_or_insert(now);
        });
    }

    /// Reverts one call of [`Network::block`]. After the last, queued messages are delivered, except those held for the idle
    /// timeout or longer.
    pub fn unblock(&self, from: MachineId, to: MachineId) {
        let now = self.world.now();
        let mut state = self.state.lock();
        let link = state.links.entry((from, to)).or_default();
        link.blocks = link.blocks.saturating_sub(1);
        if link.blocks > 0 {
            return;
        }
        link.blocked_since = None;
        let held = state.held.remove(&(from, to)).unwrap_or_default();
        for HeldMessage { since, message } in held {
            if now - since >= IDLE_TIMEOUT {
                state.statistics.lost += 1;
                self.drop_later(&mut state, message);
                continue;
            }
            state.statistics.late += 1;
            let delay = state.rng.heavy_tail(MILLISECOND, 500 * MILLISECOND);
            self.world.deliver_after(delay, message);
        }
    }

    /// Drops the requests to all of a machine's ports except the main one, and with `drops_responses` also the
    /// responses to them.
    pub fn block_worker_ports(&self, host: MachineId, drops_responses: bool) {
        let firewall = SimFirewall { since: self.world.now(), drops_responses };
        self.state.lock().firewalls.entry(host).or_insert(firewall);
    }

    /// Reverts [`Network::block_worker_ports`].
    pub fn unblock_worker_ports(&self, host: MachineId) {
        self.state.lock().firewalls.remove(&host);
    }

    /// Unblocks every port and link, and resets the links to healthy.
    pub fn heal(&self) {
        self.state.lock().firewalls.clear();
        let bottlenecks = std::mem::take(&mut self.state.lock().bottlenecks);
        for link in bottlenecks.values() {
            link.remove_limit();
        }
        let paths: Vec<SimPath> = self.state.lock().links.keys().copied().collect();
        for (from, to) in paths {
            self.change_link(from, to, |link| *link = SimLink::default());
            self.unblock(from, to);
        }
    }

    /// Notifies the network that a machine's process has ended.
    pub fn host_down(&self, host: MachineId) {
        let now = self.world.now();
        let mut state = self.state.lock();
        state.down_since.entry(host).or_insert(now);
        let endpoints = state.endpoints.values_mut().filter(|e| e.host == host);
        let handlers: Vec<_> = endpoints.filter_map(|e| e.handler.take()).collect();
        let unsent: Vec<_> =
            state.bottlenecks.values().flat_map(|link| link.take_messages_of(host)).collect();
        // Dropping a handler runs node code, so release the lock first.
        drop(state);
        drop((handlers, unsent));
    }

    /// Binds an address to a worker of a machine's process. Returns `None` if a running process is listening on it.
    fn bind(&self, addr: SocketAddr, host: MachineId, process: u32, worker: usize) -> Option<()> {
        let mut state = self.state.lock();
        if let Some(old) = state.endpoints.get(&addr)
            && self.world.is_running(old.host, old.process)
            && old.handler.is_some()
        {
            return None;
        }
        state.down_since.remove(&host);
        // The previous process may have had more workers.
        state.endpoints.retain(|at, old| at.ip() != addr.ip() || old.host != host || old.process == process);
        state.endpoints.insert(addr, SimEndpoint { host, process, worker, handler: None });
        Some(())
    }

    /// Routes requests for `addr` to `handler` from now on.
    fn listen(&self, addr: SocketAddr, handler: Arc<dyn Handler>) {
        if let Some(endpoint) = self.state.lock().endpoints.get_mut(&addr) {
            endpoint.handler = Some(handler);
        }
    }

    /// Replaces the handler that listens at `addr`, if there is one, with the result of `wrap`.
    pub fn wrap_handler(&self, addr: SocketAddr, wrap: impl FnOnce(Arc<dyn Handler>) -> Arc<dyn Handler>) {
        let handler = self.state.lock().endpoints.get(&addr).and_then(|endpoint| endpoint.handler.clone());
        if let Some(handler) = handler {
            self.listen(addr, wrap(handler));
        }
    }

    fn unbind(&self, addr: SocketAddr, process: u32) {
        let mut state = self.state.lock();
        let gone = match state.endpoints.get_mut(&addr) {
            Some(endpoint) if endpoint.process == process => endpoint.handler.take(),
            _ => None,
        };
        drop(state);
        drop(gone);
    }

    /// Sends a request and returns a receiver for its response.
    fn call(self: &Arc<Self>, call: SimCall) -> oneshot::Receiver<SimCallResult> {
        let (response, receiver) = oneshot::channel();
        let mut state = self.state.lock();
        let now = self.world.now();
        let Some((to, to_worker)) = state.endpoints.get(&call.to).map(|e| (e.host, e.worker)) else {
            let delay = state.rng.between(MILLISECOND, 2000 * MILLISECOND);
            self.world.deliver_after(delay, move || {
                _ = response.send(Err(unreachable("no node is bound to this address")))
            });
            return receiver;
        };
        let path = (call.from, to);
        let request_firewall = state.firewall(to, to_worker);
        let response_firewall = state.firewall(call.from, call.from_worker).filter(|f| f.drops_responses);
        let mut firewalls = request_firewall.iter().chain(&response_firewall);
        if state.is_dead(path, now)
            || state.is_dead((to, call.from), now)
            || firewalls.any(|f| now >= f.since + IDLE_TIMEOUT)
        {
            let delay = state.rng.between(0, 2000 * MILLISECOND);
            self.world.deliver_after(delay, move || {
                _ = response.send(Err(unreachable("the peer is not responding")))
            });
            return receiver;
        }
        let mut caller = SimResponder {
            network: Arc::downgrade(self),
            path: (to, call.from),
            lane: call.incoming.lane,
            sender: Some(response),
            unhandled: Arc::default(),
            delay_min: call.delay_min,
        };
        if call.incoming.lane == Lane::Request {
            let requests = state.requests.entry(call.from).or_default();
            requests.retain(|request| request.strong_count() > 0);
            requests.push(Arc::downgrade(&caller.unhandled));
        }
        if request_firewall.or(response_firewall).is_some() {
            state.statistics.lost += 1;
            let unanswered = caller.sender.take();
            self.drop_later(&mut state, Box::new(move || drop(unanswered)));
        }
        if request_firewall.is_some() {
            return receiver;
        }
        let (lane, bytes) = (call.incoming.lane, call.incoming.body.len());
        let doubled = call.incoming.lane != Lane::Request && {
            let probability = state.conditions.duplication;
            state.rng.chance(probability)
        };
        if doubled {
            state.statistics.duplicated += 1;
            let (network, addr, incoming) = (Arc::downgrade(self), call.to, call.incoming.clone());
            let again = SimResponder {
                network: Weak::new(),
                path: (to, call.from),
                lane: incoming.lane,
                sender: None,
                unhandled: Arc::default(),
                delay_min: 0,
            };
            let delay = state.rng.between(MILLISECOND, DUPLICATE_DELAY_MAX);
            let world = self.world.clone();
            self.world.deliver_after(delay, move || arrive(&network, &world, addr, incoming, again));
        }
        let (network, addr, world) = (Arc::downgrade(self), call.to, self.world.clone());
        let message = Box::new(move || arrive(&network, &world, addr, call.incoming, caller));
        self.send(&mut state, path, lane, bytes, call.delay_min, message);
        receiver
    }

    /// Sends a message, which first waits at the path's bottleneck if there is one.
    fn send(
        self: &Arc<Self>,
        state: &mut SimNetworkState,
        path: SimPath,
        lane: Lane,
        bytes: usize,
        delay_min: Nanos,
        message: SimMessage,
    ) {
        let Some(bottleneck) = state.bottlenecks.get(&path) else {
            return self.transmit(state, path, bytes, delay_min, message);
        };
        let network = Arc::downgrade(self);
        let transmit = move || {
            if let Some(network) = network.upgrade() {
                network.transmit(&mut network.state.lock(), path, bytes, delay_min, message);
            }
        };
        bottleneck.enqueue(path, lane, bytes, Box::new(transmit));
    }

    /// Carries a message over a path, subject to the link's blocking, delay and loss.
    fn transmit(
        &self,
        state: &mut SimNetworkState,
        path: SimPath,
        bytes: usize,
        delay_min: Nanos,
        message: SimMessage,
    ) {
        state.statistics.sent += 1;
        state.statistics.bytes += bytes as u64;
        let now = self.world.now();
        let link = state.links.get(&path).copied().unwrap_or_default();
        if link.blocked_since.is_some() {
            let held = state.held.entry(path).or_default();
            if held.len() < HELD_MAX {
                held.push(HeldMessage { since: now, message });
            } else {
                state.statistics.lost += 1;
                self.drop_later(state, message);
            }
            return;
        }
        let conditions = state.conditions;
        match link.delay(&conditions, bytes, &mut state.rng) {
            Some(delay) => self.world.deliver_after(delay.max(delay_min), message),
            None => {
                state.statistics.lost += 1;
                self.drop_later(state, message);
            }
        }
    }

    /// Discards a lost message after a random delay within the idle timeout; dropping it fails the call that
    /// waits for it.
    fn drop_later(&self, state: &mut SimNetworkState, message: SimMessage) {
        let delay = state.rng.between(10 * MILLISECOND, IDLE_TIMEOUT);
        self.world.deliver_after(delay, move || drop(message));
    }

    /// Sends a response back to the caller.
    fn respond(
        self: &Arc<Self>,
        path: SimPath,
        lane: Lane,
        delay_min: Nanos,
        body: Bytes,
        to: oneshot::Sender<SimCallResult>,
    ) {
        let mut state = self.state.lock();
        let bytes = body.len();
        let message = Box::new(move || _ = to.send(Ok(body)));
        self.send(&mut state, path, lane, bytes, delay_min, message);
    }

    fn break_later(&self, response: oneshot::Sender<SimCallResult>, error: TransportError) {
        let delay = self.state.lock().rng.between(MILLISECOND, IDLE_TIMEOUT);
        self.world.deliver_after(delay, move || _ = response.send(Err(error)));
    }
}

impl SimNetworkState {
    /// Returns the firewall in front of a worker's port, if there is one.
    fn firewall(&self, host: MachineId, worker: usize) -> Option<SimFirewall> {
        self.firewalls.get(&host).copied().filter(|_| worker > 0)
    }

    /// Returns whether connections over the path have timed out and new ones cannot be established.
    fn is_dead(&self, path: SimPath, now: Nanos) -> bool {
        self.links.get(&path).is_some_and(|link| link.is_dead(now))
            || self.down_since.get(&path.1).is_some_and(|since| now >= since + IDLE_TIMEOUT)
    }
}

/// Request about to be sent over the simulated network.
struct SimCall {
    from: MachineId,
    from_worker: usize,
    to: SocketAddr,
    incoming: Incoming,
    /// Least delay of the request, and of its response.
    delay_min: Nanos,
}

fn unreachable(why: &str) -> TransportError {
    TransportError::Unreachable(why.to_owned())
}

/// Delivers a request: if a handler is listening at the address, spawns a task on its worker to respond.
fn arrive(
    network: &Weak<Network>,
    world: &Arc<SimWorld>,
    at: SocketAddr,
    incoming: Incoming,
    caller: SimResponder,
) {
    let Some(network) = network.upgrade() else { return };
    let endpoint = network.state.lock().endpoints.get(&at).cloned();
    let Some(endpoint) = endpoint.filter(|e| world.is_running(e.host, e.process)) else {
        return caller.fail(TransportError::Broken);
    };
    let Some(handler) = endpoint.handler else {
        return caller.reject();
    };
    let task = async move {
        let response = handler.handle(incoming).await;
        caller.respond(response);
    };
    world.spawn_on_worker(endpoint.host, endpoint.worker, "call handler", Box::pin(task));
}

impl SimResponder {
    fn respond(mut self, body: Bytes) {
        if let (Some(response), Some(network)) = (self.sender.take(), self.network.upgrade()) {
            network.respond(self.path, self.lane, self.delay_min, body, response);
        }
    }

    fn fail(mut self, error: TransportError) {
        if let (Some(response), Some(network)) = (self.sender.take(), self.network.upgrade()) {
            network.break_later(response, error);
        }
    }

    /// Fails the call immediately, because the process is running but not listening.
    fn reject(mut self) {
        if let Some(response) = self.sender.take() {
            _ = response.send(Err(unreachable("the peer is not listening")));
        }
    }
}

impl Drop for SimResponder {
    fn drop(&mut self) {
        if let (Some(response), Some(network)) = (self.sender.take(), self.network.upgrade()) {
            network.break_later(response, TransportError::Broken);
        }
    }
}

#[cfg(test)]
mod tests;

use super::*;
use crate::conformance::transport::{self, Sleeper, TransportHarness};
use crate::executor::{DRIVER, SimRuntime, SimStopReason};
use dunlin_transport::Transport;
use dunlin_types::runtime::{BoxFuture, Runtime};
use dunlin_types::time::SECOND;
use std::sync::atomic::{AtomicU16, AtomicU64, Ordering};
use std::time::Duration;

fn addr(port: u16) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, 1], port))
}

/// Environment for the transport conformance suite: each node gets its own machine when it first starts.
struct ConformanceNodes {
    world: Arc<SimWorld>,
    network: Arc<Network>,
    hosts: Mutex<BTreeMap<SocketAddr, MachineId>>,
    port: AtomicU16,
}

impl TransportHarness for ConformanceNodes {
    fn start(&self, name: &str, at: Option<SocketAddr>) -> BoxFuture<'_, Arc<dyn Transport>> {
        let at = at.unwrap_or_else(|| addr(self.port.fetch_add(1, Ordering::Relaxed)));
        let host = *self.hosts.lock().entry(at).or_insert_with(|| self.world.add_host());
        let process = self.world.start_process(host);
        let transport = SimTransport::bind(&self.world, &self.network, host, process, name, at);
        Box::pin(async move { transport.expect("the address must be free") as Arc<dyn Transport> })
    }

    fn stop(&self, node: Arc<dyn Transport>) -> BoxFuture<'_, ()> {
        let host = self.hosts.lock()[&node.local_addr()];
        node.close();
        self.world.end_process(host);
        self.network.host_down(host);
        Box::pin(async {})
    }

    fn unused_address(&self) -> SocketAddr {
        addr(9)
    }

    fn sleeper(&self) -> Sleeper {
        let runtime = SimRuntime::new(self.world.clone(), DRIVER, 0);
        Arc::new(move |duration| runtime.sleep(duration))
    }
}

#[test]
fn transport_passes_the_conformance_suite() {
    check_conformance(1);
}

#[test]
#[ignore = "slow: run by `cargo xtask nightly`"]
fn transport_passes_the_conformance_suite_with_several_seeds() {
    check_conformance(3);
}

fn check_conformance(seeds: u64) {
    for seed in 0..seeds {
        let world = SimWorld::new(seed);
        let network = Network::new(world.clone(), NetworkConditions::default());
        let nodes = ConformanceNodes {
            world: world.clone(),
            network,
            hosts: Mutex::default(),
            port: AtomicU16::new(100),
        };
        let passed = Arc::new(AtomicU64::new(0));
        let out = passed.clone();
        world.spawn_on_driver("conformance", async move {
            transport::run(&nodes).await;
            out.store(1, Ordering::Relaxed);
        });
        world.run(1000 * SECOND, || passed.load(Ordering::Relaxed) == 1);
        assert_eq!(passed.load(Ordering::Relaxed), 1, "seed {seed}: the conformance suite did not finish");
        world.close();
    }
}

struct Count(AtomicU64);

impl Handler for Count {
    fn handle(self: Arc<Self>, incoming: Incoming) -> BoxFuture<'static, Bytes> {
        self.0.fetch_add(1, Ordering::Relaxed);
        Box::pin(async move { incoming.body })
    }
}

struct Pair {
    world: Arc<SimWorld>,
    network: Arc<Network>,
    hosts: [MachineId; 2],
    caller: Arc<SimTransport>,
    arrived: Arc<Count>,
}

fn pair(seed: u64, conditions: NetworkConditions) -> Pair {
    let world = SimWorld::new(seed);
    let network = Network::new(world.clone(), conditions);
    let hosts = [world.add_host(), world.add_host()];
    let [caller, callee] = hosts.map(|host| {
        let process = world.start_process(host);
        let name = format!("n{}", host.0);
        SimTransport::bind(&world, &network, host, process, &name, addr(host.0 as u16))
            .expect("the address must be free")
    });
    let arrived = Arc::new(Count(AtomicU64::new(0)));
    callee.listen(arrived.clone());
    Pair { world, network, hosts, caller, arrived }
}

impl Pair {
    /// Sends a request from the first machine to the second. The returned slot receives the result.
    fn call(&self, lane: Lane, timeout: Duration) -> Arc<Mutex<Option<SimCallResult>>> {
        let response = Arc::new(Mutex::new(None));
        let out = response.clone();
        let call = self.caller.call(addr(self.hosts[1].0 as u16), lane, Bytes::from("x"), timeout);
        self.world.spawn(self.hosts[0], "call", Box::pin(async move { *out.lock() = Some(call.await) }));
        response
    }

    fn run(&self, seconds: u64) {
        // Schedule a final event; otherwise virtual time would stop at the last message.
        self.world.after(seconds * SECOND, || ());
        self.world.run(self.world.now() + seconds * SECOND, || false);
    }

    fn arrived(&self) -> u64 {
        self.arrived.0.load(Ordering::Relaxed)
    }
}

#[test]
fn blocked_request_arrives_after_the_caller_timed_out() {
    let pair = pair(1, NetworkConditions::default());
    let [a, b] = pair.hosts;
    pair.network.block(a, b);
    // A fault that overlaps the first does not end it.
    pair.network.block(a, b);
    pair.network.unblock(a, b);
    let response = pair.call(Lane::Request, Duration::from_secs(2));
    pair.run(5);
    assert_eq!(response.lock().clone(), Some(Err(TransportError::Timeout)));
    assert_eq!(pair.arrived(), 0);
    pair.network.unblock(a, b);
    pair.run(5);
    assert_eq!(pair.arrived(), 1);
    assert_eq!(pair.network.statistics().late, 1);
}

#[test]
fn long_partition_loses_requests_and_then_fails_them() {
    let pair = pair(1, NetworkConditions::default());
    let [a, b] = pair.hosts;
    pair.network.block(a, b);
    pair.call(Lane::Request, Duration::from_secs(1));
    pair.run(11);
    let response = pair.call(Lane::Request, Duration::from_secs(5));
    pair.run(5);
    assert!(matches!(response.lock().clone(), Some(Err(TransportError::Unreachable(_)))));
    pair.network.heal();
    pair.run(5);
    assert_eq!(pair.arrived(), 0);
    let response = pair.call(Lane::Request, Duration::from_secs(5));
    pair.run(5);
    assert_eq!(response.lock().clone(), Some(Ok(Bytes::from("x"))));
}

#[test]
fn one_way_partition_delivers_the_request_but_not_the_response() {
    let pair = pair(1, NetworkConditions::default());
    let [a, b] = pair.hosts;
    pair.network.block(b, a);
    let response = pair.call(Lane::Request, Duration::from_secs(2));
    pair.run(3);
    assert_eq!(pair.arrived(), 1);
    assert_eq!(response.lock().clone(), Some(Err(TransportError::Timeout)));
}

#[test]
fn request_to_a_crashed_peer_fails() {
    let pair = pair(1, NetworkConditions::default());
    pair.world.end_process(pair.hosts[1]);
    pair.network.host_down(pair.hosts[1]);
    let response = pair.call(Lane::Request, Duration::from_secs(30));
    pair.run(11);
    assert_eq!(response.lock().clone(), Some(Err(TransportError::Broken)));
    let response = pair.call(Lane::Request, Duration::from_secs(30));
    pair.run(5);
    assert!(matches!(response.lock().clone(), Some(Err(TransportError::Unreachable(_)))));
}

#[test]
fn only_idempotent_lanes_duplicate_messages() {
    let hostile = NetworkConditions { duplication: 1.0, ..NetworkConditions::default() };
    for (lane, times) in [(Lane::Gossip, 2), (Lane::Bulk, 2), (Lane::Request, 1)] {
        let pair = pair(1, hostile);
        pair.call(lane, Duration::from_secs(1));
        pair.run(10);
        assert_eq!(pair.arrived(), times, "{lane:?}");
    }
}

#[test]
fn exiting_process_sends_no_messages() {
    let pair = pair(1, NetworkConditions::default());
    pair.world.request_exit(pair.hosts[0], "test");
    let response = pair.call(Lane::Request, Duration::from_secs(1));
    assert_eq!(pair.world.run(SECOND, || false), SimStopReason::Dead);
    assert_eq!((pair.arrived(), response.lock().clone()), (0, Some(Err(unreachable("closed")))));
}

#[test]
fn firewall_drops_only_the_traffic_of_worker_ports() {
    let pair = pair(1, NetworkConditions::default());
    let [a, b] = pair.hosts;
    let worker = pair.caller.bind_worker(2).expect("the address must be free");
    worker.listen(pair.arrived.clone());
    pair.caller.listen(pair.arrived.clone());
    // Returns whether a call succeeded, and whether it arrived.
    let call = |to: u16| {
        let (succeeded, before) = (Arc::new(AtomicU64::new(0)), pair.arrived());
        let (out, call) =
            (succeeded.clone(), worker.call(addr(to), Lane::Request, Bytes::new(), Duration::from_secs(1)));
        pair.world.spawn(
            a,
            "call",
            Box::pin(async move { out.store(call.await.is_ok().into(), Ordering::Relaxed) }),
        );
        pair.run(2);
        (succeeded.load(Ordering::Relaxed) == 1, pair.arrived() > before)
    };
    let (main, own, peer) = (a.0 as u16, worker.local_addr().port(), b.0 as u16);
    pair.network.block_worker_ports(a, false);
    assert_eq!([call(main), call(own), call(peer)], [(true, true), (false, false), (true, true)]);
    pair.network.unblock_worker_ports(a);
    assert_eq!(call(own), (true, true));
    pair.network.block_worker_ports(a, true);
    assert_eq!(call(peer), (false, true));
}

#[test]
fn interceptor_decides_the_fate_of_each_call() {
    let Pair { world, network, caller, arrived, .. } = pair(1, NetworkConditions::constant(MILLISECOND));
    for (link, error, took_ms, arrivals) in [
        (LinkState::Up, None, 2, 1),
        (LinkState::Slow(30), None, 60, 1),
        (LinkState::RequestLost, Some(TransportError::Timeout), 100, 0),
        (LinkState::ResponseLost, Some(TransportError::Timeout), 100, 1),
        (LinkState::Unreachable, Some(unreachable("the link is cut")), 0, 0),
    ] {
        network.intercept(move |_, _| link);
        let started = world.now();
        let call = caller.call(addr(2), Lane::Request, Bytes::new(), Duration::from_millis(100));
        assert_eq!(world.block_on(call).err(), error, "{link:?}");
        assert_eq!(world.now() - started, took_ms * MILLISECOND, "{link:?}");
        assert_eq!(arrived.0.swap(0, Ordering::Relaxed), arrivals, "{link:?}");
    }
    world.close();
}

#[test]
fn abandoned_request_still_uses_a_link_of_limited_bandwidth() {
    let pair = pair(1, NetworkConditions::default());
    let [a, b] = pair.hosts;
    let link = pair.network.limit_bandwidth([(a, b)], 1);
    let responses = [(); 3].map(|()| pair.call(Lane::Bulk, Duration::from_millis(500)));

    pair.run(2);
    assert!(responses.iter().all(|response| *response.lock() == Some(Err(TransportError::Timeout))));
    assert_eq!(pair.arrived(), 1);
    pair.run(2);
    assert_eq!((pair.arrived(), link.bytes_carried()), (3, 3));
}

//! The network of the tests of whole nodes, and the two kinds of time in which those tests run.

use bytes::Bytes;
use dunlin_cluster::message::MembershipMessage;
use dunlin_node::WorkerParts;
use dunlin_node::runtime::TokioRuntime;
use dunlin_node::settings::StoreMode;
use dunlin_testkit::executor::{MachineId, SimRuntime, SimWorld};
use dunlin_testkit::network::{LinkState, Network, NetworkConditions, SimTransport};
use dunlin_transport::{Handler, Incoming, Lane};
use dunlin_types::runtime::{BoxFuture, SharedRuntime};
use dunlin_types::time::MICROSECOND;
use futures::FutureExt;
use parking_lot::Mutex;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

/// Time after which a test fails.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The time, runtime and store of the running test.
#[derive(Clone)]
pub struct Environment {
    /// The world of the network. In virtual time it also runs the nodes.
    world: Arc<SimWorld>,
    /// The test's own runtime.
    pub runtime: SharedRuntime,
    pub store_mode: StoreMode,
}

thread_local! {
    static ENVIRONMENT: RefCell<Option<Environment>> = const { RefCell::new(None) };
}

/// Returns the environment of the test that runs on this thread.
pub fn environment() -> Environment {
    ENVIRONMENT.with_borrow(Clone::clone).expect("the test was started by `run` or `run_in_real_time`")
}

impl Environment {
    /// Returns `test` with this environment, a log and a timeout.
    async fn enter(self, test: impl Future<Output = ()>) {
        use tracing_subscriber::{filter::Targets, fmt, prelude::*};
        let filter: Targets =
            std::env::var("RUST_LOG").as_deref().unwrap_or("error").parse().expect("RUST_LOG is valid");
        let _ = tracing_subscriber::registry().with(filter).with(fmt::layer().with_test_writer()).try_init();
        let expired = self.runtime.sleep(TIMEOUT);
        ENVIRONMENT.set(Some(self));
        tokio::select! { biased; () = test => {}, () = expired => panic!("the test takes over {TIMEOUT:?}") }
        ENVIRONMENT.set(None);
    }
}

/// Runs a test in virtual time, so that waiting for gossip, timeouts and maintenance costs nothing.
pub fn run(test: impl Future<Output = ()>) {
    let world = SimWorld::scripted();
    let runtime = SimRuntime::start(&world);
    world.block_on(Environment { world: world.clone(), runtime, store_mode: StoreMode::Inline }.enter(test));
    world.close();
}

/// Runs a test whose nodes have the production runtime, and the production store with its threads and sizes. A test
/// needs this if it blocks a job of the store, writes large records, or counts pages.
pub fn run_in_real_time(test: impl Future<Output = ()>) {
    let tokio = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    tokio.block_on(async {
        let (world, runtime) = (SimWorld::scripted(), Arc::new(TokioRuntime::new()) as SharedRuntime);
        tokio::spawn(tokio::task::unconstrained(follow_clock(world.clone(), runtime.clone())));
        Environment { world: world.clone(), runtime, store_mode: StoreMode::Threads }.enter(test).await;
        world.close();
    });
}

/// Runs the network's world at the speed of the real clock.
async fn follow_clock(world: Arc<SimWorld>, runtime: SharedRuntime) {
    let start = runtime.mono();
    loop {
        world.run(runtime.mono().0 - start.0, || false);
        runtime.sleep(Duration::from_millis(1)).await;
    }
}

/// The network that connects the test nodes, with fault injection.
pub struct Hub {
    network: Arc<Network>,
    faults: Arc<HubFaults>,
}

type CutCondition = Box<dyn Fn() -> bool + Send>;

/// The faults and counters of a [`Hub`], which dereferences to them.
#[derive(Default)]
pub struct HubFaults {
    /// The machine that last started at each address.
    machines: Mutex<BTreeMap<SocketAddr, MachineId>>,
    cut: Mutex<BTreeSet<SocketAddr>>,
    /// A node to disconnect, and the condition for that.
    pending_cut: Mutex<Option<(SocketAddr, CutCondition)>>,
    /// One-way blocked links, as (sender, receiver) pairs.
    blocked_links: Mutex<BTreeSet<(SocketAddr, SocketAddr)>>,
    /// Whether messages that propagate the committed schema are dropped.
    pub drop_schema_messages: AtomicBool,
    /// Whether calls on the `Bulk` lane are dropped, so that a topology change starts but cannot complete.
    pub drop_bulk_calls: AtomicBool,
    /// Total bytes of requests and responses on the `Bulk` lane.
    pub bulk_bytes: AtomicU64,
}

impl Default for Hub {
    fn default() -> Hub {
        let network = Network::new(environment().world, NetworkConditions::constant(50 * MICROSECOND));
        let faults = Arc::<HubFaults>::default();
        let shared = faults.clone();
        network.intercept(move |to, request| shared.link_state(to, request));
        Hub { network, faults }
    }
}

impl std::ops::Deref for Hub {
    type Target = HubFaults;

    fn deref(&self) -> &HubFaults {
        &self.faults
    }
}

impl Hub {
    /// Starts a machine that takes over `address`, and returns the parts of its `count` workers.
    pub fn add_machine(&self, name: &str, address: SocketAddr, count: usize) -> Vec<WorkerParts> {
        let Environment { world, store_mode, .. } = environment();
        let simulated = SimRuntime::start(&world);
        let (machine, process) = simulated.process();
        let replaced = self.machines.lock().insert(address, machine);
        if let Some(replaced) = replaced {
            self.network.host_down(replaced);
        }
        let main = SimTransport::bind(&world, &self.network, machine, process, name, address);
        let (main, real) = (main.expect("the address was released"), Arc::new(TokioRuntime::new()));
        let worker = |number| WorkerParts {
            runtime: match store_mode {
                StoreMode::Inline => simulated.of_worker(number),
                StoreMode::Threads => real.clone(),
            },
            transport: match number {
                0 => main.clone(),
                _ => main.bind_worker(number).expect("no other node has started"),
            },
        };
        (0..count).map(worker).collect()
    }

    /// Sets how far the wall clock of the machine at `address` is ahead, in microseconds. Needs virtual time.
    pub fn set_wall_offset(&self, address: SocketAddr, micros: i64) {
        let machine = self.machines.lock()[&address];
        environment().world.set_wall_offset(machine, micros);
    }

    /// Suspends the process at `address`, while its clocks run on. Needs virtual time.
    pub fn pause(&self, address: SocketAddr, duration: Duration) {
        let machine = self.machines.lock()[&address];
        environment().world.pause(machine, duration.as_nanos() as u64);
    }

    /// Stops or resumes all disk work of the machine at `address`. Needs virtual time.
    pub fn hang_disk(&self, address: SocketAddr, hangs: bool) {
        let machine = self.machines.lock()[&address];
        let world = environment().world;
        if hangs { world.hang_disk(machine) } else { world.resume_disk(machine) }
    }

    /// Makes the node that listens at `address` count its traffic in [`HubFaults::bulk_bytes`].
    pub fn count_bulk_bytes(&self, address: SocketAddr) {
        self.network.wrap_handler(address, |inner| Arc::new(BulkCounter(inner, self.faults.clone())));
    }
}

impl HubFaults {
    /// Disconnects a node from the network, or reconnects it.
    pub fn cut(&self, address: SocketAddr, cut: bool) {
        set(&mut self.cut.lock(), address, cut);
    }

    /// Disconnects a node before the first message at which `condition` holds.
    pub fn cut_when(&self, address: SocketAddr, condition: impl Fn() -> bool + Send + 'static) {
        *self.pending_cut.lock() = Some((address, Box::new(condition)));
    }

    /// Drops all traffic in one direction between two nodes, or restores it.
    pub fn block_one_way(&self, from: SocketAddr, to: SocketAddr, blocked: bool) {
        set(&mut self.blocked_links.lock(), (from, to), blocked);
    }

    fn link_state(&self, to: SocketAddr, request: &Incoming) -> LinkState {
        if let Some((address, _)) = self.pending_cut.lock().take_if(|(_, condition)| condition()) {
            self.cut(address, true);
        }
        let is_dropped = match request.lane {
            Lane::Gossip if self.drop_schema_messages.load(Ordering::Relaxed) => {
                matches!(MembershipMessage::decode(&request.body), Ok(MembershipMessage::Schema(_)))
            }
            Lane::Bulk => self.drop_bulk_calls.load(Ordering::Relaxed),
            _ => false,
        };
        let (from, blocked) = (request.peer_addr, self.blocked_links.lock());
        let is_cut = self.cut.lock().iter().any(|cut| [from, to].contains(cut));
        if is_dropped || is_cut || blocked.contains(&(from, to)) || !self.machines.lock().contains_key(&to) {
            LinkState::Unreachable
        } else if blocked.contains(&(to, from)) {
            LinkState::ResponseLost
        } else {
            LinkState::Up
        }
    }
}

fn set<T: Ord>(members: &mut BTreeSet<T>, member: T, is_member: bool) {
    if is_member {
        members.insert(member);
    } else {
        members.remove(&member);
    }
}

struct BulkCounter(Arc<dyn Handler>, Arc<HubFaults>);

impl Handler for BulkCounter {
    fn handle(self: Arc<Self>, incoming: Incoming) -> BoxFuture<'static, Bytes> {
        let (lane, sent) = (incoming.lane, incoming.body.len());
        Box::pin(self.0.clone().handle(incoming).inspect(move |response| {
            if lane == Lane::Bulk {
                self.1.bulk_bytes.fetch_add((sent + response.len()) as u64, Ordering::Relaxed);
            }
        }))
    }
}

//! Harness for scripted tests on a simulated cluster. Its helpers concern key `a` in table `ks.t`.

use bytes::Bytes;
use dunlin_node::Node;
use dunlin_peers::message::{Envelope, ReplicaRejection, ReplicaResponse};
use dunlin_peers::store::ReplicaStore;
use dunlin_sim::cluster::SimCluster;
use dunlin_sim::options::{Protocols, SimOptions};
use dunlin_testkit::engine::EngineExt;
use dunlin_testkit::executor::SimWorld;
use dunlin_testkit::network::NetworkConditions;
use dunlin_transport::{Handler, Incoming, Lane};
use dunlin_types::paxos::{Ballot, PaxosScope, Proposal, register_key};
use dunlin_types::record::{LwwRecord, Origin, PartitionChanges, PaxosRecord};
use dunlin_types::runtime::BoxFuture;
use dunlin_types::time::{MILLISECOND, SECOND};
use dunlin_types::{
    Durability, Key, KeyAddress, KeyRef, Micros, Record, RecordBytes, RecordValue, TableId, TokenRange,
};
use futures::channel::oneshot;
use parking_lot::Mutex;
use std::sync::Arc;

/// Sees, and may change, each replica request; returns whether it is delivered.
type RequestFilter = Arc<Mutex<Box<dyn FnMut(&mut Envelope) -> bool + Send>>>;

struct FilteringHandler(RequestFilter, Arc<dyn Handler>);

impl Handler for FilteringHandler {
    fn handle(self: Arc<Self>, mut incoming: Incoming) -> BoxFuture<'static, Bytes> {
        if incoming.lane != Lane::Gossip
            && let Ok(mut envelope) = Envelope::decode(&incoming.body)
        {
            if !self.0.lock()(&mut envelope) {
                let response = ReplicaResponse::Rejected(ReplicaRejection::Failed("filtered".to_owned()));
                return Box::pin(std::future::ready(response.encode()));
            }
            incoming.body = envelope.encode();
        }
        self.1.clone().handle(incoming)
    }
}

pub(super) struct Script {
    pub cluster: Arc<SimCluster>,
    filter: RequestFilter,
}

/// Returns options for a cluster without faults that purges within seconds.
pub(super) fn options(nodes: u32) -> SimOptions {
    SimOptions {
        nodes,
        joiners: 0,
        vnodes: 16,
        repair_interval_s: 2,
        purge_margin_s: 1,
        clients_use: Protocols::Text,
        network_conditions: NetworkConditions::default(),
        ..SimOptions::idle(0)
    }
}

/// Forms a cluster, creates the table with the given replication factors, and runs `test`.
pub(super) fn run<F: Future<Output = ()> + Send>(
    options: SimOptions,
    replicas: &'static str,
    test: impl FnOnce(Script) -> F + Send + 'static,
) {
    let world = SimWorld::new(1);
    let cluster = SimCluster::new(world.clone(), options);
    let script = Script { cluster: cluster.clone(), filter: Arc::new(Mutex::new(Box::new(|_| true))) };
    let (done, mut is_done) = oneshot::channel();
    world.spawn_on_driver("supervisor", cluster.clone().supervise());
    world.spawn_on_driver("script", async move {
        script.form(replicas).await;
        test(script).await;
        let _ = done.send(());
    });
    let mut result = Ok(None);
    world.run(900 * SECOND, || {
        result = is_done.try_recv();
        result != Ok(None)
    });
    cluster.close();
    assert_eq!(result, Ok(Some(())), "the script did not finish");
}

/// Returns the part of `CREATE` or `ALTER` that gives the keyspace these replicas.
pub fn replication(replicas: &str) -> String {
    format!("KEYSPACE ks WITH replication = {{'class': 'NetworkTopologyStrategy', {replicas}}}")
}

/// Returns a row with the given value.
pub(super) fn row(value: &'static str, written: Micros) -> RecordBytes {
    let value = RecordValue { written, expires: None, data: Some(value.into()) };
    RecordBytes::from_record(&Record::Latest(LwwRecord::new(Origin::Client, value)))
}

impl Script {
    async fn form(&self, replicas: &str) {
        for machine in self.machines() {
            self.start(machine).await;
        }
        self.wait_until_healthy().await;
        self.execute(0, &format!("CREATE {}", replication(replicas))).await;
        self.create_table("last_write_wins").await;
    }

    /// Replaces the table with an empty one that has this conflict mode.
    pub async fn recreate_table(&self, conflicts: &str) {
        self.execute(0, "DROP TABLE ks.t").await;
        self.create_table(conflicts).await;
        self.create_paxos_table().await;
    }

    async fn create_table(&self, conflicts: &str) {
        let options = format!("conflicts = '{conflicts}' AND gc_grace_seconds = 0");
        self.execute(0, &format!("CREATE TABLE ks.t (k text PRIMARY KEY, v text) WITH {options}")).await;
    }

    pub fn machines(&self) -> Vec<u32> {
        (0..self.cluster.options.nodes).collect()
    }

    pub fn node(&self, machine: u32) -> Arc<Node> {
        self.cluster.running(machine).expect("the node runs").node
    }

    pub async fn start(&self, machine: u32) {
        self.cluster.start(machine);
        self.cluster.world.sleep(MILLISECOND).await;
        self.until("the node runs", || self.cluster.running(machine).is_some()).await;
        self.cluster.network.wrap_handler(self.cluster.address(machine), |inner| {
            Arc::new(FilteringHandler(self.filter.clone(), inner))
        });
    }

    /// Cuts the power of all machines, and starts them again.
    pub async fn restart_all(&self) {
        for machine in self.machines() {
            self.cluster.crash(machine, true);
        }
        for machine in self.machines() {
            self.start(machine).await;
        }
        self.wait_until_healthy().await;
    }

    pub fn set_filter(&self, filter: impl FnMut(&mut Envelope) -> bool + Send + 'static) {
        *self.filter.lock() = Box::new(filter);
    }

    /// Sets the wall clocks of the machines to `micros` ahead of true time.
    pub fn set_clocks(&self, machines: &[u32], micros: i64) {
        for machine in machines {
            self.cluster.world.set_wall_offset(self.cluster.host(*machine), micros);
        }
    }

    pub async fn sleep(&self, seconds: u64) {
        self.cluster.world.sleep(seconds * SECOND).await;
    }

    pub async fn until(&self, what: &str, holds: impl Fn() -> bool) {
        let deadline = self.cluster.world.now() + 60 * SECOND;
        while !holds() {
            assert!(self.cluster.world.now() < deadline, "timed out waiting until {what}");
            self.cluster.world.sleep(10 * MILLISECOND).await;
        }
    }

    pub async fn wait_until_healthy(&self) {
        let healthy = self.cluster.wait_until_healthy(60 * SECOND).await;
        assert_eq!(healthy.err().map(|why| why.message), None);
    }

    /// Executes a statement that must succeed, and returns the reply as text.
    pub async fn execute(&self, machine: u32, statement: &str) -> String {
        self.try_execute(machine, statement).await.unwrap_or_else(|error| panic!("{statement}: {error}"))
    }

    /// Executes a statement, and returns the reply or the error as text.
    pub async fn try_execute(&self, machine: u32, statement: &str) -> Result<String, String> {
        let (node, text, (done, reply)) = (self.node(machine), statement.to_owned(), oneshot::channel());
        let task = async move { drop(done.send(node.session().execute(&text).await)) };
        self.cluster.world.spawn(self.cluster.host(machine), "statement", Box::pin(task));
        let reply = reply.await.expect("the node keeps running");
        let text = String::from_utf8_lossy(&reply.to_bytes()).into_owned();
        if reply.code().is_none() { Ok(text) } else { Err(text) }
    }

    /// Reads the value at a consistency level.
    pub async fn read(&self, machine: u32, level: &str) -> Option<String> {
        let select = format!("SELECT v FROM ks.t WHERE k = 'a' USING CONSISTENCY {level}");
        let reply = self.execute(machine, &select).await;
        reply.lines().find_map(|line| Some(line.strip_prefix("ROW\t")?.trim_matches('\'').to_owned()))
    }

    pub async fn create_paxos_table(&self) {
        assert_eq!(self.read(0, "SERIAL").await, None);
        self.sleep(2).await;
    }

    pub async fn alter(&self, replicas: &str) {
        self.execute(0, &format!("ALTER {}", replication(replicas))).await;
    }

    /// Returns the address of the row.
    pub fn at(&self) -> KeyAddress {
        self.address_of("a")
    }

    /// Returns the address of any row of the table.
    pub fn address_of(&self, key: &str) -> KeyAddress {
        let (view, key) = (self.node(0).view(), Key::new(key.as_bytes().to_vec()).expect("a valid key"));
        let def = view.schema.table("ks", "t").expect("the table exists");
        KeyAddress { table: def.id, token: view.layouts[0].token(def, &key), key }
    }

    pub fn vnode(&self) -> TokenRange {
        let layout = &self.node(0).view().layouts[0];
        layout.range_of(layout.vnode_of(self.at().token))
    }

    /// Returns the machines that own the row in the active layout with the given index, in preference order.
    pub fn owners(&self, layout: usize) -> Vec<u32> {
        let (view, at) = (self.node(0).view(), self.at());
        let hosts = view.keyspace("ks").expect("the keyspace exists").placements[layout].replicas(at.token);
        hosts
            .iter()
            .filter_map(|host| {
                self.machines().into_iter().find(|machine| self.node(*machine).host() == *host)
            })
            .collect()
    }

    pub fn now(&self) -> Micros {
        self.node(0).runtime.wall()
    }

    pub fn floor(&self, machine: u32) -> Micros {
        self.node(machine).ranges.floor(self.at().table.paxos(), self.vnode())
    }

    pub fn records(&self, machine: u32, table: TableId) -> u64 {
        self.node(machine)
            .store
            .engine()
            .digest(table, TokenRange::ALL)
            .expect("the table is readable")
            .entries
    }

    pub async fn store(&self, machine: u32, at: KeyRef<'_>, record: &RecordBytes) {
        self.node(machine)
            .store
            .merge(at, &record.checked().expect("a valid record"), Durability::Synced)
            .await
            .expect("the disk works");
    }

    /// Stores an accepted proposal with a pending write of `value`, or a closed one, and returns its time. Recovery
    /// learns of it only through repair or a restart.
    pub async fn accept(&self, machines: &[u32], value: Option<&'static str>) -> Micros {
        let (at, now) = (self.at(), self.now());
        let proposal = Proposal {
            ballot: Ballot { round: now.0, host: self.node(0).host() },
            pending: PartitionChanges {
                rows: value.map(|value| row(value, now)),
                ..PartitionChanges::default()
            },
            written: now,
            closed: value.is_none(),
            ..Proposal::default()
        };
        let state = RecordBytes::from_record(&Record::Paxos(PaxosRecord::accepted(
            &at.key,
            &PaxosScope::Global,
            &proposal,
        )));
        let key = register_key(at.key.as_bytes(), &PaxosScope::Global).state();
        for machine in machines {
            self.store(*machine, KeyRef::new(at.table.paxos(), at.token, &key), &state).await;
        }
        now
    }

    /// Compacts a table on all nodes until none has a record, for at most `seconds`. Returns whether none has.
    pub async fn is_purged_within(&self, table: TableId, seconds: u64) -> bool {
        for _ in 0..seconds / 5 {
            for machine in self.machines() {
                self.cluster.compact(machine, Some(table));
            }
            self.sleep(5).await;
            if self.machines().into_iter().all(|machine| self.records(machine, table) == 0) {
                return true;
            }
        }
        false
    }
}

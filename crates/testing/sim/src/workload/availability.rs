//! Requests during topology changes while one node after another is down.
//!
//! Invariant: no QUORUM request fails while all nodes are up, or while one of three replicas is known to be down. No
//! increment is lost when nodes move to another data center.

use super::KEYSPACE;
use super::client::SimClient;
use super::topology::simple;
use crate::cluster::{NotConverged, OUTAGES, Outage, RunningNode, SimCluster, Site};
use dunlin_check::oracle::{Rule, Violation};
use dunlin_types::Token;
use dunlin_types::time::{MILLISECOND, Nanos, SECOND};

const USING: &str = "USING CONSISTENCY QUORUM AND TIMEOUT 10s";
/// Time limit for a change while all nodes are up.
const COMPLETE_WITHIN: Nanos = 120 * SECOND;
/// Time for which a node's outage or return may go unnoticed.
const NOTICED_WITHIN: Nanos = 20 * SECOND;
/// Maximum number of outages during one change.
const OUTAGES_MAX: usize = 3;
/// Number of keys in each table.
const KEYS: usize = 16;
/// Number of counters that are incremented while a node moves.
const MOVED_KEYS: usize = 12;
const SCHEMA: [&str; 6] = [
    "TABLE up.s (k int PRIMARY KEY, v int) WITH conflicts = 'siblings'",
    "TABLE up.l (k int, c int, v int, PRIMARY KEY (k, c)) WITH conflicts = 'last_write_wins'",
    "INDEX by_v ON up.l (v)",
    "TABLE up.c (k int PRIMARY KEY, v int) WITH conflicts = 'last_write_wins'",
    "TABLE up.e (k int PRIMARY KEY, s set<int>) WITH conflicts = 'last_write_wins'",
    "TABLE up.n (k int PRIMARY KEY, n counter)",
];

/// A client whose statements must all succeed, so that it knows the contents of its tables.
struct QuorumClient {
    client: SimClient,
    /// Number of times that each key was written.
    writes: [u64; KEYS],
    /// Machines that may not serve clients, although they seem ready.
    avoided: Vec<u32>,
}

/// The increments at a local level, as sums of distinct powers of four.
#[derive(Default)]
struct LocalCounts {
    sent: u64,
    acknowledged: [u64; MOVED_KEYS],
}

impl SimClient {
    /// Changes the replication of a healthy cluster back and forth, and then its members or their data centers.
    ///
    /// # Errors
    ///
    /// Returns a violation if a request fails or has a wrong result, or the cluster does not recover.
    pub async fn check_availability(self) -> Result<(), Violation> {
        let cluster = self.cluster.clone();
        if cluster.wait_until_healthy(COMPLETE_WITHIN).await.map_err(violation)?.len() < 4 {
            return Ok(());
        }
        cluster.world.trace_event("fault topology", &[]);
        cluster.world.trace_event("availability checked", &[]);
        let mut client = QuorumClient { client: self, writes: [0; KEYS], avoided: Vec::new() };
        client.execute(&format!("DROP KEYSPACE IF EXISTS {KEYSPACE};")).await?;
        client.execute(&format!("CREATE KEYSPACE up WITH replication = {};", simple(3))).await?;
        for definition in SCHEMA {
            client.execute(&format!("CREATE {definition};")).await?;
        }
        client.use_keys(KEYS / 2).await?;
        // Ranges are regained before they are cleaned up.
        let away = client.client.rng.pick(&[1, 1, 2, 4]);
        for factor in [away, 3] {
            client.replicate(factor).await?;
            client.await_factor(factor).await?;
        }
        if client.client.rng.chance(if cluster.options.replicas[1] > 0 { 0.6 } else { 0.3 }) {
            return client.move_node().await;
        }
        if client.client.rng.chance(0.4) {
            client.change_without_a_member().await?;
        } else {
            client.change_during_outages().await?;
        }
        cluster.abort_all_changes().await.map(drop).map_err(violation)
    }
}

impl QuorumClient {
    fn ready_machines(&self) -> Vec<u32> {
        self.client.cluster.ready_machines(&self.avoided)
    }

    /// Executes a statement that must succeed, and returns the first cell of each row.
    async fn execute(&mut self, text: &str) -> Result<Vec<String>, Violation> {
        let machine = self.client.ready_machine(&self.avoided);
        self.client.query_on(machine, text).await
    }

    /// Writes and reads the given number of random keys with every kind of request.
    async fn use_keys(&mut self, count: usize) -> Result<(), Violation> {
        for _ in 0..count {
            let key = self.client.rng.below(KEYS as u64) as usize;
            self.writes[key] += 1;
            let writes = self.writes[key];
            let insert = format!("INSERT INTO up.s (k, v) VALUES ({key}, {writes})");
            if writes % 2 == 1 {
                let row = format!("INSERT INTO up.l (k, c, v) VALUES ({key}, 0, 1)");
                self.execute(&format!("BEGIN BATCH {USING} {insert}; {row}; APPLY BATCH;")).await?;
            } else {
                self.execute(&format!("{insert} {USING};")).await?;
                self.execute(&format!("DELETE FROM up.l {USING} WHERE k = {key};")).await?;
            }
            self.execute(&format!("UPDATE up.n {USING} SET n = n + 1 WHERE k = {key};")).await?;
            self.execute(&format!("UPDATE up.e {USING} AND TIMESTAMP 7 SET s = s + {{1}} WHERE k = {key};"))
                .await?;
            self.execute(&format!("WATCH * FROM up.l {USING} AND WAIT 0ms;")).await?;
            let rows: u64 = self.writes.iter().map(|writes| writes % 2).sum();
            for (statement, expected) in [
                (
                    format!("INSERT INTO up.c (k, v) VALUES ({key}, 1) IF NOT EXISTS"),
                    (writes == 1).to_string(),
                ),
                (format!("SELECT v FROM up.s WHERE k = {key}"), writes.to_string()),
                (format!("SELECT n FROM up.n WHERE k = {key}"), writes.to_string()),
                (format!("SELECT count(*) FROM up.l WHERE k = {key}"), (writes % 2).to_string()),
                ("SELECT count(*) FROM up.l".to_owned(), rows.to_string()),
                ("SELECT count(*) FROM up.l WHERE v = 1".to_owned(), rows.to_string()),
            ] {
                let found = self.execute(&format!("{statement} {USING};")).await?;
                if found != [expected.as_str()] {
                    let message = format!("{statement} returned {found:?} instead of {expected}");
                    return Err(Violation { rule: Rule::QUORUM_VISIBILITY, message });
                }
            }
        }
        Ok(())
    }

    async fn replicate(&mut self, factor: u64) -> Result<(), Violation> {
        self.execute(&format!("ALTER KEYSPACE up WITH replication = {};", simple(factor))).await.map(drop)
    }

    /// Sends requests until every ready node has only the layout with this replication factor.
    async fn await_factor(&mut self, factor: u64) -> Result<(), Violation> {
        let cluster = self.client.cluster.clone();
        let has_factor = |running: RunningNode| {
            let view = running.node.view();
            let placed = view.keyspace("up").map_or(&[][..], |keyspace| &keyspace.placements[..]);
            matches!(placed, [only] if only.replicas(Token(0)).len() as u64 == factor)
        };
        let deadline = cluster.world.now() + COMPLETE_WITHIN;
        while !self
            .ready_machines()
            .into_iter()
            .all(|machine| cluster.running(machine).is_some_and(has_factor))
        {
            if cluster.world.now() > deadline {
                let message = format!("the change to replication factor {factor} did not complete");
                return Err(Violation { rule: Rule::NOT_HEALED, message });
            }
            self.use_keys(1).await?;
            cluster.world.sleep(100 * MILLISECOND).await;
        }
        Ok(())
    }

    /// Takes a member down, completes several changes without it, and brings it back.
    async fn change_without_a_member(&mut self) -> Result<(), Violation> {
        let cluster = self.client.cluster.clone();
        cluster.wait_until_healthy(COMPLETE_WITHIN).await.map_err(violation)?;
        let machines = self.ready_machines();
        let (victim, outage) = (self.client.rng.pick(&machines), self.client.rng.pick(&OUTAGES));
        let Some(host) = cluster.begin_outage(victim, outage) else { return Ok(()) };
        self.avoided.push(victim);
        let is_known =
            || cluster.running_except(victim).iter().all(|other| !other.node.view().is_alive(host));
        self.wait_until(NOTICED_WITHIN, is_known).await;

        for factor in [4, 3] {
            self.replicate(factor).await?;
            self.await_factor(factor).await?;
        }
        // A machine that starts now would not be isolated from the victim. The default keyspace needs its quorums too.
        if outage != Outage::Isolation && cluster.options.replication_factor() >= 3 {
            cluster.join_spare();
            let spare = cluster.len() - 1;
            if !self.wait_until(COMPLETE_WITHIN, || cluster.is_ready(spare)).await {
                let message = "a join did not complete while one member was down".to_owned();
                return Err(Violation { rule: Rule::NOT_HEALED, message });
            }
        }
        self.use_keys(KEYS / 4).await?;
        cluster.world.trace_event("ring changed without a member", &[]);

        cluster.end_outage(victim, outage);
        cluster.wait_until_healthy(COMPLETE_WITHIN).await.map_err(violation)?;
        self.avoided.pop();
        self.use_keys(KEYS / 2).await
    }

    /// Starts a change, and takes one node after another down while it lasts.
    async fn change_during_outages(&mut self) -> Result<(), Violation> {
        let cluster = self.client.cluster.clone();
        let machines = self.ready_machines();
        let subject = self.client.rng.pick(&machines);
        let accepted = ["dunlin".to_owned()];
        let change = self.client.rng.below(9);
        match change {
            0 => cluster.remove_at_once(&[subject], &accepted).await,
            1 => cluster.replace_by_spare(subject, &accepted).await,
            2..=4 => self.replicate([1, 2, 4][change as usize - 2]).await?,
            5 => {
                self.avoided.push(subject);
                cluster.decommission_at_once(&[subject], &accepted).await;
            }
            6 => {
                let weight = self.client.rng.pick(&[50, 100, 200]);
                self.restart_at(&[subject], Site { data_center: "dc2", rack: "r0", weight }).await?;
            }
            _ => cluster.join_spare(),
        }
        // The node that is removed or replaced is the one that is down.
        if change < 2 {
            return self.use_keys(KEYS / 2).await;
        }
        let has_begun = |running: &RunningNode| running.node.view().layouts.len() > 1;
        let mut last = None;
        for _ in 0..OUTAGES_MAX {
            let within = if last.is_none() { 5 * SECOND } else { SECOND };
            let is_changing = self.wait_until(within, || cluster.running_all().iter().any(has_begun)).await;
            if last.is_some() && !is_changing {
                break;
            }
            cluster.world.sleep(self.client.rng.heavy_tail(0, SECOND)).await;
            let mut victims = cluster.active_machines();
            victims.retain(|machine| Some(*machine) != last);
            let victim = self.client.rng.pick(&victims);
            last = Some(victim);
            if !self.survive_outage(victim, change >= 4).await? {
                break;
            }
        }
        Ok(())
    }

    /// Takes a node down, sends requests once the others know that (invariant V13), and brings it back. `keeps_three`
    /// tells whether the change leaves three or more replicas. Returns whether another node may go down next.
    async fn survive_outage(&mut self, victim: u32, keeps_three: bool) -> Result<bool, Violation> {
        let (cluster, outage) = (self.client.cluster.clone(), self.client.rng.pick(&OUTAGES));
        let Some(host) = cluster.begin_outage(victim, outage) else { return Ok(false) };
        let is_known =
            || cluster.running_except(victim).iter().all(|other| !other.node.view().is_alive(host));
        let is_available =
            self.wait_until(NOTICED_WITHIN, is_known).await && self.has_three_replicas(victim).await;
        let is_leaving = self.avoided.contains(&victim);
        self.avoided.push(victim);
        if is_available {
            cluster.world.trace_event("requests sent during an outage", &[u64::from(victim), outage as u64]);
            self.use_keys(KEYS / 4).await?;
        }
        cluster.end_outage(victim, outage);
        // A restarted node rejects requests until it can serve them. Others at first consider their peers down.
        let restarts = matches!(outage, Outage::Kill | Outage::PowerLoss);
        if is_available && keeps_three && restarts && self.client.rng.chance(0.5) {
            self.use_keys(2).await?;
        }
        self.avoided.pop();
        if !is_available || is_leaving {
            return Ok(false);
        }
        let is_back = || {
            let is_serving = |other: &RunningNode| {
                !other.node.view().not_serving.contains_key(&host) && !other.awaits_resync_of(host)
            };
            cluster.is_ready(victim)
                && cluster.are_members_up()
                && cluster.running_all().iter().all(is_serving)
        };
        Ok(self.wait_until(NOTICED_WITHIN, is_back).await)
    }

    /// Returns whether requests must succeed without a node: not if a change to fewer than three replicas was made
    /// before it went down.
    async fn has_three_replicas(&mut self, down: u32) -> bool {
        let cluster = self.client.cluster.clone();
        let has_three = |running: &RunningNode| {
            let view = running.node.view();
            let placed = view.keyspace("up").map_or(&[][..], |keyspace| &keyspace.placements[..]);
            placed.iter().all(|placed| placed.replicas(Token(0)).len() >= 3)
        };
        // Invariant L10: the change is withdrawn, unless reads have switched.
        let is_made = |running: &RunningNode| {
            let Some(chain) = running.node.membership.chain() else { return false };
            !chain.in_transition() || chain.is_switched()
        };
        let is_withdrawn =
            self.wait_until(5 * SECOND, || cluster.running_except(down).iter().all(has_three)).await;
        is_withdrawn || !cluster.running_except(down).iter().any(is_made)
    }

    /// Returns whether a condition holds within the given time.
    async fn wait_until(&mut self, within: Nanos, holds: impl Fn() -> bool) -> bool {
        let world = self.client.cluster.world.clone();
        let deadline = world.now() + within;
        while !holds() && world.now() < deadline {
            world.sleep(5 * MILLISECOND).await;
        }
        holds()
    }

    /// Restarts nodes, the first of them at another site. Returns once they are ready and known to be up.
    async fn restart_at(&mut self, machines: &[u32], site: Site) -> Result<(), Violation> {
        let cluster = self.client.cluster.clone();
        cluster.kill_and_wait(machines).await;
        cluster.reconfigure(machines[0], site);
        for machine in machines {
            cluster.start(*machine);
        }
        let sees_all = |running: &RunningNode| {
            let view = running.node.view();
            view.not_serving.is_empty()
                && cluster.running_all().iter().all(|other| view.is_alive(other.node.host()))
        };
        let are_up = || {
            machines.iter().all(|machine| cluster.is_ready(*machine))
                && cluster.running_all().iter().all(sees_all)
        };
        if self.wait_until(COMPLETE_WITHIN, are_up).await {
            Ok(())
        } else {
            Err(Violation { rule: Rule::NOT_HEALED, message: "a moved node is not ready".to_owned() })
        }
    }

    /// Adds the next power of four to each counter of keyspace `moved` at LOCAL_QUORUM, which may fail.
    async fn count_locally(&mut self, counts: &mut LocalCounts) {
        let amount = 1_u64 << (2 * counts.sent.count_ones());
        counts.sent |= amount;
        for (key, acknowledged) in counts.acknowledged.iter_mut().enumerate() {
            let using = "USING CONSISTENCY LOCAL_QUORUM AND TIMEOUT 500ms";
            let update = format!("UPDATE moved.n {using} SET n = n + {amount} WHERE k = {key};");
            if self.execute(&update).await.is_ok() {
                *acknowledged |= amount;
            }
        }
    }

    /// Moves a node to the other data center and back. Each time, it and a node there have missed local increments.
    async fn move_node(&mut self) -> Result<(), Violation> {
        let cluster = self.client.cluster.clone();
        let by_center = "{'class': 'NetworkTopologyStrategy', 'dc1': 3, 'dc2': 3}";
        let replication = if cluster.options.replicas[1] > 0 { by_center.to_owned() } else { simple(3) };
        self.execute(&format!("CREATE KEYSPACE moved WITH replication = {replication};")).await?;
        self.execute("CREATE TABLE moved.n (k int PRIMARY KEY, n counter);").await?;
        let select = |key: usize| {
            format!("SELECT n FROM moved.n WHERE k = {key} USING CONSISTENCY ALL AND TIMEOUT 10s;")
        };
        // Earlier faults may have left a data center with too few nodes.
        if self.execute(&select(0)).await.is_err() {
            return Ok(());
        }
        let machines = self.ready_machines();
        let mover = self.client.rng.pick(&machines);
        let home = cluster.options.data_center_of(mover);
        let mut counts = LocalCounts::default();
        for center in [1 - home, home] {
            let is_there =
                |machine: &u32| *machine != mover && cluster.options.data_center_of(*machine) == center;
            let lagging = machines.iter().copied().find(is_there).filter(|_| machines.len() > 5);
            let stopped = Vec::from_iter([mover].into_iter().chain(lagging));
            cluster.kill_and_wait(&stopped).await;
            pause_hints(&cluster, true);
            self.count_locally(&mut counts).await;
            self.count_locally(&mut counts).await;
            let site = Site { data_center: ["dc1", "dc2"][center], rack: "r0", weight: 100 };
            self.restart_at(&stopped, site).await?;
            for _ in 0..3 {
                self.use_keys(1).await?;
                cluster.world.sleep(self.client.rng.heavy_tail(0, SECOND)).await;
            }
            cluster.wait_until_healthy(COMPLETE_WITHIN).await.map_err(violation)?;
            self.count_locally(&mut counts).await;
            pause_hints(&cluster, false);
        }
        cluster.world.trace_event("node moved to another data center", &[]);
        let is_home = |running: RunningNode| {
            let view = running.node.view();
            view.layouts.len() == 1 && view.data_center == ["dc1", "dc2"][home]
        };
        self.wait_until(COMPLETE_WITHIN, || cluster.running(mover).is_some_and(is_home)).await;
        cluster.abort_all_changes().await.map_err(violation)?;
        for (key, acknowledged) in counts.acknowledged.into_iter().enumerate() {
            let rows = self.execute(&select(key)).await?;
            let total: u64 = rows.first().and_then(|cell| cell.parse().ok()).unwrap_or(0);
            if total & acknowledged != acknowledged || total & !counts.sent != 0 {
                let message =
                    format!("after a move, the total is {total:#x}; {acknowledged:#x} was acknowledged");
                return Err(Violation { rule: Rule::WRONG_TOTAL, message });
            }
        }
        Ok(())
    }
}

fn pause_hints(cluster: &SimCluster, paused: bool) {
    for running in cluster.running_all() {
        running.node.hints.set_paused(None, paused);
    }
}

fn violation(why: NotConverged) -> Violation {
    Violation { rule: why.rule, message: why.message }
}

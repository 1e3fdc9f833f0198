//! Requests during topology changes on a cluster without other faults.
//!
//! Invariant: no QUORUM request fails while all nodes are up, or while one of three replicas is known to be down. No
//! increment is lost when nodes move to another data center.

use super::KEYSPACE;
use super::client::SimClient;
use super::topology::simple;
use crate::cluster::{NotConverged, RunningNode, Site};
use dunlin_check::oracle::{Rule, Violation};
use dunlin_types::Token;
use dunlin_types::time::{MILLISECOND, Nanos, SECOND};

const USING: &str = "USING CONSISTENCY QUORUM AND TIMEOUT 10s";
/// Time limit for a change while all nodes are up.
const COMPLETE_WITHIN: Nanos = 120 * SECOND;
/// Number of keys in each table.
const KEYS: usize = 16;
const SCHEMA: [&str; 5] = [
    "TABLE up.s (k int PRIMARY KEY, v int) WITH conflicts = 'siblings'",
    "TABLE up.l (k int, c int, v int, PRIMARY KEY (k, c)) WITH conflicts = 'last_write_wins'",
    "INDEX by_v ON up.l (v)",
    "TABLE up.c (k int PRIMARY KEY, v int) WITH conflicts = 'last_write_wins'",
    "TABLE up.n (k int PRIMARY KEY, n counter)",
];

/// A client whose statements must all succeed, so that it knows the contents of its tables.
struct QuorumClient {
    client: SimClient,
    /// Number of times that each key was written.
    writes: [u64; KEYS],
    /// Machine that may stop serving clients at any time.
    leaver: Option<u32>,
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
        let mut client = QuorumClient { client: self, writes: [0; KEYS], leaver: None };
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
        if client.client.rng.chance(0.3) {
            return client.move_nodes().await;
        }
        client.change_with_a_node_down().await?;
        client.use_keys(KEYS).await?;
        cluster.abort_all_changes().await.map(drop).map_err(violation)
    }
}

impl QuorumClient {
    fn ready_machines(&self) -> Vec<u32> {
        let cluster = &self.client.cluster;
        (0..cluster.len())
            .filter(|machine| cluster.is_ready(*machine) && Some(*machine) != self.leaver)
            .collect()
    }

    /// Returns the first cell of each row of the reply, or a description of the failure.
    async fn try_execute(&mut self, text: &str) -> Result<Vec<String>, String> {
        let machines = self.ready_machines();
        let machine = machines.get(self.client.rng.below(machines.len().max(1) as u64) as usize);
        let running =
            machine.and_then(|machine| self.client.cluster.running(*machine)).ok_or("no node is ready")?;
        let reply = self.client.execute(running, text).await.ok_or("no response")?;
        let lines = String::from_utf8_lossy(&reply.to_bytes()).into_owned();
        if reply.code().is_some() {
            return Err(lines);
        }
        let cells = lines.lines().filter_map(|line| line.strip_prefix("ROW\t")?.split('\t').next());
        Ok(cells.map(str::to_owned).collect())
    }

    async fn execute(&mut self, text: &str) -> Result<Vec<String>, Violation> {
        let result = self.try_execute(text).await;
        result.map_err(|why| Violation { rule: Rule::FailedWithQuorumUp, message: format!("{text}: {why}") })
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
                    return Err(Violation { rule: Rule::QuorumVisibility, message });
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
                return Err(Violation { rule: Rule::NotHealed, message });
            }
            self.use_keys(1).await?;
            cluster.world.sleep(100 * MILLISECOND).await;
        }
        Ok(())
    }

    /// Starts a change and kills a node. Returns once the others know that it is down (invariant V13).
    async fn change_with_a_node_down(&mut self) -> Result<(), Violation> {
        let cluster = self.client.cluster.clone();
        let machines = self.ready_machines();
        let (victim, leaver) = (self.client.rng.pick(&machines), self.client.rng.pick(&machines));
        let accepted = ["dunlin".to_owned()];
        match self.client.rng.below(6) {
            0 => cluster.remove_at_once(&[victim], &accepted).await,
            1 => cluster.replace_by_spare(victim, &accepted).await,
            change => {
                match change {
                    2 => self.replicate(4).await?,
                    3 => {
                        self.leaver = Some(leaver);
                        cluster.decommission_at_once(&[leaver], &accepted).await;
                    }
                    _ => cluster.join_spare(),
                }
                let has_begun = |running: &RunningNode| running.node.view().layouts.len() > 1;
                let deadline = cluster.world.now() + 5 * SECOND;
                while !cluster.running_all().iter().any(has_begun) && cluster.world.now() < deadline {
                    cluster.world.sleep(5 * MILLISECOND).await;
                }
                cluster.world.sleep(self.client.rng.heavy_tail(0, SECOND)).await;
                cluster.kill_and_wait(&[victim]).await;
            }
        }
        Ok(())
    }

    /// Moves nodes between two data centers while it adds distinct powers of four to a counter at LOCAL_QUORUM.
    async fn move_nodes(&mut self) -> Result<(), Violation> {
        let cluster = self.client.cluster.clone();
        let by_center = "{'class': 'NetworkTopologyStrategy', 'dc1': 3, 'dc2': 2}";
        let replication = if cluster.options.replicas[1] > 0 { by_center.to_owned() } else { simple(3) };
        self.execute(&format!("CREATE KEYSPACE moved WITH replication = {replication};")).await?;
        self.execute("CREATE TABLE moved.n (k int PRIMARY KEY, n counter);").await?;
        let machines = self.ready_machines();
        let (mut sent, mut acknowledged) = (0_u64, 0_u64);
        for step in 0..30 {
            if step % 10 == 3 {
                let site =
                    Site { data_center: self.client.rng.pick(&["dc1", "dc2"]), rack: "r0", weight: 100 };
                cluster.reconfigure(self.client.rng.pick(&machines), site);
            }
            let amount = 1_u64 << (2 * step);
            let using = "USING CONSISTENCY LOCAL_QUORUM AND TIMEOUT 500ms";
            sent |= amount;
            if self
                .try_execute(&format!("UPDATE moved.n {using} SET n = n + {amount} WHERE k = 0;"))
                .await
                .is_ok()
            {
                acknowledged |= amount;
            }
            cluster.world.sleep(self.client.rng.heavy_tail(0, SECOND)).await;
        }
        cluster.abort_all_changes().await.map_err(violation)?;
        // A data center may have too few nodes for ALL now.
        let read = self.try_execute("SELECT n FROM moved.n WHERE k = 0 USING CONSISTENCY ALL;").await;
        let Ok(rows) = read else { return Ok(()) };
        let total: u64 = rows.first().and_then(|cell| cell.parse().ok()).unwrap_or(0);
        if total & acknowledged != acknowledged || total & !sent != 0 {
            let message =
                format!("after nodes moved, the total is {total:#x}; {acknowledged:#x} was acknowledged");
            return Err(Violation { rule: Rule::WrongTotal, message });
        }
        Ok(())
    }
}

fn violation(why: NotConverged) -> Violation {
    Violation { rule: why.rule, message: why.message }
}

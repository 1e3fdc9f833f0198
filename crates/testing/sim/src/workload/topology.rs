//! Invalid and extreme topology and replication changes, on keyspaces with few replicas.
//!
//! Invariant: no acknowledged write is lost unless the operator accepted data loss for its keyspace. These
//! changes invalidate the replica counts that the other oracles rely on, so they run after those oracles have
//! their results.

use super::KEYSPACE;
use super::client::SimClient;
use crate::bug::Bug;
use crate::cluster::{RunningNode, Site};
use dunlin_check::oracle::{Rule, Violation};
use dunlin_testkit::engine::EngineExt;
use dunlin_types::time::SECOND;
use dunlin_types::{ErrorCode, Key, KeyRef};

const KEYSPACES: [&str; 3] = ["one", "two", "local"];
/// Data centers that a node may be moved to. The last one initially has no nodes.
const DATA_CENTERS: [&str; 3] = ["dc1", "dc2", "edge"];
/// Number of rows written to each keyspace before the first topology change; one more is written after each
/// change.
const FIRST_ROWS: usize = 10;

/// Keyspace and key of an acknowledged write.
type AcknowledgedRow = (&'static str, String);

impl SimClient {
    /// Applies several topology or replication changes to a healthy cluster in quick succession, and checks
    /// for lost writes once it is healthy again.
    ///
    /// # Errors
    ///
    /// Returns a violation if setup fails, an invalid change is accepted, the cluster does not recover, or an
    /// acknowledged write is lost.
    pub async fn change_topology(mut self) -> Result<(), Violation> {
        self.cluster.world.trace_event("fault topology", &[]);
        self.create_keyspaces().await?;
        let mut rows = Vec::new();
        for _ in 0..FIRST_ROWS {
            self.write_rows(&mut rows).await;
        }
        // The default keyspace is empty, so losing it is always acceptable.
        let mut accepted = vec!["dunlin".to_owned()];
        accepted.extend(KEYSPACES.into_iter().filter(|_| self.rng.chance(0.25)).map(str::to_owned));
        let mut passed = accepted.clone();
        if self.cluster.options.planted == Some(Bug::DataLossUnchecked) {
            passed.extend(KEYSPACES.map(str::to_owned));
        }
        for _ in 0..self.rng.between(2, 7) {
            self.change(&passed).await?;
            self.cluster.world.sleep(self.rng.heavy_tail(0, 6 * SECOND)).await;
            self.write_rows(&mut rows).await;
        }
        self.cluster.world.sleep(self.rng.below(6 * SECOND)).await;
        let healthy = self.cluster.abort_all_changes().await;
        let nodes = healthy.map_err(|why| Violation { rule: why.rule, message: why.message })?;
        rows.retain(|(keyspace, _)| !accepted.iter().any(|name| name == keyspace));
        match rows.iter().find(|row| !is_on_a_replica(&nodes, row)) {
            Some((keyspace, key)) => Err(Violation {
                rule: Rule::ACKNOWLEDGED_WRITE_LOST,
                message: format!(
                    "no replica stores {key:?} of keyspace {keyspace}, although the operator did not accept \
                     data loss for it"
                ),
            }),
            None => Ok(()),
        }
    }

    async fn create_keyspaces(&mut self) -> Result<(), Violation> {
        let center = self.any_node().map(|running| running.node.config.node.data_center.clone());
        let local = in_data_center(&center.unwrap_or_default(), self.rng.between(1, 3));
        let mut statements = vec![format!("DROP KEYSPACE IF EXISTS {KEYSPACE};")];
        for (name, replication) in KEYSPACES.into_iter().zip([simple(1), simple(2), local]) {
            statements
                .push(format!("CREATE KEYSPACE IF NOT EXISTS {name} WITH replication = {replication};"));
            statements.push(format!("CREATE TABLE IF NOT EXISTS {name}.t (k text PRIMARY KEY, v text);"));
        }
        for text in statements {
            let outcome = self.outcome_of(&text).await;
            if outcome != Some(Ok(())) {
                return Err(Violation { rule: Rule::NOT_HEALED, message: format!("{text}: {outcome:?}") });
            }
        }
        Ok(())
    }

    async fn write_rows(&mut self, rows: &mut Vec<AcknowledgedRow>) {
        for keyspace in KEYSPACES {
            let key = format!("k{}", self.rng.random());
            let using = "USING CONSISTENCY ALL AND TIMEOUT 500ms";
            let insert = format!("INSERT INTO {keyspace}.t (k, v) VALUES ('{key}', 'v') {using};");
            if self.outcome_of(&insert).await == Some(Ok(())) {
                rows.push((keyspace, key));
            }
        }
    }

    /// Applies one random topology or replication change, even if earlier ones are still in progress.
    /// `accepted` lists the keyspaces for which the operator accepts data loss.
    async fn change(&mut self, accepted: &[String]) -> Result<(), Violation> {
        let cluster = self.cluster.clone();
        let mut machines = cluster.active_machines();
        machines.retain(|machine| cluster.running(*machine).is_some());
        if machines.len() < 2 {
            return Ok(());
        }
        let mut chosen = vec![self.rng.pick(&machines), self.rng.pick(&machines)];
        chosen.truncate(self.rng.between(1, 3) as usize);
        chosen.dedup();
        match self.rng.below(8) {
            0 | 1 => return self.alter_keyspace().await,
            2 | 3 => {
                let site = Site {
                    data_center: self.rng.pick(&DATA_CENTERS),
                    rack: self.rng.pick(&["r0", "r9"]),
                    weight: self.rng.pick(&[1, 100, u32::MAX]),
                };
                for machine in chosen {
                    cluster.reconfigure(machine, site);
                }
            }
            4 => cluster.decommission_at_once(&chosen, accepted).await,
            5 | 6 => cluster.remove_at_once(&chosen, accepted).await,
            _ => cluster.replace_by_spare(chosen[0], accepted).await,
        }
        Ok(())
    }

    async fn alter_keyspace(&mut self) -> Result<(), Violation> {
        let factor = self.rng.pick(&[1, 1, 2, 9]);
        let (replication, is_mistyped) = match self.rng.below(4) {
            0 => (simple(factor), false),
            1 => (in_data_center("DC1", factor), true),
            _ => (in_data_center(self.rng.pick(&DATA_CENTERS), factor), false),
        };
        let alter = format!("ALTER KEYSPACE {} WITH replication = {replication};", self.rng.pick(&KEYSPACES));
        match self.outcome_of(&alter).await {
            Some(Ok(())) if is_mistyped => {
                return Err(Violation {
                    rule: Rule::NODE_HEALTH,
                    message: format!("{alter} was not rejected"),
                });
            }
            Some(Ok(())) => self.cluster.world.trace_event("extreme topology change staged", &[]),
            Some(Err(ErrorCode::Invalid)) => {
                self.cluster.world.trace_event("replication change rejected", &[])
            }
            _ => {}
        }
        Ok(())
    }

    fn any_node(&mut self) -> Option<RunningNode> {
        let nodes = self.cluster.running_all();
        nodes.get(self.rng.below(nodes.len().max(1) as u64) as usize).cloned()
    }

    /// Executes a statement on any running node. Returns `None` if no response arrived.
    async fn outcome_of(&mut self, text: &str) -> Option<Result<(), ErrorCode>> {
        let running = self.any_node()?;
        Some(self.execute(running, text).await?.code().map_or(Ok(()), Err))
    }
}

pub(super) fn simple(factor: u64) -> String {
    format!("{{'class': 'SimpleStrategy', 'replication_factor': {factor}}}")
}

fn in_data_center(name: &str, factor: u64) -> String {
    format!("{{'class': 'NetworkTopologyStrategy', '{name}': {factor}}}")
}

/// Returns whether any current owner of the row stores it.
fn is_on_a_replica(nodes: &[RunningNode], (keyspace, key): &AcknowledgedRow) -> bool {
    let key = Key::new(key.clone().into_bytes()).expect("a short non-empty text is a valid key");
    let holds = |running: &RunningNode| {
        let view = running.node.view();
        let def = view.schema.table(keyspace, "t")?;
        let token = view.read_layout()?.token(def, &key);
        let found = running.node.store.engine().get(KeyRef::new(def.id, token, &key)).ok()?;
        Some(found.is_some() && view.owns(view.table(def.id)?, token, view.me))
    };
    nodes.iter().any(|running| holds(running) == Some(true))
}

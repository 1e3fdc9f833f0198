//! The table that is moved at the end of a run: its bulk load, and the later writes that spread its rows over
//! memtables and SSTables.
//!
//! Invariants: every owner has all rows of an acknowledged load or, if the load says that one has missed some, gets them
//! by repair. A watcher receives them, and sending the load again hides no later write.

use super::client::SimClient;
use super::statement::time_windows;
use crate::bug::Bug;
use crate::cluster::{ConvergedRecords, OUTAGES};
use crate::values::changed;
use dunlin_check::oracle::{Rule, TableMode, Violation};
use dunlin_node::maintenance::restore::{BatchWriter, LoadSource, RestoreCalls, load_records};
use dunlin_peers::store::ReplicaStore;
use dunlin_peers::view::View;
use dunlin_query::load::RowEncoder;
use dunlin_replication::write::load::record_batch::RecordBatch;
use dunlin_types::consistency::majority;
use dunlin_types::time::{MILLISECOND, Nanos, SECOND};
use dunlin_types::{BoundValue, Consistency, Durability, Key, KeyRef, Micros, Record, RecordBytes, TableDef};
use futures::future::join;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Number of partitions. The first is wider than a page of blocks, and each has a row with `c = 1`.
pub(super) const PARTITIONS: i32 = 25;
/// Time limit for the cluster to become healthy, for the table to converge, and for a change.
pub(super) const SETTLE_WITHIN: Nanos = 180 * SECOND;
const AT_ALL: &str = "USING CONSISTENCY ALL AND TIMEOUT 10s";
/// Maximum number of pages in which a watcher must catch up.
const POLLS_MAX: usize = 1000;

/// The partition key, clustering key and value of a row.
type LoadedRow = (i32, i32, String);
type LoadedRecords = Arc<Vec<(Key, Record)>>;

/// The table `moved.t`, and the client that fills it.
pub(super) struct MovedTable<'a> {
    pub client: &'a mut SimClient,
    pub def: Arc<TableDef>,
}

impl SimClient {
    /// Waits until the cluster is healthy, and returns the view of one of its nodes.
    pub(super) async fn healthy_view(&self) -> Result<Arc<View>, Violation> {
        let nodes = self.cluster.wait_until_healthy(SETTLE_WITHIN).await;
        nodes
            .map(|nodes| nodes[0].node.view())
            .map_err(|why| Violation { rule: why.rule, message: why.message })
    }
}

impl<'a> MovedTable<'a> {
    /// Creates the keyspace, the table and its index.
    pub async fn create(client: &'a mut SimClient, replication: &str) -> Result<MovedTable<'a>, Violation> {
        let conflicts = match client.cluster.options.mode {
            TableMode::Siblings => "siblings",
            TableMode::LastWriteWins => "last_write_wins",
        };
        let windows = if client.rng.chance(0.25) { time_windows(1) } else { String::new() };
        let columns = "(k int, c int, v text, PRIMARY KEY (k, c))";
        for text in [
            format!("CREATE KEYSPACE IF NOT EXISTS moved WITH replication = {replication};"),
            format!("CREATE TABLE IF NOT EXISTS moved.t {columns} WITH conflicts = '{conflicts}'{windows};"),
            "CREATE INDEX IF NOT EXISTS by_c ON moved.t (c);".to_owned(),
        ] {
            client.query_until_done(None, &text).await?;
        }
        let def = client.healthy_view().await?.schema.shared_table("moved", "t").cloned();
        Ok(MovedTable { client, def: def.ok_or_else(|| not_healed("moved.t is not in the schema"))? })
    }

    /// Loads all rows, sometimes during an outage, and checks the invariants of a load.
    pub async fn load_and_check(&mut self) -> Result<(), Violation> {
        let (cluster, rng) = (self.client.cluster.clone(), &mut self.client.rng);
        let keys = (0..PARTITIONS).flat_map(|k| (0..if k == 0 { 64 } else { 8 }).map(move |c| (k, c)));
        // Padding would be compressed, and leave too few blocks.
        let mut value = || (0..19).map(|_| format!("{:016x}", rng.random())).collect::<Vec<_>>().concat();
        let rows: Vec<LoadedRow> = keys.map(|(k, c)| (k, c, value())).collect();
        let outage = rng.chance(0.25).then_some(rng.pick(&OUTAGES));
        let (delay, lasts) = (rng.heavy_tail(0, 200 * MILLISECOND), rng.below(2 * SECOND));
        let victim = self.client.ready_machine(&[]);
        let (_, token) = self.watch_until_caught_up("NOW".to_owned()).await?;
        let mut records = self.encode(&rows).await?;
        let interruption = async {
            if let Some(outage) = outage {
                cluster.world.sleep(delay).await;
                cluster.interrupt(victim, outage, lasts).await;
            }
        };
        // Only repair brings an absent owner the rows.
        let is_repaired = (1..SETTLE_WITHIN / SECOND / 4).contains(&cluster.options.repair_interval_s);
        let level = if is_repaired { Consistency::Quorum } else { Consistency::All };
        if join(self.load(&records, level), interruption).await.0? {
            let converged = cluster.wait_until_converged(SETTLE_WITHIN, ("moved", "t")).await;
            converged.map_err(|why| Violation { rule: why.rule, message: why.message })?;
        }
        let expected: ConvergedRecords =
            records.iter().map(|(key, record)| (key.clone(), Some(record.clone()))).collect();
        let view = self.client.healthy_view().await?;
        cluster.compare_owners(&self.def, &view, None, &expected).await?;

        let (received, _) = self.watch_until_caught_up(token).await?;
        if let Some((k, c, _)) = rows.iter().find(|(_, _, value)| !received.contains(value)) {
            let message = format!("a watcher of moved.t has caught up without the loaded row ({k}, {c})");
            return Err(Violation { rule: Rule::CHANGE_MISSED, message });
        }

        self.write("UPDATE", "SET v = 'later' WHERE k = 1 AND c = 0").await?;
        if cluster.options.planted == Some(Bug::LoadRetryNewTime) {
            records = self.encode(&rows).await?;
        }
        self.load(&records, Consistency::All).await?;
        let select = format!("SELECT v FROM moved.t WHERE k = 1 AND c = 0 {AT_ALL};");
        let found = self.client.query_until_done(None, &select).await?;
        // A repeated update may have left equal siblings.
        if found.is_empty() || found.iter().any(|row| row[0] != "later") {
            let message = format!("after the load was sent again, {select} returned {found:?}");
            return Err(Violation { rule: Rule::ACKNOWLEDGED_WRITE_LOST, message });
        }
        Ok(())
    }

    /// Returns the records of a load that begins now.
    async fn encode(&self, rows: &[LoadedRow]) -> Result<LoadedRecords, Violation> {
        let (view, cluster) = (self.client.healthy_view().await?, &self.client.cluster);
        let keyspace = view.schema.keyspace("moved").ok_or_else(|| not_healed("keyspace moved is gone"))?;
        let time = Micros(cluster.world.wall_micros(cluster.host(0)));
        let encoder =
            RowEncoder::new(keyspace, &self.def, "INSERT INTO moved.t (k, c, v) VALUES (?, ?, ?)", time);
        let records = encoder.and_then(|encoder| {
            let records = rows.iter().zip(1..).map(|((k, c, v), line)| {
                let values = [k.to_be_bytes().to_vec(), c.to_be_bytes().to_vec(), v.as_bytes().to_vec()];
                encoder.encode(&values.map(|value| BoundValue::Value(value.into())), line)
            });
            records.collect::<Result<Vec<_>, _>>()
        });
        records.map(Arc::new).map_err(|error| not_healed(&format!("a row cannot be encoded: {error}")))
    }

    /// Sends the records to random nodes until one acknowledges them, as `dunlin load` does. Returns whether an owner
    /// has missed some.
    async fn load(&mut self, records: &LoadedRecords, level: Consistency) -> Result<bool, Violation> {
        let (cluster, deadline) = (self.client.cluster.clone(), self.client.now() + SETTLE_WITHIN);
        loop {
            let loading = cluster.running(self.client.ready_machine(&[])).map(|running| {
                let (coordinator, store) = (running.node.coordinator().clone(), running.node.store.clone());
                let calls = RestoreCalls { coordinator, store };
                let (def, body) = (self.def.clone(), RecordBatch::encode(records));
                self.client.run_in_process(&running, 0, async move {
                    let writer = BatchWriter::new(calls, def, None, level, None);
                    let source = LoadSource::File { was_empty: true };
                    load_records(&writer, source, body).await.map(|_| writer.missed().is_some())
                })
            });
            let outcome = match loading {
                Some(loading) => loading.await,
                None => None,
            };
            match outcome {
                Some(Ok(has_missed)) => return Ok(has_missed),
                _ if self.client.now() > deadline => {
                    return Err(not_healed(&format!("the load failed: {outcome:?}")));
                }
                _ => cluster.world.sleep(200 * MILLISECOND).await,
            }
        }
    }

    /// Polls from the position `since`. Returns all cells that were delivered, and the last position.
    async fn watch_until_caught_up(
        &mut self,
        mut since: String,
    ) -> Result<(BTreeSet<String>, String), Violation> {
        let mut received = BTreeSet::new();
        for _ in 0..POLLS_MAX {
            let using = "USING CONSISTENCY QUORUM AND TIMEOUT 10s AND WAIT 0ms";
            let poll = format!("WATCH * FROM moved.t {using} AND SINCE {since};");
            let mut page = self.client.query_until_done(None, &poll).await?;
            let end = page.pop().unwrap_or_default();
            let [kind, .., token] = &end[..] else { break };
            received.extend(page.into_iter().flatten());
            since = format!("'{token}'");
            if kind == "caught_up" {
                return Ok((received, since));
            }
        }
        Err(not_healed("a watcher of moved.t does not catch up"))
    }

    async fn write(&mut self, verb: &str, clauses: &str) -> Result<(), Violation> {
        self.client.query_until_done(None, &format!("{verb} moved.t {AT_ALL} {clauses};")).await.map(drop)
    }

    /// Overwrites and deletes rows between compactions and flushes. Returns the records on which the owners then agree.
    pub async fn add_layers(&mut self) -> Result<ConvergedRecords, Violation> {
        let cluster = self.client.cluster.clone();
        for machine in cluster.active_machines().into_iter().filter(|_| self.client.rng.chance(0.5)) {
            cluster.compact(machine, Some(self.def.id));
        }
        for deleted in ["k = 2 AND c = 3", "k = 3 AND c > 1", "k = 0 AND c > 20 AND c < 40"] {
            self.write("DELETE FROM", &format!("WHERE {deleted}")).await?;
        }
        for layer in 0..2 {
            for k in [0, 3, self.client.rng.below(PARTITIONS as u64)] {
                let c = self.client.rng.below(8);
                self.write("UPDATE", &format!("SET v = 'layer {layer}' WHERE k = {k} AND c = {c}")).await?;
            }
            for running in cluster.running_all().iter().filter(|_| layer == 0 && self.client.rng.chance(0.5))
            {
                let flushed = running.node.store.engine().flush(Some(self.def.id));
                flushed.map_err(|error| not_healed(&format!("a flush failed: {error}")))?;
            }
        }
        let converged = cluster.wait_until_converged(SETTLE_WITHIN, ("moved", "t")).await;
        converged.map_err(|why| Violation { rule: why.rule, message: why.message })
    }

    /// Changes every eighth record on a random majority of its owners, as a QUORUM write without hints would.
    pub async fn write_to_majorities(
        &mut self,
        view: &View,
        records: &mut ConvergedRecords,
    ) -> Result<(), Violation> {
        let (nodes, id) = (self.client.cluster.running_all(), self.def.id);
        let Some(layout) = view.read_layout() else { return Ok(()) };
        for (key, record) in records.iter_mut().step_by(8) {
            let Some(change) = record.as_ref().map(|old| RecordBytes::from_record(&changed(old, 1))) else {
                continue;
            };
            let token = layout.token(&self.def, key);
            let mut owners =
                Vec::from_iter(nodes.iter().filter(|on| view.is_read_from(id, token, on.node.host())));
            for _ in 0..majority(owners.len()) {
                let store =
                    &owners.swap_remove(self.client.rng.below(owners.len() as u64) as usize).node.store;
                let failed = |error| not_healed(&format!("failed to write directly to a replica: {error}"));
                store
                    .merge(
                        KeyRef::new(id, token, key),
                        &change.checked().expect("a valid record"),
                        Durability::Synced,
                    )
                    .await
                    .map_err(failed)?;
                *record = store.get(KeyRef::new(id, token, key)).await.map_err(failed)?;
            }
        }
        Ok(())
    }
}

pub(super) fn not_healed(message: &str) -> Violation {
    Violation { rule: Rule::NOT_HEALED, message: message.to_owned() }
}

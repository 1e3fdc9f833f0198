//! The phases of a run: forming the cluster, the workload under faults, healing, and the checks of the final state.

use crate::cluster::{SimCluster, StatementFaultHandler};
use crate::fault::{PlannedFault, SimFault};
use crate::final_state::{
    ConvergedTable, HEAL_WITHIN, check_other_tables, check_paxos_tables, drain_backlogs, finish_watchers,
};
use crate::large::{LargeRun, LargeRunStep};
use crate::log_check::WarningCollector;
use crate::repair_cost;
use crate::table_options::{PlacedTable, SimCollections, SimConditions};
use crate::values::unpadded;
use crate::workload::{
    ALTERED_TABLE, CARTS_TABLE, COLLECTIONS_TABLE, CartClient, KEYSPACE, SimClient, TABLE, Workload,
};
use dunlin_check::oracle::{FinalValues, KeyId, Rule, Violation};
use dunlin_types::time::{MILLISECOND, Nanos, SECOND};
use parking_lot::Mutex;
use std::sync::Arc;

/// Time limit for the cluster to form.
const FORM_WITHIN: Nanos = 60 * SECOND;
/// Time limit for in-flight statements to finish after the workload ends.
const DRAIN_WITHIN: Nanos = 20 * SECOND;
/// Number of clients of the shopping carts.
const CART_CLIENTS: u32 = 3;

/// Violations and other results gathered while a simulation runs, for its report.
#[derive(Default)]
pub(super) struct ScenarioFindings {
    pub violations: Vec<Violation>,
    pub end: Option<FinalValues>,
    pub healed_in: Nanos,
    pub steps: Vec<LargeRunStep>,
    pub over: bool,
}

impl ScenarioFindings {
    fn note_end(&mut self, healed_in: Nanos, end: FinalValues) {
        self.healed_in = healed_in;
        self.end = Some(end);
    }
}

/// The task that takes a cluster through the phases of a run.
pub(super) struct Scenario {
    pub cluster: Arc<SimCluster>,
    pub workload: Arc<Mutex<Option<Arc<Workload>>>>,
    pub findings: Arc<Mutex<ScenarioFindings>>,
    pub warnings: WarningCollector,
}

impl Scenario {
    /// Runs all phases, or those up to the first that fails.
    pub async fn play(self, faults: Vec<PlannedFault>) {
        if let Err(violation) = self.play_until_violation(&faults).await {
            self.findings.lock().violations.push(violation);
        }
        self.findings.lock().over = true;
    }

    async fn play_until_violation(&self, faults: &[PlannedFault]) -> Result<(), Violation> {
        let (cluster, world) = (&self.cluster, &self.cluster.world);
        let shared_workload = self.workload.clone();
        let keys = move || {
            let Some(workload) = &*shared_workload.lock() else { return Vec::new() };
            workload.keys().into_iter().map(|key| workload.row(key).stored_key()).collect()
        };
        let serial_tables = cluster.options.conditions.into_iter().flat_map(SimConditions::names);
        let other = serial_tables.chain(cluster.options.placed_tables().map(PlacedTable::name)).next();
        let inspected = other.filter(|_| !cluster.options.has_main_table()).unwrap_or(TABLE);
        world.spawn_on_driver("inspector", cluster.clone().inspect((KEYSPACE, inspected), keys));
        if cluster.options.is_born_ahead {
            cluster.set_clocks_ahead();
        }
        self.form().await?;
        let workload = Workload::new(cluster.options.clone(), world.now());
        *self.workload.lock() = Some(workload.clone());
        let operator = || SimClient::new(cluster.clone(), workload.clone(), 0);
        operator()
            .create_schema(FORM_WITHIN)
            .await
            .map_err(|message| Violation { rule: Rule::NOT_FORMED, message })?;
        let has_rows_ahead = cluster.options.is_born_ahead && operator().write_rows_ahead().await;
        if cluster.options.is_born_ahead {
            cluster.correct_clocks_after_purging(KEYSPACE).await?;
        }
        let has_rows_ahead = has_rows_ahead && operator().rewrite_rows_ahead().await?;
        if cluster.options.places.is_some_and(|table| table.upgrades) {
            operator().store_old_rows().await;
            world.spawn_on_driver("upgrade", cluster.clone().upgrade());
        }
        self.start_carts(&workload, faults).await?;
        world.set_buggify(cluster.options.buggify);
        self.start_clients(&workload);
        cluster.set_statement_fault_handler(self.statement_fault_handler(&workload));
        self.inject_faults(&workload, faults).await?;
        cluster.heal();
        cluster.inspect_labels();
        if cluster.options.conditions.is_some_and(|table| table.topology_change.is_some()) {
            cluster.complete_a_topology_change().await;
        }
        self.stop_clients(&workload).await?;
        if let Some(table) = cluster.options.conditions {
            check_paxos_tables(cluster, &workload, table).await?;
        }
        let healed = world.now() + cluster.options.final_wait;
        finish_watchers(cluster, &workload).await?;
        self.wait_for_purging().await;
        self.check_tables(&workload, healed).await?;
        if has_rows_ahead {
            operator().check_rows_ahead().await?;
        }
        if cluster.options.extreme_changes {
            operator().change_topology().await?;
        } else if cluster.options.checks_availability && !faults.iter().any(|one| one.fault.skews_clocks()) {
            operator().truncate_and_undo().await?;
            operator().check_availability().await?;
        } else if cluster.options.moves_data && !cluster.options.is_short() {
            self.warnings.mark_late(cluster.healed_at());
            operator().move_data().await?;
        }
        cluster.stop_all().await
    }

    /// Checks the final state of each table of the run, whose replicas must agree by the time `healed`.
    async fn check_tables(&self, workload: &Arc<Workload>, healed: Nanos) -> Result<(), Violation> {
        let cluster = &self.cluster;
        let operator = || SimClient::new(cluster.clone(), workload.clone(), 0);
        if cluster.options.has_main_table() {
            self.converge(workload, healed).await?;
        }
        if cluster.options.collections.is_some() {
            ConvergedTable::wait_for(cluster, COLLECTIONS_TABLE).await?;
            operator().compare_final_scans().await?;
        }
        for table in cluster.options.placed_tables() {
            ConvergedTable::wait_for(cluster, table.name()).await?;
            operator().read_final_rows(table).await?;
        }
        if cluster.options.expiring > 0.0 {
            cluster.wait_until_trimmed(HEAL_WITHIN).await?;
        }
        if cluster.options.indexes.is_some() {
            cluster.check_stored_indexes(KEYSPACE, &workload.created_indexes(), HEAL_WITHIN).await?;
        }
        Ok(())
    }

    /// Lets the horizons pass the workload's deletions, and purges those, if the run has a `final_wait`.
    async fn wait_for_purging(&self) {
        let cluster = &self.cluster;
        if cluster.options.final_wait > 0 {
            cluster.world.sleep(cluster.options.final_wait).await;
            for machine in 0..cluster.len() {
                cluster.compact(machine, None);
            }
        }
    }

    /// Injects the run's faults, and returns when they are to end.
    async fn inject_faults(
        &self,
        workload: &Arc<Workload>,
        faults: &[PlannedFault],
    ) -> Result<(), Violation> {
        if self.cluster.options.is_large {
            let mut large = LargeRun::new(&self.cluster);
            let played = large.play().await;
            self.findings.lock().steps = large.steps;
            return played;
        }
        if let Some(absence) = self.cluster.options.absence {
            let operator = SimClient::new(self.cluster.clone(), workload.clone(), workload.next_client());
            return operator.change_during_absence(absence, faults).await;
        }
        self.cluster.schedule_faults(faults);
        self.cluster.world.sleep(self.cluster.options.duration).await;
        Ok(())
    }

    fn start_clients(&self, workload: &Arc<Workload>) {
        let options = &self.cluster.options;
        let client = |number| SimClient::new(self.cluster.clone(), workload.clone(), number);
        let extra = || client(workload.next_client());
        for number in 1..=options.clients {
            self.start_client("client", client(number).run());
        }
        if options.has_rows() && !options.is_short() {
            self.start_client("cells", extra().fill_cells());
        }
        if options.clients > 0 && !options.is_short() {
            self.start_client("pipelines", extra().pipeline_rows());
        }
        if options.table.atomic_batches {
            self.start_client("atomic batches", extra().send_atomic_batches());
        }
        if options.table.alters {
            self.start_client("column changes", extra().alter_columns());
            self.compact_in_turn(ALTERED_TABLE);
        }
        if options.table.reinserts {
            self.cluster.world.spawn_client("reinserts", extra().reinsert_rows());
        }
        if let Some(table) = options.conditions {
            for _ in 0..table.clients {
                self.start_client("conditions", extra().send_conditional_statements(table));
            }
            for name in table.names().filter(|_| options.purge_margin_s == 1) {
                self.compact_in_turn(name);
            }
        }
        if let Some(table) = options.collections {
            for _ in 0..SimCollections::CLIENTS {
                self.start_client("elements", extra().change_elements(table));
            }
            if table.folds {
                self.compact_in_turn(COLLECTIONS_TABLE);
            }
        }
        for table in options.placed_tables() {
            for _ in 0..table.clients() {
                self.start_client(table.name(), extra().change_rows(table));
            }
            self.compact_in_turn(table.name());
        }
        if let Some(indexes) = options.indexes {
            self.cluster.world.spawn_client("index changes", extra().change_indexes(indexes));
        }
        if options.searches_vectors() {
            self.start_client("vectors", client(0).search_vectors());
        }
        for table in workload.watched_tables() {
            self.start_client("watcher", extra().watch_table(table));
        }
        if options.focus.is_some() && options.purges_tombstones() {
            self.compact_in_turn(TABLE);
        }
    }

    /// Starts the clients of the carts, if the run has any. The faults must begin at the same instant.
    async fn start_carts(&self, workload: &Arc<Workload>, faults: &[PlannedFault]) -> Result<(), Violation> {
        if self.cluster.options.checks_liveness {
            let client = || SimClient::new(self.cluster.clone(), workload.clone(), workload.next_client());
            client().create_old_carts().await?;
            for _ in 0..CART_CLIENTS {
                self.start_client("carts", CartClient::new(client(), faults).run());
            }
            self.compact_in_turn(CARTS_TABLE);
        }
        Ok(())
    }

    /// Ends the workload, and waits for its statements and, in a run that checks liveness, for its hints.
    async fn stop_clients(&self, workload: &Workload) -> Result<(), Violation> {
        let world = &self.cluster.world;
        workload.stop();
        let deadline = world.now() + DRAIN_WITHIN;
        while workload.in_flight() > 0 && world.now() < deadline {
            world.sleep(50 * MILLISECOND).await;
        }
        if self.cluster.options.checks_liveness {
            drain_backlogs(&self.cluster).await?;
        }
        Ok(())
    }

    fn compact_in_turn(&self, table: &'static str) {
        let compactions = self.cluster.clone().compact_in_turn((KEYSPACE, table));
        self.cluster.world.spawn_on_driver("compactions", compactions);
    }

    /// Spawns a client, and keeps the violations that it returns.
    fn start_client<V: IntoIterator<Item = Violation>>(
        &self,
        name: &'static str,
        client: impl Future<Output = V> + Send + 'static,
    ) {
        let findings = self.findings.clone();
        self.cluster.world.spawn_client(name, async move {
            let violations = client.await;
            findings.lock().violations.extend(violations);
        });
    }

    /// Returns the callback that injects faults made of CQL statements, such as schema changes.
    fn statement_fault_handler(&self, workload: &Arc<Workload>) -> StatementFaultHandler {
        let (cluster, workload) = (Arc::downgrade(&self.cluster), workload.clone());
        let findings = self.findings.clone();
        Box::new(move |fault| {
            let Some(cluster) = cluster.upgrade() else { return };
            let client = || SimClient::new(cluster.clone(), workload.clone(), workload.next_client());
            match *fault {
                SimFault::Schema { number: 3 } => {
                    let (number, findings) = (workload.next_client(), findings.clone());
                    let client = SimClient::new(cluster.clone(), workload.clone(), number);
                    cluster.world.spawn_on_driver("schema race", async move {
                        let violations = client.race_create_table(number).await;
                        findings.lock().violations.extend(violations);
                    });
                }
                SimFault::Schema { number: 4 } => {
                    cluster.world.spawn_on_driver("replication change", client().reduce_replication());
                }
                SimFault::Schema { number } => {
                    cluster.world.spawn_on_driver("schema change", client().change_schema(number));
                }
                SimFault::Grace { lasts } => {
                    cluster.world.spawn_on_driver("grace period raised", client().raise_grace(lasts));
                }
                SimFault::Burst { machine, statements } => {
                    let Some(running) = cluster.running(machine) else { return };
                    for _ in 0..statements {
                        let (client, running, findings) = (client(), running.clone(), findings.clone());
                        let workload = workload.clone();
                        cluster.world.spawn_client("burst", async move {
                            workload.enter();
                            let violations = client.run_once(running).await;
                            workload.leave();
                            findings.lock().violations.extend(violations);
                        });
                    }
                }
                SimFault::Recreate { machine, isolate, lasts } => {
                    let number = workload.next_client();
                    let client = SimClient::new(cluster.clone(), workload.clone(), number);
                    let findings = findings.clone();
                    cluster.world.spawn_on_driver("table recreated", async move {
                        let violations = client.recreate(number, machine, lasts, isolate).await;
                        findings.lock().violations.extend(violations);
                    });
                }
                _ => {}
            }
        })
    }

    async fn form(&self) -> Result<(), Violation> {
        for number in 0..self.cluster.options.nodes {
            self.cluster.start_later(number, u64::from(number) * 100 * MILLISECOND);
        }
        // Wait until the last node has started, so that the health check includes it.
        self.cluster.world.sleep(u64::from(self.cluster.options.nodes) * 100 * MILLISECOND).await;
        let formed = self.cluster.wait_until_healthy(FORM_WITHIN).await;
        formed.map(drop).map_err(|why| Violation { rule: Rule::NOT_FORMED, message: why.message })
    }

    /// Waits for the replicas to converge without client reads, then records the final state and checks that
    /// repair transfers only records that differ.
    async fn converge(&self, workload: &Arc<Workload>, healed: Nanos) -> Result<(), Violation> {
        let table = ConvergedTable::wait_for(&self.cluster, TABLE).await?;
        let shown = |key: KeyId| {
            let row = workload.row(key);
            (
                key,
                table
                    .values(&row.stored_key(), row.value_column())
                    .iter()
                    .map(|value| unpadded(value))
                    .collect(),
            )
        };
        check_other_tables(&self.cluster, workload).await?;
        let healed_in = self.cluster.world.now() - healed;
        self.findings.lock().note_end(healed_in, workload.keys().into_iter().map(shown).collect());
        // This comes first, because the check of repair stores a row that no client has written.
        if self.cluster.options.indexes.is_some() && self.cluster.options.clients > 0 {
            SimClient::new(self.cluster.clone(), workload.clone(), 0).compare_final_filters().await?;
        }
        match self.cluster.options.repair_interval_s {
            1.. if !self.cluster.options.is_short() => repair_cost::check(&self.cluster, &table).await,
            _ => Ok(()),
        }
    }
}

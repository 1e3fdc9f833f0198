//! Executes one simulation run, from its seed to its report.

use crate::cluster::{SERVED_ROLLED_BACK, SimCluster, StatementFaultHandler};
use crate::fault::{PlannedFault, SimFault, plan};
use crate::fault_kinds::KINDS;
use crate::final_state::{
    ConvergedTable, HEAL_WITHIN, check_other_tables, check_paxos_tables, drain_backlogs, finish_watchers,
};
use crate::large::{LargeRun, LargeRunStep};
use crate::log_check::WarningCollector;
use crate::options::{Protocols, SimOptions};
use crate::oracle::linearizability::check_serial;
use crate::oracle::{ElementAssumptions, check_elements, check_watchers};
use crate::random::RandomPurpose;
use crate::repair_cost;
use crate::table_options::{SimCollections, TablePreset};
use crate::values::unpadded;
use crate::workload::{
    ALTERED_TABLE, CARTS_TABLE, COLLECTIONS_TABLE, CartClient, KEYSPACE, SimClient, TABLE, Workload,
};
use dunlin_check::oracle::{CheckAssumptions, FinalValues, KeyId, Rule, Violation, check, check_around};
use dunlin_node::config::RepairSection;
use dunlin_testkit::executor::UPDATE_REORDERED;
use dunlin_testkit::executor::{PreemptionCounts, SimStopReason, SimWorld};
use dunlin_testkit::network::NetworkStatistics;
use dunlin_types::consistency::majority;
use dunlin_types::random::SeededRng;
use dunlin_types::time::{MILLISECOND, Nanos, SECOND};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Time limit for the cluster to form.
const FORM_WITHIN: Nanos = 60 * SECOND;
/// Time limit for in-flight statements to finish after the workload ends.
const DRAIN_WITHIN: Nanos = 20 * SECOND;
/// Fault kinds after which a replica resynchronises.
const PARTIAL_LOSSES: [&str; 5] = ["restore", "rollback", "rollback-part", "flip-log", "flip-table"];
/// With the shipped time settings, one run in this many waits until tombstones are purged.
const LONG_RUNS: u64 = 16;
/// Number of clients of the shopping carts.
const CART_CLIENTS: u32 = 3;
/// Maximum virtual duration of a run.
const RUN_MAX: Nanos = 2000 * SECOND;

/// Maximum skew between healthy clocks. Expiry times are whole seconds on the coordinator's clock, which is
/// accurate to this limit.
const HEALTHY_CLOCK_SKEW_MAX: Nanos = 2 * MILLISECOND;
/// Maximum skew after clock correction. Smaller offsets are not corrected, and a gossip exchange measures a
/// peer's clock only to within half its round-trip time.
const CORRECTED_CLOCK_SKEW_MAX: Nanos = 2 * SECOND;

/// Complete description of a run: its options and its fault plan.
#[derive(Clone, Debug)]
pub struct SimPlan {
    /// Parameters of the run.
    pub options: SimOptions,
    /// Faults to inject, with their times.
    pub faults: Vec<PlannedFault>,
}

impl SimPlan {
    /// Derives a plan from a seed, with no planted bug. One seed in five has watchers, and one in five indexes.
    pub fn from_seed(seed: u64) -> SimPlan {
        let mut plan = SimPlan::from_preset(seed, TablePreset::draw(seed));
        if SeededRng::new(seed, RandomPurpose::HasWatchers).chance(0.2) {
            plan.options = plan.options.with_watchers();
        }
        if SeededRng::new(seed, RandomPurpose::HasIndexes).chance(0.2) {
            plan.options = plan.options.with_indexes();
        }
        // Paxos state is not purged until the clocks have passed the ballot floors.
        plan.options.is_born_ahead = SeededRng::new(seed, RandomPurpose::BornAhead).chance(0.08)
            && !plan.options.conditions.is_some_and(|table| table.waits_for_purge);
        if plan.options.is_born_ahead {
            // After a reset, a replica that has lost some of its data may need an operator to replace it.
            plan.options.fault_kinds.retain(|kind| !PARTIAL_LOSSES.contains(&KINDS[*kind]));
            return SimPlan::from_options(plan.options);
        }
        plan
    }

    /// Gives the nodes the default purge margin and hold of clock steps. Purging then takes over ten minutes, so only
    /// one run in [`LONG_RUNS`] waits for it before the final checks.
    #[must_use]
    pub fn with_shipped_times(mut self) -> SimPlan {
        let shipped = RepairSection::default();
        let options = &mut self.options;
        options.purge_margin_s = shipped.purge_margin_s;
        options.clock_step_hold_s = shipped.clock_step_hold_s;
        options.is_born_ahead = false;
        if let Some(table) = &mut options.conditions {
            table.waits_for_purge = false;
        }

        if options.seed.is_multiple_of(LONG_RUNS) && options.purges_tombstones() {
            options.final_wait = 3 * shipped.purge_margin_s * SECOND;
        }
        self
    }

    /// Like [`SimPlan::from_seed`], with the features of the data model that `preset` selects.
    pub fn from_preset(seed: u64, preset: TablePreset) -> SimPlan {
        let options = SimOptions::draw_for_table(seed, None, preset.options(seed));
        let options = match preset {
            TablePreset::Availability => return SimPlan::from_options(options.focused_on_availability()),
            TablePreset::Collections => options.with_collections(),
            TablePreset::Conditions => options.with_conditions(),
            TablePreset::Paxos => options.with_only_conditions(),
            TablePreset::Watch => options.focused_on_watchers(),
            TablePreset::Indexes => options.focused_on_indexes(),
            TablePreset::Basic | TablePreset::Clustered | TablePreset::Scalar => options,
        };
        SimPlan::from_options(options.with_gray_failures().with_sloppy_purging())
    }

    /// Creates a plan from the given options, generating its faults.
    pub fn from_options(options: SimOptions) -> SimPlan {
        let faults = plan(&options);
        SimPlan { options, faults }
    }
}

impl SimPlan {
    /// Returns what the checkers may assume after the plan has run on `cluster` with the given maximum skew. With
    /// `sloppy`, fallbacks may have answered any request of the history.
    fn assumptions(&self, cluster: &SimCluster, clocks_apart: Nanos, sloppy: bool) -> CheckAssumptions {
        CheckAssumptions {
            mode: self.options.mode,
            copies: self.options.replicas,
            disks_lost: cluster.disks_lost(),
            sloppy,
            clocks_apart,
            in_real_time: cluster.disks_lost() == 0
                && !sloppy
                && !(clocks_apart > HEALTHY_CLOCK_SKEW_MAX && self.options.purges_tombstones()),
            fixed_replicas: !cluster.replicas_may_have_moved(),
        }
    }

    /// Returns the maximum skew between the clocks that nodes use. A single wrong clock is corrected by the
    /// other nodes, to the accuracy of a gossip exchange; there is no bound while nodes are down or several
    /// clocks are wrong.
    fn clock_skew_max(&self) -> Nanos {
        let clock_faults = self.faults.iter().filter(|planned| planned.fault.skews_clocks()).count();
        match (clock_faults, self.options.gentle) {
            (0, _) => HEALTHY_CLOCK_SKEW_MAX,
            (_, true) => CORRECTED_CLOCK_SKEW_MAX,
            _ => Nanos::MAX,
        }
    }
}

/// Results and statistics of one simulation run.
#[derive(Clone, Debug, Default)]
pub struct SimReport {
    /// Trace hash; equal seeds give equal hashes.
    pub hash: u64,
    /// Violations found in the run.
    pub violations: Vec<Violation>,
    /// Virtual duration of the run.
    pub simulated: Nanos,
    /// Total number of task polls.
    pub polls: u64,
    /// Number of occurrences of each named event.
    pub coverage: BTreeMap<&'static str, u64>,
    /// Number of times each buggify point (a hook in production code that forces a rare path) triggered.
    pub branches: BTreeMap<&'static str, u64>,
    /// Counters of each preemption point that was reached.
    pub preemptions: BTreeMap<&'static str, PreemptionCounts>,
    /// Message counters of the simulated network.
    pub network: NetworkStatistics,
    /// Number of writes that were acknowledged, were rejected, and had an unknown outcome.
    pub writes: [u64; 3],
    /// Number of reads that succeeded and that failed.
    pub reads: [u64; 2],
    /// Number of reads that the history checker verified.
    pub reads_checked: u64,
    /// Time from the end of all faults until the replicas converged.
    pub healed_in: Nanos,
    /// The steps that a large run has completed.
    pub steps: Vec<LargeRunStep>,
}

/// Violations and other results gathered while a simulation runs, for its report.
#[derive(Default)]
struct ScenarioFindings {
    violations: Vec<Violation>,
    end: Option<FinalValues>,
    healed_in: Nanos,
    steps: Vec<LargeRunStep>,
    over: bool,
}

impl ScenarioFindings {
    fn note_end(&mut self, healed_in: Nanos, end: FinalValues) {
        self.healed_in = healed_in;
        self.end = Some(end);
    }
}

/// Runs a plan on the current thread and verifies the resulting history.
pub fn run(plan: &SimPlan) -> SimReport {
    run_in(&SimWorld::new(plan.options.seed), plan)
}

/// Like [`run`], in a new world that the caller has created with the plan's seed and planted bug.
pub(crate) fn run_in(world: &Arc<SimWorld>, plan: &SimPlan) -> SimReport {
    let cluster = SimCluster::new(world.clone(), plan.options.clone());
    let workload = Arc::new(Mutex::new(None));
    let findings = Arc::new(Mutex::new(ScenarioFindings::default()));
    world.spawn_on_driver("supervisor", cluster.clone().supervise());
    let warnings = WarningCollector::default();
    let scenario = Scenario {
        cluster: cluster.clone(),
        workload: workload.clone(),
        findings: findings.clone(),
        warnings: warnings.clone(),
    };
    world.spawn_on_driver("scenario", scenario.play(plan.faults.clone()));
    let ended = findings.clone();
    let stopped = warnings.collect(|| world.run(RUN_MAX, || ended.lock().over));
    let ScenarioFindings { mut violations, end, healed_in, steps, .. } =
        std::mem::take(&mut *findings.lock());
    let mut report = SimReport {
        hash: world.trace().hash(),
        simulated: world.now(),
        polls: world.polls(),
        coverage: world.trace().coverage(),
        branches: world.trace().branches().clone(),
        preemptions: world.preemptions(),
        network: cluster.network.statistics(),
        healed_in,
        steps,
        ..SimReport::default()
    };
    if stopped != SimStopReason::Done {
        let message = format!("the run did not finish: {stopped:?}");
        violations.push(Violation { rule: Rule::NOT_HEALED, message });
    }
    violations.extend(cluster.take_violations());
    violations.extend(check_event_counts(&report));
    let was_injected =
        |kind: &str| report.coverage.keys().any(|what| what.strip_prefix("fault ") == Some(kind));
    violations.extend(warnings.violations(was_injected, cluster.healed_at()));
    let workload: Option<Arc<Workload>> = workload.lock().take();
    let mut history =
        workload.as_ref().map(|w| w.with_history(|history| history.clone())).unwrap_or_default();
    let mut watchers = workload.as_ref().map(|workload| workload.take_watchers()).unwrap_or_default();
    // Reads may be stale while a rollback is undetected, so exclude those that overlap such a period.
    for window in cluster.undetected_rollbacks() {
        let watched =
            watchers.iter_mut().flat_map(|watcher| [&mut watcher.delivered, &mut watcher.caught_up]);
        for reads in watched.chain([&mut history.reads]) {
            reads.retain(|read| read.completed < window.start || read.invoked > window.end);
        }
    }
    // Text clients of the main table record which requests fallbacks answered.
    let sloppy = plan.options.sloppy && plan.options.clients_use != Protocols::Text;
    let [exact, terms] =
        [HEALTHY_CLOCK_SKEW_MAX, plan.clock_skew_max()].map(|skew| plan.assumptions(&cluster, skew, sloppy));
    let (found, checked) = match cluster.wrong_time() {
        Some(wrong) => check_around(&history, wrong, [exact, terms], end.as_ref()),
        None => check(&history, terms, end.as_ref()),
    };
    if found.is_empty() {
        violations.extend(check_watchers(&history, &watchers, terms, end.as_ref()));
    }
    violations.extend(found);
    let terms = plan.assumptions(&cluster, plan.clock_skew_max(), plan.options.sloppy);
    violations.extend(workload.iter().flat_map(|workload| check_collections(&cluster, workload, terms)));
    violations.extend(workload.iter().flat_map(|workload| check_conditions(&report, workload, terms)));
    violations.extend(cluster.disk_waits_on_workers());
    cluster.close();
    report.reads_checked = checked;
    report.violations = violations;
    report.writes = history.outcomes();
    report.reads = [history.reads.len() as u64, history.reads_failed];
    report
}

/// Checks the history of the table with collections, given the assumptions for the main table.
fn check_collections(cluster: &SimCluster, workload: &Workload, main: CheckAssumptions) -> Vec<Violation> {
    let Some(table) = cluster.options.collections else { return Vec::new() };
    let mut history = workload.take_elements();
    for window in cluster.undetected_rollbacks() {
        history
            .reads
            .retain(|read| read.is_converged || read.completed < window.start || read.invoked > window.end);
    }
    // A schema fault may remove a replica for a while, and one fallback node may stand in for several.
    let replicas = main.copies.iter().sum::<usize>() - usize::from(cluster.options.has_fault("schema"));
    let holders = if main.sloppy { 1 } else { majority(replicas) };
    let terms = ElementAssumptions {
        mode: main.mode,
        is_durable: main.disks_lost < holders,
        sloppy: main.sloppy,
        in_real_time: main.in_real_time,
        clocks_apart: if main.clocks_apart > HEALTHY_CLOCK_SKEW_MAX { Nanos::MAX } else { main.clocks_apart },
        write_duration_max: table.write_duration_max(),
    };
    check_elements(&history, terms)
}

/// Checks the history of the registers and counters, given the assumptions for the main table.
fn check_conditions(report: &SimReport, workload: &Workload, main: CheckAssumptions) -> Vec<Violation> {
    if report.coverage.contains_key(SERVED_ROLLED_BACK) {
        return Vec::new();
    }
    let clocks_apart =
        if main.clocks_apart > HEALTHY_CLOCK_SKEW_MAX { Nanos::MAX } else { main.clocks_apart };
    let history = workload.take_serial(main.in_real_time);
    let mut violations = check_serial(&history, CheckAssumptions { clocks_apart, ..main });
    // Invariant P6: a purged partition starts at the present if the cluster time has gone back.
    if main.clocks_apart == Nanos::MAX && workload.options.purges_tombstones() {
        violations.retain(|violation| violation.rule != Rule::FENCING_TOKEN_ORDER);
    }
    violations
}

/// Returns the violations that the numbers of a run's events show.
fn check_event_counts(report: &SimReport) -> Vec<Violation> {
    let count = |event: &str| report.coverage.get(event).copied().unwrap_or(0);
    let (bootstraps, reordered) = (count("cluster_bootstrapped"), count(UPDATE_REORDERED));
    let mut violations = Vec::new();
    if bootstraps > 1 {
        let message = format!("{bootstraps} clusters were bootstrapped instead of one");
        violations.push(Violation { rule: Rule::NODE_HEALTH, message });
    }
    // Updates are ordered within a partition (invariant V11).
    if reordered > 0 {
        let message = format!("{reordered} updates were applied after one of their key that began later");
        violations.push(Violation { rule: Rule::UPDATES_REORDERED, message });
    }
    violations
}

struct Scenario {
    cluster: Arc<SimCluster>,
    workload: Arc<Mutex<Option<Arc<Workload>>>>,
    findings: Arc<Mutex<ScenarioFindings>>,
    warnings: WarningCollector,
}

impl Scenario {
    async fn play(self, faults: Vec<PlannedFault>) {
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
        let only_table = cluster.options.conditions.filter(|table| !table.has_main_table);
        let inspected = only_table.and_then(|table| table.names().next()).unwrap_or(TABLE);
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
        self.start_carts(&workload, faults).await?;
        world.set_buggify(cluster.options.buggify);
        self.start_clients(&workload);
        cluster.set_statement_fault_handler(self.statement_fault_handler(&workload));
        self.inject_faults(faults).await?;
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
        if cluster.options.has_main_table() {
            self.converge(&workload, healed).await?;
        }
        if cluster.options.collections.is_some() {
            ConvergedTable::wait_for(cluster, COLLECTIONS_TABLE).await?;
            operator().compare_final_scans().await?;
        }
        if cluster.options.indexes.is_some() {
            cluster.check_stored_indexes(KEYSPACE, &workload.created_indexes(), HEAL_WITHIN).await?;
        }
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

    /// Lets the horizons pass the workload's deletions, and purges those, if the run has a [`SimOptions::final_wait`].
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
    async fn inject_faults(&self, faults: &[PlannedFault]) -> Result<(), Violation> {
        if self.cluster.options.is_large {
            let mut large = LargeRun::new(&self.cluster);
            let played = large.play().await;
            self.findings.lock().steps = large.steps;
            return played;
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

//! Executes one simulation run, from its seed to its report.

mod plan;
mod scenario;

pub use plan::SimPlan;

use crate::cluster::{SERVED_ROLLED_BACK, SimCluster};
use crate::large::LargeRunStep;
use crate::log_check::WarningCollector;
use crate::oracle::documents::check_documents;
use crate::oracle::linearizability::check_serial;
use crate::oracle::places::check_places;
use crate::oracle::{ElementAssumptions, check_elements, check_watchers};
use crate::table_options::{PlacedTable, SimCollections};
use crate::workload::Workload;
use dunlin_check::oracle::{CheckAssumptions, Rule, Violation, check, check_around};
use dunlin_testkit::executor::{PreemptionCounts, SimStopReason, SimWorld, UPDATE_REORDERED};
use dunlin_testkit::network::NetworkStatistics;
use dunlin_types::consistency::majority;
use dunlin_types::time::{MILLISECOND, Nanos, SECOND};
use parking_lot::Mutex;
use scenario::{Scenario, ScenarioFindings};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Maximum virtual duration of a run.
const RUN_MAX: Nanos = 2000 * SECOND;

/// Maximum skew between healthy clocks. Expiry times are whole seconds on the coordinator's clock, which is
/// accurate to this limit.
const HEALTHY_CLOCK_SKEW_MAX: Nanos = 2 * MILLISECOND;
/// Maximum skew after clock correction. Smaller offsets are not corrected, and a gossip exchange measures a
/// peer's clock only to within half its round-trip time.
const CORRECTED_CLOCK_SKEW_MAX: Nanos = 2 * SECOND;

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
    // The clients of the main table record which requests fallbacks answered.
    let [exact, terms] =
        [HEALTHY_CLOCK_SKEW_MAX, plan.clock_skew_max()].map(|skew| plan.assumptions(&cluster, skew, false));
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

/// Checks the histories of the tables of collections, places, documents and counts, given the assumptions for the main table.
fn check_collections(cluster: &SimCluster, workload: &Workload, main: CheckAssumptions) -> Vec<Violation> {
    let mut elements = workload.take_elements();
    let [mut places, mut documents, mut counts] =
        [PlacedTable::Places, PlacedTable::Documents, PlacedTable::Counts]
            .map(|table| std::mem::take(&mut *workload.placed(table)));
    for window in cluster.undetected_rollbacks() {
        let is_outside = |invoked, completed| completed < window.start || invoked > window.end;
        elements.reads.retain(|read| read.is_converged || is_outside(read.invoked, read.completed));
        for history in [&mut places, &mut documents, &mut counts] {
            history.reads.retain(|read| read.is_converged || is_outside(read.invoked, read.completed));
        }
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
        write_duration_max: cluster
            .options
            .collections
            .map_or(Nanos::MAX, SimCollections::write_duration_max),
    };
    let disks_lost = if terms.is_durable { main.disks_lost } else { usize::MAX };
    let placed = CheckAssumptions { disks_lost, clocks_apart: terms.clocks_apart, ..main };
    let mut totals = check_places(&counts, placed);
    for violation in &mut totals {
        violation.rule = Rule::WRONG_TOTAL;
    }
    [
        check_elements(&elements, terms),
        check_places(&places, placed),
        check_documents(&documents, placed),
        totals,
    ]
    .concat()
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

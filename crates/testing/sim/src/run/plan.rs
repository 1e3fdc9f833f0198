//! Derives the options and faults of a run from its seed.

use crate::fault::{PlannedFault, SimFault, plan};
use crate::fault_kinds::KINDS;
use crate::options::SimOptions;
use crate::random::RandomPurpose;
use crate::table_options::TablePreset;
use dunlin_node::config::RepairSection;
use dunlin_types::random::SeededRng;
use dunlin_types::time::{Nanos, SECOND};

/// Fault kinds after which a replica resynchronises.
const PARTIAL_LOSSES: [&str; 5] = ["restore", "rollback", "rollback-part", "flip-log", "flip-table"];
/// With the shipped time settings, one run in this many waits until tombstones are purged.
const LONG_RUNS: u64 = 16;
/// Duration of a run with a lone node. The node serves for about 9 s, and must do so for the last 4.
const LONE_RUN_DURATION: Nanos = 20 * SECOND;

/// Complete description of a run: its options and its fault plan.
#[derive(Clone, Debug)]
pub struct SimPlan {
    /// Parameters of the run.
    pub options: SimOptions,
    /// Faults to inject, with their times.
    pub faults: Vec<PlannedFault>,
}

impl SimPlan {
    /// Derives a plan from a seed, with no planted bug. One seed in five has watchers, one in five indexes, and one in
    /// five documents and counters that need no majority.
    pub fn from_seed(seed: u64) -> SimPlan {
        let mut plan = SimPlan::from_preset(seed, TablePreset::draw(seed));
        if SeededRng::new(seed, RandomPurpose::HasWatchers).chance(0.2) {
            plan.options = plan.options.with_watchers();
        }
        if SeededRng::new(seed, RandomPurpose::HasIndexes).chance(0.2) {
            plan.options = plan.options.with_indexes();
        }
        if SeededRng::new(seed, RandomPurpose::HasMerging).chance(0.2) {
            plan.options = plan.options.with_merging();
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
            TablePreset::Availability => return SimPlan::for_availability(options),
            TablePreset::Topology => return SimPlan::from_options(options.focused_on_topology()),
            TablePreset::Merging => return SimPlan::from_options(options.focused_on_merging()),
            TablePreset::Collections => options.with_collections(),
            TablePreset::Conditions => options.with_conditions(),
            TablePreset::Paxos => options.with_only_conditions(),
            TablePreset::Watch => options.focused_on_watchers(),
            TablePreset::Places => match options.focused_on_places() {
                options if options.absence.is_some() => return SimPlan::from_options(options),
                options => options,
            },
            TablePreset::Indexes => options.focused_on_indexes(),
            TablePreset::Basic | TablePreset::Clustered | TablePreset::Scalar => options,
        };
        SimPlan::from_options(options.with_gray_failures().with_sloppy_purging())
    }

    /// Creates a plan that checks liveness. In one of five, a node restarts at once and is isolated until the end.
    fn for_availability(options: SimOptions) -> SimPlan {
        let options = options.focused_on_availability();
        let mut rng = SeededRng::new(options.seed, RandomPurpose::LoneNode);
        if !rng.chance(0.2) {
            return SimPlan::from_options(options);
        }

        let machine = rng.below(u64::from(options.nodes)) as u32;
        let (at, lasts) = (rng.below(SECOND), SECOND / 10);
        let crash = if rng.chance(0.5) {
            SimFault::Kill { machine, lasts }
        } else {
            SimFault::Power { machine, lasts }
        };
        let isolation = SimFault::Split { group: 1 << machine, lasts: LONE_RUN_DURATION - at };

        let options = SimOptions { duration: LONE_RUN_DURATION, faults: options.faults - 1, ..options };
        let mut plan = SimPlan::from_options(options);
        plan.faults.extend([crash, isolation].map(|fault| PlannedFault { at, fault }));
        plan.faults.sort_by_key(|planned| planned.at);
        plan
    }

    /// Creates a plan from the given options, generating its faults.
    pub fn from_options(options: SimOptions) -> SimPlan {
        let faults = plan(&options);
        SimPlan { options, faults }
    }
}

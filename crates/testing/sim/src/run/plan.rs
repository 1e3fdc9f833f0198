//! Derives the options and faults of a run from its seed.

use crate::fault::{PlannedFault, plan};
use crate::fault_kinds::KINDS;
use crate::options::SimOptions;
use crate::random::RandomPurpose;
use crate::table_options::TablePreset;
use dunlin_node::config::RepairSection;
use dunlin_types::random::SeededRng;
use dunlin_types::time::SECOND;

/// Fault kinds after which a replica resynchronises.
const PARTIAL_LOSSES: [&str; 5] = ["restore", "rollback", "rollback-part", "flip-log", "flip-table"];
/// With the shipped time settings, one run in this many waits until tombstones are purged.
const LONG_RUNS: u64 = 16;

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

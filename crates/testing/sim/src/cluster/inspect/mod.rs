//! Checks of internal node state that clients cannot observe: Merkle trees, ring layouts and queue limits
//! (oracles 9, 12 and 14 in `design/testing/simulation.md`).

mod batches;
mod calls;
mod floors;
mod layout_tracker;
mod layouts;
mod queues;
mod stalls;
mod trees;

pub(super) use batches::BatchingHandler;
pub(super) use calls::checked_handler;
pub(super) use layout_tracker::LayoutTracker;
pub(super) use queues::check_drained;
pub(super) use trees::check_trees;

use super::SimCluster;
use dunlin_types::Key;
use dunlin_types::time::{MILLISECOND, Nanos};
use std::sync::Arc;

/// Interval between inspections. States that come and go within one interval are not checked.
const INSPECTION_INTERVAL: Nanos = 50 * MILLISECOND;
/// Number of inspections between two samples of the nodes' stored records.
const INSPECTIONS_PER_SAMPLE: u64 = 10;

impl SimCluster {
    /// Checks the ring layouts and queues of all running nodes periodically, forever. `table` is (keyspace,
    /// name), and `keys` returns the keys written to it so far.
    pub async fn inspect(self: Arc<Self>, table: (&str, &str), keys: impl Fn() -> Vec<Key>) {
        for round in 0..u64::MAX {
            let nodes = self.running_all();
            self.inspect_layouts(&nodes);
            self.inspect_members(&nodes, table);
            self.inspect_restored_trees();
            self.inspect_clocks(&nodes);
            if round % INSPECTIONS_PER_SAMPLE == 0 {
                self.sample_stored_records(&nodes, table, &keys);
                self.inspect_horizons();
                self.inspect_floors(&nodes);
                self.inspect_lone_nodes(&nodes);
            }
            for running in nodes {
                self.inspect_queues(&running.node);
            }
            self.world.sleep(INSPECTION_INTERVAL).await;
        }
    }
}

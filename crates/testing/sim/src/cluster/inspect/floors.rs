//! Check that the purge floor of a token never falls on a node that keeps owning it (invariants R13 and P7).

use super::layout_tracker::SavedFloors;
use crate::cluster::{RunningNode, SimCluster};
use dunlin_check::oracle::Rule;
use dunlin_node::Node;
use dunlin_ring::Layout;
use dunlin_types::Micros;

impl SimCluster {
    /// Compares the floors of the nodes that have lost no data with the last ones that they had saved.
    pub(super) fn inspect_floors(&self, nodes: &[RunningNode]) {
        let is_intact = |running: &&RunningNode| !*self.machine(running.host.0 - 1).lost_data.lock();
        let saved = &mut self.layouts.lock().floors;
        for RunningNode { node, .. } in nodes.iter().filter(is_intact) {
            let view = node.view();
            for table in view.tables() {
                let (id, Some(placed)) = (table.def.id, table.keyspace.placements.first()) else { continue };
                let ranges = view.owned(table).iter().map(|vnode| vnode.range);
                let owned = ranges.filter(|range| placed.replicas(range.first).contains(&view.me));
                let floors = SavedFloors {
                    layout: placed.layout.clone(),
                    vnodes: owned.map(|range| (range, node.ranges.floor(id, range))).collect(),
                };

                let before = saved.get(&(view.me, id));
                if let Some(before) =
                    before.filter(|before| is_within_one_change(&before.layout, &floors.layout))
                {
                    self.compare_floors(node, &table.def.name, before, &floors);
                }
                if node.ranges.read(|states| states.are_horizons_saved(id)) {
                    saved.insert((view.me, id), floors);
                }
            }
        }
    }

    fn compare_floors(&self, node: &Node, table: &str, before: &SavedFloors, after: &SavedFloors) {
        for (range, floor) in &after.vnodes {
            let at = before.vnodes.partition_point(|(old, _)| old.last < range.first);
            let containing = before.vnodes.get(at).filter(|(old, _)| old.contains(range.first));
            let Some((old_range, old_floor)) = containing else { continue };
            if old_range != range && *old_floor > Micros(0) {
                self.world.trace_event("floor checked after a doubling", &[]);
            }
            if floor < old_floor {
                let name = &node.config.node.name;
                let message = format!(
                    "the floor of {range:?} in {table} on {name} fell from {old_floor:?} to {floor:?}"
                );
                self.report_violation(Rule::FLOOR_LOWERED, message);
            }
        }
    }
}

/// Returns whether at most one change other than a doubling leads from `old` to `new`. With more, a node may have given
/// up a range and gained it again.
fn is_within_one_change(old: &Layout, new: &Layout) -> bool {
    let changes = |layout: &Layout| layout.version - u64::from(layout.doublings);
    old.version <= new.version && changes(new) <= changes(old) + 1
}

//! Merkle tree check: every leaf that a node takes for valid must match the node's records, and leaves with equal
//! labels must have equal records on all nodes.

use crate::cluster::SimCluster;
use dunlin_check::oracle::{Rule, Violation};
use dunlin_node::Node;
use dunlin_repair::merkle::leaf::LeafRead;
use dunlin_repair::merkle::tree::{RecordHasher, slice};
use dunlin_repair::merkle::tree_cache::TreeReadPlan;
use dunlin_storage::{Engine, ReadMode};
use dunlin_types::{Position, TokenRange};
use std::collections::BTreeMap;

impl SimCluster {
    /// Checks that leaves with equal labels have equal sums. Convergence does not show that, because verification
    /// resets the labels.
    pub(crate) fn inspect_labels(&self) {
        let nodes = self.running_all();
        let mut sums = BTreeMap::new();
        for node in
            nodes.iter().map(|running| &running.node).filter(|node| node.ranges.untrusted().is_empty())
        {
            let view = node.view();
            let Some(layout) = view.newest_layout() else { continue };
            let hasher = RecordHasher::new(layout.partitioner_key);
            // Replicas remove the data of dropped columns at different times.
            for table in view.tables().filter(|table| table.def.columns.dropped().is_empty()) {
                let id = table.def.id;
                let floor = |range| nodes.iter().map(|other| other.node.ranges.floor(id, range)).max();
                let plan = |range| node.repairer.trees().plan(id, range, floor(range)?);
                for plan in view.owned(table).iter().filter_map(|vnode| plan(vnode.range)) {
                    for (leaf, label) in (0u32..).zip(plan.labels()) {
                        let tokens = slice(plan.range, plan.leaves_log2, leaf);
                        let Some(label) = label else { continue };
                        let Some(read) = read_leaf(node.store.engine(), &plan, tokens, &hasher) else {
                            continue;
                        };
                        let name = &node.config.node.name;
                        let key = (id, tokens.first, tokens.last, label.digest());
                        let (other, sum) = *sums.entry(key).or_insert((name, read.sum));
                        if sum != read.sum {
                            let table = view.name_of_table(id);
                            let message = format!(
                                "{other} and {name} have one label for different records in {tokens:?} of {table}"
                            );
                            self.report_violation(Rule::TREE_STALE, message);
                        }
                    }
                }
            }
        }
    }

    /// Checks the trees of the nodes that have started since the last call.
    pub(super) fn inspect_restored_trees(&self) {
        for number in 0..self.len() {
            let Some(running) = self.running(number) else { continue };
            let trees = running.node.repairer.trees();
            let before = self.machine(number).trees.lock().replace(trees.clone());
            if before.is_some_and(|before| std::sync::Arc::ptr_eq(&before, trees)) {
                continue;
            }
            match check_trees(&running.node) {
                Ok(0) => {}
                Ok(_) => self.world.trace_event("restored Merkle trees checked", &[u64::from(number)]),
                Err(Violation { rule, message }) => self.report_violation(rule, message),
            }
        }
    }
}

/// Compares the valid leaves of a node's vnodes with their records, and returns how many there are. Leaves that
/// cannot be read because of an injected fault are skipped.
pub(in crate::cluster) fn check_trees(node: &Node) -> Result<usize, Violation> {
    let (view, mut checked) = (node.view(), 0);
    let Some(layout) = view.newest_layout() else { return Ok(0) };
    let hasher = RecordHasher::new(layout.partitioner_key);
    for table in view.tables() {
        let id = table.def.id;
        let plan = |range| node.repairer.trees().plan(id, range, node.ranges.horizon(id, range));
        for plan in view.owned(table).iter().filter_map(|vnode| plan(vnode.range)) {
            for (leaf, cached) in (0u32..).zip(plan.cached()) {
                let Some(cached) = cached else { continue };
                let tokens = slice(plan.range, plan.leaves_log2, leaf);
                let Some(read) = read_leaf(node.store.engine(), &plan, tokens, &hasher) else {
                    continue;
                };
                let floor = node.ranges.floor(id, plan.range);
                if read.sum != cached.sum && !cached.may_include_purged(floor) {
                    let (name, table) = (&node.config.node.name, view.name_of_table(id));
                    let message =
                        format!("{name} has the leaf {cached:?} for {tokens:?} of {table}, not {read:?}");
                    return Err(Violation { rule: Rule::TREE_STALE, message });
                }
                checked += 1;
            }
        }
    }
    Ok(checked)
}

/// Computes a leaf from the engine's records; `None` if that fails or the result could not be cached.
fn read_leaf(
    engine: &Engine,
    plan: &TreeReadPlan,
    tokens: TokenRange,
    hasher: &RecordHasher,
) -> Option<LeafRead> {
    let (mut read, mut last) = (LeafRead::default(), None::<Position>);
    loop {
        let after = last.as_ref().map(|(token, key)| (*token, key));
        let (page, _) = engine.scan(plan.table, tokens, after, 512, 1 << 20, ReadMode::Background).ok()?;
        last = page.last_position();
        for entry in &page.entries {
            read.add_stored(entry, hasher, plan.horizon).ok()?;
        }
        if !page.more {
            return (read.from <= read.upto).then_some(read);
        }
    }
}

//! Queue checks: a node's queues must stay within their configured limits and be empty after the node stops.

use crate::cluster::SimCluster;
use dunlin_check::oracle::{Rule, Violation};
use dunlin_node::Node;

impl SimCluster {
    pub(super) fn inspect_queues(&self, node: &Node) {
        let (admission, statements) = (node.admission(), self.options.statements);
        if admission.waiting > 0 {
            self.world.trace_event("admission queue not empty", &[]);
        }
        self.check_limit(node, "statements in progress", admission.in_flight, statements);
        self.check_limit(node, "queued statements", admission.waiting, 2 * statements);
    }

    pub(super) fn check_limit(&self, node: &Node, what: &str, count: usize, max: usize) {
        if count > max {
            let name = &node.config.node.name;
            self.report_violation(
                Rule::UNBOUNDED,
                format!("{name} has {count} {what}, which exceeds the limit of {max}"),
            );
        }
    }
}

/// Checks that a stopped node counts no work as in progress. A nonzero counter means that capacity leaked
/// while the node was running.
pub(in crate::cluster) fn check_drained(node: &Node) -> Result<(), Violation> {
    let clients = &node.workers[0].clients;
    let counts = [
        ("bytes reserved for requests", clients.settings.work_bytes - clients.work_budget.available()),
        ("statements in progress", node.admission().in_flight),
        ("coordinator requests in progress", node.coordinator().core().foreground.in_flight() as usize),
        (
            "internode requests in progress",
            node.workers.iter().map(|worker| worker.handler.in_flight()).sum(),
        ),
        ("writes waiting for the commit log", node.store.waiting()),
    ];
    let Some((what, count)) = counts.into_iter().find(|(_, count)| *count > 0) else { return Ok(()) };
    let message = format!("{} has stopped but still counts {count} {what}", node.config.node.name);
    Err(Violation { rule: Rule::UNBOUNDED, message })
}

//! A node's queues stay within what it was configured with, and are empty when its work has ended.

use crate::cluster::Cluster;
use crate::oracle::{Rule, Violation};
use dunlin_server::Node;

impl Cluster {
    pub(super) fn inspect_queues(&self, node: &Node) {
        let (admission, statements) = (node.clients.admission.stats(), self.options.statements);
        if admission.waiting > 0 {
            self.world.note("statements seen waiting", &[]);
        }
        self.bound(node, "statements at work", admission.at_work, statements);
        self.bound(node, "statements that wait", admission.waiting, 2 * statements);
    }

    pub(super) fn bound(&self, node: &Node, what: &str, count: usize, max: usize) {
        if count > max {
            let name = &node.config.node.name;
            self.violate(Rule::Unbounded, format!("{name} has {count} {what}, and may have {max}"));
        }
    }
}

/// Error: a node whose tasks have all ended still counts something as under way, and so has had less room ever since.
pub(in crate::cluster) fn are_drained(node: &Node) -> Result<(), Violation> {
    let counts = [
        ("statements at work", node.clients.admission.stats().at_work),
        ("requests at its coordinator", node.coordinator().core().foreground.at_work() as usize),
        ("requests of other nodes", node.config.limits.internode_requests - node.handler.places()),
        ("writes that wait for the log", node.store.waiting()),
    ];
    let Some((what, count)) = counts.into_iter().find(|(_, count)| *count > 0) else { return Ok(()) };
    let message = format!("{} was stopped, and counts {count} {what}", node.config.node.name);
    Err(Violation { rule: Rule::Unbounded, message })
}

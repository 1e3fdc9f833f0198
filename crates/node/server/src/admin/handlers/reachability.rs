//! Reachability between nodes, and the network faults that it indicates.

use dunlin_admin::{FailureDetectorResponse, NodeReachability, PeerReachability};
use dunlin_cluster::ObservedNode;
use dunlin_gossip::{REACHABILITY_PEERS_MAX, key};
use dunlin_node::Node;
use dunlin_types::HostId;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Maximum number of nodes listed by name in one message.
const NAMED_MAX: usize = 5;
/// Nodes that go down within this time of each other are reported as one group.
const GROUP_WINDOW: Duration = Duration::from_secs(5);
/// Minimum time without messages before a link between two nodes is reported as broken; every link to a node
/// that has just started is silent for a moment.
const SILENCE_MIN: Duration = Duration::from_secs(10);
/// Phi from which a node may have failed. Nodes mark it down at slightly different times, and that is no broken link.
const FAILING_PHI: f64 = 1.0;

/// Handles `failuredetector`: returns the reachability matrix, as far as the nodes have reported it.
pub(super) fn failure_detector(node: &Node) -> FailureDetectorResponse {
    let seen = present(node);
    let is_reported = seen.len() <= REACHABILITY_PEERS_MAX + 1;
    let node_entry = |n: &ObservedNode| NodeReachability {
        name: n.name.clone(),
        host_id: n.host.to_string(),
        up: n.up,
        phi: n.phi,
        hears: if n.up && is_reported {
            seen.iter()
                .filter(|other| other.host != n.host)
                .map(|other| peer_reachability(n, other))
                .collect()
        } else {
            Vec::new()
        },
    };

    let mut lines = warnings(node);
    if !is_reported {
        lines.push(format!(
            "nodes do not report their reachability in clusters of more than {} nodes",
            REACHABILITY_PEERS_MAX + 1
        ));
    }
    FailureDetectorResponse { nodes: seen.iter().map(node_entry).collect(), remarks: lines }
}

fn peer_reachability(by: &ObservedNode, other: &ObservedNode) -> PeerReachability {
    let unheard = by.unreachable_peers.iter().find(|(unheard, _)| unheard.host == other.host);
    PeerReachability {
        name: other.name.clone(),
        host_id: other.host.to_string(),
        through: match unheard {
            None => "itself",
            Some((unheard, _)) if unheard.down => "down",
            Some(_) => "others",
        }
        .to_owned(),
        for_s: unheard.map(|(_, age)| age.as_secs_f64()),
    }
}

fn present(node: &Node) -> Vec<ObservedNode> {
    node.membership.status().nodes().into_iter().filter(|n| n.state != "left" || n.up).collect()
}

/// Returns warnings about broken links and possible partitions, one sentence each.
pub(super) fn warnings(node: &Node) -> Vec<String> {
    let seen = present(node);
    let heard = seen.iter().filter(|n| n.up && n.phi.is_none_or(|phi| phi < FAILING_PHI));
    let names: BTreeMap<HostId, &str> = heard.map(|n| (n.host, n.name.as_str())).collect();
    let unreachable = seen.iter().filter(|n| n.up).map(|n| {
        let lasting = n.unreachable_peers.iter().filter(|(_, age)| *age >= SILENCE_MIN);
        (n.name.as_str(), lasting.filter_map(|(unheard, _)| names.get(&unheard.host).copied()).collect())
    });
    let silent = seen.iter().filter(|n| !n.up && n.value(key::STATUS) != Some(key::STATUS_SHUTDOWN));
    let silent = silent.filter_map(|n| Some((n.down_for?, n.name.as_str())));
    let mut lines = broken_links(&unreachable.collect());
    lines.extend(simultaneous_failures(silent.collect()));
    lines
}

/// Describes the broken links. `unreachable` maps each node that is up to the other live nodes from which it
/// receives nothing directly.
fn broken_links(unreachable: &BTreeMap<&str, BTreeSet<&str>>) -> Vec<String> {
    // Nodes that miss the same peers share one line.
    let mut alike: BTreeMap<&BTreeSet<&str>, BTreeSet<&str>> = BTreeMap::new();
    for (name, unheard) in unreachable.iter().filter(|(_, unheard)| !unheard.is_empty()) {
        alike.entry(unheard).or_default().insert(name);
    }

    let misses = |name: &str, to: &str| unreachable.get(name).is_some_and(|unheard| unheard.contains(to));
    let mut lines = Vec::new();
    for (unheard, by) in &alike {
        let back = unheard.iter().flat_map(|one| by.iter().map(|other| misses(one, other)));
        let (mut both_ways, mut one_way) = (true, true);
        for is_broken in back {
            both_ways &= is_broken;
            one_way &= !is_broken;
        }

        let (receivers, silent) = (listed(by), listed(unheard));
        if both_ways {
            // Report a symmetric cut only once.
            if alike.get(by) != Some(*unheard) || by < *unheard {
                lines.push(format!(
                    "{receivers} and {silent} cannot reach each other, while other nodes reach both: the \
                     network between them is down"
                ));
            }
        } else if one_way {
            lines.push(format!(
                "one-way link: {silent} can receive from {receivers}, but not the other way round: packets \
                 from {silent} to {receivers} are lost; check firewalls and routes between them"
            ));
        } else {
            lines.push(format!(
                "{receivers} cannot receive from {silent}, while other nodes can: check firewalls and routes"
            ));
        }
    }
    lines
}

/// Reports groups of nodes that went down at about the same time. `silent` lists the nodes that went down
/// without announcing a shutdown, and how long ago.
fn simultaneous_failures(mut silent: Vec<(Duration, &str)>) -> Vec<String> {
    silent.sort_unstable();
    let groups = silent.chunk_by(|(one, _), (next, _)| next.saturating_sub(*one) <= GROUP_WINDOW);
    let several = groups.filter(|group| group.len() > 1);
    several
        .map(|group| {
            let names: BTreeSet<&str> = group.iter().map(|(_, name)| *name).collect();
            format!(
                "{} stopped responding at the same time: either they all failed, or a network partition \
                 separates them from this node",
                listed(&names)
            )
        })
        .collect()
}

fn listed(names: &BTreeSet<&str>) -> String {
    let named: Vec<&str> = names.iter().take(NAMED_MAX).copied().collect();
    match names.len().saturating_sub(NAMED_MAX) {
        0 => named.join(", "),
        more => format!("{} and {more} more", named.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `n1:n2,n3` means that n1 receives nothing from n2 and n3.
    fn check(unreachable: &str, expected: &[&str]) {
        let nodes = unreachable.split(' ').filter_map(|node| node.split_once(':'));
        let unreachable =
            nodes.map(|(name, unheard)| (name, unheard.split(',').filter(|n| !n.is_empty()).collect()));
        let lines = broken_links(&unreachable.collect());
        assert_eq!(lines.len(), expected.len(), "{lines:?}");
        for (line, start) in lines.iter().zip(expected) {
            assert!(line.starts_with(start), "{line:?} for {start:?}");
        }
    }

    #[test]
    fn broken_links_are_reported_once() {
        check("n1: n2: n3:", &[]);
        check("n1: n2:n1 n3:", &["one-way link: n1 can receive from n2, but not the other way round"]);
        check("n1:n2 n2:n1 n3:", &["n1 and n2 cannot reach each other"]);
        check("n1:n3 n2:n3 n3:n1,n2 n4:", &["n1, n2 and n3 cannot reach each other"]);
        check("n1: n2:n1 n3:n1 n4:", &["one-way link: n1 can receive from n2, n3"]);
        check("n1:n2 n2:n1 n3:n1", &["n2, n3 cannot receive from n1", "n1 and n2 cannot reach each other"]);
    }

    #[test]
    fn simultaneous_failures_are_reported_in_one_line() {
        let s = Duration::from_secs;
        assert_eq!(simultaneous_failures(vec![(s(9), "n1")]), Vec::<String>::new());
        assert_eq!(simultaneous_failures(vec![(s(9), "n1"), (s(60), "n2")]), Vec::<String>::new());
        let lines = simultaneous_failures(vec![(s(100), "n4"), (s(9), "n1"), (s(12), "n2")]);
        assert!(
            lines.len() == 1 && lines[0].starts_with("n1, n2 stopped responding at the same time"),
            "{lines:?}"
        );
    }
}

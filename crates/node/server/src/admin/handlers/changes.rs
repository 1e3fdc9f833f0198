//! Status of staged and running topology changes: the changes, the nodes they wait for, and streaming
//! progress.

use bytesize::ByteSize;
use dunlin_admin::{StreamingStatus, TopologyChange, Transition};
use dunlin_cluster::{BlockedChangeReport, ObservedNode, StreamProgress, TopologySnapshot};
use dunlin_gossip::key;
use dunlin_node::Node;
use dunlin_node::observability::metrics::SampleWriter;
use dunlin_planner::schema::describe;
use dunlin_replication::view::View;
use dunlin_ring::{ChangeSubject, Layout, LayoutChain, MemberProgress, ReplicationOverride, StagedChange};
use dunlin_types::HostId;
use dunlin_types::limits::VNODES_MAX;
use std::collections::{BTreeMap, BTreeSet};

/// Mean number of vnodes for each member below which a doubling is due.
const VNODES_PER_MEMBER_MIN: usize = 5;

/// Remaining time of streaming from which the status says how to shorten it, in seconds.
const SLOW_STREAMING_S: u64 = 6 * 3600;

/// Returns the pending topology changes and their progress; empty if there are none.
pub(super) fn transition(node: &Node) -> Transition {
    transition_in(&node.membership.status().topology(), &node.view()).unwrap_or_default()
}

/// Returns the pending topology changes of a snapshot, and their progress; `None` unless a change is pending or
/// data is moving.
pub(super) fn transition_in(topology: &TopologySnapshot, view: &View) -> Option<Transition> {
    let chain = topology.chain.as_ref()?;
    let mut changes = pending(chain, view);
    for BlockedChangeReport { subject, reason } in &topology.blocked {
        let is_subject = |change: &&mut TopologyChange| match subject {
            ChangeSubject::Host(host) => change.host_id == Some(host.to_string()),
            ChangeSubject::Keyspace(name) => change.host_id.is_none() && change.name == *name,
        };
        if let Some(change) = changes.iter_mut().find(is_subject) {
            change.blocked = Some(reason.clone());
        }
    }
    if changes.is_empty() && !chain.in_transition() {
        return None;
    }
    let seen = topology.nodes.iter().filter(|n| n.up);
    let copying = seen.filter_map(|n| {
        let progress = n.value(key::COPYING)?.parse().ok()?;
        Some(streaming_status(n.name.clone(), progress)).filter(|copying| copying.ranges > 0)
    });
    let waits_for = names_of(&topology.awaited, chain, view);
    let awaited = topology.nodes.iter().filter(|node| node.up && waits_for.contains(&node.name));
    let obstacles = awaited.map(|node| (node.name.clone(), obstacle_of(node, topology, view))).collect();
    Some(Transition { waits_for, obstacles, copying: copying.collect(), changes })
}

/// Returns a relative clause that says why a change waits for a node that is up, and what to do.
fn obstacle_of(node: &ObservedNode, topology: &TopologySnapshot, view: &View) -> String {
    if view.is_stalled(node.host) {
        "whose disk has stalled: fix the disk, or stop and remove the node".to_owned()
    } else if topology.progress.get(&node.host).is_some_and(MemberProgress::is_out_of_space) {
        "which has no room for its new ranges: free disk space there, or cancel the change (nodetool abort)"
            .to_owned()
    } else if let Some(tables) = node.value(key::CORRUPT).filter(|tables| !tables.is_empty()) {
        format!("which has corrupt SSTables of {tables}: run `nodetool scrub` there")
    } else {
        "which cannot stream, because its data is corrupt or being resynchronised, or it cannot reach its sources: run \
         `nodetool status` and `nodetool layout` there"
            .to_owned()
    }
}

/// Returns the topology changes that have not completed yet.
pub(super) fn pending(chain: &LayoutChain, view: &View) -> Vec<TopologyChange> {
    let hosts = chain.pending_changes().map(|(host, change)| TopologyChange {
        name: match change {
            StagedChange::Join(member) => member.name.clone(),
            _ => view.name_of(host),
        },
        host_id: Some(host.to_string()),
        change: match change {
            StagedChange::Join(_) if chain.completed().contains(host) => "update",
            change => change.name(),
        }
        .to_owned(),
        blocked: missing_majority(chain, host, change, view),
    });

    // A change back to the current replication is an aborted change, so it is not listed.
    let is_unchanged = |name: &str, to: &ReplicationOverride| {
        let def = view.schema.keyspace(name);
        def.is_some_and(|def| *chain.completed().replication_of(def) == to.replication)
    };
    let keyspaces =
        chain.pending_keyspaces().filter(|(name, to)| !is_unchanged(name, to)).map(|(name, to)| {
            let change = describe::replication(&to.replication);
            TopologyChange { name: name.to_owned(), change, ..TopologyChange::default() }
        });

    hosts.chain(keyspaces).collect()
}

/// Explains why an unforced removal or a replacement cannot apply, if later removals have left it no majority.
fn missing_majority(chain: &LayoutChain, host: HostId, change: &StagedChange, view: &View) -> Option<String> {
    let needs_majority = change.declares_dead() && *change != StagedChange::ForceRemove;
    (needs_majority && chain.check_majority_without(host).is_err()).then(|| {
        let name = view.name_of(host);
        let then = match change {
            StagedChange::Replace(new) => format!(", and restart {} without --replace", new.name),
            _ => String::new(),
        };
        format!(
            "the pending removals leave no majority of the members. If {name} will never return, run \
             `nodetool removenode {name} --force`{then}"
        )
    })
}

/// Returns the sorted names of members and of nodes that want to join.
fn names_of(hosts: &BTreeSet<HostId>, chain: &LayoutChain, view: &View) -> Vec<String> {
    // A node whose join has not begun is in no layout.
    let name = |host| {
        let mut joining = chain.pending_changes().filter_map(|(_, change)| match change {
            StagedChange::Join(member) | StagedChange::Replace(member) => Some(member),
            _ => None,
        });
        joining
            .find(|member| member.host == host)
            .map_or_else(|| view.name_of(host), |member| member.name.clone())
    };
    let names: BTreeSet<String> = hosts.iter().copied().map(name).collect();
    names.into_iter().collect()
}

fn streaming_status(node: String, progress: StreamProgress) -> StreamingStatus {
    let StreamProgress { ranges, copied, done, bytes, left, rate } = progress;
    let bytes_left = Some(left).filter(|left| *left > 0 || copied == ranges);
    StreamingStatus {
        node,
        ranges,
        ranges_copied: copied,
        ranges_done: done,
        bytes,
        bytes_left,
        rate_bytes: rate,
        eta_s: bytes_left.and_then(|left| left.checked_div(rate)),
    }
}

/// Formats the pending topology changes and their progress as warning lines for `nodetool status` and the
/// status page.
pub(super) fn warnings(node: &Node) -> Vec<String> {
    let topology = node.membership.status().topology();
    let view = node.view();
    let Transition { changes, waits_for, obstacles, copying } =
        transition_in(&topology, &view).unwrap_or_default();

    let mut lines: Vec<String> = changes
        .iter()
        .map(|change| {
            let abort = format!("nodetool abort {}", change.name);
            let what = change.describe();
            match &change.blocked {
                Some(reason) => format!("{what}: blocked, because {reason} ({abort} cancels the change)"),
                None => {
                    format!(
                        "{what}: data is streamed first, and reads use the previous owners until then \
                         ({abort} cancels the change)"
                    )
                }
            }
        })
        .collect();

    if let Some(chain) = &topology.chain {
        lines.extend(describe_waits(chain, waits_for, &obstacles));
        lines.extend(describe_missed(chain, &view));
        lines.extend(describe_too_few_vnodes(chain.newest()));
    }
    lines.extend(
        copying.iter().filter(|progress| progress.ranges_done < progress.ranges).map(describe_progress),
    );
    lines
}

/// Describes the nodes that the pending changes wait for, each with its remedy.
fn describe_waits(
    chain: &LayoutChain,
    mut down: Vec<String>,
    obstacles: &BTreeMap<String, String>,
) -> Vec<String> {
    let describe = |(name, obstacle)| format!("the change is waiting for {name}, {obstacle}");
    let mut lines: Vec<String> = obstacles.iter().map(describe).collect();
    down.retain(|name| !obstacles.contains_key(name));
    if down.is_empty() {
        return lines;
    }
    let names = down.join(", ");
    if !chain.in_transition() {
        lines.push(format!(
            "the change was withdrawn or has not started, so requests use only the current owners. It is waiting for \
             {names}, and then starts by itself: start the node again, cancel the change (nodetool abort), or remove \
             a member that will not return (nodetool removenode)"
        ));
    } else {
        let accept = ", or repeat the removal or replacement with --accept-data-loss to give up the writes that only \
                      these nodes have";
        let accept = if chain.newest().removed.is_empty() { "" } else { accept };
        lines.push(format!(
            "the change is waiting for {names}: start the node again, or remove it (nodetool removenode){accept}"
        ));
    }
    lines
}

/// Describes the members that were absent from a change, and have yet to hand over their former ranges.
fn describe_missed(chain: &LayoutChain, view: &View) -> Vec<String> {
    let describe = |host: &HostId| {
        let name = view.name_of(*host);
        let remedy = if view.is_alive(*host) {
            "it does so when no change is in progress; if this persists, run `nodetool status` there"
        } else {
            "start it, or remove it (nodetool removenode)"
        };
        format!(
            "{name} was absent from a topology change, and in its former ranges ALL fails and no tombstones are purged \
             until it has handed them over: {remedy}"
        )
    };
    chain.missed().handovers.keys().map(describe).collect()
}

/// Advises a doubling if the rounding to whole vnodes can make one member's share a fifth larger than another's.
fn describe_too_few_vnodes(layout: &Layout) -> Option<String> {
    let (vnodes, members) = (layout.vnodes.get(), layout.members.len());
    (vnodes < VNODES_MAX && vnodes as usize / members < VNODES_PER_MEMBER_MIN).then(|| {
        format!(
            "{members} members share only {vnodes} vnodes, so their loads can differ by more than a fifth: run \
             `nodetool vnodes double`, which moves no data"
        )
    })
}

fn describe_progress(progress: &StreamingStatus) -> String {
    let StreamingStatus { node, ranges, ranges_copied, bytes, rate_bytes, .. } = progress;
    let (size, rate) = (ByteSize(*bytes).display().iec(), ByteSize(*rate_bytes).display().iec());
    let left = progress.bytes_left.zip(progress.eta_s).map_or_else(String::new, |(bytes, eta_s)| {
        format!(", about {} and {eta_s} s left", ByteSize(bytes).display().iec())
    });
    let remedy = progress.eta_s.filter(|eta_s| *eta_s >= SLOW_STREAMING_S).map_or_else(String::new, |eta_s| {
        format!(
            "; that is {} hours: unless disks, network or repair.stream_rate are the limit, streaming yields to \
             clients, and `nodetool --all config set repair.stream_rate_min RATE` speeds it up",
            eta_s / 3600
        )
    });
    format!("{node} is streaming data: {ranges_copied} of {ranges} ranges, {size} at {rate}/s{left}{remedy}")
}

/// Writes the metrics of pending topology changes and streaming progress.
pub(super) fn samples(node: &Node, out: &mut SampleWriter<'_>) {
    let transition = transition(node);
    let help = "Membership and replication changes that have not completed yet";
    out.gauge("changes_pending", help, transition.changes.len());
    let mut copying = transition.copying;
    // Export this node's series before it streams anything, so that their first change is visible.
    let own = &node.config.node.name;
    if copying.iter().all(|progress| progress.node != *own) {
        copying.push(streaming_status(own.clone(), StreamProgress::default()));
    }
    for progress in copying {
        let mut out = out.with("peer", progress.node);
        let help = "Ranges that a node gains in the current topology change";
        out.gauge("streaming_ranges", help, progress.ranges);
        let help = "Ranges that a node has received in the current topology change";
        out.gauge("streaming_ranges_copied", help, progress.ranges_copied);
        let help = "Bytes that a node has received in the current topology change";
        out.gauge("streaming_received_bytes", help, progress.bytes);
        let help = "Estimated bytes that a node has yet to receive; 0 until an estimate is available";
        out.gauge("streaming_left_bytes", help, progress.bytes_left.unwrap_or(0));
        let help = "Estimated time until a node finishes streaming; 0 until an estimate is available";
        out.gauge("streaming_left_seconds", help, progress.eta_s.unwrap_or(0));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_left_follows_from_the_size_left_and_the_rate() {
        let line = |copied: u64, left: u64, rate: u64| {
            let progress = StreamProgress {
                ranges: 100,
                copied,
                done: 0,
                bytes: copied << 20,
                left: left << 20,
                rate: rate << 20,
            };
            // Round-trip through the gossip encoding.
            describe_progress(&streaming_status("n4".to_owned(), progress.to_string().parse().unwrap()))
        };
        assert_eq!(line(0, 0, 0), "n4 is streaming data: 0 of 100 ranges, 0 B at 0 B/s");
        assert_eq!(line(4, 0, 2), "n4 is streaming data: 4 of 100 ranges, 4.0 MiB at 2.0 MiB/s");
        assert_eq!(
            line(20, 80, 2),
            "n4 is streaming data: 20 of 100 ranges, 20.0 MiB at 2.0 MiB/s, about 80.0 MiB and 40 s left"
        );
        let slow = line(20, 2 << 20, 4);
        assert!(slow.contains("that is 145 hours") && slow.contains("repair.stream_rate_min"), "{slow}");
    }
}

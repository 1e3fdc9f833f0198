//! Output of `nodetool plan`: the data that would move and the resulting replica placement.

use super::format::{grid, size};
use dunlin_admin::{PlanDataCenter, PlanKeyspace, PlanNode, PlanResponse};
use dunlin_terminal::printable;
use std::fmt::Write as _;

const COLUMNS: [&str; 5] = ["node", "rack", "vnodes", "gains", "loses"];

/// Renders one row per node, one line per keyspace, and any conditions that block the change.
pub fn text(plan: &PlanResponse) -> String {
    let PlanResponse { change, staged, obstacles, nodes, keyspaces } = plan;
    let mut out = String::new();
    let _ = match (change.as_str(), staged.as_slice()) {
        ("", []) => return "No topology change is staged or in progress.\n".to_owned(),
        ("", staged) => writeln!(out, "Pending: {}", staged.join("; ")),
        (change, []) => writeln!(out, "If {change} (preview only):"),
        (change, staged) => {
            writeln!(out, "If {change}, after the pending changes ({}):", staged.join("; "))
        }
    };
    let table = grid(COLUMNS, nodes.iter().map(row));
    let _ = writeln!(out, "\n{table}");
    for keyspace in keyspaces {
        out += &line(keyspace);
    }
    for blocker in obstacles {
        let _ = writeln!(out, "! {blocker}");
    }
    out
}

fn row(node: &PlanNode) -> [String; 5] {
    let vnodes = match (node.vnodes_before, node.vnodes_after) {
        (before, after) if before == after => before.to_string(),
        (before, after) => format!("{before} -> {after}"),
    };
    let ranges = |ranges: u64, bytes: Option<u64>| match ranges {
        0 => "-".to_owned(),
        ranges => format!("{ranges} ranges, {}", estimated_size(bytes)),
    };
    [
        printable(&node.name),
        printable(&format!("{}/{}", node.data_center, node.rack)),
        vnodes,
        ranges(node.ranges_gained, node.bytes_gained),
        ranges(node.ranges_lost, node.bytes_lost),
    ]
}

fn estimated_size(bytes: Option<u64>) -> String {
    bytes.map_or_else(
        || "size unknown on this node".to_owned(),
        |bytes| format!("about {} on disk", size(bytes)),
    )
}

fn line(
    PlanKeyspace { keyspace, ranges, bytes, ranges_without_copy, data_centers, .. }: &PlanKeyspace,
) -> String {
    let copied = match ranges {
        0 => "nothing is streamed".to_owned(),
        ranges => format!("{ranges} ranges are streamed, {}", estimated_size(*bytes)),
    };
    let places = data_centers.iter().map(|(center, PlanDataCenter { replicas, racks, vnodes_by_rack })| {
        let of = vnodes_by_rack.len();
        format!("in {center} every key has at least {replicas} replicas on {racks} of {of} racks")
    });
    let lost = match ranges_without_copy {
        0 => String::new(),
        ranges => format!("{ranges} ranges LOSE THEIR DATA; "),
    };
    let places = match data_centers.is_empty() {
        true => "no key has a replica".to_owned(),
        false => places.collect::<Vec<_>>().join(", "),
    };
    format!("{keyspace}: {lost}{copied}; {places}\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plan_shows_moved_data_and_replica_placement() {
        let text_of = str::to_owned;
        let node = |name: &str, vnodes_after, ranges_gained, ranges_lost| PlanNode {
            name: name.to_owned(),
            data_center: text_of("dc1"),
            rack: text_of("r1"),
            vnodes_before: 8,
            vnodes_after,
            ranges_gained,
            bytes_gained: Some(ranges_gained << 20),
            ranges_lost,
            ..PlanNode::default()
        };
        let place = PlanDataCenter { replicas: 2, racks: 1, vnodes_by_rack: [(text_of("r1"), 32)].into() };
        let keyspace = PlanKeyspace {
            keyspace: text_of("shop"),
            ranges: 8,
            bytes: Some(8 << 20),
            data_centers: [(text_of("dc1"), place)].into(),
            ..PlanKeyspace::default()
        };
        let plan = PlanResponse {
            change: text_of("n2 leaves"),
            obstacles: vec![text_of("n3 is down")],
            nodes: vec![node("n1", 16, 8, 0), node("n2", 0, 0, 8), node("n3", 8, 0, 0)],
            keyspaces: vec![keyspace],
            ..PlanResponse::default()
        };
        assert_eq!(
            text(&plan),
            "If n2 leaves (preview \
             only):\n\nnode  rack    vnodes   gains                            loses\nn1    dc1/r1  8 -> \
             16  8 ranges, about 8.0 MiB on disk  -\nn2    dc1/r1  8 -> \
             0   -                                8 ranges, size unknown on this \
             node\nn3    dc1/r1  8        -                                -\n\nshop: 8 ranges are streamed, \
             about 8.0 MiB on disk; in dc1 every key has at least 2 replicas on 1 of 1 racks\n\
             ! n3 is down\n"
        );
        assert!(text(&PlanResponse::default()).starts_with("No topology change"));
    }
}

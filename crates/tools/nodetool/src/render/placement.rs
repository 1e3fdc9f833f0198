//! Output of the ring, with Cassandra's columns, of the replicas and SSTables of a key, and of `plan`.

use super::format::{age, grid, lines, or_dash, plain_table, size};
use dunlin_admin::{
    EndpointsResponse, ExplainResponse, KeyReplica, NodeStatusEntry, PlanDataCenter, PlanKeyspace, PlanNode,
    PlanResponse, ReplicaEndpoint, RingResponse, SstablesResponse,
};
use dunlin_terminal::printable;
use dunlin_types::display::format_count;
use std::fmt::Write as _;

const COLUMNS: [&str; 9] = ["replica", "rack", "up", "why", "holds", "size", "written", "hints", "repaired"];
/// Maximum number of rows of one replica whose vector clocks are shown as text.
const CLOCKS_MAX: usize = 10;

/// Renders the complete `explain` report.
pub fn explain(key: &ExplainResponse) -> String {
    let table = grid(COLUMNS, key.replicas.iter().map(|replica| row(replica, key.is_slice)));
    let truncated =
        if key.is_truncated { ", first rows only; add clustering values to see others" } else { "" };
    let former_owner = |name: &String| {
        format!("{} is a former owner: ALL fails until it has handed over\n", printable(name))
    };
    let former_owners: String = key.former_owners.iter().map(former_owner).collect();
    format!(
        "{} {}{truncated}\ntoken {} in vnode {} of {} (tokens {} to {}), layout {}\n\n{table}\n{former_owners}\
         hints: pending on {node}, for any key; repaired: when the range last matched between the replica and {node}\n\
         {clocks}",
        key.table,
        key.key,
        key.token,
        key.vnode,
        key.vnodes,
        key.first_token,
        key.last_token,
        key.layout_version,
        node = key.node,
        clocks = clocks(key),
    )
}

/// Renders the dots and the version vector of each replica's rows; nothing if no replica has any.
fn clocks(key: &ExplainResponse) -> String {
    let mut rows = Vec::new();
    for replica in &key.replicas {
        for clock in replica.clocks.iter().take(CLOCKS_MAX) {
            let cells = [&replica.name, &clock.key, &clock.dots(), &clock.version_vector()];
            rows.push(cells.map(|cell| printable(cell)));
        }
    }
    if rows.is_empty() {
        return String::new();
    }

    let mut table = if key.is_slice {
        grid(["replica", "row", "dots", "version vector"], rows)
    } else {
        let rows = rows.into_iter().map(|[replica, _, dots, vector]| [replica, dots, vector]);
        grid(["replica", "dots", "version vector"], rows)
    };
    if key.replicas.iter().any(|replica| replica.clocks.len() > CLOCKS_MAX) {
        let _ = writeln!(table, "(the first {CLOCKS_MAX} rows; add clustering values to see others)");
    }
    format!(
        "\n{table}\ndots: the write that created each sibling, as node:counter; version vector: the writes seen\n"
    )
}

fn row(replica: &KeyReplica, is_slice: bool) -> [String; 9] {
    let down_to = match replica.down_to.as_slice() {
        [] => String::new(),
        names => format!(" (down to {})", printable(&names.join(", "))),
    };
    let waits = if replica.serves_reads { "" } else { "; accepts writes, but does not serve reads yet" };
    [
        printable(&replica.name),
        printable(&format!("{}/{}", replica.data_center, replica.rack)),
        if replica.up { "yes" } else { "no" }.to_owned() + &down_to,
        printable(&replica.why) + waits,
        contents(replica, is_slice),
        if replica.bytes == 0 { "-".to_owned() } else { size(replica.bytes as u64) },
        or_dash(&replica.written),
        replica.hints.to_string(),
        replica.repaired_s_ago.map_or("-".to_owned(), |seconds| age(seconds) + " ago"),
    ]
}

/// Summarises the values and tombstones that a replica stores for the key.
fn contents(replica: &KeyReplica, is_slice: bool) -> String {
    if let Some(error) = &replica.error {
        return format!("? ({})", printable(error));
    }
    let KeyReplica { values, tombstones, expired, .. } = replica;
    let several = if is_slice { "values" } else { "siblings" };
    let parts = [
        (*values, if *values == 1 { "value" } else { several }),
        (*tombstones, if *tombstones == 1 { "tombstone" } else { "tombstones" }),
        (*expired, "expired"),
    ];
    let there = parts.iter().filter(|(count, _)| *count > 0).map(|(count, what)| format!("{count} {what}"));
    let there = there.collect::<Vec<_>>().join(", ");
    let held = if there.is_empty() { "nothing" } else { &there };
    if replica.is_behind { format!("{held}, is behind") } else { held.to_owned() }
}

/// Renders the ring. The `Token` column shows each vnode's last token.
pub fn ring(ring: &RingResponse) -> String {
    let unknown = NodeStatusEntry::default();
    let header = ["Address", "Rack", "Status", "State", "Load", "Owns", "Token", "Vnode", "Name"];
    let mut table = plain_table(header);
    for vnode in &ring.vnodes {
        // A dead node and its replacement may have the same name.
        let owners = ring.nodes.iter().filter(|node| node.name == vnode.owner);
        let node = owners.max_by_key(|node| node.vnodes).unwrap_or(&unknown);
        table.add_row([
            or_dash(&node.address),
            or_dash(&node.rack),
            if node.up { "Up" } else { "Down" }.to_owned(),
            super::names::capitalize(&printable(&node.state)),
            node.load_bytes.map_or("?".to_owned(), size),
            format!("{:.2}%", node.owns_effective.unwrap_or(node.owns) * 100.0),
            printable(&vnode.last_token),
            vnode.vnode.to_string(),
            printable(&vnode.owner),
        ]);
    }
    lines(&mut table)
}

/// Renders each vnode as Cassandra's `describering` does: its start token is not in the range.
pub fn token_ranges(ring: &RingResponse) -> String {
    let ip = |address: &Option<String>| {
        let socket = address.as_deref().and_then(|address| address.parse::<std::net::SocketAddr>().ok());
        socket.map_or_else(|| or_dash(address), |socket| socket.ip().to_string())
    };

    let mut out = "TokenRange:\n".to_owned();
    for vnode in &ring.vnodes {
        let list = |show: &dyn Fn(&NodeStatusEntry) -> String| {
            let nodes =
                vnode.replicas.iter().filter_map(|host| ring.nodes.iter().find(|node| node.host_id == *host));
            nodes.map(show).collect::<Vec<_>>().join(", ")
        };
        let _ = writeln!(
            out,
            "  TokenRange(start_token:{}, end_token:{}, endpoints:[{}], rpc_endpoints:[{}], endpoint_details:[{}])",
            vnode.first_token.parse::<i64>().unwrap_or_default().wrapping_sub(1),
            printable(&vnode.last_token),
            list(&|node| ip(&node.address)),
            list(&|node| ip(&node.client)),
            list(&|node| {
                let (center, rack) = (or_dash(&node.data_center), or_dash(&node.rack));
                format!("EndpointDetails(host:{}, datacenter:{center}, rack:{rack})", ip(&node.address))
            }),
        );
    }
    out
}

/// Renders the SSTables that may contain a key, one path on each line.
pub fn sstables(found: &SstablesResponse) -> String {
    found.sstables.iter().map(|path| printable(path) + "\n").collect()
}

/// Renders the replicas of a key, one on each line.
pub fn endpoints(found: &EndpointsResponse) -> String {
    found.endpoints.iter().map(endpoint_line).collect()
}

/// Formats one replica of a key. The address comes first, for scripts that need only that.
fn endpoint_line(ReplicaEndpoint { address, name, up, host_id, rack }: &ReplicaEndpoint) -> String {
    let name = printable(name);
    let host_id = printable(host_id);
    let up = if *up { "yes" } else { "no" };
    format!("{}  host_id={host_id}  name={name}  rack={}  up={up}\n", or_dash(address), or_dash(rack))
}

const PLAN_COLUMNS: [&str; 5] = ["node", "rack", "vnodes", "gains", "loses"];

/// Renders a planned change: one row per node, one line per keyspace, and any conditions that block it.
pub fn plan(plan: &PlanResponse) -> String {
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
    let table = grid(PLAN_COLUMNS, nodes.iter().map(node_row));
    let _ = writeln!(out, "\n{table}");
    for keyspace in keyspaces {
        out += &keyspace_line(keyspace);
    }
    for blocker in obstacles {
        let _ = writeln!(out, "! {blocker}");
    }
    out
}

fn node_row(node: &PlanNode) -> [String; 5] {
    let vnodes = match (node.vnodes_before, node.vnodes_after) {
        (before, after) if before == after => before.to_string(),
        (before, after) => format!("{before} -> {after}"),
    };
    let ranges = |ranges: u64, bytes: Option<u64>| match ranges {
        0 => "-".to_owned(),
        ranges => format!("{}, {}", format_count(ranges, "range"), estimated_size(bytes)),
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

fn keyspace_line(
    PlanKeyspace { keyspace, ranges, bytes, ranges_without_copy, data_centers, .. }: &PlanKeyspace,
) -> String {
    let copied = match ranges {
        0 => "nothing is streamed".to_owned(),
        ranges => format!("{} to stream, {}", format_count(*ranges, "range"), estimated_size(*bytes)),
    };
    let places = data_centers.iter().map(|(center, PlanDataCenter { replicas, racks, vnodes_by_rack })| {
        let replicas = format_count(*replicas as u64, "replica");
        let of = format_count(vnodes_by_rack.len() as u64, "rack");
        format!("in {center} every key has at least {replicas} on {racks} of {of}")
    });
    let lost = match ranges_without_copy {
        0 => String::new(),
        ranges => format!("{ranges} ranges LOSE THEIR DATA; "),
    };
    let places = if data_centers.is_empty() {
        "no key has a replica".to_owned()
    } else {
        places.collect::<Vec<_>>().join(", ")
    };
    format!("{keyspace}: {lost}{copied}; {places}\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_admin::{ClockEntry, RingVnode, RowClock, SiblingDot};

    #[test]
    fn a_replica_is_one_row() {
        let replica = |name: &str| KeyReplica {
            name: name.to_owned(),
            data_center: "dc1".to_owned(),
            rack: "r1".to_owned(),
            why: "next on the ring".to_owned(),
            up: true,
            serves_reads: true,
            ..KeyReplica::default()
        };
        let whole =
            KeyReplica { values: 2, tombstones: 1, bytes: 2048, repaired_s_ago: Some(61), ..replica("n1") };
        let behind = KeyReplica { is_behind: true, hints: 7, ..replica("n2") };
        let down = KeyReplica { up: false, error: Some("down".to_owned()), ..replica("n3") };
        let key = ExplainResponse {
            table: "shop.baskets".to_owned(),
            key: "'alice'".to_owned(),
            replicas: vec![whole, behind, down],
            former_owners: vec!["n4".to_owned()],
            ..ExplainResponse::default()
        };
        let text = explain(&key);
        for part in [
            "shop.baskets 'alice'\n",
            "n1       dc1/r1  yes  next on the ring  2 siblings, 1 tombstone  2.0 KiB  -        0      1 min 1 s ago\n",
            "nothing, is behind",
            "? (down)",
            "\nn4 is a former owner: ALL fails until it has handed over\n",
        ] {
            assert!(text.contains(part), "{part:?} in {text}");
        }
    }

    #[test]
    fn clocks_of_a_slice_name_their_rows_and_are_limited() {
        let clock = RowClock {
            key: "(1, 2)".into(),
            siblings: vec![SiblingDot { actor: "n2".into(), counter: 3, state: "value".into() }],
            vector: vec![ClockEntry { actor: "n2".into(), first: 1, last: Some(4) }],
        };
        let text = |rows| {
            let replica =
                KeyReplica { name: "n1".into(), clocks: vec![clock.clone(); rows], ..KeyReplica::default() };
            explain(&ExplainResponse {
                replicas: vec![replica],
                is_slice: rows > 1,
                ..ExplainResponse::default()
            })
        };
        assert!(!text(0).contains("dots"));
        assert!(text(1).contains("replica  dots  version vector\nn1       n2:3  {n2:4}\n"));
        assert_eq!(text(11).matches("n1       (1, 2)  n2:3  {n2:4}\n").count(), CLOCKS_MAX);
        assert!(text(11).contains("the first 10 rows"));
    }

    #[test]
    fn ring_has_one_line_per_vnode() {
        let vnode =
            RingVnode { vnode: 7, last_token: "-99".into(), owner: "n1".into(), ..RingVnode::default() };
        let (address, state) = (Some("10.0.0.1".to_owned()), "normal".to_owned());
        let node = NodeStatusEntry {
            name: "n1".into(),
            address,
            state,
            up: true,
            owns: 0.5,
            ..NodeStatusEntry::default()
        };
        let text = ring(&RingResponse { version: 1, vnodes: vec![vnode], nodes: vec![node] });
        let fields: Vec<&str> = text.lines().skip(1).flat_map(str::split_whitespace).collect();
        assert_eq!(fields, ["10.0.0.1", "-", "Up", "Normal", "?", "50.00%", "-99", "7", "n1"]);
    }

    #[test]
    fn endpoints_come_with_the_address_first() {
        let (address, name) = (Some("10.0.0.1".to_owned()), "n1".to_owned());
        let line = endpoint_line(&ReplicaEndpoint { address, name, up: true, ..ReplicaEndpoint::default() });
        assert_eq!(line, "10.0.0.1  host_id=  name=n1  rack=-  up=yes\n");
    }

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
        let planned = PlanResponse {
            change: text_of("n2 leaves"),
            obstacles: vec![text_of("n3 is down")],
            nodes: vec![node("n1", 16, 8, 0), node("n2", 0, 0, 8), node("n3", 8, 0, 0)],
            keyspaces: vec![keyspace],
            ..PlanResponse::default()
        };
        assert_eq!(
            plan(&planned),
            "If n2 leaves (preview \
             only):\n\nnode  rack    vnodes   gains                            loses\nn1    dc1/r1  8 -> \
             16  8 ranges, about 8.0 MiB on disk  -\nn2    dc1/r1  8 -> \
             0   -                                8 ranges, size unknown on this \
             node\nn3    dc1/r1  8        -                                -\n\nshop: 8 ranges to stream, \
             about 8.0 MiB on disk; in dc1 every key has at least 2 replicas on 1 of 1 rack\n\
             ! n3 is down\n"
        );
        assert!(plan(&PlanResponse::default()).starts_with("No topology change"));
    }
}

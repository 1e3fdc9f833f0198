//! Output of the ring, with Cassandra's columns, and of the replicas and SSTables of a key.

use super::format::{age, grid, lines, or_dash, plain_table, size};
use dunlin_admin::{
    EndpointsResponse, ExplainResponse, KeyReplica, NodeStatusEntry, ReplicaEndpoint, RingResponse,
    SstablesResponse,
};
use dunlin_terminal::printable;

const COLUMNS: [&str; 9] = ["replica", "rack", "up", "why", "holds", "size", "written", "hints", "repaired"];

/// Renders the complete `explain` report.
pub fn explain(key: &ExplainResponse) -> String {
    let table = grid(COLUMNS, key.replicas.iter().map(|replica| row(replica, key.is_slice)));
    let truncated =
        if key.is_truncated { ", first rows only; add clustering values to see others" } else { "" };
    format!(
        "{} {}{truncated}\ntoken {} in vnode {} of {} (tokens {} to {}), layout {}\n\n{table}\n\
         hints: pending on {node}, for any key; repaired: when the range last matched between the replica and {node}\n",
        key.table,
        key.key,
        key.token,
        key.vnode,
        key.vnodes,
        key.first_token,
        key.last_token,
        key.layout_version,
        node = key.node,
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
            format!("{:.2}%", node.owns * 100.0),
            printable(&vnode.last_token),
            vnode.vnode.to_string(),
            printable(&vnode.owner),
        ]);
    }
    lines(&mut table)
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

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_admin::RingVnode;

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
            ..ExplainResponse::default()
        };
        let text = explain(&key);
        for part in [
            "shop.baskets 'alice'\n",
            "n1       dc1/r1  yes  next on the ring  2 siblings, 1 tombstone  2.0 KiB  -        0      1 min 1 s ago\n",
            "nothing, is behind",
            "? (down)",
        ] {
            assert!(text.contains(part), "{part:?} in {text}");
        }
    }

    #[test]
    fn ring_has_one_line_per_vnode() {
        let vnode =
            RingVnode { vnode: 7, last_token: "99".into(), owner: "n1".into(), ..RingVnode::default() };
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
        assert_eq!(fields, ["10.0.0.1", "-", "Up", "Normal", "?", "50.00%", "99", "7", "n1"]);
    }

    #[test]
    fn endpoints_come_with_the_address_first() {
        let (address, name) = (Some("10.0.0.1".to_owned()), "n1".to_owned());
        let line = endpoint_line(&ReplicaEndpoint { address, name, up: true, ..ReplicaEndpoint::default() });
        assert_eq!(line, "10.0.0.1  host_id=  name=n1  rack=-  up=yes\n");
    }
}

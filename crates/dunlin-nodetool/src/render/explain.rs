//! Output of `nodetool explain`: a key's position on the ring and one row per replica.

use super::format::{age, lines, or_dash, size};
use comfy_table::{Table, presets};
use dunlin_admin::{ExplainResponse, KeyReplica};
use dunlin_terminal::printable;

const COLUMNS: [&str; 9] = ["replica", "rack", "up", "why", "holds", "size", "written", "hints", "repaired"];

/// Renders the complete `explain` report.
pub fn text(key: &ExplainResponse) -> String {
    let mut table = Table::new();
    table
        .load_style(presets::NOTHING)
        .set_header(COLUMNS)
        .add_rows(key.replicas.iter().map(|replica| row(replica, key.is_slice)));
    let truncated =
        if key.is_truncated { ", first rows only; add clustering values to see others" } else { "" };
    format!(
        "{} {}{truncated}\ntoken {} in vnode {} of {} (tokens {} to {}), layout {}\n\n{}\n\
         hints: pending on {node}, for any key; repaired: when the range last matched between the replica and {node}\n",
        key.table,
        key.key,
        key.token,
        key.vnode,
        key.vnodes,
        key.first_token,
        key.last_token,
        key.layout_version,
        lines(&mut table),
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

#[cfg(test)]
mod tests {
    use super::*;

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
        let text = text(&key);
        for part in [
            "shop.baskets 'alice'\n",
            "n1       dc1/r1  yes  next on the ring  2 siblings, 1 tombstone  2.0 KiB  -        0      1 min 1 s ago\n",
            "nothing, is behind",
            "? (down)",
        ] {
            assert!(text.contains(part), "{part:?} in {text}");
        }
    }
}

//! Output of `nodetool status`: Cassandra's node table for each data center, followed by warnings.

use super::format::{or_dash, size};
use dunlin_admin::{NodeStatusEntry, StatusResponse};
use dunlin_terminal::printable;
use std::collections::BTreeMap;
use std::fmt::Write as _;

/// Minimum average load for showing the balance line. Below it, the nodes' own metadata outweighs client
/// data.
const BALANCED_FROM_BYTES: u64 = 1 << 20;

/// Returns Cassandra's two-letter status code: U or D (up, down), then N, L or J (normal, leaving, joining).
fn status_code(node: &NodeStatusEntry) -> String {
    let up = if node.up { 'U' } else { 'D' };
    let state = match node.state.as_str() {
        "leaving" | "left" => 'L',
        "joining" | "waiting" => 'J',
        "normal" => 'N',
        _ => '?',
    };
    format!("{up}{state}")
}

/// Renders the complete `status` report.
pub fn text(status: &StatusResponse) -> String {
    let mut centres: BTreeMap<String, Vec<&NodeStatusEntry>> = BTreeMap::new();
    for node in &status.nodes {
        centres.entry(or_dash(&node.data_center)).or_default().push(node);
    }
    let mut out = String::new();
    for (centre, nodes) in centres {
        let title = format!("Datacenter: {centre}");
        let _ = writeln!(out, "{title}\n{}", "=".repeat(title.chars().count()));
        out.push_str("Status=Up/Down\n|/ State=Normal/Leaving/Joining\n");
        let mut rows =
            vec![["--", "Address", "Load", "Vnodes", "Owns", "Host ID", "Rack", "Name"].map(str::to_owned)];
        for node in &nodes {
            rows.push([
                status_code(node),
                or_dash(&node.address),
                node.load_bytes.map_or("?".to_owned(), size),
                node.vnodes.to_string(),
                format!("{:.1}%", node.owns * 100.0),
                printable(&node.host_id),
                or_dash(&node.rack),
                printable(&node.name),
            ]);
        }
        let widths: Vec<usize> =
            (0..8).map(|i| rows.iter().map(|row| row[i].chars().count()).max().unwrap_or(0)).collect();
        for row in rows {
            let cells: Vec<String> =
                row.iter().zip(&widths).map(|(cell, width)| format!("{cell:width$}")).collect();
            let _ = writeln!(out, "{}", cells.join("  ").trim_end());
        }
        out += &balance(&nodes).unwrap_or_default();
        out.push('\n');
    }
    for line in &status.attention {
        let _ = writeln!(out, "! {}", printable(line));
    }
    out
}

/// Describes how far the most and least loaded members are from the mean load. Returns `None` with too few
/// nodes or too little data.
fn balance(nodes: &[&NodeStatusEntry]) -> Option<String> {
    let members = nodes.iter().filter(|node| node.state == "normal");
    let loads: Vec<(u64, &str)> = members.filter_map(|node| Some((node.load_bytes?, &*node.name))).collect();
    let (least, most) = (loads.iter().min()?, loads.iter().max()?);
    let mean = loads.iter().map(|(load, _)| load).sum::<u64>() / loads.len() as u64;
    let off = |load: u64| load.abs_diff(mean) as f64 / mean as f64 * 100.0;
    (loads.len() > 1 && mean >= BALANCED_FROM_BYTES).then(|| {
        let (more, less) = (printable(most.1), printable(least.1));
        format!(
            "Balance: {} per node on average, {more} has {:.0} % more, {less} {:.0} % less\n",
            size(mean),
            off(most.0),
            off(least.0)
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn balance_is_by_bytes() {
        let node = |name: &str, mib: u64| NodeStatusEntry {
            name: name.to_owned(),
            state: "normal".to_owned(),
            load_bytes: Some(mib << 20),
            ..NodeStatusEntry::default()
        };
        let (a, b, c) = (node("n1", 90), node("n2", 100), node("n3", 110));
        let text = balance(&[&a, &b, &c]).expect("enough data for a balance line");
        assert_eq!(text, "Balance: 100.0 MiB per node on average, n3 has 10 % more, n1 10 % less\n");
        assert_eq!(balance(&[&a]), None);
        assert_eq!(balance(&[&node("n1", 0), &node("n2", 0)]), None);
    }
    #[test]
    fn status_matches_cassandra_format() {
        let node = |name: &str, up: bool, state: &str| NodeStatusEntry {
            name: name.to_owned(),
            host_id: "0f0e".to_owned(),
            address: Some("127.0.0.1".to_owned()),
            data_center: Some("dc1".to_owned()),
            rack: Some("r1".to_owned()),
            up,
            state: state.to_owned(),
            load_bytes: Some(1024),
            vnodes: 85,
            owns: 0.333,
            ..NodeStatusEntry::default()
        };
        let text = text(&StatusResponse {
            nodes: vec![node("n1", true, "normal"), node("n2", false, "leaving")],
            attention: vec!["n2 is down since 10 s".to_owned()],
            ..StatusResponse::default()
        });
        assert_eq!(
            text,
            "Datacenter: dc1\n===============\nStatus=Up/Down\n|/ State=Normal/Leaving/Joining\n\
             --  Address    Load     Vnodes  Owns   Host ID  Rack  Name\n\
             UN  127.0.0.1  1.0 KiB  85      33.3%  0f0e     r1    n1\n\
             DL  127.0.0.1  1.0 KiB  85      33.3%  0f0e     r1    n2\n\n! n2 is down since 10 s\n"
        );
    }
}

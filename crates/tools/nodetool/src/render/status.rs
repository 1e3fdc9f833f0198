//! Output about the members: Cassandra's node table with the warnings, the reachability matrix, and versions.

use super::format::{age, grid, lines, or_dash, plain_table, rounded, size};
use dunlin_admin::{FailureDetectorResponse, NodeStatusEntry, StatusResponse, VersionResponse};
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

fn row(node: &NodeStatusEntry) -> [String; 8] {
    [
        status_code(node),
        or_dash(&node.address),
        node.load_bytes.map_or("?".to_owned(), size),
        node.vnodes.to_string(),
        format!("{:.1}%", node.owns_effective.unwrap_or(node.owns) * 100.0),
        printable(&node.host_id),
        or_dash(&node.rack),
        printable(&node.name),
    ]
}

/// Renders the complete `status` report.
pub fn text(status: &StatusResponse) -> String {
    let mut centres: BTreeMap<String, Vec<&NodeStatusEntry>> = BTreeMap::new();
    for node in &status.nodes {
        centres.entry(or_dash(&node.data_center)).or_default().push(node);
    }
    let is_effective = status.nodes.iter().any(|node| node.owns_effective.is_some());
    let owns = if is_effective { "Owns (effective)" } else { "Owns" };
    let mut out = String::new();
    for (centre, nodes) in centres {
        let title = format!("Datacenter: {centre}");
        let _ = writeln!(out, "{title}\n{}", "=".repeat(title.chars().count()));
        out.push_str("Status=Up/Down\n|/ State=Normal/Leaving/Joining\n");
        out += &grid(
            ["--", "Address", "Load", "Vnodes", owns, "Host ID", "Rack", "Name"],
            nodes.iter().copied().map(row),
        );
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

/// Renders the reachability matrix, the duration of each broken link, and the node's remarks.
pub fn reachability(response: &FailureDetectorResponse) -> String {
    let names = response.nodes.iter().map(|node| printable(&node.name));
    let mut table = plain_table(["observer".to_owned()].into_iter().chain(names).chain(["phi".to_owned()]));
    let mut broken_links = String::new();

    for node in &response.nodes {
        let mut row = vec![printable(&node.name)];
        for other in &response.nodes {
            let heard = node.hears.iter().find(|heard| heard.host_id == other.host_id);
            row.push(match heard.map(|heard| heard.through.as_str()) {
                _ if other.host_id == node.host_id => "-".to_owned(),
                None => "?".to_owned(),
                Some("itself") => "yes".to_owned(),
                Some(through) => printable(through),
            });
            if let Some((heard, seconds)) = heard.and_then(|heard| Some((heard, heard.for_s?))) {
                let how = if heard.through == "down" { "no messages" } else { "only relayed gossip" };
                let (name, other) = (printable(&node.name), printable(&heard.name));
                let _ = writeln!(
                    broken_links,
                    "{name} has received {how} from {other} for {}",
                    age(seconds as u64)
                );
            }
        }
        row.push(node.phi.map_or("-".to_owned(), rounded));
        table.add_row(row);
    }

    let mut out = lines(&mut table);
    if !broken_links.is_empty() {
        let _ = write!(out, "\n{broken_links}");
    }
    for (i, line) in response.remarks.iter().enumerate() {
        let _ = writeln!(out, "{}! {}", if i == 0 { "\n" } else { "" }, printable(line));
    }
    out
}

/// Renders each node's version, and the protocol revision that all of them support.
pub fn versions(version: &VersionResponse) -> String {
    let mut table = plain_table(["Node", "Up", "Version", "Revision"]);
    for node in &version.nodes {
        let up = if node.up { "yes" } else { "no" };
        table.add_row([&node.name, up, node.version.as_deref().unwrap_or("?"), &node.revision.to_string()]);
    }
    format!("{}\nprotocol revision in use: {}\n", lines(&mut table), version.revision_in_use)
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_admin::{NodeReachability, PeerReachability};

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

    #[test]
    fn matrix_has_one_row_per_observer() {
        let heard = |name: &str, through: &str, for_s| PeerReachability {
            name: name.to_owned(),
            host_id: name.to_owned(),
            through: through.to_owned(),
            for_s,
        };
        let node = |name: &str, phi, hears| NodeReachability {
            name: name.to_owned(),
            host_id: name.to_owned(),
            up: true,
            phi,
            hears,
        };
        let response = FailureDetectorResponse {
            nodes: vec![
                node("n1", None, vec![heard("n2", "itself", None), heard("n3", "down", Some(61.0))]),
                node(
                    "n2",
                    Some(0.25),
                    vec![heard("n1", "others", Some(9.5)), heard("n3", "down", Some(60.0))],
                ),
                node("n3", None, vec![]),
            ],
            remarks: vec!["one-way link".to_owned()],
        };
        assert_eq!(
            reachability(&response),
            "observer  n1      n2   n3    phi\nn1        -       yes  down  -\nn2        others  -    down  0.25\nn3        ?       ?    -     -\n\nn1 \
             has received no messages from n3 for 1 min 1 s\nn2 has received only relayed gossip from n1 for \
             9 s\nn2 has received no messages from n3 for 1 min 0 s\n\n! one-way link\n"
        );
    }
}

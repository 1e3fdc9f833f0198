//! Output of `nodetool clientstats`, with Cassandra's columns.

use super::format::{lines, or_dash};
use comfy_table::{Table, presets};
use dunlin_admin::{ClientGroup, ClientStatsResponse};
use dunlin_terminal::printable;

const COLUMNS: [&str; 8] =
    ["Address", "Protocol", "SSL", "User", "Driver-Name", "Driver-Version", "Connections", "Requests"];

/// Renders one row per group of similar connections, followed by the totals.
pub fn text(stats: &ClientStatsResponse) -> String {
    let mut total = format!("Total connected clients: {}\n", stats.connections);
    if stats.watch_polls_waiting > 0 {
        total += &format!("Waiting WATCH statements: {}\n", stats.watch_polls_waiting);
    }
    for (reason, count) in stats.watch_resets.iter().filter(|(_, count)| **count > 0) {
        total += &format!("WATCH resets ({}): {count}\n", printable(reason));
    }
    if stats.clients.is_empty() {
        return total;
    }
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_header(COLUMNS).add_rows(stats.clients.iter().map(row));
    format!("{}\n{total}", lines(&mut table))
}

fn row(clients: &ClientGroup) -> [String; 8] {
    [
        printable(&clients.address),
        printable(&clients.protocol),
        clients.ssl.to_string(),
        or_dash(&clients.user),
        or_dash(&clients.driver_name),
        or_dash(&clients.driver_version),
        clients.connections.to_string(),
        clients.requests.to_string(),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_client_group_is_one_row() {
        let clients = ClientGroup {
            address: "10.0.0.9".to_owned(),
            protocol: "native".to_owned(),
            driver_name: Some("gocql".to_owned()),
            connections: 2,
            requests: 70,
            ..ClientGroup::default()
        };
        let text = text(&ClientStatsResponse {
            connections: 2,
            clients: vec![clients],
            watch_polls_waiting: 1,
            watch_resets: [("lost".to_owned(), 0), ("purged".to_owned(), 3)].into(),
        });
        assert_eq!(
            text,
            "Address   Protocol  SSL    User  Driver-Name  Driver-Version  Connections  Requests\n\
             10.0.0.9  native    false  -     gocql        -               2            70\n\nTotal connected clients: 2\n\
             Waiting WATCH statements: 1\nWATCH resets (purged): 3\n"
        );
    }
}

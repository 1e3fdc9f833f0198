//! Output of hot keys, latencies and connections, with Cassandra's columns, and of conditional statements.

use super::format::{age, duration_us, grid, lines, or_dash, plain_table};
use comfy_table::CellAlignment;
use dunlin_admin::{
    ClientGroup, ClientStatsResponse, PartitionCount, PaxosStatsResponse, Percentiles, ProxyHistograms,
    QueryList, RunningQuery, StalledPartition, TableHistograms, TopPartitions,
};
use dunlin_terminal::printable;

/// Renders a list of partitions and their request counts under a title.
fn counted_partitions(title: &str, partitions: &[PartitionCount]) -> String {
    if partitions.is_empty() {
        return format!("{title}: none\n");
    }
    let row = |found: &PartitionCount| {
        [printable(&found.table), printable(&found.key), found.count.to_string(), found.error.to_string()]
    };
    format!("{title}:\n{}", grid(["Table", "Partition", "Count", "+/-"], partitions.iter().map(row)))
}

/// Renders the most frequently read keys, then the most frequently written keys.
pub fn partitions(top: &TopPartitions) -> String {
    let over = age(top.over_s);
    format!(
        "Requests received by this node in the last {over}\n\n{}\n{}",
        counted_partitions("READS", &top.reads),
        counted_partitions("WRITES", &top.writes)
    )
}

/// Renders the coordinator's latency percentiles.
pub fn proxy(all: &ProxyHistograms) -> String {
    let columns = [
        ("Read Latency", "(micros)", &all.read_us),
        ("Write Latency", "(micros)", &all.write_us),
        ("Range Latency", "(micros)", &all.range_us),
        ("CAS Read Latency", "(micros)", &all.cas_read_us),
        ("CAS Write Latency", "(micros)", &all.cas_write_us),
    ];
    format!("proxy histograms of the last {}\n{}", age(all.over_s), histograms(&columns))
}

/// Renders a table's percentiles of latency, SSTables per read, partition size and cell count.
pub fn table(all: &TableHistograms) -> String {
    let columns = [
        ("Read Latency", "(micros)", &all.read_us),
        ("Write Latency", "(micros)", &all.write_us),
        ("SSTables", "", &all.sstables),
        ("Partition Size", "(bytes)", &all.row_bytes),
        ("Cell Count", "", &all.cells),
    ];
    format!("{} histograms\n{}", printable(&all.table), histograms(&columns))
}

const ROWS: [&str; 7] = ["50%", "75%", "95%", "98%", "99%", "Min", "Max"];

/// Returns the percentile values in the order of [`ROWS`].
fn values(p: &Percentiles) -> [Option<u64>; 7] {
    [p.p50, p.p75, p.p95, p.p98, p.p99, p.min, p.max]
}

fn histograms(columns: &[(&str, &str, &Percentiles)]) -> String {
    let names = columns.iter().map(|(name, ..)| *name);
    let mut table = plain_table(["Percentile"].into_iter().chain(names));
    table.add_row([""].into_iter().chain(columns.iter().map(|(_, unit, _)| *unit)));
    for (at, name) in ROWS.into_iter().enumerate() {
        let cell = |p: &Percentiles| values(p)[at].map_or("-".to_owned(), |value| value.to_string());
        table.add_row([name.to_owned()].into_iter().chain(columns.iter().map(|(.., p)| cell(p))));
    }
    for column in table.column_iter_mut().skip(1) {
        column.set_cell_alignment(CellAlignment::Right);
    }
    lines(&mut table)
}

const CLIENT_COLUMNS: [&str; 8] =
    ["Address", "Protocol", "SSL", "User", "Driver-Name", "Driver-Version", "Connections", "Requests"];

/// Renders one row per group of similar connections, followed by the totals.
pub fn clients(stats: &ClientStatsResponse) -> String {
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
    let table = grid(CLIENT_COLUMNS, stats.clients.iter().map(client_row));
    format!("{table}\n{total}")
}

/// Renders one row per running statement, followed by their number.
pub fn queries(list: &QueryList) -> String {
    let total = format!("Running statements: {}\n", list.total);
    if list.queries.is_empty() {
        return total;
    }
    let time = |micros: u64| duration_us(micros as f64);
    let row = |query: &RunningQuery| {
        [
            printable(&query.id),
            or_dash(&query.role),
            or_dash(&query.address),
            time(query.planning_us),
            time(query.queued_us),
            time(query.executing_us),
            or_dash(&query.computing_us.map(time)),
            query.cancellable.to_string(),
            printable(&query.statement),
        ]
    };
    let columns =
        ["Id", "Role", "Address", "Planning", "Queued", "Executing", "Computing", "Cancellable", "Statement"];
    format!("{}\n{total}", grid(columns, list.queries.iter().map(row)))
}

fn client_row(clients: &ClientGroup) -> [String; 8] {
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

const COORDINATOR: [&str; 6] =
    ["applied", "not_applied", "unknown_outcomes", "serial_reads", "quick_reads", "failovers"];
const PROPOSER: [&str; 5] = ["rounds", "contended", "preemptions", "duplicates", "recoveries"];

/// Renders the counters, the most contended partitions and the unfinished ones.
pub fn paxos(stats: &PaxosStatsResponse) -> String {
    let line =
        |name: &str| format!("  {:16} : {}\n", name.replace('_', " "), stats.counts.get(name).unwrap_or(&0));
    let mut parts = vec![
        format!("Requests from clients since this node started:\n{}", COORDINATOR.map(line).concat()),
        format!("As a proposer:\n{}", PROPOSER.map(line).concat()),
        counted_partitions(&format!("Most contended in the last {}", age(stats.over_s)), &stats.contended),
        format!("Partitions with unfinished changes: {}\n", stats.unfinished),
    ];
    if !stats.stalled.is_empty() {
        let row =
            |found: &StalledPartition| [printable(&found.table), printable(&found.key), age(found.age_s)];
        let table = grid(["Table", "Partition", "Age"], stats.stalled.iter().map(row));
        parts.push(format!("Waiting for recovery, which needs a majority of the replicas:\n{table}"));
    }
    parts.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_admin::StalledPartition;

    #[test]
    fn histograms_and_top_partitions_match_cassandra_format() {
        let read_us = Percentiles::new(3, |share| Some((share * 1000.0) as u64));
        let text = proxy(&ProxyHistograms { over_s: 61, read_us, ..ProxyHistograms::default() });
        let expected = "proxy histograms of the last 1 min 1 s\n\
                        Percentile  Read Latency  Write Latency  Range Latency  CAS Read Latency  CAS Write Latency\n\
                        \x20               (micros)       (micros)       (micros)          (micros)           (micros)\n\
                        50%                  500              -              -                 -                  -\n";
        assert!(text.starts_with(expected), "{text}");
        let hot = PartitionCount { table: "shop.b".into(), key: "alice".into(), count: 7, error: 1 };
        let text = partitions(&TopPartitions { over_s: 9, reads: vec![hot], writes: Vec::new() });
        assert_eq!(
            text,
            "Requests received by this node in the last 9 s\n\nREADS:\n\
             Table   Partition  Count  +/-\nshop.b  alice      7      1\n\nWRITES: none\n"
        );
    }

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
        let text = super::clients(&ClientStatsResponse {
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

    #[test]
    fn counts_and_stalled_partitions_are_shown() {
        let stalled = vec![StalledPartition { table: "a.b".into(), key: "ann".into(), age_s: 61 }];
        let counts = [("unknown_outcomes".to_owned(), 3)].into();
        let text = paxos(&PaxosStatsResponse { counts, stalled, ..PaxosStatsResponse::default() });
        assert!(
            text.contains("unknown outcomes : 3\n") && text.ends_with("a.b    ann        1 min 1 s\n"),
            "{text}"
        );
    }
}

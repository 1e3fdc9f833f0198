//! Output of hot keys and latency percentiles, with Cassandra's columns.

use super::format::{age, lines};
use comfy_table::{CellAlignment, Table, presets};
use dunlin_admin::{PartitionCount, Percentiles, ProxyHistograms, TableHistograms, TopPartitions};
use dunlin_terminal::printable;

/// Renders a list of partitions and their request counts under a title.
pub(super) fn counted_partitions(title: &str, partitions: &[PartitionCount]) -> String {
    if partitions.is_empty() {
        return format!("{title}: none\n");
    }
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_header(["Table", "Partition", "Count", "+/-"]);
    table.add_rows(partitions.iter().map(|found| {
        let (count, error) = (found.count.to_string(), found.error.to_string());
        [printable(&found.table), printable(&found.key), count, error]
    }));
    format!("{title}:\n{}", lines(&mut table))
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
    let mut table = Table::new();
    let names = columns.iter().map(|(name, ..)| *name);
    table.load_style(presets::NOTHING).set_header(["Percentile"].into_iter().chain(names));
    table.add_row([""].into_iter().chain(columns.iter().map(|(_, unit, _)| *unit)));
    for (at, name) in ROWS.into_iter().enumerate() {
        let cell = |p: &Percentiles| values(p)[at].map_or("-".to_owned(), |value| value.to_string());
        table.add_row([name.to_owned()].into_iter().chain(columns.iter().map(|(.., p)| cell(p))));
    }
    table.column_iter_mut().skip(1).for_each(|column| column.set_cell_alignment(CellAlignment::Right));
    lines(&mut table)
}

#[cfg(test)]
mod tests {
    use super::*;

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
}

//! Output of `nodetool paxosstats`.

use super::format::{age, lines};
use super::traffic::counted_partitions;
use comfy_table::{Table, presets};
use dunlin_admin::PaxosStatsResponse;
use dunlin_terminal::printable;

const COORDINATOR: [&str; 6] =
    ["applied", "not_applied", "unknown_outcomes", "serial_reads", "quick_reads", "failovers"];
const PROPOSER: [&str; 5] = ["rounds", "contended", "preemptions", "duplicates", "recoveries"];

/// Renders the counters, the most contended partitions and the unfinished ones.
pub fn text(stats: &PaxosStatsResponse) -> String {
    let line =
        |name: &str| format!("  {:16} : {}\n", name.replace('_', " "), stats.counts.get(name).unwrap_or(&0));
    let mut parts = vec![
        format!("Requests from clients since this node started:\n{}", COORDINATOR.map(line).concat()),
        format!("As a proposer:\n{}", PROPOSER.map(line).concat()),
        counted_partitions(&format!("Most contended in the last {}", age(stats.over_s)), &stats.contended),
        format!("Partitions with unfinished changes: {}\n", stats.unfinished),
    ];
    if !stats.stalled.is_empty() {
        let mut table = Table::new();
        table.load_style(presets::NOTHING).set_header(["Table", "Partition", "Age"]);
        table.add_rows(
            stats
                .stalled
                .iter()
                .map(|found| [printable(&found.table), printable(&found.key), age(found.age_s)]),
        );
        parts.push(format!(
            "Waiting for recovery, which needs a majority of the replicas:\n{}",
            lines(&mut table)
        ));
    }
    parts.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_admin::StalledPartition;

    #[test]
    fn counts_and_stalled_partitions_are_shown() {
        let stalled = vec![StalledPartition { table: "a.b".into(), key: "ann".into(), age_s: 61 }];
        let counts = [("unknown_outcomes".to_owned(), 3)].into();
        let text = text(&PaxosStatsResponse { counts, stalled, ..PaxosStatsResponse::default() });
        assert!(
            text.contains("unknown outcomes : 3\n") && text.ends_with("a.b    ann        1 min 1 s\n"),
            "{text}"
        );
    }
}

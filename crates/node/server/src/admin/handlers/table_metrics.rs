//! The samples of `/metrics` that describe each table.

use crate::observability::sibling_counts::{SiblingCount, SiblingCounts};
use dunlin_node::Node;
use dunlin_node::observability::metrics::{SampleWriter, TableRequests};
use dunlin_storage::TableStats;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// Maximum number of tables that have samples. Each has 51 series.
const REPORTED_TABLES_MAX: usize = 200;

/// The statements and the storage of one table on this node.
struct TableUsage<'a> {
    name: String,
    requests: TableRequests,
    /// `None` until the engine has opened the table.
    stored: Option<&'a TableStats>,
    siblings: SiblingCount,
}

/// Writes the samples of the tables in the schema, given the engine's statistics.
pub(super) fn samples(
    node: &Node,
    stored: &[TableStats],
    siblings: &SiblingCounts,
    out: &mut SampleWriter<'_>,
) {
    let view = node.view();
    let requests = node.metrics.table_requests();
    let stored: BTreeMap<_, _> = stored.iter().map(|stats| (stats.table, stats)).collect();
    let tables = view.schema.tables().map(|def| TableUsage {
        name: format!("{}.{}", def.keyspace, def.name),
        requests: requests.get(&def.lineage).copied().unwrap_or_default(),
        stored: stored.get(&def.id).copied(),
        siblings: siblings.lock().get(&def.id).copied().unwrap_or_default(),
    });
    write_busiest(tables.collect(), out);
}

/// Writes the tables with the most statements, and of those with equally many, the largest.
fn write_busiest(mut tables: Vec<TableUsage<'_>>, out: &mut SampleWriter<'_>) {
    tables.sort_by_cached_key(|TableUsage { requests, stored, .. }| {
        let statements = requests.reads.buckets.count() + requests.writes.buckets.count();
        Reverse((statements, stored.map_or(0, |stats| stats.sstable_bytes)))
    });
    let help = "Tables without series of their own, because others have had more statements";
    out.gauge("tables_without_metrics", help, tables.len().saturating_sub(REPORTED_TABLES_MAX));
    for table in tables.iter().take(REPORTED_TABLES_MAX) {
        write_table(table, &mut out.with("table", &table.name));
    }
}

fn write_table(table: &TableUsage<'_>, out: &mut SampleWriter<'_>) {
    let TableRequests { reads, writes, read_errors, write_errors, tombstones } = &table.requests;
    for (operation, latencies, errors) in [("read", reads, read_errors), ("write", writes, write_errors)] {
        let mut out = out.with("operation", operation);
        let help = "Latency of the reads and writes of a table that this node coordinated";
        out.histogram("table_request_seconds", help, latencies);
        out.counter("table_errors", "Reads and writes of a table that returned an error", *errors);
    }
    let help = "Deleted or expired rows that this node skipped while coordinating reads of a table";
    out.counter("table_tombstones_read", help, *tombstones);
    let stored = |field: fn(&TableStats) -> u64| table.stored.map_or(0, field);
    out.gauge("table_sstable_bytes", "Size of a table's SSTables", stored(|t| t.sstable_bytes));
    out.gauge("table_memtable_bytes", "Size of a table's memtables", stored(|t| t.memtable_bytes));
    out.gauge("table_sstables", "Number of a table's SSTables", stored(|t| t.sstables));
    out.gauge("table_tombstones", "Tombstones in a table's SSTables", stored(|t| t.tombstones));

    let help = "Keys with two or more live siblings on this node, as found by a background scan";
    out.gauge("table_keys_with_siblings", help, table.siblings.keys);
    let help = "Highest number of live siblings of one key on this node; 0 without conflicts";
    out.gauge("table_siblings_max", help, table.siblings.siblings_max);
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_local_replica::Meters;
    use dunlin_node::observability::metrics::{Metrics, RequestMetrics};
    use dunlin_query::TableAccess;
    use dunlin_types::TableId;
    use std::sync::Arc;
    use std::time::Duration;

    #[test]
    fn series_are_bounded_and_include_the_busiest_table() {
        let worker = Arc::<RequestMetrics>::default();
        let metrics = Metrics::new(&Meters::default(), vec![worker.clone()]);
        let access = TableAccess { tables: vec![TableId(299)].into(), ..TableAccess::default() };
        worker.client_request("get", None, Duration::from_millis(1), None, &access);
        let requests = metrics.table_requests();
        let tables = (0..300).map(|id| TableUsage {
            name: format!("ks.t{id}"),
            requests: requests.get(&TableId(id)).copied().unwrap_or_default(),
            stored: None,
            siblings: SiblingCount::default(),
        });
        let mut samples = Vec::new();
        write_busiest(tables.collect(), &mut SampleWriter::new(&mut samples));
        let text = metrics.render(samples, Vec::new());
        assert_eq!(text.matches("table=\"").count(), 51 * REPORTED_TABLES_MAX);
        assert!(
            text.contains("dunlin_table_request_seconds_count{table=\"ks.t299\",operation=\"read\"} 1\n")
        );
        assert!(text.contains("dunlin_tables_without_metrics 100\n"));
    }
}

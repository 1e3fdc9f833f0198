//! Size and build progress of this node's secondary indexes.

use dunlin_admin::IndexStatus;
use dunlin_node::Node;
use dunlin_node::observability::metrics::MetricSample;
use dunlin_storage::IndexStats;

/// Handles `indexes`. A vector index stores nothing, and is always built.
pub(super) fn list(node: &Node) -> Vec<IndexStatus> {
    let view = node.view();
    let all = view.schema.indexes().map(|(table, index)| {
        let stats = node.store.engine().index_stats(table.id, index.id).unwrap_or_default();
        let IndexStats { data_bytes, indexed_bytes, disk_bytes, entries } = stats;
        let (keyspace, table, name) = (table.keyspace.clone(), table.name.clone(), index.name.clone());
        IndexStatus {
            keyspace,
            table,
            name,
            is_built: stats.is_built(),
            data_bytes,
            indexed_bytes,
            disk_bytes,
            entries,
        }
    });
    all.collect()
}

pub(super) fn samples(node: &Node) -> Vec<MetricSample> {
    let of_index = |index: &IndexStatus| {
        let built = if index.is_built { 1.0 } else { index.indexed_bytes as f64 / index.data_bytes as f64 };
        [
            MetricSample::gauge("index_built_ratio", "Share of a table's data that an index covers", built),
            MetricSample::gauge("index_disk_bytes", "Size of an index in the SSTables", index.disk_bytes),
        ]
        .map(|sample| {
            sample.with("table", format!("{}.{}", index.keyspace, index.table)).with("index", &index.name)
        })
    };
    list(node).iter().flat_map(of_index).collect()
}

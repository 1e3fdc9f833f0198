//! The largest partitions in this node's SSTables, for `tablestats` and the warnings of `status`.

use dunlin_admin::LargePartition;
use dunlin_node::Node;
use dunlin_node::observability::keys::partition_text;
use dunlin_storage::{PartitionSize, ReadMode};
use dunlin_types::TableDef;

/// Maximum number of partitions that are listed for a table.
const LISTED_MAX: usize = 10;
/// Uncompressed size from which a partition is reported in a warning.
const WARNING_BYTES: u64 = 1 << 30;

/// Lists a table's largest partitions, with keys as `getendpoints` accepts them. May wait for the disk.
pub(super) fn largest(node: &Node, table: &TableDef) -> Vec<LargePartition> {
    // A table that has just been dropped has none.
    let found = node.store.engine().largest_partitions(table.id, LISTED_MAX, ReadMode::Background);
    let entry = |PartitionSize { key, records, bytes, .. }| LargePartition {
        key: partition_text(table, &key),
        records,
        size_bytes: bytes,
    };
    found.into_iter().flatten().map(entry).collect()
}

/// Warns about each table with a very large partition, based on the SSTables whose indexes are in memory.
pub(super) fn warnings(node: &Node) -> Vec<String> {
    let warning = |table: &TableDef| {
        let largest = node.store.engine().largest_partitions(table.id, 1, ReadMode::Memory).ok()?.pop()?;
        let (keyspace, name, mib) = (&table.keyspace, &table.name, largest.bytes >> 20);
        (largest.bytes >= WARNING_BYTES).then(|| {
            format!(
                "{keyspace}.{name} has a partition of {mib} MiB, which more nodes cannot share: see `nodetool \
                 tablestats {keyspace} {name}`, and consider another column in the partition key"
            )
        })
    };
    let view = node.view();
    view.tables()
        .filter(|table| table.def.is_clustered() && table.base.is_none())
        .filter_map(|table| warning(&table.def))
        .collect()
}

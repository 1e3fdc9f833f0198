//! Warnings about statements that are valid but costly. Those that Cassandra 5.0 has too use its default thresholds, and
//! begin with its words, by which applications filter their logs.

use dunlin_planner::operation::{BatchOperation, Partitions, SelectOperation};
use dunlin_planner::prefix_index_statement;
use dunlin_types::TokenRange;
use dunlin_types::filter::{ColumnFilter, Comparison, TextPosition, ValueTest};
use dunlin_types::schema::{ColumnKind, ColumnType};
use std::collections::BTreeSet;

/// Size in bytes above which a batch over several partitions gets a warning.
const BATCH_WARNING_BYTES: usize = 5 << 10;
/// Number of partitions above which a batch that is not logged gets a warning.
const UNLOGGED_WARNING_PARTITIONS: usize = 10;

/// Adds the warnings about a batch that writes to several partitions.
pub(crate) fn warn_of_batch(batch: &BatchOperation, warnings: &mut Vec<String>) {
    // One statement with `IN` is planned as a batch too.
    if batch.origins.first().map(|origin| origin.position)
        == batch.origins.last().map(|origin| origin.position)
    {
        return;
    }

    let tables = || {
        let tables: BTreeSet<_> =
            batch.writes.iter().map(|write| (&write.table.keyspace, &write.table.name)).collect();
        tables.iter().map(|(keyspace, name)| format!("{keyspace}.{name}")).collect::<Vec<_>>()
    };

    if batch.data_bytes > BATCH_WARNING_BYTES {
        warnings.push(format!(
            "Batch for [{}] is of size {}, exceeding specified threshold of {BATCH_WARNING_BYTES} by {}.",
            tables().join(", "),
            batch.data_bytes,
            batch.data_bytes - BATCH_WARNING_BYTES
        ));
    }

    if !batch.logged && batch.writes.len() > UNLOGGED_WARNING_PARTITIONS {
        let tables = tables();
        warnings.push(format!(
            "Unlogged batch covering {} partitions detected against table{} [{}]. It is not atomic, and one node \
             coordinates all of it: send the writes as concurrent requests.",
            batch.writes.len(),
            if tables.len() > 1 { "s" } else { "" },
            tables.join(", ")
        ));
    }
}

/// Returns the warning about an aggregate or `GROUP BY` over a whole table or several named partitions. A token range
/// gets none, because that is how bulk readers divide a table.
pub(crate) fn aggregate_warning(select: &SelectOperation) -> Option<&'static str> {
    match &select.partitions {
        _ if !select.combines_rows() => None,
        Partitions::Keys(keys) => {
            (keys.len() > 1).then_some("Aggregation query used on multiple partition keys (IN restriction)")
        }
        Partitions::Tokens(bounds) => (bounds.range == Some(TokenRange::ALL) && bounds.key_bounds.is_empty())
            .then_some("Aggregation query used without partition key"),
    }
}

/// Returns the warning about a scan of a whole table for a prefix or a range of a partition key column of text. It ends with
/// the statement that creates the missing index, if the table can have it.
pub(crate) fn key_scan_warning(select: &SelectOperation) -> Option<String> {
    let Partitions::Tokens(bounds) = &select.partitions else { return None };
    if !select.indexes.is_empty() || bounds.range != Some(TokenRange::ALL) || !bounds.key_bounds.is_empty() {
        return None;
    }
    let is_range = |filter: &&ColumnFilter| match filter.test {
        ValueTest::Compare(comparison, _) => comparison != Comparison::Equal,
        ValueTest::Text { position, .. } => position == TextPosition::Prefix,
        _ => false,
    };
    let mut columns =
        select.filters.iter().filter(is_range).filter_map(|one| select.table.column_by_id(one.column));
    let column = columns.find(|column| {
        column.kind == ColumnKind::PartitionKey && matches!(column.ty, ColumnType::Text | ColumnType::Ascii)
    })?;
    let advice = prefix_index_statement(&select.table, column)
        .map(|statement| format!("; to read only the matching rows, run {statement}"));
    Some(format!(
        "this read scans the whole table, because partition keys are not sorted{}",
        advice.unwrap_or_default()
    ))
}

//! The state of this node's token ranges, as a snapshot records it.

use dunlin_ranges::Ranges;
use dunlin_types::snapshot::SnapshotRanges;
use dunlin_types::{TableId, TokenRange, TokenRanges};
use std::collections::BTreeMap;

/// Returns the held and the untrusted ranges of `tables`, with one entry for all tables that have the same.
pub fn snapshot_ranges(ranges: &Ranges, tables: &[TableId]) -> Vec<SnapshotRanges> {
    let (held, untrusted) = ranges.read(|states| (states.held(), states.untrusted()));
    let all = TokenRanges::from(TokenRange::ALL);
    let mut groups: BTreeMap<_, Vec<String>> = BTreeMap::new();
    for table in tables {
        let held = held.get(table).map_or(&all, |held| &**held);
        let untrusted = if untrusted.is_everything { Some(&all) } else { untrusted.ranges.get(table) };
        let bounds = (held.bounds(), untrusted.map(TokenRanges::bounds).unwrap_or_default());
        groups.entry(bounds).or_default().push(table.to_string());
    }
    groups.into_iter().map(|((held, untrusted), tables)| SnapshotRanges { tables, held, untrusted }).collect()
}

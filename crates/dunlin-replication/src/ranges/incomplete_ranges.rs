//! Incomplete ranges: ranges whose local data this node gave away or lost during its current incarnation.
//!
//! An incarnation's counter in a version vector covers all its earlier writes, which assumes that the local
//! replica has them. After data was removed or corrupted, that holds again only once the range has been
//! repaired against every other owner. Until then a write in the range gets a standalone dot
//! (`write/version`). A restart begins a new incarnation.

use arc_swap::ArcSwap;
use dunlin_types::{TableId, Token, TokenRange};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Maximum number of ranges tracked per table. Beyond it, the whole table counts as incomplete.
const RANGES_MAX: usize = 1024;

/// Token ranges, per table, that this node gave away or lost since it started, so that it may lack some of
/// its own writes there. Every write to a `siblings` table reads them, which takes no lock.
#[derive(Debug, Default)]
pub struct IncompleteRanges(ArcSwap<BTreeMap<TableId, Arc<Vec<TokenRange>>>>);

impl IncompleteRanges {
    /// Records that this node gave away or lost its data in `ranges` of a table.
    pub fn add(&self, table: TableId, ranges: &[TokenRange]) {
        self.0.rcu(|before| {
            let mut by_table = BTreeMap::clone(before);
            let mine = Arc::make_mut(by_table.entry(table).or_default());
            let new = ranges.iter().filter(|range| !mine.contains(range)).copied().collect::<Vec<_>>();
            mine.extend(new);
            if mine.len() > RANGES_MAX {
                *mine = vec![TokenRange::ALL];
            }
            by_table
        });
    }

    /// Returns whether this node gave away or lost its data for `token` in `table` since it started.
    pub fn contains(&self, table: TableId, token: Token) -> bool {
        self.0.load().get(&table).is_some_and(|ranges| ranges.iter().any(|range| range.contains(token)))
    }
}

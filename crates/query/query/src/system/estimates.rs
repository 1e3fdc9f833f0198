//! `system.size_estimates` and `system.table_estimates`: the size of each table in this node's primary ranges.
//!
//! Bulk readers add up one node's rows for a table, and divide by the share of the ring that those cover. Tokens are
//! hashes, so the node's totals are divided evenly among the ranges that it stores, which needs no disk access.

use super::source::{SystemCell, SystemRows, SystemSource, bigint, text};
use crate::error::QueryError;
use dunlin_peers::view::{LayoutPlacement, View};
use dunlin_types::{ErrorCode, Token};
use std::collections::BTreeMap;

/// Maximum number of rows of one read: 1,024 tables on a single node with 256 vnodes.
const ROWS_MAX: usize = 1 << 18;

/// The ranges of a keyspace for which this node reports estimates.
struct ReportedRanges {
    /// Number of vnodes that the node stores.
    stored: u64,
    /// The key cells that follow the table name, sorted.
    keys: Vec<Vec<SystemCell>>,
}

impl ReportedRanges {
    /// A range is `primary` on the first of its replicas in ring order, and `local_primary` on the first in each data
    /// centre. Without `has_types`, only the former are listed.
    fn new(view: &View, placed: &LayoutPlacement, has_types: bool) -> ReportedRanges {
        let LayoutPlacement { layout, placement } = placed;
        let mut keys: Vec<Vec<SystemCell>> = Vec::new();
        for vnode in placement.vnodes_of(view.me) {
            let range = layout.range_of(vnode);
            let replicas =
                || layout.walk(range.first).filter(|host| placement.replicas(vnode).contains(host));
            // The start is exclusive. No range wraps around: the first starts at the minimum, which no key has.
            let bounds = [Token(range.first.0.saturating_sub(1)), range.last];
            let mut add = |range_type: &str| {
                let bounds = bounds.map(|token| text(token.signed().to_string()));
                keys.push(has_types.then(|| text(range_type)).into_iter().chain(bounds).collect());
            };
            if replicas().next() == Some(view.me) {
                add("primary");
            }
            let center = layout.data_center_of(view.me);
            if has_types && replicas().find(|host| layout.data_center_of(*host) == center) == Some(view.me) {
                add("local_primary");
            }
        }
        keys.sort_unstable();
        ReportedRanges { stored: placement.load(view.me).into(), keys }
    }

    /// Returns one vnode's part of `total`, for the row at `position`. The rounding errors of consecutive rows add up to
    /// less than 1.
    fn share(&self, total: u64, position: u64) -> u64 {
        let remainder_before = |position: u64| (total % self.stored * position).div_ceil(self.stored);
        total / self.stored + remainder_before(position + 1) - remainder_before(position)
    }
}

/// Returns the rows of `table_estimates` with `has_types`, and otherwise those of `size_estimates`.
pub(super) fn rows(source: &SystemSource<'_>, has_types: bool) -> Result<SystemRows, QueryError> {
    let view = &source.view;
    let mut of_keyspace = BTreeMap::new();
    let mut rows = Vec::new();

    for def in source.requested(view.schema.tables()) {
        let keyspace = view.keyspace(&def.keyspace);
        let Some(placed) = keyspace.and_then(|keyspace| keyspace.placements.get(keyspace.read)) else {
            continue;
        };
        let ranges =
            of_keyspace.entry(&def.keyspace).or_insert_with(|| ReportedRanges::new(view, placed, has_types));

        if rows.len() + ranges.keys.len() > ROWS_MAX {
            let message = format!(
                "more than {ROWS_MAX} size estimates: restrict keyspace_name and table_name with = or IN"
            );
            return Err(QueryError::new(ErrorCode::TooLarge, message));
        }

        let (partitions, bytes) = source.services.backend.table_size(def.id);
        let names = [text(&def.keyspace), text(&def.name)];
        let mean = bigint(bytes.checked_div(partitions).unwrap_or(0));
        rows.extend(ranges.keys.iter().zip(0..).map(|(key, position)| {
            let figures = [mean.clone(), bigint(ranges.share(partitions, position))];
            names.iter().chain(key).cloned().chain(figures).collect::<Vec<_>>()
        }));
    }
    Ok(rows)
}

//! The tokens that one step of a scan covers, and their division into parts.
//!
//! Tokens are hashes, so the coordinator's own records tell how dense a table is. A step covers as many tokens as
//! should hold the records that it needs: the whole ring for a small table, and one vnode for a large one. A wrong
//! estimate costs work or round trips, and never changes a result.

use dunlin_peers::core::ReplicationCore;
use dunlin_peers::message::scan::{ScanPart, ScanStepRequest};
use dunlin_peers::view::{TableView, View};
use dunlin_storage::RecordStats;
use dunlin_types::{Token, TokenRange, TokenRanges};

/// Least number of records that a window should hold. One for a single record would often be empty.
const WINDOW_RECORDS_MIN: u64 = 8;
/// Factor by which the window grows after a step that has found less than that fraction of the expected records.
const WIDENING: u64 = 4;

/// Estimate of how a table's records are spread over the ring.
#[derive(Clone, Copy, Debug)]
pub(super) struct TableDensity {
    /// Number of tokens for each record. If it is zero, a window has a single part.
    spacing: u64,
    /// Mean size of a key and its record.
    record_bytes: u64,
}

/// Consecutive parts that are read at the same time.
#[derive(Default)]
pub(super) struct ScanWindow {
    /// One token of each set of replicas that has a part.
    pub tokens: Vec<Token>,
    /// The parts in ring order, each with the position of its replicas in `tokens`.
    pub parts: Vec<(ScanPart, usize)>,
    /// Number of records that the window was made for; at least 1.
    pub expected: u64,
}

impl TableDensity {
    /// Extrapolates from the local replica. A node that serves no token of the table assumes that it is dense.
    pub fn estimate(core: &ReplicationCore, view: &View, table: &TableView) -> TableDensity {
        let RecordStats { records, bytes } = core.local.store.record_stats(table.def.id);
        // Tokens that are still being streamed would make a joining node take every table for small.
        let is_served = |range: &TokenRange| {
            view.layouts.len() == 1 || view.is_read_from(table.def.id, range.first, view.me)
        };
        let served = view.owned(table).iter().map(|vnode| vnode.range).filter(is_served);
        let tokens: u64 = served.map(|range| range.last.0 - range.first.0).sum();

        let spacing = if core.runtime.buggify("scan_wrong_density") {
            u64::MAX >> core.runtime.below(16)
        } else {
            tokens / records.max(1)
        };
        TableDensity { spacing, record_bytes: bytes / records.max(1) }
    }

    /// Returns the window for the first `records` records of `rest`, where a part may examine `part_bytes`. `groups`
    /// must divide the ring into sets of tokens with the same replicas.
    ///
    /// A part that reaches its limits makes all later ones useless, so each is made for half of them. Only the last
    /// goes on as far as its replicas stay the same.
    pub fn window(
        self,
        groups: &[TokenRanges],
        rest: TokenRange,
        records: u32,
        part_bytes: u32,
    ) -> ScanWindow {
        let fitting = |records: u32, bytes: u64| (bytes / self.record_bytes.max(1)).min(records.into());
        let expected = fitting(records, ScanStepRequest::total_bytes(records, part_bytes)).max(1);
        let part_records = fitting(ScanStepRequest::RECORDS_MAX, part_bytes.into()) / 2;
        let after =
            |first: Token, records| Token(first.0.saturating_add(self.spacing.saturating_mul(records)));
        let end = after(rest.first, expected.max(WINDOW_RECORDS_MIN)).min(rest.last);

        let part = |first: Token, last| {
            let before = (first.0 - rest.first.0).checked_div(self.spacing).unwrap_or(0);
            let left = records.saturating_sub(u32::try_from(before).unwrap_or(u32::MAX)).max(records / 8);
            let records = left.clamp(1, ScanStepRequest::RECORDS_MAX);
            ScanPart { range: TokenRange { first, last }, records, with_data: false }
        };

        let mut window = ScanWindow { expected, ..ScanWindow::default() };
        for group in groups {
            let position = window.tokens.len();
            let count = window.parts.len();
            for range in group.iter().filter(|range| range.overlaps(TokenRange { last: end, ..rest })) {
                let mut first = range.first.max(rest.first);
                let last = range.last.min(rest.last);
                while let Some(cut) =
                    Some(after(first, part_records.max(1))).filter(|cut| *cut < last.min(end))
                {
                    window.parts.push((part(first, cut), position));
                    first = Token(cut.0 + 1);
                }
                window.parts.push((part(first, last), position));
            }
            window.tokens.extend(window.parts.get(count).map(|(part, _)| part.range.first));
        }
        window.parts.sort_unstable_by_key(|(part, _)| part.range.first);
        window
    }

    /// Takes into account that only `examined` records were found up to the end of `window`, which has covered `tokens`
    /// tokens. Returns whether that is so few that the next window is wider.
    pub fn widen_if_sparse(&mut self, window: &ScanWindow, tokens: u64, examined: u32) -> bool {
        let is_sparse = u64::from(examined) * WIDENING < window.expected;
        if is_sparse {
            self.spacing = self.spacing.max(tokens / window.expected).saturating_mul(WIDENING);
        }
        is_sparse
    }

    /// Limits the next window to one part.
    pub fn narrow(&mut self) {
        self.spacing = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Returns 16 vnodes, of which every third has the same replicas.
    fn groups() -> Vec<TokenRanges> {
        let vnodes = TokenRange::ALL.split(16);
        (0..3).map(|group| vnodes.iter().copied().skip(group).step_by(3).collect()).collect()
    }

    fn limits(table_records: u64, record_bytes: u64, records: u32) -> Vec<u32> {
        let density = TableDensity { spacing: u64::MAX / table_records, record_bytes };
        let window = density.window(&groups(), TokenRange::ALL, records, ScanStepRequest::BYTES_MAX);
        window.parts.iter().map(|(part, _)| part.records).collect()
    }

    #[test]
    fn window_follows_the_size_of_the_table() {
        assert_eq!(limits(1, 100, 1), [1; 16]);
        assert_eq!(limits(1_000_000, 100, 1), [1]);
        assert_eq!(limits(1_000_000, 100, 2000), [2000]);
        assert_eq!(limits(16_000, 100, 2500), [2500, 1500, 500]);
        assert_eq!(limits(1 << 30, 100, 20_000), [8192, 8192, 8192, 7712, 3616]);
        assert_eq!(limits(1 << 30, 1 << 18, 5000).len(), 4);
    }

    proptest! {
        #[test]
        fn parts_are_consecutive_and_each_has_one_set_of_replicas(
            ends: [u64; 2],
            shift in 0..=64u32,
            record_bytes in 0..3_000_000u64,
            records in 1..=ScanStepRequest::TOTAL_RECORDS_MAX,
        ) {
            let rest = TokenRange { first: Token(ends[0].min(ends[1])), last: Token(ends[0].max(ends[1])) };
            let density = TableDensity { spacing: u64::MAX.checked_shr(shift).unwrap_or(0), record_bytes };
            let groups = groups();
            let ScanWindow { tokens, parts, .. } = density.window(&groups, rest, records, 1 << 20);
            prop_assert!(parts.len() <= 64 && (density.spacing > 0 || parts.len() == 1));
            let mut next = rest.first;
            for (ScanPart { range, .. }, position) in parts {
                prop_assert!(range.first == next && range.first <= range.last && range.last <= rest.last);
                let group = groups.iter().find(|group| group.overlaps(TokenRange::single(tokens[position])));
                prop_assert_eq!(group.unwrap().within(range), TokenRanges::from(range));
                next = Token(range.last.0.wrapping_add(1));
            }
        }
    }
}

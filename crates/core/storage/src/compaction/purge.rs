//! Applies purge horizons: decides which tombstones and expired values a compaction may drop.

use bytes::Bytes;
use dunlin_types::record::raw::RecordView;
use dunlin_types::record::trim::trim_expired;
use dunlin_types::{Micros, Token, TokenRange};

/// Per token range of a table, the time (purge horizon) before which tombstones and expired values may be
/// purged. The rule is not persisted and must be set again after each restart.
///
/// A compaction drops a record that consists only of tombstones and expired values if all of them were
/// written and expired before the horizon for its token, and no other part of the table may contain its key.
/// The engine's owner sets the horizon to be older than the grace period and the last repair with every other owner.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PurgeRule {
    /// Reference time: values that expire at or before it count as expired.
    pub(crate) now: Micros,
    /// The purge horizon of each token range. The ranges are sorted and disjoint.
    horizons: Vec<(TokenRange, Micros)>,
    /// Time before which values must have expired to be trimmed, whatever their horizon.
    pub(crate) trim_time: Micros,
}

impl PurgeRule {
    /// Creates a rule as of `now` from token ranges, each with its purge horizon. Nothing is purged for tokens
    /// outside the ranges. Returns `None` if ranges overlap or a range ends before it starts.
    pub fn new(now: Micros, ranges: impl IntoIterator<Item = (TokenRange, Micros)>) -> Option<PurgeRule> {
        let mut horizons: Vec<_> = ranges.into_iter().collect();
        horizons.sort_unstable_by_key(|(range, _)| range.first);
        let disjoint = horizons.windows(2).all(|pair| pair[0].0.last < pair[1].0.first);
        (disjoint && horizons.iter().all(|(range, _)| range.first <= range.last)).then_some(PurgeRule {
            now,
            horizons,
            trim_time: Micros(0),
        })
    }

    /// Returns a rule that purges nothing, and trims the values that expired before `trim_time`.
    pub(crate) fn trimming(trim_time: Micros) -> PurgeRule {
        PurgeRule { trim_time, ..PurgeRule::default() }
    }

    /// Returns this rule with another trim time.
    pub(crate) fn with_trim_time(self, trim_time: Micros) -> PurgeRule {
        PurgeRule { trim_time, ..self }
    }

    /// Returns the record [without the data](dunlin_types::record::trim) that expired before the trim time or the
    /// horizon; `None` if it stays as it is.
    pub(crate) fn trim(&self, token: Token, record: &[u8]) -> Option<Bytes> {
        let horizon = self.horizon(token).unwrap_or_default().min(self.now);
        trim_expired(record, horizon.max(self.trim_time)).ok()?
    }

    /// Returns the purge horizon of a token: the time before which its tombstones may be purged.
    pub fn horizon(&self, token: Token) -> Option<Micros> {
        let at = self.horizons.partition_point(|(range, _)| range.last < token);
        self.horizons.get(at).filter(|(range, _)| range.contains(token)).map(|(_, before)| *before)
    }

    /// Returns whether a record is old enough to be purged. Other copies of the key are not considered.
    pub(crate) fn allows(&self, token: Token, record: &RecordView) -> bool {
        let Some(before) = self.horizon(token) else { return false };
        record.purgeable_at().is_some_and(|at| at < before) && record.dead_at.is_some_and(|at| at <= self.now)
    }

    /// Returns the latest purge horizon of any token in `range`.
    pub(crate) fn latest_horizon(&self, range: TokenRange) -> Option<Micros> {
        self.horizons_in(range).max()
    }

    /// Returns the horizon by which compactions of an SSTable with the tokens `range` are scheduled. With time windows
    /// it is the earliest, so that the SSTable stays as it is until all of it can be purged.
    pub(crate) fn sstable_horizon(&self, range: TokenRange, has_windows: bool) -> Option<Micros> {
        if has_windows {
            self.horizons_in(range).min().map(|at| at.min(self.now))
        } else {
            self.latest_horizon(range)
        }
    }

    fn horizons_in(&self, range: TokenRange) -> impl Iterator<Item = Micros> {
        let from = self.horizons.partition_point(|(r, _)| r.last < range.first);
        self.horizons[from..].iter().take_while(move |(r, _)| r.first <= range.last).map(|(_, at)| *at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_types::record::LwwRecord;
    use dunlin_types::{HostId, Record, RecordValue};

    fn range(first: u64, last: u64) -> TokenRange {
        TokenRange { first: Token(first), last: Token(last) }
    }

    #[test]
    fn ranges_must_be_disjoint() {
        let rule = |ranges: &[TokenRange]| PurgeRule::new(Micros(9), ranges.iter().map(|&r| (r, Micros(1))));
        assert!(rule(&[]).is_some());
        assert!(rule(&[range(5, 9), range(0, 4)]).is_some());
        assert!(rule(&[range(5, 9), range(0, 5)]).is_none());
        assert!(rule(&[range(5, 4)]).is_none());
    }

    #[test]
    fn each_range_has_its_own_horizon() {
        let ranges = [(range(10, 19), Micros(100)), (range(30, u64::MAX), Micros(300))];
        let rule = PurgeRule::new(Micros(1_000), ranges).expect("disjoint ranges");
        for (token, expected) in
            [(9, None), (10, Some(100)), (19, Some(100)), (20, None), (u64::MAX, Some(300))]
        {
            assert_eq!(rule.horizon(Token(token)), expected.map(Micros), "{token}");
        }
        assert_eq!(rule.latest_horizon(range(0, 9)), None);
        assert_eq!(rule.latest_horizon(range(19, 29)), Some(Micros(100)));
        assert_eq!(rule.latest_horizon(TokenRange::ALL), Some(Micros(300)));
    }

    #[test]
    fn old_tombstones_and_expired_values_are_purgeable() {
        let rule = PurgeRule::new(Micros(500), [(range(0, 9), Micros(100)), (range(10, 19), Micros(900))]);
        let rule = rule.expect("disjoint ranges");
        let check = |token, written, expires: Option<u64>, data: Option<&str>, expected| {
            let data = data.map(|d| d.as_bytes().to_vec().into());
            let value = RecordValue { written: Micros(written), expires: expires.map(Micros), data };
            let record = Record::Latest(LwwRecord::new(HostId([1; 16]), value));
            let view = RecordView::parse(&record.to_bytes()).expect("canonical");
            assert_eq!(rule.allows(Token(token), &view), expected, "{token} {record:?}");
        };
        check(5, 99, None, None, true);
        check(5, 100, None, None, false);
        check(20, 1, None, None, false);
        check(5, 1, None, Some("a"), false);
        check(5, 1, Some(99), Some("a"), true);
        check(5, 1, Some(100), Some("a"), false);
        check(15, 1, Some(500), Some("a"), true);
        check(15, 1, Some(501), Some("a"), false);
        let empty = RecordView::parse(&Record::Siblings(Default::default()).to_bytes()).expect("canonical");
        assert!(
            !rule.allows(Token(5), &empty),
            "a record with only a context has no age and must not be purged"
        );
    }
}

//! Write buffer for hints: one hint per key, with later records merged into it.

use crate::framing::put_frame;
use dunlin_peers::message::hints::Hint;
use dunlin_types::{KeyAddress, Micros, Record};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Range;
use std::time::Duration;

/// Key by which hints are merged: the address and the period in which they were written, or for a bundle or a counted
/// hint a number of its own. A merged hint is discarded with its oldest part, and a merged bundle would grow with the
/// partition.
pub(super) type HintKey = (KeyAddress, u128);

/// Period of the hints that are merged before they are written. They were all added within one tick.
const PENDING_PERIOD: Duration = Duration::from_secs(60);

/// First number in the keys of hints that are not merged.
const AFTER_ALL_PERIODS: u128 = 1 << 63;

/// Returns the key of a hint, given a number that no other hint has.
pub(super) fn hint_key(hint: &Hint, number: usize, period: Duration) -> HintKey {
    let part = if hint.is_counted || matches!(hint.record, Record::Bundle(_)) {
        AFTER_ALL_PERIODS + number as u128
    } else {
        u128::from(hint.since().0) / period.as_micros().max(1)
    };
    // After a step back of the clocks, equal dates are not similar ages.
    (hint.at.clone(), (u128::from(hint.marks.stepped_back_us) << 64) | part)
}

/// Totals of the counted hints among some hints.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct CountedHints {
    pub count: u64,
    /// Estimated encoded size in bytes.
    pub bytes: u64,
    /// Lowest [`Hint::earliest_date`].
    pub earliest: Option<Micros>,
}

impl CountedHints {
    /// Includes a hint, if it is counted.
    pub(super) fn with(self, hint: &Hint) -> CountedHints {
        if !hint.is_counted {
            return self;
        }
        self.plus(CountedHints { count: 1, bytes: weight(hint), earliest: Some(hint.earliest_date()) })
    }

    pub(super) fn plus(self, other: CountedHints) -> CountedHints {
        CountedHints {
            count: self.count + other.count,
            bytes: self.bytes + other.bytes,
            earliest: self.earliest.into_iter().chain(other.earliest).min(),
        }
    }
}

/// Hints not yet written to a segment, one per key. Sizes are estimates until the hints are encoded.
#[derive(Default)]
pub(super) struct PendingHints {
    hints: BTreeMap<HintKey, Hint>,
    /// Estimated encoded size in bytes.
    pub bytes: u64,
    pub oldest: Option<Micros>,
    pub counted: CountedHints,
}

impl PendingHints {
    /// Adds a hint. Returns `false` if it was merged into an existing hint for the same key.
    pub(super) fn add(&mut self, hint: Hint) -> bool {
        self.oldest = Some(self.oldest.map_or(hint.created, |oldest| oldest.min(hint.created)));
        self.counted = self.counted.with(&hint);
        match self.hints.entry(hint_key(&hint, self.hints.len(), PENDING_PERIOD)) {
            Entry::Vacant(entry) => {
                self.bytes += weight(entry.insert(hint));
                true
            }
            Entry::Occupied(mut entry) => {
                let merged = entry.get_mut();
                let before = weight(merged);
                merged.merge(&hint);
                self.bytes = self.bytes - before + weight(merged);
                false
            }
        }
    }

    pub(super) fn count(&self) -> u64 {
        self.hints.len() as u64
    }

    /// Encodes the hints in segment format. Also returns each hint with the bytes that its frame takes.
    pub(super) fn encode(&self) -> (Vec<u8>, Vec<(Range<usize>, &Hint)>) {
        let mut bytes = Vec::with_capacity(usize::try_from(self.bytes).unwrap_or(0));
        let mut frames = Vec::with_capacity(self.hints.len());
        for hint in self.hints.values() {
            let start = bytes.len();
            put_frame(&mut bytes, hint);
            frames.push((start..bytes.len(), hint));
        }
        (bytes, frames)
    }
}

/// Returns the approximate size of a hint in a segment or message, in bytes.
pub(super) fn weight(hint: &Hint) -> u64 {
    let data = |value: &dunlin_types::RecordValue| value.data.as_ref().map_or(0, |data| data.len() as u64);
    let record = match &hint.record {
        Record::Siblings(set) => (24 + 40 * set.values().len() + set.data_bytes()) as u64,
        Record::Latest(latest) => 28 + data(&latest.value),
        other => 28 + other.approximate_size() as u64,
    };
    36 + hint.at.key.as_bytes().len() as u64 + record
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hints::segment;
    use dunlin_types::record::LwwRecord;
    use dunlin_types::{HostId, Key, RecordValue, TableId, Token};

    fn hint(key: &str, created: u64, value: &str) -> Hint {
        let value = RecordValue {
            written: Micros(created),
            expires: None,
            data: Some(value.as_bytes().to_vec().into()),
        };
        let record = Record::Latest(LwwRecord::new(HostId([1; 16]), value));
        Hint {
            created: Micros(created),
            marks: Default::default(),
            at: KeyAddress { table: TableId(1), token: Token(2), key: Key::new(key.to_owned()).unwrap() },
            record,
            is_counted: false,
        }
    }

    #[test]
    fn hints_for_one_key_are_merged_and_keep_the_oldest_time() {
        let mut pending = PendingHints::default();
        assert!(pending.add(hint("a", 5, "five")));
        assert!(!pending.add(hint("a", 7, "seven")));
        assert!(!pending.add(hint("a", 3, "three")));
        let alone = pending.bytes;
        assert!(pending.add(hint("b", 9, "nine")));
        assert_eq!((pending.hints.len(), pending.oldest), (2, Some(Micros(3))));
        let mut other = PendingHints::default();
        other.add(hint("a", 3, "seven"));
        assert_eq!(alone, other.bytes, "the size estimate is that of the merged hint");
        let mut bytes = segment::header(HostId([9; 16])).to_vec();
        bytes.extend(pending.encode().0);
        let read = segment::read_hints(bytes.into(), HostId([9; 16])).hints;
        assert_eq!(read[0].1, Hint { created: Micros(3), ..hint("a", 7, "seven") });
        assert_eq!(read[1].1, hint("b", 9, "nine"));
    }
}

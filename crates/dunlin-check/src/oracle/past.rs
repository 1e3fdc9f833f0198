//! Computes, for each write of one key, the writes that it certainly superseded and those it may have
//! superseded.

use super::assumptions::{CheckAssumptions, ReplicaReach};
use super::history::{Basis, HistoryWrite, WriteOutcome};
use dunlin_types::time::Nanos;

/// The writes of one key, numbered from 0 in invocation order, each with the sets of writes that it
/// superseded.
pub(super) struct Pasts<'a> {
    pub writes: Vec<&'a HistoryWrite>,
    /// For each write, the writes that it certainly supersedes once applied, directly or transitively.
    pub must: Vec<WriteBitSet>,
    /// For each write, the writes that it may supersede; a superset of `must`.
    pub may: Vec<WriteBitSet>,
    terms: CheckAssumptions,
}

impl<'a> Pasts<'a> {
    /// Computes the superseded sets. `local` maps a history write id to its index among this key's writes, if
    /// it is one of them.
    pub fn new(
        writes: Vec<&'a HistoryWrite>,
        terms: CheckAssumptions,
        local: impl Fn(usize) -> Option<usize>,
    ) -> Pasts<'a> {
        let count = writes.len();
        let (must, may) = (Vec::with_capacity(count), Vec::with_capacity(count));
        let mut pasts = Pasts { writes, must, may, terms };
        for number in 0..count {
            let (must, may) = pasts.past_of(number, &local);
            pasts.must.push(must);
            pasts.may.push(may);
        }
        pasts
    }

    fn past_of(&self, number: usize, local: impl Fn(usize) -> Option<usize>) -> (WriteBitSet, WriteBitSet) {
        let count = self.writes.len();
        let (mut must, mut may) = (WriteBitSet::new(count), WriteBitSet::new(count));
        let write = self.writes[number];
        match &write.basis {
            Basis::Upsert => {
                // An attempt with an unknown outcome may be applied at any time, even after a later attempt
                // was acknowledged.
                let end = match write.outcome {
                    WriteOutcome::Acknowledged(at) if !write.may_be_double => at,
                    _ => Nanos::MAX,
                };
                self.insert_where(&mut may, |other| other.invoked < end);
                self.insert_preceding(&mut must, number);
            }
            Basis::Clock => {
                self.insert_where(&mut may, |other| {
                    !(other.basis == Basis::Clock && self.follows(other, write))
                });
                self.insert_preceding(&mut must, number);
            }
            Basis::Timestamp(mine) => {
                self.insert_where(&mut may, |other| match other.basis {
                    Basis::Timestamp(theirs) => theirs < *mine,
                    _ => true,
                });
                self.insert_where(
                    &mut must,
                    |other| matches!(other.basis, Basis::Timestamp(theirs) if theirs < *mine),
                );
            }
            Basis::Context(seen) => {
                // Everything in the context was invoked earlier, so its superseded sets are already computed.
                for shown in seen.shown.iter().filter_map(|id| local(*id)).filter(|n| *n < number) {
                    must.insert(shown);
                    must.join(&self.must[shown]);
                    may.insert(shown);
                    may.join(&self.may[shown]);
                }
                may.join(&self.deleted_by(seen.at, number));
            }
        }
        may.remove(number);
        must.remove(number);
        (must, may)
    }

    /// Adds to `must` the earlier writes that write `number`, which has no causal context or timestamp,
    /// certainly supersedes, and all that those supersede.
    fn insert_preceding(&self, must: &mut WriteBitSet, number: usize) {
        for earlier in (0..number).filter(|n| self.follows(self.writes[number], self.writes[*n])) {
            must.insert(earlier);
            must.join(&self.must[earlier]);
        }
    }

    /// Returns whether both writes were acknowledged, `later` began after `earlier` ended, and their levels have a
    /// replica in common (W + W > RF), from which the coordinator of `later` must have learned of `earlier`.
    fn follows(&self, later: &HistoryWrite, earlier: &HistoryWrite) -> bool {
        let copies = self.terms.copies;
        let reach = |write: &HistoryWrite| match write.outcome {
            WriteOutcome::Acknowledged(_) if !write.is_buffered && !write.may_be_double => {
                ReplicaReach::of(write.level, write.center, copies)
            }
            _ => ReplicaReach::any(0),
        };
        self.terms.in_real_time
            && matches!(earlier.outcome, WriteOutcome::Acknowledged(at) if at < later.invoked)
            && reach(later).all.min(reach(earlier).all) > 0
            && reach(later).intersects(reach(earlier), copies)
    }

    fn insert_where(&self, bits: &mut WriteBitSet, wanted: impl Fn(&HistoryWrite) -> bool) {
        for (number, _) in self.writes.iter().enumerate().filter(|(_, write)| wanted(write)) {
            bits.insert(number);
        }
    }

    /// Returns the earliest time at which reads may omit the write even if it is the newest: immediately for
    /// a delete, at expiry for a value with a TTL.
    fn hidden_from(&self, write: &HistoryWrite) -> Option<Nanos> {
        match write.ttl {
            _ if write.is_delete => Some(write.invoked),
            Some(ttl) => Some(write.invoked + ttl.saturating_sub(self.terms.clocks_apart)),
            None => None,
        }
    }

    /// Returns whether a value had certainly expired when a read began. The final state of a run is checked
    /// as if nothing expires.
    pub fn had_expired(&self, number: usize, invoked: Nanos) -> bool {
        let write = self.writes[number];
        match (write.ttl, write.outcome) {
            (Some(ttl), WriteOutcome::Acknowledged(at)) if invoked < Nanos::MAX => {
                at.saturating_add(ttl).saturating_add(self.terms.clocks_apart) < invoked
            }
            _ => false,
        }
    }

    /// Returns the writes that a read at `time` may omit: the deletes and expired values among the first
    /// `count` writes, and everything those may have superseded by then.
    pub fn deleted_by(&self, time: Nanos, count: usize) -> WriteBitSet {
        let mut gone = WriteBitSet::new(self.writes.len());
        for (number, write) in self.writes.iter().enumerate().take(count) {
            let hidden = self.hidden_from(write).is_some_and(|from| from < time);
            if hidden && write.outcome != WriteOutcome::NotApplied {
                gone.insert(number);
                gone.join(&self.may[number]);
            }
        }
        let invoked_before = self.writes.partition_point(|write| write.invoked < time);
        gone.truncate(invoked_before);
        gone
    }
}

/// A set of integers below a limit that is fixed at creation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct WriteBitSet(Vec<u64>);

impl WriteBitSet {
    /// Creates an empty set for integers below `bound`.
    pub fn new(bound: usize) -> WriteBitSet {
        WriteBitSet(vec![0; bound.div_ceil(64)])
    }

    pub fn insert(&mut self, number: usize) {
        self.0[number / 64] |= 1 << (number % 64);
    }

    pub fn remove(&mut self, number: usize) {
        self.0[number / 64] &= !(1 << (number % 64));
    }

    pub fn contains(&self, number: usize) -> bool {
        self.0[number / 64] & 1 << (number % 64) != 0
    }

    pub fn join(&mut self, other: &WriteBitSet) {
        debug_assert_eq!(self.0.len(), other.0.len(), "the sets are of the writes of one key");
        for (mine, theirs) in self.0.iter_mut().zip(&other.0) {
            *mine |= theirs;
        }
    }

    /// Removes all integers at or above `bound`.
    pub fn truncate(&mut self, bound: usize) {
        for (index, block) in self.0.iter_mut().enumerate() {
            let left = bound.saturating_sub(index * 64);
            if left < 64 {
                *block &= (1u64 << left) - 1;
            }
        }
    }

    /// Returns the smallest integer that is in this set but not in `other`.
    pub fn first_missing_in(&self, other: &WriteBitSet) -> Option<usize> {
        first_bit(self.0.iter().zip(&other.0).map(|(mine, theirs)| mine & !theirs))
    }

    /// Returns the smallest integer that is in both sets.
    pub fn first_common(&self, other: &WriteBitSet) -> Option<usize> {
        first_bit(self.0.iter().zip(&other.0).map(|(mine, theirs)| mine & theirs))
    }
}

fn first_bit(blocks: impl Iterator<Item = u64>) -> Option<usize> {
    let (index, block) = blocks.enumerate().find(|(_, block)| *block != 0)?;
    Some(index * 64 + block.trailing_zeros() as usize)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn set_operations_work_across_block_boundaries() {
        let mut a = WriteBitSet::new(130);
        let mut b = WriteBitSet::new(130);
        for n in [0, 64, 129] {
            a.insert(n);
        }
        b.insert(0);
        assert_eq!((a.first_missing_in(&b), a.first_common(&b)), (Some(64), Some(0)));
        b.join(&a);
        assert_eq!(a.first_missing_in(&b), None);
        a.truncate(129);
        assert!(a.contains(64) && !a.contains(129));
        a.truncate(64);
        a.remove(0);
        assert_eq!(a, WriteBitSet::new(130));
    }
}

//! Computes, for each write of one key, the writes that it certainly superseded and those it may have
//! superseded.

use super::assumptions::{CheckAssumptions, ReplicaReach};
use super::history::{Basis, HistoryWrite, WriteOutcome};
use bit_set::BitSet;
use dunlin_types::time::Nanos;

/// The writes of one key, numbered from 0 in invocation order, each with the sets of writes that it
/// superseded.
pub(super) struct Pasts<'a> {
    pub writes: Vec<&'a HistoryWrite>,
    /// For each write, the writes that it certainly supersedes once applied, directly or transitively.
    pub must: Vec<BitSet>,
    /// For each write, the writes that it may supersede; a superset of `must`.
    pub may: Vec<BitSet>,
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

    fn past_of(&self, number: usize, local: impl Fn(usize) -> Option<usize>) -> (BitSet, BitSet) {
        let (mut must, mut may) = (BitSet::new(), BitSet::new());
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
                    must.union_with(&self.must[shown]);
                    may.insert(shown);
                    may.union_with(&self.may[shown]);
                }
                may.union_with(&self.deleted_by(seen.at, number));
            }
        }

        may.remove(number);
        must.remove(number);
        (must, may)
    }

    /// Adds to `must` the earlier writes that write `number`, which has no causal context or timestamp,
    /// certainly supersedes, and all that those supersede.
    fn insert_preceding(&self, must: &mut BitSet, number: usize) {
        for earlier in (0..number).filter(|n| self.follows(self.writes[number], self.writes[*n])) {
            must.insert(earlier);
            must.union_with(&self.must[earlier]);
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

    fn insert_where(&self, bits: &mut BitSet, wanted: impl Fn(&HistoryWrite) -> bool) {
        bits.extend((0..self.writes.len()).filter(|number| wanted(self.writes[*number])));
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
    pub fn deleted_by(&self, time: Nanos, count: usize) -> BitSet {
        let mut gone = BitSet::new();
        for (number, write) in self.writes.iter().enumerate().take(count) {
            let hidden = self.hidden_from(write).is_some_and(|from| from < time);
            if hidden && write.outcome != WriteOutcome::NotApplied {
                gone.insert(number);
                gone.union_with(&self.may[number]);
            }
        }
        let invoked_before = self.writes.partition_point(|write| write.invoked < time);
        gone.truncate(invoked_before);
        gone
    }
}

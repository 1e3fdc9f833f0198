//! Further limits on purging in Paxos tables and their base tables (`design/decisions/paxos.md`).
//!
//! Invariant P8: a change may be committed long after its write time. A base table therefore keeps every tombstone that is newer
//! than a change in any register. The local registers include those of the other replicas as of the last repair of
//! the Paxos table.
//!
//! An old proposal may also be in a message that was sent just before it was superseded. A limit therefore takes
//! effect only when the purge margin has passed since it was computed.

use dunlin_ranges::Ranges;
use dunlin_ranges::purge::OwnedVnode;
use dunlin_replication::unfinished_registers::UnfinishedRegisters;
use dunlin_replication::view::{TableView, View};
use dunlin_types::{Micros, TableId, Token};
use std::collections::BTreeMap;
use std::time::Duration;

/// A limit that falls at once, and rises only after a delay.
#[derive(Clone, Copy, Default)]
struct DelayedLimit {
    current: Micros,
    next: Micros,
    /// Time at which `next` was computed.
    computed: Micros,
}

impl DelayedLimit {
    fn update(mut self, limit: Micros, now: Micros, arrived: Micros) -> DelayedLimit {
        self.next = self.next.min(limit);
        self.current = if self.computed < arrived { self.next } else { self.current.min(limit) };
        if self.current == self.next {
            (self.next, self.computed) = (limit, now);
        }
        self
    }
}

/// Times before which Paxos allows purging, by table and first token of a vnode.
pub(super) struct PaxosPurgeLimits {
    margin: Duration,
    limits: BTreeMap<(TableId, Token), DelayedLimit>,
}

impl PaxosPurgeLimits {
    pub(super) fn new(margin: Duration) -> PaxosPurgeLimits {
        PaxosPurgeLimits { margin, limits: BTreeMap::new() }
    }

    /// Recomputes the limits. No message sent before `arrived` is still in flight.
    pub(super) fn update(
        &mut self,
        view: &View,
        ranges: &Ranges,
        unfinished: &UnfinishedRegisters,
        now: Micros,
        arrived: Micros,
    ) {
        let previous = std::mem::take(&mut self.limits);
        for (table, base) in view.tables().filter_map(|table| Some((table, table.base?))) {
            let id = table.def.id;
            let owned = view.owned(table);
            // Repair times are read first, so that the registers include all that those repairs brought.
            for (vnode, status) in owned.iter().zip(ranges.read(|states| states.statuses(id, owned))) {
                let repaired = status.repaired_at.unwrap_or_default().min(now);
                // A change that was proposed after the repair may have its time from a slower clock.
                let finished = repaired.before(self.margin).min(unfinished.finished_before(id, vnode.range));
                for (table, limit) in [(id, repaired), (base, finished)] {
                    let at = (table, vnode.range.first);
                    let delayed = previous.get(&at).copied().unwrap_or_default();
                    self.limits.insert(at, delayed.update(limit, now, arrived));
                }
            }
        }
    }

    /// Returns the latest purge horizon that Paxos allows for a vnode.
    pub(super) fn limit(&self, table: &TableView, vnode: &OwnedVnode) -> Micros {
        if table.base.is_none() && !table.def.has_paxos_table {
            return Micros(u64::MAX);
        }
        self.limits.get(&(table.def.id, vnode.range.first)).map_or(Micros(0), |limit| limit.current)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_rises_after_the_margin_and_falls_at_once() {
        let mut delayed = DelayedLimit::default();
        let steps = [
            (100, 50, 0),
            (110, 60, 0),
            (111, 70, 50),
            (112, 40, 40),
            (113, 90, 40),
            (123, 90, 40),
            (124, 95, 90),
        ];
        for (now, limit, expected) in steps {
            delayed = delayed.update(Micros(limit), Micros(now), Micros(now - 10));
            assert_eq!(delayed.current, Micros(expected), "at {now}");
        }
    }
}

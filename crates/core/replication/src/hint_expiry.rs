//! The time since which the hints of an ended incarnation are known to have expired.
//!
//! Invariant V7: only a later repair proves that a replica has all writes of that incarnation. The time is observed and
//! not computed, because the grace period may have been longer before, and the clocks may have stepped. See
//! `design/decisions/closed-incarnations.md`.

use crate::view::{TableView, View};
use dunlin_ring::Fence;
use dunlin_types::Micros;
use dunlin_types::schema::SchemaStamp;
use parking_lot::Mutex;

/// The latest observations that hints are gone, shared by all workers of a node. Replacing one by a later one is always
/// safe.
#[derive(Default)]
pub(crate) struct HintExpiry {
    /// For the tables whose hints all expire.
    expired: Mutex<Option<Observation>>,
    /// For the tables that may have counted hints, which may be delivered much later.
    handed_off: Mutex<Option<Observation>>,
}

struct Observation {
    /// Version of the schema, which has the grace periods.
    schema: SchemaStamp,
    /// The active ring layouts, their number, and that of the members with missed handovers. A former owner may have
    /// handed a write to any of the others.
    layouts: (Fence, usize, usize),
    /// Steady time that had been reached.
    expired: Micros,
    /// Confirmed time of the observation.
    at: Micros,
}

impl HintExpiry {
    /// Records that the steady time has passed `expired` by the confirmed time `now`, and that the earlier counted hints
    /// of `table` have been delivered. Returns the confirmed time since which that has been known under the schema and
    /// the ring layouts of `view`.
    pub fn observe(&self, view: &View, table: &TableView, expired: Micros, now: Micros) -> Micros {
        let schema = view.schema.version();
        let layouts = (view.fence, view.layouts.len(), view.missed.handovers.len());

        let last = if table.may_have_counted_hints() { &self.handed_off } else { &self.expired };
        let mut last = last.lock();
        last.take_if(|last| last.schema != schema || last.layouts != layouts || last.expired < expired);
        last.get_or_insert(Observation { schema, layouts, expired, at: now }).at
    }
}

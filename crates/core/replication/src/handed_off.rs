//! The time before which no member has a counted hint, or will ever accept one.
//!
//! A *counted* hint acknowledges a write in a sloppy keyspace, and never expires. Whatever relies on the expiry of other
//! hints therefore waits for this time too (invariant R16; `design/decisions/counted-hints.md`).

use crate::view::TableView;
use dunlin_types::{HostId, Micros};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// A member's gossiped report on its counted hints. The default stands for a member that has not reported.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct HandoffReport {
    /// Time before which the member has no counted hint, and accepts none, even after a restart.
    pub handed_off: Micros,
    /// Number of resets of the purge horizons so far. The next one voids the report.
    pub resets: u64,
    /// Number of the member's counted hints. It lags, so no guarantee depends on it.
    pub counted: u64,
    /// Time of the member's last restore or rollback, or zero. It discards the counted hints from before then.
    pub restored: Micros,
}

impl fmt::Display for HandoffReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {} {}", self.handed_off.0, self.resets, self.counted, self.restored.0)
    }
}

impl FromStr for HandoffReport {
    type Err = ();

    fn from_str(text: &str) -> Result<HandoffReport, ()> {
        let numbers: Vec<u64> = text.split(' ').map_while(|number| number.parse().ok()).collect();
        let [handed_off, resets, counted, restored] = numbers[..] else { return Err(()) };
        Ok(HandoffReport { handed_off: Micros(handed_off), resets, counted, restored: Micros(restored) })
    }
}

/// The latest known report of every member, shared by all workers of a node. An outdated report is still true.
#[derive(Default)]
pub struct HandoffReports {
    by_member: Mutex<BTreeMap<HostId, HandoffReport>>,
    /// Lowest `handed_off` among them, which requests read.
    earliest_us: AtomicU64,
    /// Whether any of them has counted hints.
    is_pending: AtomicBool,
}

impl HandoffReports {
    /// Replaces the reports. There must be one for each member of an active ring layout.
    pub fn set(&self, reports: BTreeMap<HostId, HandoffReport>) {
        let earliest = reports.values().map(|report| report.handed_off).min().unwrap_or_default();
        self.earliest_us.store(earliest.0, Ordering::Release);
        self.is_pending.store(reports.values().any(|report| report.counted > 0), Ordering::Relaxed);
        *self.by_member.lock() = reports;
    }

    /// Returns whether any member has reported counted hints.
    pub(crate) fn is_pending(&self) -> bool {
        self.is_pending.load(Ordering::Relaxed)
    }

    /// Returns whether this member has reported counted hints.
    pub(crate) fn is_pending_on(&self, host: HostId) -> bool {
        self.by_member.lock().get(&host).is_some_and(|report| report.counted > 0)
    }

    /// Returns the [`HandoffReport::restored`] of a member.
    pub(crate) fn restored(&self, host: HostId) -> Micros {
        self.by_member.lock().get(&host).map_or(Micros(0), |report| report.restored)
    }

    /// Returns the report of each member; none if no table may have counted hints.
    pub fn all(&self) -> BTreeMap<HostId, HandoffReport> {
        self.by_member.lock().clone()
    }

    /// Returns the time before which all counted hints of a table have been delivered, which is zero until every member
    /// has reported. Returns `None` if the table can have none.
    #[inline]
    pub fn handed_off(&self, table: &TableView) -> Option<Micros> {
        table.may_have_counted_hints().then(|| Micros(self.earliest_us.load(Ordering::Acquire)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_is_read_back_and_other_text_is_rejected() {
        let report = HandoffReport { handed_off: Micros(7), resets: 1, counted: 3, restored: Micros(5) };
        assert_eq!(report.to_string().parse(), Ok(report));
        for text in ["", "7 1", "7 x 3 5"] {
            assert_eq!(text.parse::<HandoffReport>(), Err(()));
        }
    }
}

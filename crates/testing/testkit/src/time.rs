//! Cluster time for tests that have no membership, in which one clock confirms itself.

use dunlin_types::Micros;
use dunlin_types::cluster_time::{ClusterTime, Steady, TimeBounds, TimeMarks, TimeSource};
use dunlin_types::runtime::SharedRuntime;
use std::sync::Arc;
use std::time::Duration;

struct ScriptedTime<F> {
    read: F,
    marks: TimeMarks,
}

impl<F: Fn() -> Option<Micros> + Send + Sync> TimeSource for ScriptedTime<F> {
    fn confirmed(&self, _: Duration) -> Option<Micros> {
        (self.read)()
    }

    fn steady(&self, _: Duration) -> Option<Micros> {
        (self.read)()
    }

    fn marks(&self) -> TimeMarks {
        self.marks
    }

    fn late_start(&self) -> Option<Micros> {
        Some(Micros(0))
    }
}

/// Returns a time with the default bounds, whose confirmed and steady readings come from `read`.
pub fn time_from(read: impl Fn() -> Option<Micros> + Send + Sync + 'static) -> ClusterTime {
    ClusterTime::new(Arc::new(ScriptedTime { read, marks: TimeMarks::default() }), TimeBounds::default())
}

/// Returns the wall clock of `runtime` as a cluster's time.
pub fn time_of(runtime: SharedRuntime) -> ClusterTime {
    time_from(move || Some(runtime.wall()))
}

/// Returns a time that stands still.
pub fn fixed_time(now: Micros, marks: TimeMarks, margin: Duration) -> ClusterTime {
    ClusterTime::new(Arc::new(ScriptedTime { read: move || Some(now), marks }), TimeBounds::new(margin))
}

/// Returns `now` as the steady time of clocks that have never stepped back.
pub fn steady(now: Micros) -> Steady {
    time_from(move || Some(now)).steady().expect("the time is confirmed")
}

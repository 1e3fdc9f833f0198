//! The other data centres with which this node is exchanging a backlog of hints. Free of I/O.

use super::target::CenterId;
use dunlin_peers::view::View;
use dunlin_types::{HostId, MonoTime};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

/// Size in bytes from which a batch counts as part of a backlog.
const BATCH_BYTES_MIN: u64 = 8 << 10;
/// Time without such a batch after which a backlog has ended.
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// For each data centre, the times of the first and the latest batch that was sent to it or received from it.
#[derive(Default)]
pub(super) struct HintBacklogs(Mutex<BTreeMap<CenterId, Range<MonoTime>>>);

impl HintBacklogs {
    /// Records a batch to or from `host`.
    pub(super) fn record(&self, view: &View, host: HostId, bytes: u64, now: MonoTime) {
        let Some(center) = view.far_center(host).filter(|_| bytes >= BATCH_BYTES_MIN) else { return };
        let mut backlogs = self.0.lock();
        backlogs.retain(|_, batches| now.since(batches.end) < PAUSE_MAX);
        backlogs.entry(CenterId::of(center)).or_insert(now..now).end = now;
    }

    /// Returns for how long a backlog has been crossing the link to the data centre of `host`, if one is.
    pub(super) fn duration(&self, view: &View, host: HostId, now: MonoTime) -> Option<Duration> {
        let batches = self.0.lock().get(&CenterId::of(view.far_center(host)?))?.clone();
        (now.since(batches.end) < PAUSE_MAX).then(|| now.since(batches.start))
    }
}

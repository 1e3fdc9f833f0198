//! The task that keeps the history of the clocks current, and saves it in `system/time` with the time of the node's last
//! late start.

use crate::clocks::history::ClockHistory;
use crate::clocks::micros;
use crate::membership::parts::MembershipParts;
use crate::membership::shared::MembershipCore;
use dunlin_storage::state_file::StateFile;
use dunlin_types::Micros;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

/// Path of the file with the steady time.
pub const TIME_FILE: &str = "system/time";
const FILE: StateFile<TimeFile> = StateFile::json(TIME_FILE, 1).with_digest();
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// JSON content of `system/time`. An older copy only delays deletions, and peers know the marks.
#[derive(Serialize, Deserialize)]
struct TimeFile {
    times: StoredTimes,
    /// The history for a monotonic clock that is zero when the file is written.
    history: ClockHistory,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
struct StoredTimes {
    /// Generation of the process that wrote the file.
    generation: u64,
    /// See [`dunlin_types::cluster_time::TimeSource::late_start`].
    late_start_us: u64,
}

/// The state from which the task starts.
#[derive(Clone, Copy)]
pub(super) struct TimeKeeper {
    stored: Option<StoredTimes>,
    /// Monotonic time at which the file was read.
    started: i64,
}

impl TimeKeeper {
    /// Reads the file and publishes its content, so that no peer gets a response without it. Blocks on disk I/O.
    pub(super) fn open(parts: &MembershipParts) -> TimeKeeper {
        let file = FILE.load(&*parts.fs).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read {FILE}: this node takes the steady time of its peers");
            None
        });
        let started = micros(parts.runtime.mono());
        let (stored, history) = file.map(|file| (file.times, file.history)).unzip();
        let history = history.unwrap_or_default().rebased(-started);
        parts.clocks.set_history(history);
        TimeKeeper { stored, started }
    }

    /// Maintains the history from the first confirmed time on, until the future is dropped.
    pub(super) async fn run(self, core: Arc<MembershipCore>) {
        let MembershipCore { runtime, clocks, .. } = &*core;
        let Some(first) = clocks.time().wait_confirmed(&**runtime, Duration::MAX).await else { return };
        let late_start = self.late_start(&core, first.micros(), micros(runtime.mono()));
        clocks.set_late_start(late_start);
        let times = StoredTimes { generation: core.identity.generation().0, late_start_us: late_start.0 };

        // After a restart, the steady time has lost up to this much, which then counts as part of a forward step.
        let interval = clocks.settings().bounds.clock_error / 2;
        let mut saved: Option<ClockHistory> = None;
        loop {
            clocks.follow_peers();
            let history = clocks.history().clone();
            if saved.as_ref().is_none_or(|saved| is_outdated(saved, &history, interval)) {
                let fs = core.fs.clone();
                let file = TimeFile { times, history: history.clone().rebased(micros(runtime.mono())) };
                // The store reports a failing disk, and the next check tries again.
                if let Ok(Ok(())) = core.run_blocking(move || Ok(FILE.save(&*fs, &file))).await {
                    clocks.note_saved(&history);
                    saved = Some(history);
                }
            }
            runtime.sleep(CHECK_INTERVAL).await;
        }
    }

    /// Returns the time of the last late start, given the first confirmed time and its monotonic time.
    fn late_start(&self, core: &MembershipCore, first: Micros, mono: i64) -> Micros {
        // A generation is at least the start time by the node's own clock. A process that never wrote the file may
        // have had a wrong one too.
        let start_s = first.0.saturating_sub(mono.abs_diff(self.started)) / 1_000_000;
        let is_late = core.identity.generation().0 + core.clocks.settings().bounds.clock_error.as_secs()
            < start_s
            || self.stored.map_or(0, |file| file.generation) != core.identity.previous_generation().0;
        if is_late { first } else { Micros(self.stored.map_or(0, |file| file.late_start_us)) }
    }
}

/// Returns whether a step back or a reset has followed the `saved` history, or a time has moved by `interval`.
fn is_outdated(saved: &ClockHistory, current: &ClockHistory, interval: Duration) -> bool {
    let events = |history: &ClockHistory| {
        (
            history.marks.last_step_back,
            history.marks.stepped_back_us,
            history.marks.resets,
            history.prepared_reset,
        )
    };
    let has_moved = |from: Micros, to: Micros| Duration::from_micros(from.0.abs_diff(to.0)) >= interval;

    events(saved) != events(current)
        || has_moved(saved.marks.highest, current.marks.highest)
        || has_moved(saved.latest.unwrap_or_default(), current.latest.unwrap_or_default())
}

//! The task that keeps the history of the clocks current, and saves it in `system/time` with the time of the node's last
//! late start.

use crate::clocks::history::{ClockHistory, offset_of};
use crate::clocks::micros;
use crate::membership::parts::MembershipParts;
use crate::membership::shared::MembershipCore;
use dunlin_storage::state_file::StateFile;
use dunlin_types::runtime::{CLOCK_ERROR_MAX, ClockEpoch, wait_confirmed};
use dunlin_types::{Micros, MonoTime};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

/// Path of the file with the steady time.
pub const TIME_FILE: &str = "system/time";
const FILE: StateFile<TimeFile> = StateFile::json(TIME_FILE, 1).with_digest();
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between two writes of the file. After a restart, the steady time has lost up to this much.
const SAVE_INTERVAL: Duration = Duration::from_secs(30);
/// Step that is saved without waiting for the interval, in microseconds.
const STEP_SAVED_US: u64 = 10_000_000;

/// JSON content of `system/time`. An older copy only delays deletions, and peers know the epoch.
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
    /// See [`dunlin_types::runtime::Clock::late_start`].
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
        let mut history = history.unwrap_or_default().rebased(-started);
        history.hold = parts.settings.clock_step_hold;
        parts.clocks.set_history(history);
        TimeKeeper { stored, started }
    }

    /// Maintains the history from the first confirmed time on, until the future is dropped.
    pub(super) async fn run(self, core: Arc<MembershipCore>) {
        let (runtime, clocks) = (&*core.runtime, &core.clocks);
        let Some(first) = wait_confirmed(runtime, Duration::MAX).await else { return };
        let late_start = self.late_start(&core, first, micros(runtime.mono()));
        clocks.set_late_start(late_start);
        let mut saved: Option<(MonoTime, ClockEpoch, [i64; 2])> = None;
        loop {
            clocks.follow_peers();
            let history = clocks.history().clone();
            let now = runtime.mono();
            let mono = micros(now);
            let (epoch, offsets) = (history.epoch, [history.lowest(mono), offset_of(history.highest, mono)]);
            let is_due = saved.is_none_or(|(at, saved_epoch, before)| {
                let has_stepped =
                    before.iter().zip(offsets).any(|(old, new)| old.abs_diff(new) > STEP_SAVED_US);
                now.since(at) >= SAVE_INTERVAL || has_stepped || saved_epoch != epoch
            });
            if is_due {
                let (fs, generation) = (core.fs.clone(), core.identity.generation().0);
                let times = StoredTimes { generation, late_start_us: late_start.0 };
                let file = TimeFile { times, history: history.rebased(mono) };
                // The store reports a failing disk, and the next check tries again.
                if let Ok(Ok(())) = core.run_blocking(move || Ok(FILE.save(&*fs, &file))).await {
                    saved = Some((now, epoch, offsets));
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
        let is_late = core.identity.generation().0 + CLOCK_ERROR_MAX.as_secs() < start_s
            || self.stored.map_or(0, |file| file.generation) != core.identity.previous_generation().0;
        if is_late { first } else { Micros(self.stored.map_or(0, |file| file.late_start_us)) }
    }
}

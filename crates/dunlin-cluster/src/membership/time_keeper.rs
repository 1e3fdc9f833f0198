//! The task that maintains the node's steady time and the time of its last late start, and their file `system/time`.

use crate::clocks::steady::SteadyTime;
use crate::clocks::{micros, offset_of};
use crate::membership::parts::MembershipParts;
use crate::membership::shared::MembershipCore;
use dunlin_storage::state_file::StateFile;
use dunlin_types::runtime::{CLOCK_ERROR_MAX, wait_confirmed};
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

/// JSON content of `system/time`. An older copy only delays deletions.
#[derive(Clone, Copy, Serialize, Deserialize)]
struct TimeFile {
    /// Generation of the process that wrote the file.
    generation: u64,
    /// See [`dunlin_types::runtime::Clock::late_start`].
    late_start_us: u64,
    /// The state for a monotonic clock that is zero when the file is written.
    steady: SteadyTime,
}

/// The state from which the task starts.
#[derive(Clone, Copy)]
pub(super) struct TimeKeeper {
    stored: Option<TimeFile>,
    /// Monotonic time at which the file was read.
    started: i64,
}

impl TimeKeeper {
    /// Reads the file and publishes its steady time, so that no peer gets a response without it. Blocks on disk I/O.
    pub(super) fn open(parts: &MembershipParts) -> TimeKeeper {
        let stored = FILE.load(&*parts.fs).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read {FILE}: this node takes the steady time of its peers");
            None
        });
        let started = micros(parts.runtime.mono());
        if parts.settings.clock_step_hold.is_zero() {
            parts.clocks.set_lowest(i64::MAX);
        } else if let Some(file) = stored {
            parts.clocks.set_lowest(file.steady.rebased(-started).lowest());
        }
        TimeKeeper { stored, started }
    }

    /// Maintains the steady time from the first confirmed time on, until the future is dropped.
    pub(super) async fn run(self, core: Arc<MembershipCore>) {
        let (runtime, clocks, hold) = (&*core.runtime, &core.clocks, core.settings.clock_step_hold);
        let Some(first) = wait_confirmed(runtime, Duration::MAX).await else { return };
        let mono = micros(runtime.mono());
        let late_start = self.late_start(&core, first, mono);
        clocks.set_late_start(late_start);
        let mut steady = match self.stored {
            Some(file) => file.steady.rebased(-self.started),
            // All clocks may be ahead just now.
            None => SteadyTime::new(
                mono,
                offset_of(first, mono).min(clocks.lowest_of_peers().unwrap_or(i64::MAX)),
            ),
        };
        let mut saved: Option<(MonoTime, i64)> = None;
        loop {
            let now = runtime.mono();
            let mono = micros(now);
            if let Some(time) = runtime.confirmed(CLOCK_ERROR_MAX) {
                steady.raise(clocks.lasting_offset().unwrap_or(i64::MIN));
                steady.observe(mono, offset_of(time, mono), hold);
            }
            let lowest = if hold.is_zero() { i64::MAX } else { steady.lowest() };
            clocks.set_lowest(lowest);
            let is_due = saved.is_none_or(|(at, before)| {
                !hold.is_zero() && (now.since(at) >= SAVE_INTERVAL || lowest.abs_diff(before) > STEP_SAVED_US)
            });
            if is_due {
                let (fs, generation) = (core.fs.clone(), core.identity.generation().0);
                let file = TimeFile { generation, late_start_us: late_start.0, steady: steady.rebased(mono) };
                // The store reports a failing disk, and the next check tries again.
                if let Ok(Ok(())) = core.run_blocking(move || Ok(FILE.save(&*fs, &file))).await {
                    saved = Some((now, lowest));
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

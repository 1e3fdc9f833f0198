//! The task that maintains the node's steady time and the time of its last late start, and their file `system/time`.

use crate::clocks::micros;
use crate::clocks::steady::SteadyTime;
use crate::error::MetadataError;
use crate::membership::shared::MembershipCore;
use dunlin_storage::state_file::StateFile;
use dunlin_types::runtime::{CLOCK_ERROR_MAX, wait_confirmed};
use dunlin_types::{Micros, MonoTime};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

const FILE: StateFile<TimeFile> = StateFile::json("system/time", 1);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between two writes of the file. After a restart, the steady time has lost up to this much.
const SAVE_INTERVAL: Duration = Duration::from_secs(30);
/// Step back that is saved without waiting for the interval, in microseconds.
const STEP_SAVED_US: i64 = 10_000_000;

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

/// Publishes the steady time from the first confirmed time on, until the future is dropped.
pub(super) async fn keep_time(core: Arc<MembershipCore>) {
    let runtime = &*core.runtime;
    let (started, hold) = (micros(runtime.mono()), core.settings.clock_step_hold);
    let stored = load(&core).await;
    let (first, mono) = loop {
        if let Some(now) = wait_confirmed(runtime, CHECK_INTERVAL).await {
            break (now, micros(runtime.mono()));
        }
    };
    let generation = core.identity.generation().0;
    // A generation is at least the start time by the node's own clock. A process that never wrote the file may have
    // had a wrong one too.
    let start_s = first.0.saturating_sub(mono.abs_diff(started)) / 1_000_000;
    let is_late = generation + CLOCK_ERROR_MAX.as_secs() < start_s
        || stored.map_or(0, |file| file.generation) != core.identity.previous_generation().0;
    let late_start_us = if is_late { first.0 } else { stored.map_or(0, |file| file.late_start_us) };
    let offset_of = |time: Micros, mono: i64| i64::try_from(time.0).unwrap_or(i64::MAX).saturating_sub(mono);
    let mut steady =
        stored.map_or(SteadyTime::new(mono, offset_of(first, mono)), |file| file.steady.rebased(-started));
    let mut saved: Option<(MonoTime, i64)> = None;
    loop {
        let (now, mono) = (runtime.mono(), micros(runtime.mono()));
        if let Some(time) = runtime.confirmed(CLOCK_ERROR_MAX) {
            steady.observe(mono, offset_of(time, mono), hold);
        }
        let offset_max = if hold.is_zero() { i64::MAX } else { steady.offset_max() };
        core.clocks.set_steady(offset_max, Micros(late_start_us));
        let is_due = saved.is_none_or(|(at, before)| {
            !hold.is_zero() && (now.since(at) >= SAVE_INTERVAL || offset_max < before - STEP_SAVED_US)
        });
        if is_due {
            let (fs, file) =
                (core.fs.clone(), TimeFile { generation, late_start_us, steady: steady.rebased(mono) });
            // The store reports a failing disk, and the next check tries again.
            if let Ok(Ok(())) = core.run_blocking(move || Ok(FILE.save(&*fs, &file))).await {
                saved = Some((now, offset_max));
            }
        }
        runtime.sleep(CHECK_INTERVAL).await;
    }
}

/// Reads the file; `None` if it is missing or corrupt.
async fn load(core: &MembershipCore) -> Option<TimeFile> {
    loop {
        let fs = core.fs.clone();
        let read = move || Ok::<_, MetadataError>(FILE.load(&*fs));
        match core.run_blocking(read).await {
            Ok(Ok(file)) => return file,
            Ok(Err(error)) => {
                tracing::warn!(%error, "cannot read {FILE}: this node accepts the present time of the cluster");
                return None;
            }
            Err(_) => core.runtime.sleep(CHECK_INTERVAL).await,
        }
    }
}

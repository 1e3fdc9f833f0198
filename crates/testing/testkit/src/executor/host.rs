//! Executor state of a simulated machine: its clocks and the conditions that block its tasks.

use super::task::TaskId;
use dunlin_types::time::Nanos;

/// Wall time at the start of every run, in microseconds since the epoch.
pub const WALL_START_MICROS: u64 = 1_800_000_000_000_000;

const MILLION: i128 = 1_000_000;

/// Executor state of one machine. Its monotonic clock may drift; its wall clock drifts with it and may have
/// any offset.
#[derive(Debug, Default)]
pub(super) struct MachineState {
    /// Process number, incremented when a process ends so that actions of older processes have no effect.
    pub process: u32,
    /// Whether a process is running.
    pub up: bool,
    /// If set, the process exits for this reason when its steps in progress have ended.
    pub pending_exit: Option<String>,
    /// Rate at which the machine's clock runs ahead of virtual time, in parts per million.
    drift_ppm: i64,
    /// Simulation time, and the reading of the machine's monotonic clock, when the drift last changed.
    clock_base: (Nanos, Nanos),
    /// Offset of the wall clock, in microseconds.
    pub wall_offset_micros: i64,
    /// Virtual time before which no task of the machine runs.
    pub blocked_until: Nanos,
    /// Virtual time that each task poll on this machine takes.
    pub poll_cost: Nanos,
    /// Number of polls of the machine's tasks so far.
    pub polls: u64,
    /// Ready tasks that are deferred until `blocked_until`.
    pub waiting: Vec<TaskId>,
    /// Blocking work that waits for the disk, while that hangs.
    pub waiting_for_disk: Option<Vec<TaskId>>,
    /// Whether an event to release the deferred tasks is scheduled.
    pub release_scheduled: bool,
}

impl MachineState {
    /// Returns the machine's monotonic time at virtual time `now`.
    pub fn mono(&self, now: Nanos) -> Nanos {
        let (world, own) = self.clock_base;
        own + scale(now - world, MILLION + i128::from(self.drift_ppm), MILLION)
    }

    /// Converts a duration on the machine's clock to virtual time, rounding up so that a sleep never ends
    /// early.
    pub fn world_duration(&self, duration: Nanos) -> Nanos {
        let speed = MILLION + i128::from(self.drift_ppm);
        u64::try_from((i128::from(duration) * MILLION + speed - 1) / speed).unwrap_or(u64::MAX)
    }

    /// Returns the machine's wall time, in microseconds since the epoch.
    pub fn wall_micros(&self, now: Nanos) -> u64 {
        let without_offset = WALL_START_MICROS + self.mono(now) / 1000;
        without_offset.saturating_add_signed(self.wall_offset_micros)
    }

    /// Changes the clock drift from `now` on, without making the clock jump.
    pub fn set_drift(&mut self, now: Nanos, drift_ppm: i64) {
        self.clock_base = (now, self.mono(now));
        self.drift_ppm = drift_ppm;
    }

    /// Blocks all tasks of the machine until at least `until`.
    pub fn block_until(&mut self, until: Nanos) {
        self.blocked_until = self.blocked_until.max(until);
    }
}

fn scale(duration: Nanos, numerator: i128, denominator: i128) -> Nanos {
    u64::try_from(i128::from(duration) * numerator / denominator).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_types::time::SECOND;

    #[test]
    fn clocks_drift_without_jumping() {
        let mut host = MachineState::default();
        host.set_drift(10 * SECOND, 50_000);
        assert_eq!(host.mono(10 * SECOND), 10 * SECOND);
        assert_eq!(host.mono(30 * SECOND), 31 * SECOND);
        assert_eq!(host.world_duration(21 * SECOND), 20 * SECOND);
        assert_eq!((host.world_duration(0), host.world_duration(1)), (0, 1));
        host.set_drift(30 * SECOND, 0);
        assert_eq!(host.mono(40 * SECOND), 41 * SECOND);
        host.wall_offset_micros = -1_000_000;
        assert_eq!(host.wall_micros(40 * SECOND), WALL_START_MICROS + 40_000_000);
    }
}

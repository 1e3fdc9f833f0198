//! The slow clock of nodes under valgrind. `slow_clock.c` is its other half.

use anyhow::Result;
use rustix::time::{ClockId, clock_gettime};
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use xtask::process::{RunCommand, command, sleep};

/// Factor by which the clock is slowed.
const SLOWDOWN: i64 = 200;
/// Time between the announcement of the slowdown and its start, so that no node sees its clock go back.
const NOTICE_NS: i64 = 1_000_000_000;

/// A clock that processes share through a file. It runs at its normal rate at first.
pub(super) struct SlowClock {
    library: PathBuf,
    settings: PathBuf,
    /// Monotonic time from which the clock is slow, and the wall-clock time at the monotonic time 0.
    slow_from_ns: i64,
    wall_offset_ns: i64,
}

impl SlowClock {
    /// Compiles the library, and creates the file, in `directory`.
    pub(super) fn new(directory: &Path) -> Result<SlowClock> {
        let clock = SlowClock {
            library: directory.join("slow_clock.so"),
            settings: directory.join("slow_clock"),
            slow_from_ns: i64::MAX,
            wall_offset_ns: now_ns(ClockId::Realtime) - now_ns(ClockId::Monotonic),
        };
        let source = "bench/src/cost/slow_clock.c";
        command("cc", &format!("-std=c23 -O2 -shared -fPIC -DSLOWDOWN={SLOWDOWN} {source} -ldl -o"))
            .arg(&clock.library)
            .run()?;
        File::create(&clock.settings)?;
        clock.save().map(|()| clock)
    }

    /// Makes a program use this clock.
    pub(super) fn apply_to(&self, program: &mut Command) {
        program.env("LD_PRELOAD", &self.library).env("SLOW_CLOCK_FILE", &self.settings);
    }

    /// Slows the clock, and returns when that has taken effect.
    pub(super) fn slow_down(&mut self) -> Result<()> {
        self.slow_from_ns = now_ns(ClockId::Monotonic) + NOTICE_NS;
        self.save()?;
        sleep(NOTICE_NS as f64 / 1e9);
        Ok(())
    }

    /// Returns the microseconds since the Unix epoch.
    pub(super) fn wall_micros(&self) -> i64 {
        let now = now_ns(ClockId::Monotonic);
        let from = self.slow_from_ns.min(now);
        (self.wall_offset_ns + from + (now - from) / SLOWDOWN) / 1000
    }

    /// Writes in place, because the processes have mapped the file.
    fn save(&self) -> Result<()> {
        let bytes = [self.slow_from_ns, self.wall_offset_ns].map(i64::to_ne_bytes);
        Ok(File::options().write(true).open(&self.settings)?.write_all_at(bytes.as_flattened(), 0)?)
    }
}

fn now_ns(clock: ClockId) -> i64 {
    let time = clock_gettime(clock);
    time.tv_sec * 1_000_000_000 + time.tv_nsec
}

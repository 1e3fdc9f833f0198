//! Detection of a stalled disk.
//!
//! A thread that waits for the disk cannot report that. A task on a worker therefore samples the progress of the
//! commit log, of the read pool, and of a probe that also keeps an idle disk in use. Only a lack of progress counts, not
//! the length of a queue, so a busy disk is not a stalled one. Requests do no work for this, and reporting needs no disk.

use dunlin_peers::readiness::Readiness;
use dunlin_storage::fs::{AlignedBuffer, Fs, OpenMode};
use dunlin_types::NotReadyReason;
use dunlin_types::runtime::{Runtime, blocking};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Interval between samples. Waits are counted in samples, so that a pause of the process is not blamed on the disk.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(200);
/// Wait from which the disk is reported as stalled.
const STALLED_AFTER: Duration = Duration::from_secs(3);
/// Longest wait of a disk that is recovering.
const RECOVERING_WAIT_MAX: Duration = Duration::from_secs(1);
/// Time for which a disk must be recovering. One that completes a single operation now and then remains stalled.
const RECOVERED_AFTER: Duration = Duration::from_secs(2);
/// Pause between probes.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// Name of the file that the probe writes and reads.
const PROBE_FILE: &str = "probe";

/// A number that changes whenever some work makes progress; `None` while there is no such work.
pub(crate) type Progress = Option<u64>;

/// The monitor of a node's disk, and its latest measurements.
#[derive(Default)]
pub(crate) struct StallMonitor {
    /// Incremented before and after each operation of the probe, so it is odd during one.
    probe_steps: AtomicU64,
    log_wait_ms: AtomicU64,
    longest_wait_ms: AtomicU64,
}

impl StallMonitor {
    /// Returns for how long requests have waited for the commit log without progress.
    #[inline]
    pub(crate) fn log_wait(&self) -> Duration {
        Duration::from_millis(self.log_wait_ms.load(Ordering::Relaxed))
    }

    /// Returns the longest such wait of the commit log, the read pool and the probe.
    pub(crate) fn longest_wait(&self) -> Duration {
        Duration::from_millis(self.longest_wait_ms.load(Ordering::Relaxed))
    }

    /// Keeps the waits and `readiness` current until the future is dropped. `sample` returns the progress of the commit
    /// log and of the read pool, and must not wait for the disk.
    pub(crate) async fn watch(
        &self,
        runtime: &dyn Runtime,
        readiness: &Readiness,
        sample: impl Fn() -> (Progress, Progress),
    ) {
        let [mut log, mut reads, mut probe] = [ProgressTimer::default(); 3];
        let mut state = StallState::Working;
        loop {
            runtime.sleep(SAMPLE_INTERVAL).await;
            let (log_progress, read_progress) = sample();
            log.record(log_progress);
            reads.record(read_progress);
            probe.record(Some(self.probe_steps.load(Ordering::Relaxed)).filter(|steps| steps % 2 == 1));

            let (wait, work) = (log.wait, "a write of the commit log")
                .max((reads.wait, "a read of an SSTable"))
                .max((probe.wait, "a probe"));
            let millis = |wait: Duration| u64::try_from(wait.as_millis()).unwrap_or(u64::MAX);
            self.log_wait_ms.store(millis(log.wait), Ordering::Relaxed);
            self.longest_wait_ms.store(millis(wait), Ordering::Relaxed);

            let was_working = state == StallState::Working;
            state = state.after(wait);
            if wait >= STALLED_AFTER {
                let detail = format!(
                    "its disk has stalled: {work} has waited for {} s; requests use the other replicas where their \
                     level allows; check the device, and the node resumes automatically once it responds",
                    wait.as_secs()
                );
                readiness.set_not_ready(NotReadyReason::DiskStalled, detail);
                if was_working {
                    tracing::warn!(work, "the disk has stalled");
                    runtime.event("disk_stalled", 0, 0);
                }
            } else if state == StallState::Working && !was_working {
                readiness.clear(NotReadyReason::DiskStalled);
                tracing::info!("the disk responds again");
                runtime.event("disk_recovered", 0, 0);
            }
        }
    }

    /// Writes, fsyncs and reads one block at intervals, until the future is dropped. Occupies at most one thread.
    pub(crate) async fn probe(&self, runtime: &dyn Runtime, fs: &Arc<dyn Fs>) {
        loop {
            runtime.sleep(PROBE_INTERVAL).await;
            for operation in [write_block, read_block] {
                let fs = Arc::clone(fs);
                self.probe_steps.fetch_add(1, Ordering::Relaxed);
                // An error is a response too. The store reports a disk that is full or fails.
                let _ = blocking(runtime, move || operation(&*fs)).await;
                self.probe_steps.fetch_add(1, Ordering::Relaxed);
            }
        }
    }
}

fn empty_block() -> AlignedBuffer {
    let mut block = AlignedBuffer::new();
    block.resize(AlignedBuffer::ALIGNMENT);
    block
}

/// Overwrites the block in place, as the commit log does, so that it does not wait for the data of other files.
fn write_block(fs: &dyn Fs) -> io::Result<()> {
    let file = fs.open(PROBE_FILE, OpenMode::Direct).or_else(|_| fs.open(PROBE_FILE, OpenMode::CreateNew))?;
    file.write_synced_at(0, &empty_block())
}

fn read_block(fs: &dyn Fs) -> io::Result<()> {
    fs.open(PROBE_FILE, OpenMode::ReadDirect)?.read_at(0, &mut empty_block()).map(drop)
}

/// The time for which one kind of work has made no progress.
#[derive(Clone, Copy, Default)]
struct ProgressTimer {
    last: Progress,
    wait: Duration,
}

impl ProgressTimer {
    fn record(&mut self, progress: Progress) {
        let is_waiting = progress.is_some() && progress == self.last;
        self.wait = if is_waiting { self.wait + SAMPLE_INTERVAL } else { Duration::ZERO };
        self.last = progress;
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum StallState {
    Working,
    Stalled { recovering_for: Duration },
}

impl StallState {
    /// Returns the state after a sample whose longest wait is `wait`.
    fn after(self, wait: Duration) -> StallState {
        let recovering_for = match self {
            StallState::Working if wait < STALLED_AFTER => return self,
            StallState::Stalled { recovering_for } if wait <= RECOVERING_WAIT_MAX => {
                recovering_for + SAMPLE_INTERVAL
            }
            _ => Duration::ZERO,
        };
        if recovering_for < RECOVERED_AFTER {
            StallState::Stalled { recovering_for }
        } else {
            StallState::Working
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_testkit::fs::MemFs;

    /// Returns the times in milliseconds at which a disk stalls or recovers within a minute, given its progress.
    fn changes(progress_at: impl Fn(u64) -> Progress) -> Vec<u64> {
        let mut timer = ProgressTimer::default();
        let mut state = StallState::Working;
        let changes_state = |now_ms: &u64| {
            let was_working = state == StallState::Working;
            timer.record(progress_at(*now_ms));
            state = state.after(timer.wait);
            was_working != (state == StallState::Working)
        };
        (0..60_000).step_by(SAMPLE_INTERVAL.as_millis() as usize).filter(changes_state).collect()
    }

    #[test]
    fn idle_or_slow_disk_is_not_stalled() {
        assert!(changes(|_| None).is_empty());
        assert!(changes(|now_ms| Some(now_ms / 2800)).is_empty());
    }

    #[test]
    fn disk_is_stalled_until_it_makes_steady_progress() {
        assert_eq!(changes(|now_ms| Some(now_ms.max(20_000))), [3000, 22_000]);
        assert_eq!(changes(|now_ms| Some(now_ms / 4000)), [3000]);
    }

    #[test]
    fn probe_creates_and_then_reuses_its_block() {
        let fs = MemFs::new();
        for _ in 0..2 {
            write_block(&fs).unwrap();
            read_block(&fs).unwrap();
        }
        assert_eq!(fs.list("").unwrap().iter().map(|entry| entry.bytes).sum::<u64>(), 4096);
    }
}

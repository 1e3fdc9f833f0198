//! The rate at which a table accepts writes while its flushes or compactions are behind. Free of I/O; the caller supplies
//! the time and the backlog.
//!
//! RocksDB's write controller changes a rate by fixed factors, and stops writes if that was not enough. Here the rate is a
//! function of the headroom, as in Scylla's flow control. It falls with the cube of the headroom, so it settles at what
//! flushes and compactions sustain. Writes also never stop during one long compaction: after a time t without relief, the
//! headroom has only shrunk like 1/√t.

use dunlin_storage::{Backlog, Headroom};
use dunlin_types::MonoTime;
use std::time::Duration;

/// Time in which the highest rate would use up the headroom that flushes restore.
const FLUSH_PERIOD: Duration = Duration::from_secs(1);
/// Bounds of the same time for compactions. It follows their duration, so that writes are slowed down evenly.
const COMPACTION_PERIOD_MIN: Duration = Duration::from_secs(4);
const COMPACTION_PERIOD_MAX: Duration = Duration::from_secs(60);
/// Time for which unused rate is saved up. Timers end late, which must not lower the rate.
const BURST: Duration = Duration::from_millis(10);

/// Place of a write in the order of a table's writes: the bytes of all before it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Turn(f64);

/// A token bucket that serves writes in the order of their arrival.
///
/// Debts are kept in bytes and not as times, so the writes that are already waiting benefit when the rate rises.
#[derive(Debug)]
pub(crate) struct WriteRate {
    /// Bytes of all writes that have taken a turn.
    requested: f64,
    /// Bytes that the rate has allowed so far, and those of cancelled writes.
    allowed: f64,
    /// Present rate in bytes per second; infinite if the table is not behind.
    bytes_per_second: f64,
    updated: MonoTime,
    compaction_period: Duration,
    /// Time for which writes have waited for compaction since it last reduced `sstables`.
    waited: Duration,
    sstables: usize,
}

impl WriteRate {
    pub(crate) fn new(now: MonoTime) -> WriteRate {
        WriteRate {
            requested: 0.0,
            allowed: 0.0,
            bytes_per_second: f64::INFINITY,
            updated: now,
            compaction_period: COMPACTION_PERIOD_MIN,
            waited: Duration::ZERO,
            sstables: 0,
        }
    }

    /// Returns the time of the last update.
    pub(crate) fn updated(&self) -> MonoTime {
        self.updated
    }

    /// Adjusts the rate to the backlog, and adds what it has allowed since the last update. `has_waiters` says whether
    /// writes have waited during that time.
    pub(crate) fn update(&mut self, now: MonoTime, backlog: &Backlog, has_waiters: bool) {
        let elapsed = now.since(self.updated);
        self.updated = self.updated.max(now);
        if backlog.sstables < std::mem::replace(&mut self.sstables, backlog.sstables) {
            let period = self.compaction_period.max(std::mem::take(&mut self.waited)) / 2;
            self.compaction_period = period.clamp(COMPACTION_PERIOD_MIN, COMPACTION_PERIOD_MAX);
        }

        let for_flushes = rate_for(backlog.memory, FLUSH_PERIOD).min(rate_for(backlog.flushes, FLUSH_PERIOD));
        let for_compactions = rate_for(backlog.compactions, self.compaction_period);
        if has_waiters && for_compactions < for_flushes {
            self.waited += elapsed;
        }

        self.bytes_per_second = for_flushes.min(for_compactions);
        self.allowed = if self.bytes_per_second.is_finite() {
            let bytes_in = |time: Duration| self.bytes_per_second * time.as_secs_f64();
            (self.allowed + bytes_in(elapsed)).min(self.requested + bytes_in(BURST))
        } else {
            self.requested
        };
    }

    /// Returns the turn of a write that arrives now. Its own bytes delay only later writes.
    pub(crate) fn take_turn(&mut self, bytes: usize) -> Turn {
        let turn = Turn(self.requested);
        self.requested += bytes as f64;
        turn
    }

    /// Takes back the bytes of a write that has left before its turn. The last write just shortens the queue. Any other has
    /// usually run out of time at its head, and lets those behind it advance.
    pub(crate) fn cancel(&mut self, turn: Turn, bytes: usize) {
        if turn.0 + bytes as f64 >= self.requested {
            self.requested = turn.0;
        } else {
            self.allowed += bytes as f64;
        }
    }

    /// Returns the time until a turn comes at the present rate, or `None` if it has come.
    pub(crate) fn wait_for(&self, turn: Turn) -> Option<Duration> {
        if self.bytes_per_second == 0.0 {
            return Some(Duration::MAX);
        }
        let seconds = (turn.0 - self.allowed) / self.bytes_per_second;
        (seconds > 0.0).then(|| Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX))
    }
}

/// Returns the rate for one limit, in bytes per second.
fn rate_for(headroom: Headroom, period: Duration) -> f64 {
    if !headroom.is_low() {
        return f64::INFINITY;
    }
    let share = headroom.bytes as f64 / headroom.threshold as f64;
    share * share * headroom.bytes as f64 / period.as_secs_f64()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::VecDeque;

    const MIB: u64 = 1 << 20;
    const MEMTABLE: u64 = 64 * MIB;
    const AMPLE: Headroom = Headroom { bytes: 1, threshold: 1 };
    const TICK: Duration = Duration::from_millis(10);

    /// Returns the backlog of a table with the default limits, whose level 0 and memtables have `bytes`.
    fn backlog(bytes: u64) -> Backlog {
        Backlog {
            sstables: (bytes / MEMTABLE) as usize,
            sstables_max: 48,
            memtables: 0,
            memory: AMPLE,
            flushes: AMPLE,
            compactions: Headroom { bytes: (48 * MEMTABLE).saturating_sub(bytes), threshold: 24 * MEMTABLE },
        }
    }

    /// What a client has seen during one compaction.
    #[derive(Default, Debug)]
    struct Cycle {
        bytes: u64,
        longest_wait: Duration,
    }

    /// Simulates a client with 2 MiB in flight, which could write 200 MiB/s. Each compaction takes all of level 0, and
    /// the next of the given times.
    fn run(compaction_seconds: &[u32]) -> Vec<Cycle> {
        const WRITE: usize = 64 << 10;
        let mut now = MonoTime(0);
        let (mut rate, mut level0) = (WriteRate::new(now), 8 * MEMTABLE);
        let mut waiting = VecDeque::new();
        let compact = |seconds: &u32| {
            let (input, mut cycle) = (level0 / MEMTABLE * MEMTABLE, Cycle::default());
            for _ in 0..seconds * 100 {
                now = now.after(TICK);
                rate.update(now, &backlog(level0), !waiting.is_empty());
                waiting.resize_with(32, || (rate.take_turn(WRITE), now));
                while let Some((_, since)) = waiting.pop_front_if(|(turn, _)| rate.wait_for(*turn).is_none())
                {
                    cycle.longest_wait = cycle.longest_wait.max(now.since(since));
                    cycle.bytes += WRITE as u64;
                    level0 += WRITE as u64;
                }
                assert!(level0 < 48 * MEMTABLE, "the engine would reject writes");
            }
            level0 -= input;
            cycle
        };
        compaction_seconds.iter().map(compact).collect()
    }

    #[test]
    fn writes_go_on_during_a_long_compaction() {
        let cycles = run(&[120]);
        // After a time t below the threshold, the rate is threshold / period / (1 + 2t / period)^1.5. With 1,536 MiB, 4 s
        // and t = 115 s, that is 0.86 MiB/s, so the 2 MiB in flight wait for about 2.3 s.
        assert!(cycles[0].longest_wait < Duration::from_secs(3), "{cycles:?}");
    }

    #[test]
    fn repeated_long_compactions_shorten_the_longest_wait_and_use_most_of_level_0() {
        let cycles = run(&[120; 8]);
        assert!(cycles[7].longest_wait < cycles[0].longest_wait * 2 / 3, "{cycles:?}");
        // The writes of one cycle stay in level 0 during the next, so two cycles can write at most 48 SSTables.
        assert!(cycles[6].bytes + cycles[7].bytes > 36 * MEMTABLE, "{cycles:?}");
    }

    #[test]
    fn rate_recovers_when_compactions_become_short() {
        let cycles = run(&[120, 120, 2, 2, 2]);
        assert_eq!(cycles[4].longest_wait, Duration::ZERO);
    }

    #[test]
    fn waiting_writes_benefit_from_a_higher_rate_and_from_cancellations() {
        let now = MonoTime(0);
        let mut rate = WriteRate::new(now);
        rate.update(now, &backlog(36 * MEMTABLE), false);
        let [first, second, third] = [48 << 20; 3].map(|bytes| rate.take_turn(bytes));
        let seconds = |rate: &WriteRate, turn| rate.wait_for(turn).map(|wait| wait.as_secs_f64());
        assert_eq!([first, second, third].map(|turn| seconds(&rate, turn)), [None, Some(1.0), Some(2.0)]);

        rate.cancel(second, 48 << 20);
        assert_eq!(seconds(&rate, third), Some(1.0));
        rate.update(now, &backlog(24 * MEMTABLE), true);
        assert_eq!(seconds(&rate, third), None);
    }

    #[test]
    fn rejected_writes_neither_admit_earlier_ones_nor_delay_later_ones() {
        let mut rate = WriteRate::new(MonoTime(0));
        rate.update(MonoTime(0), &backlog(36 * MEMTABLE), false);
        let [_, waiting] = [48 << 20; 2].map(|bytes| rate.take_turn(bytes));
        for _ in 0..100 {
            let rejected = rate.take_turn(48 << 20);
            rate.cancel(rejected, 48 << 20);
        }
        let later = rate.take_turn(1);
        assert_eq!(
            [waiting, later].map(|turn| rate.wait_for(turn)),
            [1, 2].map(|s| Some(Duration::from_secs(s)))
        );
    }

    #[test]
    fn no_write_passes_without_headroom() {
        let mut rate = WriteRate::new(MonoTime(0));
        rate.update(MonoTime(0), &backlog(48 * MEMTABLE), false);
        let turn = rate.take_turn(1);
        assert_eq!(rate.wait_for(turn), Some(Duration::MAX));
    }
}

//! How fast repair and transfers may go while clients are served: as fast as leaves the slowest requests about as slow as they are
//! without them. Pure: it is told the time.
//!
//! The rate falls after a window with too many slow requests and rises after one without. Work is paid for after it is done, by
//! a rest; the bucket is kept as the time at which all is paid for, so ten transfers together get the rate of one.

use crate::patience::Quantile;
use dunlin_types::Mono;
use std::time::Duration;

/// Bytes a second. A transfer has to end: for slow requests it falls no further than to the first rate, Cassandra's default for streaming,
const RATE_FIRST: u64 = 24 << 20;
/// unless the node falls behind with them, which would end in refusals.
const RATE_MIN: u64 = 4 << 20;
const RATE_MAX: u64 = 1 << 30;
/// What is done in one piece takes so long at the rate, and is no less than so many bytes.
const PIECE: Duration = Duration::from_millis(2);
const PIECE_BYTES_MIN: u64 = 48 << 10;
/// Timers are not finer: a shorter rest is added to the next.
const REST_MIN: Duration = Duration::from_millis(1);
/// Clients count as present for so long after their last answer, and background work after its last rest.
const PRESENT_FOR: Duration = Duration::from_secs(1);
/// Requests that are judged together.
const WINDOW: Duration = Duration::from_millis(100);
/// A request is slow that takes so many times the usual 99th percentile, and longer than a scheduler makes anybody wait.
const SLOW_FACTOR: u32 = 2;
const SLOW_MIN: Duration = Duration::from_millis(3);
/// The node falls behind when requests take so many times that on average.
const BEHIND_FACTOR: u32 = 2;

/// See the module's comment.
pub(crate) struct Pace {
    rate: u64,
    /// When the work so far is paid for.
    paid_at: Mono,
    /// When the last rest ends.
    rested: Option<Mono>,
    /// When the last request ended.
    served: Option<Mono>,
    /// The 99th percentile of requests,
    tail: Quantile,
    /// and what it is without background work; unknown to a node that has had no requests without it.
    usual: Option<Duration>,
    window: Window,
}

#[derive(Default)]
struct Window {
    began: Mono,
    requests: u32,
    slow: u32,
    /// All of them together.
    took: Duration,
}

impl Default for Pace {
    fn default() -> Pace {
        let (tail, usual, window) = (Quantile::new(0.99), None, Window::default());
        Pace { rate: RATE_FIRST, paid_at: Mono(0), rested: None, served: None, tail, usual, window }
    }
}

impl Pace {
    /// A request has ended now.
    pub fn observe(&mut self, now: Mono, took: Duration) {
        if !is_lately(self.served.replace(now), now) {
            self.window = Window { began: now, ..Window::default() };
        }
        self.tail.observe(took);
        self.window.requests += 1;
        self.window.slow += u32::from(took > self.slow_from());
        self.window.took += took;
        if now.since(self.window.began) >= WINDOW {
            self.judge(now);
        }
    }

    fn slow_from(&self) -> Duration {
        SLOW_MIN.max(self.usual.unwrap_or_default() * SLOW_FACTOR)
    }

    fn judge(&mut self, now: Mono) {
        let window = std::mem::replace(&mut self.window, Window { began: now, ..Window::default() });
        let tail = self.tail.estimate();
        if !is_lately(self.rested, now) {
            (self.usual, self.rate) = (tail, RATE_FIRST);
            return;
        }
        self.usual = self.usual.min(tail);
        let is_behind =
            self.usual.is_some() && window.took / window.requests > self.slow_from() * BEHIND_FACTOR;
        let most = match window.slow * 100 > window.requests {
            true if is_behind => RATE_MIN,
            true => RATE_FIRST,
            false => RATE_MAX,
        };
        if self.rate > most {
            self.rate = most.max(self.rate - self.rate / 4);
        } else if self.rested > Some(window.began) {
            self.rate = most.min(self.rate + self.rate / 10);
        }
    }

    /// Most bytes that are to be read or written in one piece now.
    pub fn piece(&self, now: Mono) -> usize {
        let bytes = PIECE_BYTES_MIN.max(self.rate * PIECE.as_millis() as u64 / 1000);
        usize::try_from(bytes).ok().filter(|_| is_lately(self.served, now)).unwrap_or(usize::MAX)
    }

    /// So many bytes were worked on: how long to rest now, if at all.
    pub fn pay(&mut self, now: Mono, bytes: usize) -> Option<Duration> {
        if !is_lately(self.served, now) {
            return None;
        }
        let cost = Duration::from_secs_f64(bytes as f64 / self.rate as f64);
        self.paid_at = self.paid_at.max(now).after(cost);
        let rest = Some(self.paid_at.since(now)).filter(|rest| *rest >= REST_MIN)?;
        self.rested = Some(self.paid_at);
        Some(rest)
    }
}

fn is_lately(at: Option<Mono>, now: Mono) -> bool {
    at.is_some_and(|at| now.since(at) < PRESENT_FOR)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const MS: Duration = Duration::from_millis(1);

    /// A request each millisecond for so many seconds, which takes what `took` says at the rate, beside so many transfers that
    /// do nothing but rest. MiB a second that they moved in the last quarter.
    fn run(pace: &mut Pace, seconds: u64, transfers: usize, took: impl Fn(u64) -> Duration) -> u64 {
        let mut now = pace.served.unwrap_or(Mono(1_000_000_000));
        let (mut woken, mut moved) = (vec![now; transfers], 0);
        for ms in 0..seconds * 1000 {
            now = now.after(MS);
            pace.observe(now, took(pace.rate));
            for at in woken.iter_mut().filter(|at| **at <= now) {
                let bytes = pace.piece(now);
                *at = now.after(pace.pay(now, bytes).unwrap_or_default());
                moved += if ms >= seconds * 750 { bytes as u64 } else { 0 };
            }
        }
        moved * 4 / seconds / MIB
    }

    #[test]
    fn nothing_is_held_back_without_clients() {
        let mut pace = Pace::default();
        assert_eq!((pace.piece(Mono(1)), pace.pay(Mono(1), 1 << 30)), (usize::MAX, None));
        pace.observe(Mono(1), MS);
        assert_eq!(pace.pay(Mono(1), 6 << 20), Some(250 * MS));
        assert_eq!(pace.pay(Mono(1).after(PRESENT_FOR), 1 << 30), None, "they are gone");
    }

    #[test]
    fn any_number_of_transfers_settles_where_requests_become_slow() {
        for (transfers, bearable) in [(3, 40), (12, 40), (12, 300)] {
            let mut pace = Pace::default();
            run(&mut pace, 5, 0, |_| 2 * MS);
            let rate = run(&mut pace, 20, transfers, |rate| MS * if rate > bearable * MIB { 50 } else { 2 });
            assert!((bearable * 3 / 4..=bearable).contains(&rate), "{transfers} at {bearable}: {rate}");
        }
    }

    #[test]
    fn far_replicas_hold_nothing_back_and_nothing_stops_a_transfer() {
        let mut far = Pace::default();
        run(&mut far, 5, 0, |_| 80 * MS);
        assert!(run(&mut far, 20, 4, |_| 80 * MS) > 900);
        let new = run(&mut Pace::default(), 8, 4, |_| 80 * MS);
        assert!(new.abs_diff(RATE_FIRST / MIB) <= 1, "nothing is usual for a new node: {new}");
        // They become slow while it goes on, whatever it does.
        for (took, least) in [(6 * MS, RATE_FIRST), (80 * MS, RATE_MIN)] {
            let mut pace = Pace::default();
            run(&mut pace, 5, 0, |_| 2 * MS);
            let rate = run(&mut pace, 8, 4, |_| took);
            assert!(rate.abs_diff(least / MIB) <= 1, "{took:?}: {rate}");
        }
    }
}

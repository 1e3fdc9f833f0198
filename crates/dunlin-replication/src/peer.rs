//! Another node as requests know it: where it is, how fast it answers, and whether it answers at all.

use dunlin_types::{HostId, Mono};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Whoever answered within this time is there.
const FRESH: Duration = Duration::from_millis(10);
/// Whoever did not answer is left out for so long, unless it is heard from.
const LEFT_OUT: Duration = Duration::from_secs(1);

/// Another node, or this one.
#[derive(Debug)]
pub struct Peer {
    /// Its id.
    pub host: HostId,
    /// Its node name, as in error replies.
    pub name: String,
    /// Where it hears other nodes.
    pub address: SocketAddr,
    /// Its data centre.
    pub data_center: String,
    /// Its rack.
    pub rack: String,
    /// Smoothed time of its answers, nanoseconds; survives from view to view.
    pub latency: Arc<Latency>,
    /// Whether it answers at all; survives too.
    pub presence: Arc<Presence>,
}

impl Peer {
    /// A call to it has ended now, after so long, with an answer or without.
    pub(crate) fn call_ended(&self, now: Mono, took: Duration, is_heard: bool) {
        self.latency.observe(took);
        if is_heard {
            self.presence.heard(now);
        }
    }
}

/// Exponentially smoothed latency of a peer's answers.
#[derive(Debug, Default)]
pub struct Latency(AtomicU64);

impl Latency {
    /// Takes in one answer's time. Concurrent calls may lose one another's; it is a hint for ordering.
    pub fn observe(&self, took: Duration) {
        let new = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX);
        let old = self.0.load(Ordering::Relaxed);
        let next = if old == 0 { new } else { old - old / 8 + new / 8 };
        self.0.store(next, Ordering::Relaxed);
    }

    /// The smoothed value; 0 before the first answer.
    pub fn nanos(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// When a peer was last heard from, and last missed. Concurrent notes may lose one another's; nothing rests on it but time.
#[derive(Debug, Default)]
pub struct Presence {
    heard: AtomicU64,
    missed: AtomicU64,
    looked_for: AtomicU64,
}

impl Presence {
    /// It answered.
    pub fn heard(&self, now: Mono) {
        self.heard.store(now.0, Ordering::Relaxed);
    }

    /// It did not answer in time.
    pub fn missed(&self, now: Mono) {
        self.missed.store(now.0, Ordering::Relaxed);
    }

    /// Whether it is certainly there, but for this moment.
    pub fn is_fresh(&self, now: Mono) -> bool {
        let heard = self.heard.load(Ordering::Relaxed);
        heard > 0 && now.since(Mono(heard)) < FRESH
    }

    /// Whether it was missed, and has not answered since.
    pub fn is_missing(&self) -> bool {
        self.missed.load(Ordering::Relaxed) > self.heard.load(Ordering::Relaxed)
    }

    /// Whether it is time to ask for one that is missing; if so, the caller does.
    pub fn look_for(&self, now: Mono) -> bool {
        let before = Mono(self.looked_for.load(Ordering::Relaxed));
        let is_due = !self.is_silent(now) && now.since(before) >= LEFT_OUT;
        if is_due {
            self.looked_for.store(now.0, Ordering::Relaxed);
        }
        is_due
    }

    /// Whether it is better not asked.
    pub fn is_silent(&self, now: Mono) -> bool {
        self.is_missing() && now.since(Mono(self.missed.load(Ordering::Relaxed))) < LEFT_OUT
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whoever_is_missed_is_left_out_until_it_is_heard() {
        let presence = Presence::default();
        let at = |ms: u64| Mono(ms * 1_000_000);
        assert!(!presence.is_fresh(at(5)) && !presence.is_silent(at(5)), "nothing is known");
        presence.heard(at(100));
        assert!(presence.is_fresh(at(109)) && !presence.is_fresh(at(110)));
        presence.missed(at(200));
        assert!(presence.is_silent(at(1199)) && !presence.is_silent(at(1200)));
        presence.heard(at(300));
        assert!(!presence.is_silent(at(301)));
    }
}

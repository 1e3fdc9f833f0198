//! Rate limiting of connection failure logs: the first failure for a peer is logged immediately, and repeats
//! at growing intervals.

use dunlin_types::{Backoff, LogLimiter, MonoTime};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::time::Instant;

/// Minimum interval between two connection failure log messages about one peer; it grows from 10 s to an
/// hour.
const INTERVALS: Backoff = Backoff { initial: Duration::from_secs(10), max: Duration::from_secs(3600) };
/// Maximum number of peers tracked, since source addresses can be spoofed. When the table is full, failures
/// of new peers are not logged until an entry expires.
const PEERS_MAX: usize = 64;

/// Per-peer rate limiter for connection failure log messages.
#[derive(Default)]
pub(super) struct PeerLogLimiter(Mutex<BTreeMap<SocketAddr, PeerLogState>>);

struct PeerLogState {
    reason: String,
    /// Time of the first failure, which is the origin of the limiter's clock.
    origin: Instant,
    limiter: LogLimiter,
}

impl PeerLogState {
    fn mono(&self, now: Instant) -> MonoTime {
        MonoTime(0).after(now.saturating_duration_since(self.origin))
    }

    fn record(&mut self, reason: &str, now: Instant) -> Option<u64> {
        let now = self.mono(now);
        if self.reason == reason {
            return self.limiter.record(now);
        }
        let suppressed = self.limiter.record_changed(now)?;
        reason.clone_into(&mut self.reason);
        Some(suppressed)
    }
}

impl PeerLogLimiter {
    /// Decides whether to log a failure now. If so, returns the number of messages suppressed since the last
    /// one. A changed reason is logged sooner than a repeated one.
    pub fn should_log(&self, peer: SocketAddr, reason: &str, now: Instant) -> Option<u64> {
        let mut all = self.0.lock();
        if let Some(last) = all.get_mut(&peer) {
            return last.record(reason, now);
        }
        if all.len() >= PEERS_MAX {
            all.retain(|_, last| !last.limiter.is_due(last.mono(now)));
            if all.len() >= PEERS_MAX {
                return None;
            }
        }
        let limiter = LogLimiter::with_backoff(INTERVALS);
        let first = PeerLogState { reason: reason.to_owned(), origin: now, limiter };
        all.entry(peer).or_insert(first).record(reason, now)
    }

    /// Resets a peer's state after a successful connection, so that its next failure is logged immediately.
    pub fn reset(&self, peer: SocketAddr) {
        self.0.lock().remove(&peer);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(port: u16) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], port))
    }

    #[test]
    fn repeated_failures_are_logged_at_growing_intervals() {
        let (limiter, start) = (PeerLogLimiter::default(), Instant::now());
        let mut logged = Vec::new();
        for second in 0..200 {
            if let Some(suppressed) =
                limiter.should_log(peer(1), "expired", start + Duration::from_secs(second))
            {
                logged.push((second, suppressed));
            }
        }
        assert_eq!(logged, [(0, 0), (10, 9), (30, 19), (70, 39), (150, 79)]);
        let at = |second| start + Duration::from_secs(second);
        assert_eq!(limiter.should_log(peer(1), "no response", at(200)), Some(49));
        assert_eq!(limiter.should_log(peer(1), "expired", at(209)), None);
        limiter.reset(peer(1));
        assert_eq!(limiter.should_log(peer(1), "expired", at(209)), Some(0));
    }

    #[test]
    fn many_peers_do_not_fill_the_log() {
        let (limiter, now) = (PeerLogLimiter::default(), Instant::now());
        let logged = |now| {
            (0..10_000).filter(|port| limiter.should_log(peer(*port), "foreign", now).is_some()).count()
        };
        assert_eq!(logged(now), PEERS_MAX);
        assert_eq!(logged(now + INTERVALS.initial - Duration::from_millis(1)), 0);
        assert!(logged(now + INTERVALS.initial) <= PEERS_MAX);
    }
}

//! Per-peer state used for routing requests: address, location, latency and liveness.

use super::hedge::{CenterLatencies, SlowNodeRecord};
use dunlin_types::{HostId, MonoTime};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Time after a response during which a peer is assumed to be up without a ping.
const FRESH: Duration = Duration::from_millis(10);
/// Maximum pause between responses that a peer's latency can explain.
const PAUSE_MAX: Duration = Duration::from_millis(100);
/// A missing response is recorded as this multiple of the peer's usual latency, which about doubles that.
const SLOW_PENALTY: u32 = 8;
/// Maximum latency sample for a missing response.
const SLOW_SAMPLE_MAX: Duration = Duration::from_millis(200);

/// A cluster member (possibly this node) as seen by the request path.
#[derive(Clone, Debug)]
pub struct PeerNode {
    /// Host id of the node.
    pub host: HostId,
    /// Node name, as shown in error responses.
    pub name: String,
    /// Address at which the node listens for internode traffic.
    pub address: SocketAddr,
    /// Data centre of the node.
    pub data_center: String,
    /// Rack of the node.
    pub rack: String,
    /// How the node has responded so far; preserved when the cluster view is rebuilt.
    pub health: Arc<PeerHealth>,
    /// Latencies of the node's data centre; preserved like `health`.
    pub center: Arc<CenterLatencies>,
    /// Record of the last time that the node was late.
    pub slow: Arc<SlowNodeRecord>,
}

/// Exponentially smoothed response latency of a peer.
#[derive(Debug, Default)]
#[repr(align(128))]
pub struct Latency(AtomicU64);

impl Latency {
    /// Adds a latency sample. Concurrent calls may lose samples, which is acceptable because the value is
    /// only a heuristic.
    pub fn observe(&self, took: Duration) {
        let new = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX);
        let old = self.0.load(Ordering::Relaxed);
        let next = if old == 0 { new } else { old - old / 8 + new / 8 };
        self.0.store(next, Ordering::Relaxed);
    }

    /// Returns the smoothed latency in nanoseconds; 0 before the first sample.
    #[inline]
    pub fn nanos(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// Record of how fast and how recently a peer has responded to this worker, by which replicas are
/// chosen. Concurrent updates may be lost, which affects only latency, never correctness.
#[derive(Debug, Default)]
pub struct PeerHealth {
    /// Smoothed duration of calls.
    pub latency: Latency,
    last_response: AtomicU64,
    last_probe: AtomicU64,
    last_early_vote: AtomicU64,
}

impl PeerHealth {
    /// Records a completed call: its duration, and whether a response arrived.
    #[inline]
    pub fn record_call(&self, now: MonoTime, took: Duration, responded: bool) {
        self.latency.observe(took);
        if responded {
            self.record_response(now);
        }
    }

    /// Records that a read of one key has waited for the peer in vain, so that later reads prefer others.
    pub fn penalize(&self, waited: Duration) {
        // `waited` alone may be below the latency of other peers, whose samples include forwarded writes.
        let usual = Duration::from_nanos(self.latency.nanos());
        self.latency.observe(waited.max(usual * SLOW_PENALTY).min(SLOW_SAMPLE_MAX));
    }

    /// Records that the peer responded.
    #[inline]
    pub fn record_response(&self, now: MonoTime) {
        self.last_response.store(now.0, Ordering::Relaxed);
    }

    /// Records that the peer was in the first quorum to respond to a Paxos request that all voters got.
    pub fn record_early_vote(&self, now: MonoTime) {
        self.last_early_vote.store(now.0, Ordering::Relaxed);
    }

    /// Returns the time of the last call of [`Self::record_early_vote`], or zero if there was none.
    pub fn last_early_vote(&self) -> MonoTime {
        MonoTime(self.last_early_vote.load(Ordering::Relaxed))
    }

    /// Returns whether the peer responded so recently that it can be assumed to be up.
    #[inline]
    pub fn is_fresh(&self, now: MonoTime) -> bool {
        self.has_responded_within(FRESH, now)
    }

    /// Returns whether the peer is not fresh, and has also been silent for longer than its calls usually take. Under
    /// load, responses arrive in bursts, and a shorter pause is no sign of a failure.
    #[inline]
    pub fn is_overdue(&self, now: MonoTime) -> bool {
        !self.has_responded_within(Duration::from_nanos(self.latency.nanos()).clamp(FRESH, PAUSE_MAX), now)
    }

    /// Returns whether the peer has responded in the last `period`.
    pub fn has_responded_within(&self, period: Duration, now: MonoTime) -> bool {
        let heard = self.last_response.load(Ordering::Relaxed);
        heard > 0 && now.since(MonoTime(heard)) < period
    }

    /// Returns whether the peer has responded after `at`.
    #[inline]
    pub fn has_responded_since(&self, at: MonoTime) -> bool {
        self.last_response.load(Ordering::Relaxed) > at.0
    }

    /// Returns whether `interval` has passed since the last background ping. If so, the caller must send another.
    pub fn try_start_probe(&self, now: MonoTime, interval: Duration) -> bool {
        let before = self.last_probe.load(Ordering::Relaxed);
        let is_due = before == 0 || now.since(MonoTime(before)) >= interval;
        if is_due {
            self.last_probe.store(now.0, Ordering::Relaxed);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_is_overdue_after_its_usual_latency_within_bounds() {
        let at = |ms: u64| MonoTime(ms * 1_000_000);
        assert!(PeerHealth::default().is_overdue(at(5)));
        for (latency_ms, pause_ms) in [(1, 10), (40, 40), (900, 100)] {
            let health = PeerHealth::default();
            health.record_call(at(1000), Duration::from_millis(latency_ms), true);
            assert!(!health.is_overdue(at(999 + pause_ms)) && health.is_overdue(at(1000 + pause_ms)));
        }
    }

    #[test]
    fn peer_is_fresh_just_after_a_response() {
        let health = PeerHealth::default();
        let at = |ms: u64| MonoTime(ms * 1_000_000);
        assert!(!health.is_fresh(at(5)));
        health.record_response(at(100));
        assert!(health.is_fresh(at(109)) && !health.is_fresh(at(110)));
    }
}

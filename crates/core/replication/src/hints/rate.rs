//! Rates that a receiver of hints grants to their senders.

use dunlin_peers::load::foreground::ForegroundLoad;
use dunlin_types::{HostId, MonoTime};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;

/// Idle time after which a sender no longer gets a share of the rate.
const SENDER_IDLE_TIMEOUT: Duration = Duration::from_secs(2);

/// The rate at which this node accepts hints is halved for every this many client requests in flight, at most
/// [`HALVINGS_MAX`] times.
const REQUESTS_PER_HALVING: u64 = 32;

const HALVINGS_MAX: u64 = 5;

/// Minimum granted rate in bytes per second, so that delivery never stops completely.
const RATE_MIN: u64 = 64 << 10;

/// Divides this node's hint intake rate among the nodes that deliver to it.
#[derive(Debug, Default)]
pub(super) struct HintRateGrants {
    senders: Mutex<BTreeMap<HostId, MonoTime>>,
}

impl HintRateGrants {
    /// Returns a sender's rate in bytes per second: an equal share of the total, reduced under client load.
    pub fn grant(&self, from: HostId, now: MonoTime, total_rate: u64, foreground: &ForegroundLoad) -> u64 {
        let mut senders = self.senders.lock();
        senders.retain(|_, last| now.since(*last) < SENDER_IDLE_TIMEOUT);
        senders.insert(from, now);
        let halvings = (foreground.in_flight() / REQUESTS_PER_HALVING).min(HALVINGS_MAX);
        ((total_rate / senders.len() as u64) >> halvings).max(RATE_MIN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_is_shared_among_active_senders() {
        let intake = HintRateGrants::default();
        let idle = ForegroundLoad::default();
        let (a, b) = (HostId([1; 16]), HostId([2; 16]));
        let at = |ms: u64| MonoTime(ms * 1_000_000);
        assert_eq!(intake.grant(a, at(0), 8 << 20, &idle), 8 << 20);
        assert_eq!(intake.grant(b, at(10), 8 << 20, &idle), 4 << 20);
        assert_eq!(intake.grant(a, at(20), 8 << 20, &idle), 4 << 20);
        assert_eq!(
            intake.grant(b, at(2500), 8 << 20, &idle),
            8 << 20,
            "the idle sender no longer has a share"
        );
        assert_eq!(intake.grant(b, at(2600), 0, &idle), RATE_MIN);
    }
}

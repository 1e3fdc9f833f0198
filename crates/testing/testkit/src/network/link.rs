//! One direction of the path between two machines: message delay and loss.

use dunlin_types::random::SeededRng;
use dunlin_types::time::{MICROSECOND, MILLISECOND, Nanos, SECOND};

/// Time without traffic from the peer after which a connection is closed, as in the QUIC transport.
pub const IDLE_TIMEOUT: Nanos = 10 * SECOND;
/// Maximum number of transmissions of a message before it is lost together with its connection.
const TRANSMISSIONS_MAX: u32 = 8;
/// Link bandwidth, in bytes per microsecond.
const BYTES_PER_MICROSECOND: u64 = 100;

/// Baseline latency and duplication of all links in a run, in the absence of faults.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct NetworkConditions {
    /// Minimum delay of a message.
    pub delay_min: Nanos,
    /// Maximum delay of a message; most delays are close to the minimum.
    pub delay_max: Nanos,
    /// Probability that a message on the gossip or bulk lane (traffic class) arrives a second time, later.
    pub duplication: f64,
}

impl Default for NetworkConditions {
    fn default() -> NetworkConditions {
        NetworkConditions { delay_min: 200 * MICROSECOND, delay_max: 20 * MILLISECOND, duplication: 0.0 }
    }
}

impl NetworkConditions {
    /// Returns the conditions under which every message takes `delay` whatever its size, so that messages arrive
    /// in order. Only these conditions have no limit on bandwidth.
    pub fn constant(delay: Nanos) -> NetworkConditions {
        NetworkConditions { delay_min: delay, delay_max: delay, duplication: 0.0 }
    }
}

/// The outcome of one call, as decided by the function that a test gives to `Network::intercept`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkState {
    /// The call is not affected.
    Up,
    /// The request never arrives, and the caller times out.
    RequestLost,
    /// The request is executed, but its response never arrives.
    ResponseLost,
    /// The connection fails immediately, and nothing is sent.
    Unreachable,
    /// The request and the response each take at least this many milliseconds.
    Slow(u64),
}

/// Fault state of one direction between two machines. The default is a healthy link.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct SimLink {
    /// Time since which the link has been blocked, if it is.
    pub blocked_since: Option<Nanos>,
    /// Number of faults that block it.
    pub blocks: u32,
    /// Probability that one transmission is lost and retransmitted later.
    pub loss: f64,
    /// Extra latency added to every message.
    pub extra_delay: Nanos,
}

impl SimLink {
    /// Draws the delay of a message of `bytes` bytes; `None` if the message is lost permanently.
    pub fn delay(&self, conditions: &NetworkConditions, bytes: usize, rng: &mut SeededRng) -> Option<Nanos> {
        let mut delay = rng.heavy_tail(conditions.delay_min, conditions.delay_max) + self.extra_delay;
        if conditions.delay_min < conditions.delay_max {
            delay += bytes as u64 / BYTES_PER_MICROSECOND * MICROSECOND;
        }
        if self.loss > 0.0 {
            // Each lost transmission costs one retransmission timeout, with exponential backoff.
            let mut wait = 3 * (conditions.delay_min + self.extra_delay) + 5 * MILLISECOND;
            let mut transmissions = 1;
            while rng.chance(self.loss) {
                transmissions += 1;
                if transmissions > TRANSMISSIONS_MAX {
                    return None;
                }
                delay += wait;
                wait *= 2;
            }
        }
        (delay < IDLE_TIMEOUT).then_some(delay)
    }

    /// Returns whether the link has been blocked long enough for its connections to time out.
    pub fn is_dead(&self, now: Nanos) -> bool {
        self.blocked_since.is_some_and(|since| now >= since + IDLE_TIMEOUT)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::executor::RandomStream;

    #[test]
    fn loss_becomes_delay_and_then_a_broken_connection() {
        let mut rng = SeededRng::new(1, RandomStream::Network);
        let conditions = NetworkConditions::default();
        let mut mean = |loss: f64| {
            let link = SimLink { loss, ..SimLink::default() };
            let delays: Vec<Option<Nanos>> =
                (0..1000).map(|_| link.delay(&conditions, 100, &mut rng)).collect();
            let lost = delays.iter().filter(|d| d.is_none()).count();
            (delays.iter().flatten().sum::<Nanos>() / 1000, lost)
        };
        let ((healthy, none), (lossy, few), (hopeless, most)) = (mean(0.0), mean(0.3), mean(0.95));
        assert_eq!(none, 0);
        assert!(lossy > healthy && few < 5, "{healthy} {lossy} {few}");
        assert!(hopeless < SECOND && most > 600, "{hopeless} {most}");
    }
}

//! Detection of a longer route, whose delay would otherwise count as a queue until the base round-trip time expires.
//! Free of I/O.
//!
//! A queue shrinks when its senders slow down, unless it overflows. The delay of a route stays the same.

use std::time::Duration;

/// A delay is steady while it varies by at most itself divided by this number.
const TOLERANCE_DIVISOR: u32 = 12;
/// Number of round trips at a reduced rate for which the delay must stay steady.
const REDUCED_ROUNDS_MIN: u32 = 3;

/// Observations of one round trip.
#[derive(Clone, Copy)]
pub(super) struct RoundSample {
    pub least_rtt: Duration,
    pub acked_bytes: u64,
}

/// Detector of a delay that does not depend on the congestion window.
#[derive(Clone, Default)]
pub(super) struct RouteChangeDetector {
    /// The round that delivered most since the delay became steady.
    busiest: Option<RoundSample>,
    /// Number of later rounds in which the window allowed much less.
    reduced_rounds: u32,
}

impl RouteChangeDetector {
    /// Records a round, after which the congestion window has `window` bytes. If the route has become longer than
    /// `base_rtt`, returns the bytes that it has carried in one round without a queue.
    pub fn on_round(&mut self, round: RoundSample, base_rtt: Duration, window: u64) -> Option<u64> {
        let tolerance = round.least_rtt.saturating_sub(base_rtt) / TOLERANCE_DIVISOR;
        let steady = self.busiest.filter(|busiest| busiest.least_rtt.abs_diff(round.least_rtt) < tolerance);
        let Some(busiest) = steady.filter(|busiest| busiest.acked_bytes >= round.acked_bytes) else {
            *self = RouteChangeDetector { busiest: Some(round), reduced_rounds: 0 };
            return None;
        };

        // A sender that merely has less to send may be waiting in the queue of others.
        let is_reduced = window < busiest.acked_bytes && round.acked_bytes * 3 <= busiest.acked_bytes * 2;
        self.reduced_rounds += u32::from(is_reduced);
        if self.reduced_rounds < REDUCED_ROUNDS_MIN {
            return None;
        }
        *self = RouteChangeDetector::default();
        Some(busiest.acked_bytes)
    }
}

//! A limit on the congestion window that keeps the queue of a thin link short. Free of I/O.
//!
//! The windows of [`congestion`](super::congestion) have lower bounds that a thin link needs seconds to carry, and
//! all other connections wait behind them. As in CoDel (RFC 8289), a delay counts only if it persists for an interval,
//! which that of a burst or a stalled thread does not.

use std::time::{Duration, Instant};

/// Queueing delay from which a packet is late.
const LATE_DELAY: Duration = Duration::from_millis(25);
/// Loss beside late packets, as a percentage of them, which shows that the router's buffer is full.
const OVERFLOW_PERCENT: u64 = 5;
/// Longest queueing delay that is tolerated, unless the path's round trip is longer. That is as much as a router
/// usually buffers, so a sender that keeps such a buffer full does not displace this one.
const DELAY_MAX: Duration = Duration::from_millis(100);
/// Time for which all packets must be late before the window is limited.
const INTERVAL: Duration = Duration::from_millis(100);
/// Minimum limit, in packets (RFC 9002 section 7.2).
const PACKETS_MIN: u64 = 2;
/// Limit of a new connection, in bytes. It doubles in each round trip that uses it without a queue (slow start).
const INITIAL_BYTES: u64 = 16 << 10;
/// Multiple of the bytes in use up to which the limit of a far path grows, so that gossip alone does not lift it.
const HEADROOM: u64 = 3;
/// Bytes in flight up to which a connection only waits in the queue of others.
const IDLE_BYTES: u64 = 2400;
/// Number of full packets after which the counts of recent bytes are halved.
const RECENT_PACKETS: u64 = 256;
/// Recent loss from which a path is lossy: a share above this percentage, and (below) so many full packets.
const LOSSY_PERCENT: u64 = 3;
const LOSSY_PACKETS: u64 = 3;
/// Size in bytes at which a growing limit is lifted.
const LIFTED_BYTES: u64 = 1 << 20;

/// Properties of a path.
#[derive(Clone, Copy)]
pub(super) struct PathEstimate {
    /// Round-trip time without queues.
    pub base_rtt: Duration,
    pub packet_bytes: u64,
    /// Bytes that the connection has recently delivered in one round trip.
    pub used_bytes: u64,
    /// Whether the path is so short that a busy peer explains a delay better than a queue does.
    pub is_near: bool,
}

/// Upper bound of one connection's congestion window.
#[derive(Clone)]
pub(super) struct QueueLimit {
    bytes: Option<u64>,
    /// Time of the last reduction. The delay of earlier packets says nothing about it.
    reduced: Option<Instant>,
    late: Option<LatePackets>,
    /// Least round-trip time of the route. Unlike the base, it does not expire.
    route_rtt: Duration,
    recent_acked_bytes: u64,
    recent_lost_bytes: u64,
}

/// Observations since a late packet, after which none was on time.
#[derive(Clone)]
struct LatePackets {
    since: Instant,
    acked_bytes: u64,
    lost_bytes: u64,
    least_rtt: Duration,
}

impl Default for QueueLimit {
    fn default() -> QueueLimit {
        QueueLimit {
            bytes: Some(INITIAL_BYTES),
            reduced: None,
            late: None,
            route_rtt: Duration::MAX,
            recent_acked_bytes: 0,
            recent_lost_bytes: 0,
        }
    }
}

impl QueueLimit {
    /// Returns the part of `window` that may be used.
    pub fn apply(&self, window: u64, packet_bytes: u64) -> u64 {
        self.bytes.map_or(window, |limit| window.min(limit.max(PACKETS_MIN * packet_bytes)))
    }

    /// Returns whether the last few hundred packets had more loss than a working link has at random.
    pub fn is_lossy(&self, packet_bytes: u64) -> bool {
        self.recent_lost_bytes >= LOSSY_PACKETS * packet_bytes
            && self.recent_lost_bytes * 100 > self.recent_acked_bytes * LOSSY_PERCENT
    }

    /// Starts again on a route that is known to carry `bytes` in a round trip.
    pub fn on_longer_route(&mut self, bytes: u64) {
        *self = QueueLimit { bytes: self.bytes.map(|limit| limit.max(bytes)), ..QueueLimit::default() };
    }

    pub fn on_loss(&mut self, bytes: u64) {
        self.recent_lost_bytes += bytes;
        if let Some(late) = &mut self.late {
            late.lost_bytes += bytes;
        }
    }

    pub fn on_ack(&mut self, now: Instant, sent: Instant, bytes: u64, path: PathEstimate) {
        // Cubic has a slow start of its own.
        if path.is_near && self.reduced.is_none() {
            self.bytes = None;
        }

        let rtt = now.saturating_duration_since(sent);
        self.route_rtt = self.route_rtt.min(rtt).min(path.base_rtt);
        self.recent_acked_bytes += bytes;
        if self.recent_acked_bytes > RECENT_PACKETS * path.packet_bytes {
            self.recent_acked_bytes /= 2;
            self.recent_lost_bytes /= 2;
        }

        // A queue that never empties becomes part of the base, and then shows only by overflowing.
        let empty_rtt = if self.is_lossy(path.packet_bytes) { self.route_rtt } else { path.base_rtt };
        let is_late = rtt.saturating_sub(empty_rtt) >= LATE_DELAY;

        let is_used = self.bytes.is_some_and(|limit| limit < INITIAL_BYTES.max(HEADROOM * path.used_bytes));
        if (is_used || path.is_near) && rtt <= path.base_rtt + DELAY_MAX.max(path.base_rtt) {
            let growth = match self.reduced {
                _ if is_late => bytes / 32,
                Some(_) => bytes / 4,
                None => bytes,
            };
            self.bytes = self.bytes.map(|limit| limit + growth).filter(|limit| *limit < LIFTED_BYTES);
        }

        if !is_late {
            self.late = None;
        } else if self.reduced.is_none_or(|at| sent >= at) {
            self.on_late_ack(now, rtt, bytes, path);
        }
    }

    #[expect(clippy::cast_possible_truncation, reason = "drops the fraction")]
    fn on_late_ack(&mut self, now: Instant, rtt: Duration, bytes: u64, path: PathEstimate) {
        let empty = LatePackets { since: now, acked_bytes: 0, lost_bytes: 0, least_rtt: rtt };
        let Some(late) = &mut self.late else {
            self.late = Some(empty);
            return;
        };
        late.acked_bytes += bytes;
        late.least_rtt = late.least_rtt.min(rtt);
        let elapsed = now.saturating_duration_since(late.since);
        if elapsed < INTERVAL {
            return;
        }

        let is_limited = self.bytes.is_some();
        let overflows = late.lost_bytes * 100 > late.acked_bytes * OVERFLOW_PERCENT
            && (is_limited || late.lost_bytes > path.packet_bytes);
        let is_long = late.least_rtt > path.base_rtt + DELAY_MAX.max(path.base_rtt)
            && (is_limited || !path.is_near || late.lost_bytes > 0);

        let per_round_trip = |bytes: u64| (bytes as f64 * rtt.div_duration_f64(elapsed)) as u64;
        let in_flight = per_round_trip(late.acked_bytes);
        if (overflows || is_long) && in_flight + per_round_trip(late.lost_bytes) > IDLE_BYTES {
            // A third nearly empties the queue, which would otherwise become part of the base round-trip time.
            // It may be below the minimum: the window then stays there for a while, instead of growing at once.
            self.bytes = Some((in_flight / 3).min(self.bytes.unwrap_or(u64::MAX)));
            self.reduced = Some(now);
        }
        self.late = (self.reduced != Some(now)).then_some(empty);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::VecDeque;

    const MS: Duration = Duration::from_millis(1);
    const PACKET: u64 = 1250;
    const WINDOW: u64 = 256 << 10;
    const FAR: PathEstimate = PathEstimate {
        base_rtt: Duration::from_millis(50),
        packet_bytes: PACKET,
        used_bytes: LIFTED_BYTES,
        is_near: false,
    };

    /// Lets connections send for a minute over a link with an unlimited buffer, which needs `step` for a packet. Returns
    /// the percentage of the second half in which the link was busy, and the longest queue in that half.
    fn share_link(limits: &mut [QueueLimit], step: Duration) -> (u32, Duration) {
        let start = tokio::time::Instant::now().into_std();
        let mut in_flight = vec![0; limits.len()];
        let mut queued = VecDeque::new();
        let mut travelling: VecDeque<(Instant, (usize, Instant))> = VecDeque::new();
        let (mut busy, mut longest) = (0, 0);

        let steps = 60_000 / step.as_millis() as u32;
        for number in 0..steps {
            let now = start + step * number;
            while let Some((_, (sender, sent))) = travelling.pop_front_if(|(due, _)| *due <= now) {
                limits[sender].on_ack(now, sent, PACKET, FAR);
                in_flight[sender] -= PACKET;
            }
            for (sender, limit) in limits.iter().enumerate() {
                if in_flight[sender] + PACKET <= limit.apply(WINDOW, PACKET) {
                    in_flight[sender] += PACKET;
                    queued.push_back((sender, now));
                }
            }

            if number >= steps / 2 {
                busy += u32::from(!queued.is_empty());
                longest = longest.max(queued.len() as u32);
            }
            travelling.extend(queued.pop_front().map(|packet| (now + FAR.base_rtt, packet)));
        }
        (busy * 200 / steps, step * longest)
    }

    #[test]
    fn thin_link_is_filled_with_a_short_queue() {
        for (connections, step) in [(2, 2 * MS), (9, 2 * MS), (3, 10 * MS)] {
            let (used, queue) = share_link(&mut vec![QueueLimit::default(); connections], step);
            assert!(used >= 90 && queue <= 200 * MS, "{used} % and {queue:?} with {connections} connections");
        }
    }

    /// Acknowledges 100 packets that took 300 ms, `spacing` apart. Returns whether the window is then limited.
    fn is_limited_after(
        limit: &mut QueueLimit,
        spacing: Duration,
        path: PathEstimate,
        is_lossy: bool,
    ) -> bool {
        let start = tokio::time::Instant::now().into_std();
        for sent in (0..100).map(|number| start + spacing * number) {
            limit.on_ack(sent + 300 * MS, sent, PACKET, path);
            if is_lossy {
                limit.on_loss(PACKET);
            }
        }
        limit.reduced.is_some() && limit.apply(WINDOW, PACKET) < WINDOW
    }

    #[test]
    fn only_a_lasting_queue_of_its_own_limits_a_connection() {
        let near = PathEstimate { base_rtt: MS, is_near: true, ..FAR };
        let is_limited =
            |spacing, path, is_lossy| is_limited_after(&mut QueueLimit::default(), spacing, path, is_lossy);
        assert!(is_limited(5 * MS, FAR, false) && is_limited(5 * MS, near, true));
        assert!(!is_limited(Duration::ZERO, FAR, false), "a stalled thread");
        assert!(!is_limited(1000 * MS, FAR, false), "an almost idle connection");
        assert!(!is_limited(1000 * MS, FAR, true), "an almost idle connection with loss");
        assert!(!is_limited(5 * MS, near, false), "a busy peer");

        let with_queue = |ms: u32| PathEstimate { base_rtt: (300 - ms) * MS, ..FAR };
        assert!(is_limited(5 * MS, with_queue(50), true), "a small buffer that overflows");
        assert!(!is_limited(5 * MS, with_queue(50), false), "a short queue");
        assert!(!is_limited(5 * MS, with_queue(0), true), "random loss");
    }

    #[test]
    fn new_connection_starts_slowly() {
        let mut limit = QueueLimit::default();
        let sent = tokio::time::Instant::now().into_std();
        limit.on_ack(sent + FAR.base_rtt, sent, INITIAL_BYTES, FAR);
        assert_eq!(limit.apply(WINDOW, PACKET), 2 * INITIAL_BYTES);
    }

    #[test]
    fn limit_ends_with_the_queue() {
        let mut limit = QueueLimit::default();
        assert!(is_limited_after(&mut limit, 5 * MS, FAR, false));
        let sent = tokio::time::Instant::now().into_std();
        for _ in 0..4000 {
            limit.on_ack(sent + FAR.base_rtt, sent, PACKET, FAR);
        }
        assert_eq!(limit.apply(u64::MAX, PACKET), u64::MAX);
    }
}

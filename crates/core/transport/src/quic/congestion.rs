//! Congestion control: Cubic on near paths, and a window that follows the queueing delay on far ones.
//!
//! Cubic takes every lost packet for congestion, so on a long path a little random loss costs most of its
//! throughput. It also fills the router's buffer, in which requests then wait behind bulk data.
//! `design/decisions/links.md` explains the rules and their limits.

use super::queue_limit::{PathEstimate, QueueLimit};
use super::route_change::{RoundSample, RouteChangeDetector};
use quinn::congestion::{Controller, ControllerFactory, Cubic};
use quinn_proto::RttEstimator;
use std::any::Any;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Number of packets that a peer may leave unacknowledged until its timer expires.
pub(super) const ACK_THRESHOLD: u32 = 10;
/// Minimum window of a near path, in packets. Below [`ACK_THRESHOLD`], every round trip would wait for that timer.
const NEAR_PACKETS_MIN: u64 = ACK_THRESHOLD as u64 + 3;
/// Base round-trip time from which a path is far.
const FAR_RTT: Duration = Duration::from_millis(5);
/// Maximum window of a near path for each started millisecond of its round trip, in bytes. More would only wait in
/// the receiver's socket buffer, ahead of requests.
const NEAR_BYTES_PER_MS: u64 = 1 << 20;
/// Initial window of a far path, in bytes. A short queue does not reduce it further, so that replication continues
/// beside senders that keep the router's buffer full.
const INITIAL_BYTES: u64 = 256 << 10;
/// Bounds of the window of a far path, in bytes.
const WINDOW_BYTES_MIN: u64 = 32 << 10;
const WINDOW_BYTES_MAX: u64 = 16 << 20;
/// Constant part of a round's growth, in bytes. It lets connections that share a link approach equal shares.
const GROWTH_BYTES: u64 = 6 << 10;
/// Queueing delay that is tolerated on any far path. A longer path tolerates a quarter of its round trip.
const QUEUE_TARGET_MIN: Duration = Duration::from_millis(8);
/// Loss in one round that means congestion: a share above this percentage, and (below) at least so many bytes
/// and full packets.
const CONGESTED_LOSS_PERCENT: u64 = 2;
const CONGESTED_LOSS_BYTES: u64 = 4 << 10;
const CONGESTED_LOSS_PACKETS: u64 = 3;
/// Period after which older round-trip times are forgotten, so that the base follows a change of route.
const BASE_PERIOD: Duration = Duration::from_secs(5);

/// Factory of the congestion controller of every connection.
pub(super) struct PathControllerFactory;

impl ControllerFactory for PathControllerFactory {
    fn build(self: Arc<Self>, now: Instant, current_mtu: u16) -> Box<dyn Controller> {
        Box::new(PathController::new(now, current_mtu))
    }
}

/// Controller that updates both windows, and uses the one that suits the path's current length.
#[derive(Clone)]
struct PathController {
    near: Cubic,
    far: FarWindow,
    limit: QueueLimit,
    route: RouteChangeDetector,
    /// Bytes that were acknowledged in the last complete round.
    used_bytes: u64,
}

impl PathController {
    fn new(now: Instant, mtu: u16) -> PathController {
        PathController {
            near: Cubic::new(Arc::default(), now, mtu),
            far: FarWindow::new(now, u64::from(mtu)),
            limit: QueueLimit::default(),
            route: RouteChangeDetector::default(),
            used_bytes: 0,
        }
    }

    /// Adjusts the far window and the limit to the delay of an acknowledged packet.
    fn follow_delay(&mut self, now: Instant, sent: Instant, bytes: u64) {
        if let Some(round) = self.far.on_ack(now, sent, bytes) {
            self.used_bytes = round.acked_bytes;
            self.follow_route(round);
        }

        let base_rtt = self.far.base_rtt();
        let path = PathEstimate {
            base_rtt,
            packet_bytes: self.far.packet_bytes,
            used_bytes: self.used_bytes.max(self.far.round.acked_bytes),
            is_near: base_rtt < FAR_RTT,
        };
        self.limit.on_ack(now, sent, bytes, path);
    }

    /// Undoes the reductions for a delay that turns out to be that of a longer route.
    fn follow_route(&mut self, round: RoundSample) {
        let base_rtt = self.far.base_rtt();
        // A buffer that stays full has a steady delay too.
        if round.least_rtt < base_rtt + QUEUE_TARGET_MIN || self.limit.is_lossy(self.far.packet_bytes) {
            self.route = RouteChangeDetector::default();
        } else if let Some(bytes) = self.route.on_round(round, base_rtt, self.window()) {
            self.far.least_rtts = [round.least_rtt; 2];
            self.far.bytes = bytes.clamp(self.far.bytes, WINDOW_BYTES_MAX);
            self.limit.on_longer_route(bytes);
        }
    }
}

impl Controller for PathController {
    fn on_ack(&mut self, now: Instant, sent: Instant, bytes: u64, app_limited: bool, rtt: &RttEstimator) {
        // Cubic must not grow beyond the window in use: it would then take dozens of losses to slow the sender.
        let is_capped = self.near.window() > self.window();
        self.near.on_ack(now, sent, bytes, app_limited || is_capped, rtt);
        self.follow_delay(now, sent, bytes);
    }

    fn on_congestion_event(&mut self, now: Instant, sent: Instant, is_persistent: bool, lost_bytes: u64) {
        self.near.on_congestion_event(now, sent, is_persistent, lost_bytes);
        self.far.on_loss(lost_bytes, is_persistent);
        self.limit.on_loss(lost_bytes);
    }

    fn on_mtu_update(&mut self, new_mtu: u16) {
        self.near.on_mtu_update(new_mtu);
        self.far.packet_bytes = u64::from(new_mtu);
    }

    fn window(&self) -> u64 {
        let base = self.far.base_rtt();
        let window = if base < FAR_RTT {
            let window = self.near.window().max(NEAR_PACKETS_MIN * self.far.packet_bytes);
            window.min(NEAR_BYTES_PER_MS * u64::from(1 + base.subsec_millis()))
        } else {
            self.far.bytes
        };
        self.limit.apply(window, self.far.packet_bytes)
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(self.clone())
    }

    fn initial_window(&self) -> u64 {
        self.near.initial_window()
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}

/// Congestion window of a far path, which is adjusted once in each round trip.
#[derive(Clone)]
struct FarWindow {
    bytes: u64,
    /// Current MTU of the path.
    packet_bytes: u64,
    round: AckRound,
    /// Whether the window was reduced after the packets of this round had been sent.
    is_recovering: bool,
    /// Least round-trip times of the current and the previous period.
    least_rtts: [Duration; 2],
    period_end: Instant,
}

/// Observations from a start until the first packet that was sent after it is acknowledged.
#[derive(Clone)]
struct AckRound {
    start: Instant,
    acked_bytes: u64,
    lost_bytes: u64,
    /// Whether a router has marked a packet as congested (ECN).
    is_marked: bool,
    /// Least round-trip time. Unlike a mean, it disregards delayed acknowledgements and a stalled thread.
    least_rtt: Duration,
}

impl AckRound {
    fn new(start: Instant) -> AckRound {
        AckRound { start, acked_bytes: 0, lost_bytes: 0, is_marked: false, least_rtt: Duration::MAX }
    }

    fn is_congested(&self, packet_bytes: u64) -> bool {
        let is_lossy = self.lost_bytes * 100 > (self.acked_bytes + self.lost_bytes) * CONGESTED_LOSS_PERCENT;
        let lost_min = CONGESTED_LOSS_BYTES.max(CONGESTED_LOSS_PACKETS * packet_bytes);
        self.is_marked || (is_lossy && self.lost_bytes >= lost_min)
    }
}

impl FarWindow {
    fn new(now: Instant, packet_bytes: u64) -> FarWindow {
        FarWindow {
            bytes: INITIAL_BYTES,
            packet_bytes,
            round: AckRound::new(now),
            is_recovering: false,
            least_rtts: [Duration::MAX; 2],
            period_end: now + BASE_PERIOD,
        }
    }

    /// Returns the round-trip time of the path without queues.
    fn base_rtt(&self) -> Duration {
        self.least_rtts[0].min(self.least_rtts[1])
    }

    /// Records an acknowledged packet, and returns the round that it ends, if any.
    fn on_ack(&mut self, now: Instant, sent: Instant, bytes: u64) -> Option<RoundSample> {
        let rtt = now.saturating_duration_since(sent);
        self.least_rtts[0] = self.least_rtts[0].min(rtt);
        self.round.least_rtt = self.round.least_rtt.min(rtt);
        self.round.acked_bytes += bytes;
        if sent < self.round.start {
            return None;
        }

        let ended = RoundSample { least_rtt: self.round.least_rtt, acked_bytes: self.round.acked_bytes };
        let next = self.next_bytes(now).clamp(WINDOW_BYTES_MIN, WINDOW_BYTES_MAX);
        self.is_recovering = next < self.bytes;
        self.bytes = next;
        self.round = AckRound::new(now);
        if now >= self.period_end {
            self.least_rtts = [Duration::MAX, self.least_rtts[0]];
            self.period_end = now + BASE_PERIOD;
        }
        Some(ended)
    }

    /// Records lost bytes, or an ECN mark if there are none.
    fn on_loss(&mut self, bytes: u64, is_persistent: bool) {
        self.round.lost_bytes += bytes;
        self.round.is_marked |= bytes == 0;
        if is_persistent {
            self.bytes = WINDOW_BYTES_MIN;
        }
    }

    /// Returns the window after the round that ends at `now`.
    #[expect(clippy::cast_possible_truncation, reason = "drops the fraction")]
    fn next_bytes(&self, now: Instant) -> u64 {
        let window = self.bytes;
        let round = &self.round;
        let base = self.base_rtt();
        if base < FAR_RTT {
            return INITIAL_BYTES;
        }
        if self.is_recovering {
            return window;
        }
        if round.is_congested(self.packet_bytes) {
            return window * 7 / 10;
        }

        // A sender that leaves most of its window unused has neither tested a larger one nor caused the queue.
        if round.acked_bytes * 2 < window {
            return window;
        }

        let queue = round.least_rtt.saturating_sub(base);
        let target = QUEUE_TARGET_MIN.max(base / 4);
        if queue > target && window > INITIAL_BYTES {
            // A little less than the path delivers in a base round trip. That empties the queue, so the base is
            // measured again.
            let delivered = round.acked_bytes as f64 * base.div_duration_f64(now - round.start);
            return ((delivered * 0.9) as u64).clamp(INITIAL_BYTES, window);
        }
        window + GROWTH_BYTES + if queue < target / 2 { window / 8 } else { window / 64 }
    }
}

#[cfg(test)]
mod shared_link_tests;

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::VecDeque;

    const PACKET_BYTES: u64 = 1250;
    /// Rate of the link: 100 Mbit/s.
    const PACKETS_PER_MS: usize = 10;

    /// A sender and a link with an unlimited buffer, in steps of a millisecond.
    struct ModelLink {
        window: FarWindow,
        now: Instant,
        rtt_ms: u64,
        loss_percent: u64,
        offered_per_ms: usize,
        /// Send times of the packets in the buffer.
        queued: VecDeque<Instant>,
        /// Acknowledgement and send times of the packets that have left the buffer.
        travelling: VecDeque<(Instant, Instant)>,
        random: u64,
    }

    impl ModelLink {
        fn new() -> ModelLink {
            let now = tokio::time::Instant::now().into_std();
            ModelLink {
                window: FarWindow::new(now, PACKET_BYTES),
                now,
                rtt_ms: 50,
                loss_percent: 0,
                offered_per_ms: 2 * PACKETS_PER_MS,
                queued: VecDeque::new(),
                travelling: VecDeque::new(),
                random: 1,
            }
        }

        /// Returns the percentage of the link's rate that was delivered, and the longest queue in milliseconds.
        fn run(&mut self, seconds: usize) -> (usize, usize) {
            let (mut delivered, mut longest) = (0, 0);
            for _ in 0..seconds * 1000 {
                self.now += Duration::from_millis(1);
                while let Some(&(_, sent)) = self.travelling.front().filter(|(due, _)| *due <= self.now) {
                    self.travelling.pop_front();
                    self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                    if (self.random >> 33) % 100 < self.loss_percent {
                        self.window.on_loss(PACKET_BYTES, false);
                    } else {
                        self.window.on_ack(self.now, sent, PACKET_BYTES);
                        delivered += 1;
                    }
                }
                let in_flight = self.queued.len() + self.travelling.len();
                let room = ((self.window.bytes / PACKET_BYTES) as usize).saturating_sub(in_flight);
                self.queued.extend(std::iter::repeat_n(self.now, room.min(self.offered_per_ms)));
                let due = self.now + Duration::from_millis(self.rtt_ms);
                let leaving = PACKETS_PER_MS.min(self.queued.len());
                self.travelling.extend(self.queued.drain(..leaving).map(|sent| (due, sent)));
                longest = longest.max(self.queued.len() / PACKETS_PER_MS);
            }
            (delivered / (seconds * 10 * PACKETS_PER_MS), longest)
        }
    }

    #[test]
    fn link_is_filled_with_a_short_queue_despite_random_loss() {
        for loss_percent in [0, 1] {
            let mut link = ModelLink { loss_percent, ..ModelLink::new() };
            link.run(2);
            let (used, queue_ms) = link.run(30);
            assert!(used >= 90 && queue_ms <= 40, "{used} % and {queue_ms} ms at {loss_percent} % loss");
        }
    }

    #[test]
    fn heavy_loss_marks_and_outages_reduce_the_window() {
        let mut link = ModelLink { loss_percent: 5, ..ModelLink::new() };
        link.run(12);
        assert!(link.window.bytes < INITIAL_BYTES / 2);

        let mut link = ModelLink { offered_per_ms: 1, ..ModelLink::new() };
        link.window.on_loss(0, false);
        link.run(1);
        assert_eq!(link.window.bytes, INITIAL_BYTES * 7 / 10);
        link.window.on_loss(PACKET_BYTES, true);
        assert_eq!(link.window.bytes, WINDOW_BYTES_MIN);
    }

    #[test]
    fn near_window_holds_enough_packets_for_an_immediate_acknowledgement() {
        let now = tokio::time::Instant::now().into_std();
        let mut path = PathController::new(now, 1200);
        path.follow_delay(now, now, 1200);
        for mtu in [1200, 6500] {
            path.on_mtu_update(mtu);
            path.on_congestion_event(now, now, true, 1200);
            assert!(path.window() > u64::from(ACK_THRESHOLD + 1) * u64::from(mtu));
        }
    }

    #[test]
    fn unused_window_does_not_grow() {
        let mut link = ModelLink { offered_per_ms: 1, ..ModelLink::new() };
        link.run(5);
        assert_eq!(link.window.bytes, INITIAL_BYTES);
    }

    #[test]
    fn window_follows_a_longer_route() {
        for rtt_ms in [1, 50] {
            let mut link = ModelLink { rtt_ms, ..ModelLink::new() };
            link.run(2);
            link.rtt_ms = 80;
            link.run(15);
            let (used, _) = link.run(5);
            assert!(used >= 90, "{used} % after a route of {rtt_ms} ms");
        }
    }
}

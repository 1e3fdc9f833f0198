//! Tests of whole controllers that share a link with a limited buffer, in virtual time.

use super::*;
use std::collections::VecDeque;

const MS: Duration = Duration::from_millis(1);

struct ModelPacket {
    sender: usize,
    sent: Instant,
    /// Time at which its sender learns whether it has arrived.
    due: Instant,
    is_lost: bool,
}

/// Connections that always have data to send, and their link.
struct SharedLink {
    /// Controller and bytes in flight of each connection.
    senders: Vec<(PathController, u64)>,
    packet_bytes: u64,
    /// Time that the link needs for one packet.
    step: Duration,
    rtt: Duration,
    buffer: Duration,
    loss_percent: u64,
    now: Instant,
    /// Time at which the buffer will be empty.
    free: Instant,
    travelling: VecDeque<ModelPacket>,
    random: u64,
}

impl SharedLink {
    /// Creates a link with a round trip of 50 ms, whose connections have carried only gossip so far.
    fn new(connections: usize, mtu: u16, kbit: u64) -> SharedLink {
        let (mut now, rtt) = (tokio::time::Instant::now().into_std(), 50 * MS);
        let mut controller = PathController::new(now, mtu);
        for _ in 0..4000 {
            controller.follow_delay(now + rtt, now, 300);
            now += 200 * MS;
        }

        SharedLink {
            senders: vec![(controller, 0); connections],
            packet_bytes: u64::from(mtu),
            step: Duration::from_micros(u64::from(mtu) * 8000 / kbit),
            rtt,
            buffer: 100 * MS,
            loss_percent: 0,
            now,
            free: now,
            travelling: VecDeque::new(),
            random: 1,
        }
    }

    fn random_below(&mut self, bound: u64) -> u64 {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.random >> 33) % bound
    }

    fn send(&mut self, sender: usize) {
        self.free = self.free.max(self.now);
        let is_lost =
            self.random_below(100) < self.loss_percent || self.free + self.step > self.now + self.buffer;
        if !is_lost {
            self.free += self.step;
        }

        let due = self.free + self.rtt + Duration::from_micros(self.random_below(3000));
        self.travelling.push_back(ModelPacket { sender, sent: self.now, due, is_lost });
        self.senders[sender].1 += self.packet_bytes;
    }

    /// Returns the delivered packets as a percentage of the link's rate, and the lost ones as a percentage of those.
    fn run(&mut self, seconds: u32) -> (u128, u32) {
        let (mut delivered, mut lost) = (0, 0);
        for _ in 0..seconds * 1000 {
            self.now += MS;
            while let Some(packet) = self.travelling.pop_front_if(|packet| packet.due <= self.now) {
                let (controller, in_flight) = &mut self.senders[packet.sender];
                *in_flight -= self.packet_bytes;
                if packet.is_lost {
                    controller.on_congestion_event(self.now, packet.sent, false, self.packet_bytes);
                    lost += 1;
                } else {
                    controller.follow_delay(self.now, packet.sent, self.packet_bytes);
                    delivered += 1;
                }
            }

            for sender in 0..self.senders.len() {
                // As in quinn, a packet that would exactly fill the window is not sent.
                while self.senders[sender].1 + self.packet_bytes < self.senders[sender].0.window() {
                    self.send(sender);
                }
            }
        }
        ((self.step * delivered).as_millis() / u128::from(seconds * 10), lost * 100 / delivered)
    }
}

#[test]
fn connections_that_share_a_thin_link_lose_few_packets() {
    for (connections, mtu, kbit) in [(9, 6500, 4000), (9, 1452, 4000), (3, 1452, 1000)] {
        let mut link = SharedLink::new(connections, mtu, kbit);
        // The first period has the start, and in the second the base round-trip time has expired.
        for (seconds, lost_max) in [(15, 15), (30, 5)] {
            let (used, lost) = link.run(seconds);
            assert!(used >= 95 && lost <= lost_max, "{used} % used, {lost} % lost: MTU {mtu}, {kbit} kbit/s");
        }
    }
}

#[test]
fn queue_in_a_large_buffer_is_not_taken_for_a_longer_route() {
    let mut link = SharedLink { buffer: 3000 * MS, ..SharedLink::new(9, 1452, 4000) };
    for _ in 0..30 {
        link.run(1);
        assert!(link.free < link.now + 400 * MS, "a queue of {:?}", link.free - link.now);
    }
}

#[test]
fn fast_link_is_filled_soon_after_its_route_becomes_longer() {
    for (rtt_ms, loss_percent) in [(80, 0), (200, 0), (200, 1)] {
        let mut link = SharedLink { loss_percent, ..SharedLink::new(1, 1452, 100_000) };
        link.run(2);
        assert!(link.run(4).0 >= 85);

        link.rtt = rtt_ms * MS;
        link.run(3);
        let (used, _) = link.run(2);
        assert!(used >= 85, "{used} % at {rtt_ms} ms and {loss_percent} % loss");
    }
}

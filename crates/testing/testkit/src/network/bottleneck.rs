//! A link of limited bandwidth that several paths share.
//!
//! The paths take turns packet by packet, as connections do under congestion control. Each path sends its lanes in
//! the order of their priority, and the messages of a lane in order. A message is sent even if its caller has given up.

use crate::executor::{MachineId, SimWorld};
use dunlin_transport::Lane;
use dunlin_types::time::SECOND;
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// Number of bytes that a path sends in one turn.
const PACKET_BYTES: u64 = 1200;

/// The sending and the receiving machine.
pub(super) type SimPath = (MachineId, MachineId);
/// Message in flight, as a callback that runs on arrival.
pub(super) type SimMessage = Box<dyn FnOnce() + Send>;

/// A link of limited bandwidth, created by `Network::limit_bandwidth`.
pub struct Bottleneck {
    world: Arc<SimWorld>,
    state: Mutex<BottleneckState>,
}

#[derive(Default)]
struct BottleneckState {
    /// Bandwidth, or `None` once the limit has been removed.
    bytes_per_second: Option<u64>,
    /// The queues that are not empty.
    queues: BTreeMap<(SimPath, Lane), VecDeque<QueuedMessage>>,
    /// Path whose packet is being sent.
    sending: Option<SimPath>,
    bytes_carried: u64,
}

struct QueuedMessage {
    bytes_left: u64,
    message: SimMessage,
}

impl Bottleneck {
    pub(super) fn new(world: Arc<SimWorld>, bytes_per_second: u64) -> Arc<Bottleneck> {
        let link = Arc::new(Bottleneck { world, state: Mutex::default() });
        link.set_bandwidth(bytes_per_second);
        link
    }

    /// Changes the bandwidth, from the next packet on. It is at least one byte per second.
    pub fn set_bandwidth(&self, bytes_per_second: u64) {
        self.state.lock().bytes_per_second = Some(bytes_per_second.max(1));
    }

    /// Lets the queued messages and all further ones cross without delay.
    pub fn remove_limit(&self) {
        self.state.lock().bytes_per_second = None;
    }

    /// Returns the number of bytes that the link has sent.
    pub fn bytes_carried(&self) -> u64 {
        self.state.lock().bytes_carried
    }

    /// Returns the number of bytes that wait for the link.
    pub fn bytes_queued(&self) -> u64 {
        self.state.lock().queues.values().flatten().map(|queued| queued.bytes_left).sum()
    }

    /// Queues a message, whose callback runs once its last byte has been sent.
    pub(super) fn enqueue(self: &Arc<Self>, path: SimPath, lane: Lane, bytes: usize, message: SimMessage) {
        let mut state = self.state.lock();
        let queued = QueuedMessage { bytes_left: bytes as u64, message };
        state.queues.entry((path, lane)).or_default().push_back(queued);
        if state.sending.is_none() {
            self.send_next_packet(&mut state);
        }
    }

    /// Removes and returns the queued messages from and to a machine, whose connections have ended.
    pub(super) fn take_messages_of(&self, host: MachineId) -> Vec<SimMessage> {
        let mut taken = Vec::new();
        self.state.lock().queues.retain(|((from, to), _), queue| {
            if *from == host || *to == host {
                taken.extend(queue.drain(..).map(|queued| queued.message));
            }
            !queue.is_empty()
        });
        taken
    }

    fn send_next_packet(self: &Arc<Self>, state: &mut BottleneckState) {
        let Some((bytes, completed)) = state.take_packet() else { return };
        let duration = state.bytes_per_second.map_or(0, |rate| bytes * SECOND / rate);

        let link = self.clone();
        self.world.deliver_after(duration, move || {
            if let Some(message) = completed {
                message();
            }
            let mut state = link.state.lock();
            state.bytes_carried += bytes;
            link.send_next_packet(&mut state);
        });
    }
}

impl BottleneckState {
    /// Gives the next path its turn. Returns the size of its packet, and the message that ends with that packet.
    fn take_packet(&mut self) -> Option<(u64, Option<SimMessage>)> {
        let previous = self.sending.take();
        let following = self.queues.keys().find(|(path, _)| Some(*path) > previous);
        let (path, lane) = *following.or(self.queues.keys().next())?;
        self.sending = Some(path);

        let queue = self.queues.get_mut(&(path, lane))?;
        let first = queue.front_mut()?;
        let bytes = first.bytes_left.min(PACKET_BYTES);
        first.bytes_left -= bytes;
        if first.bytes_left > 0 {
            return Some((bytes, None));
        }

        let completed = queue.pop_front()?;
        if queue.is_empty() {
            self.queues.remove(&(path, lane));
        }
        Some((bytes, Some(completed.message)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_types::time::MILLISECOND;

    #[test]
    fn paths_share_the_bandwidth_and_requests_overtake_bulk_messages() {
        let world = SimWorld::scripted();
        let link = Bottleneck::new(world.clone(), 1000 * PACKET_BYTES);
        let arrivals = Arc::new(Mutex::new(Vec::new()));
        let messages = [(1, Lane::Bulk, 100), (2, Lane::Bulk, 10), (1, Lane::Request, 1)];
        for (from, lane, packets) in messages {
            let (world, arrivals) = (world.clone(), arrivals.clone());
            let arrive = move || arrivals.lock().push((from, lane, world.now() / MILLISECOND));
            let bytes = packets * PACKET_BYTES as usize;
            link.enqueue((MachineId(from), MachineId(3)), lane, bytes, Box::new(arrive));
        }

        world.run(SECOND, || false);
        assert_eq!(*arrivals.lock(), [(1, Lane::Request, 3), (2, Lane::Bulk, 20), (1, Lane::Bulk, 111)]);
        assert_eq!((link.bytes_carried(), link.bytes_queued()), (111 * PACKET_BYTES, 0));
    }
}

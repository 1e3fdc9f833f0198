//! Pipelined statements of one connection: different keys run concurrently, and replies are sent in request
//! order.

use crate::future_set::FutureSet;
use dunlin_cql::CqlReply;
use dunlin_query::statement::TouchedKey;
use dunlin_types::runtime::BoxFuture;
use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::task::{Context, Poll};

/// A connection's in-flight statements and unsent replies, oldest first.
#[derive(Default)]
pub(super) struct Pipeline {
    slots: VecDeque<Option<CqlReply>>,
    /// Sequence number of the oldest statement whose reply has not been taken yet.
    first: u64,
    /// Running statements, tagged with their sequence numbers.
    running: FutureSet<u64, CqlReply>,
    /// Key hash and sequence number of each running statement that touches a key. Short enough for a linear
    /// search.
    keys: Vec<(TouchedKey, u64)>,
    /// Total size of the replies that wait for earlier statements.
    held_bytes: usize,
}

impl Pipeline {
    /// Returns whether no statement is running and no reply is waiting to be sent.
    pub fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    /// Returns the number of statements whose replies have not been taken yet.
    pub fn len(&self) -> usize {
        self.slots.len()
    }

    /// Returns the approximate size in bytes of the replies that wait for earlier statements.
    pub fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    /// Returns the number of running statements.
    pub fn running(&self) -> usize {
        self.running.len()
    }

    /// Returns whether a running statement touches any of the same data.
    pub fn conflicts(&self, touched: Option<TouchedKey>) -> bool {
        touched.is_some_and(|touched| self.keys.iter().any(|(key, _)| key.overlaps(touched)))
    }

    /// Appends a statement whose reply is already known.
    pub fn push_done(&mut self, reply: CqlReply) {
        self.held_bytes += reply.approximate_size();
        self.slots.push_back(Some(reply));
    }

    /// Appends a statement that runs concurrently with the others.
    pub fn push_running(&mut self, touched: Option<TouchedKey>, reply: BoxFuture<'static, CqlReply>) {
        debug_assert!(!self.conflicts(touched), "invariant V14: an earlier statement on the key is running");
        let number = self.first + self.slots.len() as u64;
        self.slots.push_back(None);
        self.keys.extend(touched.map(|key| (key, number)));
        self.running.push(number, reply);
    }

    /// Polls the running statements. Ready if at least one completed; pending otherwise, even if none is
    /// running.
    ///
    /// `admit` receives each reply and the bytes already buffered, and returns the reply to keep.
    pub fn poll(
        &mut self,
        context: &mut Context<'_>,
        mut admit: impl FnMut(CqlReply, usize) -> CqlReply,
    ) -> Poll<()> {
        self.running.poll(context, |&number, reply| {
            if let Some(at) = self.keys.iter().position(|(_, of)| *of == number) {
                self.keys.swap_remove(at);
            }
            let reply = admit(reply, self.held_bytes);
            self.held_bytes += reply.approximate_size();
            let slot = usize::try_from(number - self.first).ok().and_then(|slot| self.slots.get_mut(slot));
            let earlier = slot.expect("a slot stays until its reply is taken").replace(reply);
            debug_assert!(earlier.is_none(), "a statement has one reply");
            ControlFlow::Continue(())
        })
    }

    /// Returns whether the next reply in request order is ready.
    pub fn has_reply(&self) -> bool {
        self.slots.front().is_some_and(Option::is_some)
    }

    /// Removes and returns the next reply in request order, if it is ready.
    pub fn take_reply(&mut self) -> Option<CqlReply> {
        let reply = self.slots.front_mut()?.take()?;
        self.held_bytes -= reply.approximate_size();
        self.slots.pop_front();
        self.first += 1;
        debug_assert!(!self.is_empty() || self.held_bytes == 0, "an empty pipeline holds no reply");
        debug_assert!(
            self.keys.iter().all(|(_, number)| *number >= self.first),
            "invariant V14: a statement releases its key before its reply is sent"
        );
        Some(reply)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::channel::oneshot;
    use std::task::Waker;

    fn reply(n: usize) -> CqlReply {
        CqlReply::ok_with("n", n.to_string())
    }

    fn key(partition: u64, row: Option<u64>) -> Option<TouchedKey> {
        Some(TouchedKey { partition, row, is_unordered: false })
    }

    #[test]
    fn write_of_a_row_conflicts_with_that_row_and_its_whole_partition() {
        let mut pipeline = Pipeline::default();
        pipeline.push_running(key(1, Some(7)), Box::pin(std::future::pending()));
        let others = [key(1, Some(7)), key(1, None), key(1, Some(8)), key(2, None)];
        assert_eq!(others.map(|other| pipeline.conflicts(other)), [true, true, false, false]);
    }

    #[test]
    fn replies_keep_request_order_regardless_of_completion_order() {
        let mut pipeline = Pipeline::default();
        let mut senders = Vec::new();
        for n in 0..3 {
            let (sender, receiver) = oneshot::channel::<()>();
            senders.push(sender);
            pipeline.push_running(
                key(n as u64, None),
                Box::pin(async move {
                    receiver.await.unwrap();
                    reply(n)
                }),
            );
        }
        pipeline.push_done(reply(3));
        let mut context = Context::from_waker(Waker::noop());
        assert!(pipeline.poll(&mut context, |reply, _| reply).is_pending());
        assert!(pipeline.conflicts(key(2, None)));
        senders.pop().unwrap().send(()).unwrap();
        assert!(pipeline.poll(&mut context, |reply, _| reply).is_ready());
        assert!(!pipeline.conflicts(key(2, None)));
        assert!(pipeline.conflicts(key(0, None)));
        assert_eq!(pipeline.take_reply(), None);
        assert!(pipeline.held_bytes() > 0, "two replies are buffered");
        for sender in senders {
            sender.send(()).unwrap();
        }
        assert!(pipeline.poll(&mut context, |reply, _| reply).is_ready());
        let order: Vec<_> = std::iter::from_fn(|| pipeline.take_reply()).collect();
        assert_eq!(order, (0..4).map(reply).collect::<Vec<_>>());
        assert!(pipeline.is_empty());
        assert_eq!(pipeline.held_bytes(), 0);
    }
}

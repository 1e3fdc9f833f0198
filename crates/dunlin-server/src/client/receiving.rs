//! Memory of long statements that are being received. A peer that has stopped sending makes room for others.

use dunlin_types::Mono;
use dunlin_types::runtime::SharedRuntime;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::Duration;

/// A peer that was silent for so long may have to make room.
const SILENT_MIN: Duration = Duration::from_secs(1);

/// What all connections share.
pub struct Receiving {
    runtime: SharedRuntime,
    inner: Mutex<Inner>,
}

struct Inner {
    left: usize,
    /// Shares ever made.
    made: u64,
    shares: BTreeMap<u64, Held>,
}

struct Held {
    bytes: usize,
    heard: Mono,
    /// Of a connection that waits for more of its statement; only such a one makes room.
    waiting: Option<Waker>,
}

/// One connection's part; given back when dropped.
pub(crate) struct Share {
    receiving: Arc<Receiving>,
    number: u64,
}

impl Receiving {
    /// So many bytes.
    pub fn new(bytes: usize, runtime: SharedRuntime) -> Arc<Receiving> {
        let inner = Inner { left: bytes, made: 0, shares: BTreeMap::new() };
        Arc::new(Receiving { runtime, inner: Mutex::new(inner) })
    }

    /// A part without any bytes yet.
    pub(crate) fn share(self: &Arc<Self>) -> Share {
        let mut inner = self.inner.lock();
        inner.made += 1;
        let number = inner.made;
        inner.shares.insert(number, Held { bytes: 0, heard: self.runtime.mono(), waiting: None });
        Share { receiving: Arc::clone(self), number }
    }

    /// What is left.
    #[cfg(test)]
    pub fn left(&self) -> usize {
        self.inner.lock().left
    }
}

impl Inner {
    /// Takes the bytes of the peer that has been silent for longest; false if all are sending.
    fn make_room(&mut self, now: Mono) -> bool {
        let silent = |held: &Held| held.waiting.is_some() && now.since(held.heard) >= SILENT_MIN;
        let longest = self.shares.iter().filter(|(_, held)| silent(held)).min_by_key(|(_, held)| held.heard);
        let Some((&number, _)) = longest else { return false };
        if let Some(held) = self.shares.remove(&number) {
            self.left += held.bytes;
            held.waiting.into_iter().for_each(Waker::wake);
        }
        true
    }
}

impl Share {
    /// Whether the connection may hold so many bytes in all, never fewer than before.
    pub fn grow(&self, bytes: usize) -> bool {
        let now = self.receiving.runtime.mono();
        let mut inner = self.receiving.inner.lock();
        let Some(held) = inner.shares.get_mut(&self.number) else { return false };
        held.waiting = None;
        let more = bytes.saturating_sub(held.bytes);
        while inner.left < more {
            if !inner.make_room(now) {
                return false;
            }
        }
        inner.left -= more;
        if let Some(held) = inner.shares.get_mut(&self.number) {
            held.bytes += more;
        }
        true
    }

    /// More of the statement came.
    pub fn heard(&self) {
        let now = self.receiving.runtime.mono();
        if let Some(held) = self.receiving.inner.lock().shares.get_mut(&self.number) {
            (held.heard, held.waiting) = (now, None);
        }
    }

    /// Whether the connection, which waits for more of its statement, had to make room. If not, it is woken when it has.
    pub fn is_gone(&self, context: &Context<'_>) -> bool {
        match self.receiving.inner.lock().shares.get_mut(&self.number) {
            Some(held) => {
                held.waiting = Some(context.waker().clone());
                false
            }
            None => true,
        }
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        let mut inner = self.receiving.inner.lock();
        if let Some(held) = inner.shares.remove(&self.number) {
            inner.left += held.bytes;
        }
    }
}

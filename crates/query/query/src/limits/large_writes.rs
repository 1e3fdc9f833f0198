//! The limit on the large writes that a worker executes at once.
//!
//! They wait for it before anything is applied, and before their timeout starts. Any number of them thus adds only a
//! bounded load to the replicas and to the links, which small requests share. Like a congestion window, the limit grows
//! while writes wait and complete quickly, and shrinks while they come near their timeout.

use crate::error::QueryError;
use dunlin_planner::Operation;
use dunlin_types::MonoTime;
use dunlin_types::runtime::{SharedRuntime, timeout};
use parking_lot::Mutex;
use std::time::Duration;
use tokio::sync::Notify;

/// Lowest limit, in bytes, and the first.
const BYTES_MIN: usize = 1 << 20;
/// Highest limit, in bytes: half of what the transport has in flight to a peer.
const BYTES_MAX: usize = 8 << 20;
/// A write is quick within `1 / QUICK_SHARE` of the default timeout, and slow beyond `1 / SLOW_SHARE`.
const QUICK_SHARE: u32 = 8;
const SLOW_SHARE: u32 = 4;

/// The large writes of one worker. They start in the order of their arrival.
pub(crate) struct LargeWrites {
    runtime: SharedRuntime,
    window: Mutex<WriteWindow>,
    /// Held by the first of the writes that wait.
    turn: tokio::sync::Mutex<()>,
    ended: Notify,
}

/// The limit, its upper bound, and the size of the writes that are executing, in bytes.
struct WriteWindow {
    limit: usize,
    limit_max: usize,
    used: usize,
}

/// Permit to execute a large write; released on drop.
pub(crate) struct LargeWritePermit<'a> {
    writes: &'a LargeWrites,
    bytes: usize,
    started: MonoTime,
    default_timeout: Duration,
}

impl WriteWindow {
    /// Counts a write if there is room, and returns the bytes that it counts as. It takes at most half of the limit, so
    /// that one which waits for a silent replica leaves room for others.
    fn start(&mut self, bytes: usize) -> Option<usize> {
        let bytes = bytes.min(self.limit / 2);
        self.used = Some(self.used + bytes).filter(|used| *used <= self.limit)?;
        Some(bytes)
    }

    fn set_limit(&mut self, bytes: usize) {
        self.limit = bytes.max(BYTES_MIN).min(self.limit_max);
    }
}

impl LargeWrites {
    /// Creates the limit of a worker, on a node with `work_bytes` of memory for large statements.
    pub fn new(runtime: SharedRuntime, work_bytes: usize) -> LargeWrites {
        // A write is copied a few times on its way to the replicas.
        let limit_max = BYTES_MAX.min(work_bytes / 4);
        let window = Mutex::new(WriteWindow { limit: BYTES_MIN.min(limit_max), limit_max, used: 0 });
        LargeWrites { runtime, window, turn: tokio::sync::Mutex::new(()), ended: Notify::new() }
    }

    /// Waits until a request of `bytes` may execute its operation, which needs no permit unless it writes. Writes with a
    /// timeout of their own spend at most half of it here, and others wait for up to `wait`. Cancel-safe.
    ///
    /// # Errors
    ///
    /// Fails with `OVERLOADED` after that time.
    pub async fn enter(
        &self,
        operation: &mut Operation,
        bytes: usize,
        wait: Duration,
        default_timeout: Duration,
    ) -> Result<Option<LargeWritePermit<'_>>, QueryError> {
        let writes = match operation {
            Operation::Write(write) => std::slice::from_mut(write),
            Operation::Batch(batch) => &mut batch.writes,
            _ => return Ok(None),
        };
        let arrived = self.runtime.mono();
        let own = writes.iter().filter_map(|write| write.timeout);
        let wait = own.fold(wait, |wait, own| wait.min(own / 2));
        let Some(permit) = timeout(&*self.runtime, wait, self.start_in_turn(bytes, default_timeout)).await
        else {
            return Err(QueryError::out_of_memory(
                "node overloaded: too many large writes are waiting; retry later",
            ));
        };
        for timeout in writes.iter_mut().filter_map(|write| write.timeout.as_mut()) {
            *timeout = timeout.saturating_sub(permit.started.since(arrived));
        }
        Ok(Some(permit))
    }

    async fn start_in_turn(&self, bytes: usize, default_timeout: Duration) -> LargeWritePermit<'_> {
        let _turn = self.turn.lock().await;
        loop {
            let counted = self.window.lock().start(bytes);
            match counted {
                Some(bytes) => {
                    return LargeWritePermit {
                        writes: self,
                        bytes,
                        started: self.runtime.mono(),
                        default_timeout,
                    };
                }
                None => self.ended.notified().await,
            }
        }
    }
}

impl Drop for LargeWritePermit<'_> {
    fn drop(&mut self) {
        let LargeWrites { runtime, window, turn, ended } = self.writes;
        let (took, timeout) = (runtime.mono().since(self.started), self.default_timeout);
        let mut window = window.lock();
        let limit = window.limit;
        window.used -= self.bytes;
        if took > timeout / SLOW_SHARE {
            window.set_limit(limit.saturating_sub(self.bytes / 2));
        } else if took < timeout / QUICK_SHARE && turn.try_lock().is_err() {
            window.set_limit(limit + self.bytes);
        }
        ended.notify_one();
    }
}

//! The read pool, which runs the engine reads that may wait for the disk, so that no worker does (invariant E2).
//!
//! The pool decides which reads run and in which order. A [`ThreadSource`] provides the threads, so the
//! simulator runs the same code as production.

use crate::stall::Progress;
use dunlin_peers::store::StoreError;
use dunlin_storage::{Engine, EngineError, ReadMode};
use dunlin_types::runtime::SharedRuntime;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::oneshot;

/// Maximum number of queued reads of each priority.
const QUEUED_MAX: usize = 4096;
/// Size up to which a result does not count towards [`ReadPoolLimits::undelivered_bytes`].
const SMALL_RESULT_BYTES: usize = 64 << 10;
/// Number of clients' reads in the pool from which workers no longer try the page cache. Most reads miss it
/// then, and a miss costs the worker several times as much as handing the read over.
const PROBE_BELOW: usize = 8;
/// Number of clients' reads in the pool from which some must complete soon. Fewer may all be long computations.
const PROGRESS_READS_MIN: usize = 4;
/// Number of bytes after which a long read offers its core to other threads: some tens of microseconds of work. The
/// pool's low priority is not enough, because the kernel may let a running thread finish its time slice.
const YIELD_BYTES: usize = 32 << 10;
/// Time after which a long read no longer offers its core, so that it finishes although all cores are busy.
const YIELDS_FOR: Duration = Duration::from_millis(20);

/// Priority of a read on the [`ReadPool`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReadPriority {
    /// A read of one key or slice for a client's request. It fills the block cache.
    Client,
    /// A read for repair, streaming, a table scan or maintenance. It does not fill the block cache, and such
    /// reads together use at most a quarter of the threads.
    Background,
}

/// The numbers of reads of one priority on the [`ReadPool`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ReadPoolCounts {
    /// Reads that are running.
    pub running: usize,
    /// Reads that wait for a thread.
    pub pending: usize,
    /// Reads that have run.
    pub completed: u64,
    /// Reads rejected because the queue was full.
    pub rejected: u64,
    /// Queued reads dropped after a timeout.
    pub dropped: u64,
}

/// Work that occupies one of the pool's threads: a read, and then the queued ones.
pub(super) type ReadWork = Box<dyn FnOnce() + Send>;

/// Source of the pool's threads.
pub(super) trait ThreadSource: Send + Sync {
    /// Runs `work` on a thread that may wait for the disk. Does not wait for it.
    fn execute(&self, work: ReadWork);

    /// Offers the core of the calling thread, which is one of this source's, to other threads.
    fn yield_now(&self) {}
}

/// Pool of threads for engine reads that may wait for the disk. Cheap to clone.
#[derive(Clone)]
pub struct ReadPool(Arc<Pool>);

struct Pool {
    engine: Arc<Engine>,
    runtime: SharedRuntime,
    thread_source: Box<dyn ThreadSource>,
    threads_max: usize,
    queues: Mutex<ReadQueues>,
    /// Number of clients' reads that are running or queued; a copy that workers read without the lock.
    client_reads: AtomicUsize,
}

#[derive(Default)]
struct ReadQueues {
    client: Queue,
    background: Queue,
    undelivered_bytes: usize,
    undelivered_bytes_max: usize,
}

/// Counts a large result of `bytes` until its caller has taken or discarded it, which drops the returned guard.
fn count_undelivered(pool: &Arc<Pool>, bytes: usize) -> impl Drop + use<> {
    pool.queues.lock().undelivered_bytes += bytes;
    scopeguard::guard(Arc::clone(pool), move |pool| {
        let mut queues = pool.queues.lock();
        queues.undelivered_bytes -= bytes;
        let next = || queues.start_next(ReadPriority::Background, pool.threads_max);
        let started: Vec<_> = std::iter::from_fn(next).collect();
        pool.unlock(queues);
        for (priority, read) in started {
            pool.start(priority, read);
        }
    })
}

#[derive(Default)]
struct Queue {
    /// Reads that wait for a thread.
    waiting: VecDeque<Read>,
    stats: ReadPoolCounts,
}

/// A read, which is given the pool, or `None` if the queue is full. Returns whether it ran.
type Read = Box<dyn FnOnce(Option<&Arc<Pool>>) -> bool + Send>;

/// The limits of a [`ReadPool`].
#[derive(Clone, Copy)]
pub(crate) struct ReadPoolLimits {
    /// Number of reads that run at once. One always may.
    pub threads: usize,
    /// Size of the results that their workers have not taken yet, from which no read starts (invariant E7).
    pub undelivered_bytes: usize,
}

impl ReadPool {
    /// Creates a pool without reads.
    pub(super) fn new(
        engine: Arc<Engine>,
        runtime: SharedRuntime,
        thread_source: impl ThreadSource + 'static,
        limits: ReadPoolLimits,
    ) -> ReadPool {
        let queues = ReadQueues { undelivered_bytes_max: limits.undelivered_bytes, ..ReadQueues::default() };
        ReadPool(Arc::new(Pool {
            engine,
            runtime,
            thread_source: Box::new(thread_source),
            threads_max: limits.threads.max(1),
            queues: queues.into(),
            client_reads: AtomicUsize::new(0),
        }))
    }

    /// Returns the mode in which a worker that holds no lock should try a read before it uses the pool.
    pub fn worker_mode(&self) -> ReadMode {
        if self.0.client_reads.load(Ordering::Relaxed) < PROBE_BELOW {
            ReadMode::PageCache
        } else {
            ReadMode::Memory
        }
    }

    /// Starts or queues `read`, which is given the read mode of its priority, and returns a future of its
    /// result. If the future is dropped before the read has started, the read does not run.
    ///
    /// # Errors
    ///
    /// Fails if `read` does. Fails with [`StoreError::Overloaded`], without having run it, if the queue is
    /// full, and with [`StoreError::Stopping`] if the process is shutting down.
    pub fn run<T, F>(
        &self,
        priority: ReadPriority,
        read: F,
    ) -> impl Future<Output = Result<T, StoreError>> + use<T, F>
    where
        T: Send + 'static,
        F: FnOnce(&Engine, ReadMode) -> Result<T, EngineError> + Send + 'static,
    {
        self.run_sized(priority, move |engine, mode| read(engine, mode).map_err(StoreError::from), |_| 0)
    }

    /// Like [`ReadPool::run`], for a result that may have large records, of `size` bytes. The caller must poll or drop
    /// the future promptly, because the pool pauses while many such bytes wait.
    pub(super) fn run_sized<T, F>(
        &self,
        priority: ReadPriority,
        read: F,
        size: fn(&T) -> usize,
    ) -> impl Future<Output = Result<T, StoreError>> + use<T, F>
    where
        T: Send + 'static,
        F: FnOnce(&Engine, ReadMode) -> Result<T, StoreError> + Send + 'static,
    {
        let mode = match priority {
            ReadPriority::Client => ReadMode::Blocking,
            ReadPriority::Background => ReadMode::Background,
        };

        let (sender, receiver) = oneshot::channel();
        let read: Read = Box::new(move |pool: Option<&Arc<Pool>>| {
            let pool = pool.filter(|_| !sender.is_closed());
            let result = match pool {
                Some(pool) => {
                    let result = read(&pool.engine, mode);
                    debug_assert!(
                        !matches!(result, Err(StoreError::NotInMemory)),
                        "invariant E3: a read on the pool waits"
                    );
                    // The data may change before the caller sees the result.
                    pool.runtime.preemption_point("read_pool_done");
                    result
                }
                None => Err(StoreError::Overloaded),
            };

            let bytes = result.as_ref().map_or(0, size);
            let undelivered =
                pool.filter(|_| bytes > SMALL_RESULT_BYTES).map(|pool| count_undelivered(pool, bytes));
            // The caller may have stopped waiting for the result.
            let _ = sender.send((result, undelivered));
            pool.is_some()
        });

        self.submit(priority, read);
        async move { receiver.await.map_or(Err(StoreError::Stopping), |(result, _)| result) }
    }

    /// Returns a function that a long read calls with the size of each record. Now and then it lets a worker that
    /// waits for the core run first.
    pub(super) fn pacer(&self) -> impl FnMut(usize) + Send + use<> {
        // A queued read must not keep its own pool alive.
        let pool = Arc::downgrade(&self.0);
        let started = self.0.runtime.mono();
        let mut total = 0;
        move |bytes| {
            total += bytes;
            if total >= YIELD_BYTES {
                total = 0;
                if let Some(pool) =
                    pool.upgrade().filter(|pool| pool.runtime.mono().since(started) < YIELDS_FOR)
                {
                    pool.thread_source.yield_now();
                }
            }
        }
    }

    fn submit(&self, priority: ReadPriority, read: Read) {
        let pool = &self.0;
        let mut queues = pool.queues.lock();
        let starts = queues.may_start(priority, pool.threads_max);
        let queue = queues.of(priority);
        if starts {
            queue.stats.running += 1;
            pool.unlock(queues);
            pool.start(priority, read);
        } else if queue.waiting.len() < QUEUED_MAX {
            queue.waiting.push_back(read);
            pool.unlock(queues);
        } else {
            queue.stats.rejected += 1;
            drop(queues);
            read(None);
        }
    }

    /// Returns the progress of the pool, if several clients wait for it.
    pub(super) fn progress(&self) -> Progress {
        let queues = self.0.queues.lock();
        let is_awaited = self.0.client_reads.load(Ordering::Relaxed) >= PROGRESS_READS_MIN
            && queues.undelivered_bytes < queues.undelivered_bytes_max;
        is_awaited.then_some(queues.client.stats.completed + queues.background.stats.completed)
    }

    /// Returns the state and counters of the reads of one priority.
    pub fn stats(&self, priority: ReadPriority) -> ReadPoolCounts {
        let mut queues = self.0.queues.lock();
        let queue = queues.of(priority);
        ReadPoolCounts { pending: queue.waiting.len(), ..queue.stats }
    }
}

impl Pool {
    /// Gives a thread to a read that counts as running.
    fn start(self: &Arc<Self>, priority: ReadPriority, read: Read) {
        let pool = Arc::clone(self);
        self.thread_source.execute(Box::new(move || pool.work(priority, read)));
    }

    /// Runs a read that counts as running, and then queued reads until none may start.
    fn work(self: &Arc<Self>, mut priority: ReadPriority, read: Read) {
        let mut ran = read(Some(self));
        loop {
            let mut queues = self.queues.lock();
            let stats = &mut queues.of(priority).stats;
            stats.running -= 1;
            stats.completed += u64::from(ran);
            stats.dropped += u64::from(!ran);
            let next = queues.start_next(priority, self.threads_max);
            self.unlock(queues);
            let Some((next, read)) = next else { return };
            (priority, ran) = (next, read(Some(self)));
        }
    }

    /// Publishes the number of clients' reads and releases the lock.
    fn unlock(&self, queues: parking_lot::MutexGuard<'_, ReadQueues>) {
        for (priority, queue) in
            [(ReadPriority::Client, &queues.client), (ReadPriority::Background, &queues.background)]
        {
            debug_assert!(
                queue.waiting.is_empty() || !queues.may_start(priority, self.threads_max),
                "a read is queued only while it may not start"
            );
        }
        debug_assert!(queues.client.stats.running + queues.background.stats.running <= self.threads_max);
        self.client_reads.store(queues.client.stats.running + queues.client.waiting.len(), Ordering::Relaxed);
    }
}

impl ReadQueues {
    fn of(&mut self, priority: ReadPriority) -> &mut Queue {
        match priority {
            ReadPriority::Client => &mut self.client,
            ReadPriority::Background => &mut self.background,
        }
    }

    fn may_start(&self, priority: ReadPriority, threads_max: usize) -> bool {
        let background = self.background.stats.running;
        self.client.stats.running + background < threads_max
            && self.undelivered_bytes < self.undelivered_bytes_max
            && (priority == ReadPriority::Client || background < threads_max.div_ceil(4))
    }

    /// Takes the read that a thread should run after one of priority `last`, and counts it as running. Clients
    /// come first, except that they cannot take the last thread from background reads: repair must go on under
    /// any load. A single thread alternates.
    fn start_next(&mut self, last: ReadPriority, threads_max: usize) -> Option<(ReadPriority, Read)> {
        let are_clients_served = self.client.stats.running > 0 || last == ReadPriority::Client;
        let order = if self.background.stats.running == 0 && are_clients_served {
            [ReadPriority::Background, ReadPriority::Client]
        } else {
            [ReadPriority::Client, ReadPriority::Background]
        };
        order.into_iter().find_map(|priority| {
            if !self.may_start(priority, threads_max) {
                return None;
            }
            let queue = self.of(priority);
            let read = queue.waiting.pop_front()?;
            queue.stats.running += 1;
            Some((priority, read))
        })
    }
}

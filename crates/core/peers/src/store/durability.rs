//! The wait of a write for the commit log.
//!
//! Such a wait is only a position in the log. It allocates nothing, and the waits of several writes can be joined into
//! one.

use super::error::StoreError;
use dunlin_storage::LogPosition;
use dunlin_types::Durability;
use dunlin_types::runtime::{BoxFuture, MaybeReady};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

/// The goal of a [`LogWait`].
#[derive(Debug)]
pub struct AwaitedPosition {
    /// Position that the commit log must reach.
    pub position: LogPosition,
    /// Whether the log must be fsynced up to there, or only written.
    pub durability: Durability,
    /// Number of reads and writes that wait.
    pub requests: usize,
    /// Number by which the queue knows the wait, once it has been polled.
    pub ticket: Option<u64>,
}

/// The requests of one worker that wait for the commit log.
pub trait LogWaitQueue: Send + Sync {
    /// Returns whether the log has reached the position, or has failed first. If neither, has the log committed, and wakes
    /// the task afterwards.
    fn poll_position(&self, awaited: &mut AwaitedPosition, waker: &Waker) -> Poll<Result<(), StoreError>>;
}

/// Future that completes when the commit log has reached a position. The commit is requested by its first poll.
pub struct LogWait {
    queue: Arc<dyn LogWaitQueue>,
    awaited: AwaitedPosition,
}

impl LogWait {
    /// Creates the wait of one request.
    #[inline]
    pub fn new(queue: Arc<dyn LogWaitQueue>, position: LogPosition, durability: Durability) -> LogWait {
        LogWait { queue, awaited: AwaitedPosition { position, durability, requests: 1, ticket: None } }
    }

    /// Returns the durability that is awaited.
    #[inline]
    pub fn durability(&self) -> Durability {
        self.awaited.durability
    }

    /// Also waits for what `other` does. Both must be of the same store and durability, and not have been polled.
    #[inline]
    pub fn join(&mut self, other: LogWait) {
        let (own, other) = (&mut self.awaited, other.awaited);
        assert!(
            own.durability == other.durability && own.ticket.is_none(),
            "a write is acknowledged only with its own durability"
        );
        own.position = own.position.max(other.position);
        own.requests += other.requests;
    }
}

impl Future for LogWait {
    type Output = Result<(), StoreError>;

    #[inline]
    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let LogWait { queue, awaited } = self.get_mut();
        queue.poll_position(awaited, context.waker())
    }
}

/// Future that completes when writes have reached the requested durability.
pub enum DurabilityFuture {
    /// The writes are applied, and wait only for the commit log.
    Log(LogWait),
    /// The result is known, or depends on more than the log.
    Other(MaybeReady<Result<(), StoreError>>),
}

impl DurabilityFuture {
    /// Returns a future that completes at once.
    #[inline]
    pub fn ready(result: Result<(), StoreError>) -> DurabilityFuture {
        DurabilityFuture::Other(MaybeReady::ready(result))
    }

    /// Returns a future that completes like `future`.
    pub fn new(future: impl Future<Output = Result<(), StoreError>> + Send + 'static) -> DurabilityFuture {
        DurabilityFuture::Other(MaybeReady::Pending(Box::pin(future)))
    }
}

impl From<BoxFuture<'static, Result<(), StoreError>>> for DurabilityFuture {
    fn from(future: BoxFuture<'static, Result<(), StoreError>>) -> DurabilityFuture {
        DurabilityFuture::Other(future.into())
    }
}

impl Future for DurabilityFuture {
    type Output = Result<(), StoreError>;

    #[inline]
    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        match self.get_mut() {
            DurabilityFuture::Log(wait) => Pin::new(wait).poll(context),
            DurabilityFuture::Other(result) => Pin::new(result).poll(context),
        }
    }
}

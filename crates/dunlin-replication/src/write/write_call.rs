//! A write to one replica (local, remote or fallback), and its result.

use crate::core::decode_response;
use crate::message::{ReplicaRejection, ReplicaResponse};
use crate::quorum::errors::{outcome_of, rejection_of};
use crate::replica::store::StoreError;
use bytes::Bytes;
use dunlin_transport::TransportError;
use dunlin_types::runtime::BoxFuture;
use dunlin_types::{Hlc, ReplicaOutcome};
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};

/// Future that completes when the write is durable on the coordinator's local replica.
pub(crate) type LocalWriteFuture = BoxFuture<'static, Result<(), StoreError>>;

/// Raw result of sending a record to one replica.
pub(crate) enum ReplicaWriteResult {
    Local(Result<(), StoreError>),
    Remote(Result<Bytes, TransportError>),
    /// Result of storing a hint on the fallback replica that stands in for a down replica (sloppy quorum).
    Fallback(ReplicaOutcome),
}

/// Decoded result of sending a record to one replica.
pub(crate) struct WriteResponseSummary {
    pub outcome: ReplicaOutcome,
    /// The replica's reason, if it rejected the write.
    pub rejection: Option<ReplicaRejection>,
    /// Timestamp that the replica already had, if the record is `last_write_wins` and not newer than it.
    pub superseded_by: Option<Hlc>,
}

impl From<ReplicaOutcome> for WriteResponseSummary {
    fn from(outcome: ReplicaOutcome) -> WriteResponseSummary {
        WriteResponseSummary { outcome, rejection: None, superseded_by: None }
    }
}

impl From<ReplicaRejection> for WriteResponseSummary {
    fn from(rejection: ReplicaRejection) -> WriteResponseSummary {
        WriteResponseSummary {
            outcome: outcome_of(&rejection),
            rejection: Some(rejection),
            superseded_by: None,
        }
    }
}

impl ReplicaWriteResult {
    pub(crate) fn summarize(self) -> WriteResponseSummary {
        let outcome = match self {
            ReplicaWriteResult::Fallback(outcome) => outcome,
            ReplicaWriteResult::Local(Ok(())) => ReplicaOutcome::Ok,
            ReplicaWriteResult::Local(Err(error)) => return rejection_of(error, 0).into(),
            ReplicaWriteResult::Remote(response) => match decode_response(response) {
                Ok(ReplicaResponse::Merged { superseded_by }) => {
                    return WriteResponseSummary { superseded_by, ..ReplicaOutcome::Ok.into() };
                }
                Ok(ReplicaResponse::Rejected(rejection)) => return rejection.into(),
                Ok(_) => ReplicaOutcome::Failed,
                Err(error) => error.outcome(),
            },
        };
        outcome.into()
    }
}

enum WriteCallKind {
    Local(LocalWriteFuture),
    Remote(BoxFuture<'static, Result<Bytes, TransportError>>),
    Fallback(BoxFuture<'static, ReplicaWriteResult>),
}

/// Outstanding write call to one replica. The I/O traits already box their futures, so this adds no
/// allocation.
pub(crate) struct WriteCall {
    index: usize,
    kind: WriteCallKind,
}

impl WriteCall {
    /// Wraps a write to the local replica.
    pub(crate) fn local(index: usize, durable: LocalWriteFuture) -> WriteCall {
        WriteCall { index, kind: WriteCallKind::Local(durable) }
    }

    /// Wraps a call to a remote replica.
    pub(crate) fn remote(
        index: usize,
        response: BoxFuture<'static, Result<Bytes, TransportError>>,
    ) -> WriteCall {
        WriteCall { index, kind: WriteCallKind::Remote(response) }
    }

    /// Wraps a call to the fallback replica that substitutes for replica `index`.
    pub(crate) fn fallback(index: usize, response: BoxFuture<'static, ReplicaWriteResult>) -> WriteCall {
        WriteCall { index, kind: WriteCallKind::Fallback(response) }
    }
}

impl Future for WriteCall {
    type Output = (usize, ReplicaWriteResult);

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let index = self.index;
        match &mut self.kind {
            WriteCallKind::Local(durable) => {
                durable.as_mut().poll(context).map(|r| (index, ReplicaWriteResult::Local(r)))
            }
            WriteCallKind::Fallback(response) => {
                response.as_mut().poll(context).map(|response| (index, response))
            }
            WriteCallKind::Remote(response) => {
                response.as_mut().poll(context).map(|r| (index, ReplicaWriteResult::Remote(r)))
            }
        }
    }
}

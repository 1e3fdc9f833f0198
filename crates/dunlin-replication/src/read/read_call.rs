//! A read call to one replica, local or remote.

use crate::replica::store::StoreError;
use bytes::Bytes;
use dunlin_transport::TransportError;
use dunlin_types::runtime::{BoxFuture, MaybeReady};
use dunlin_types::{MonoTime, RecordBytes};
use std::pin::Pin;
use std::task::{Context, Poll};

pub(crate) enum ReplicaReadResult {
    Local { started: Option<MonoTime>, response: Result<Option<RecordBytes>, StoreError> },
    Remote { started: MonoTime, response: Result<Bytes, TransportError> },
}

pub(crate) enum ReadCallKind {
    // `started` is `None` if the read did not have to wait.
    Local { started: Option<MonoTime>, response: MaybeReady<Result<Option<RecordBytes>, StoreError>> },
    Remote { started: MonoTime, response: BoxFuture<'static, Result<Bytes, TransportError>> },
}

/// Outstanding read call to one replica.
pub(crate) struct ReadCall {
    pub index: usize,
    pub kind: ReadCallKind,
}

impl Future for ReadCall {
    type Output = (usize, ReplicaReadResult);

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let index = self.index;
        let response = match &mut self.kind {
            ReadCallKind::Local { started, response } => Pin::new(response)
                .poll(context)
                .map(|response| ReplicaReadResult::Local { started: *started, response }),
            ReadCallKind::Remote { started, response } => response
                .as_mut()
                .poll(context)
                .map(|response| ReplicaReadResult::Remote { started: *started, response }),
        };
        response.map(|response| (index, response))
    }
}

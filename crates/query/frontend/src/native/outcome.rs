//! What a session returns to its connection for each request.

use super::order::AccessedKeys;
use super::reply::ResponseEnvelope;
use dunlin_native::NativeResponse;
use dunlin_types::runtime::BoxFuture;

/// Result of accepting a request: its response, or the future that will produce it.
pub enum RequestOutcome {
    /// The response is ready.
    Done(ResponseEnvelope),
    /// Work that may run concurrently with other requests.
    Running(BoxFuture<'static, ResponseEnvelope>),
    /// Work on another thread, for which later requests on the connection wait: a login, a read of the schema, or the
    /// planning of a large statement, whose keys are not known yet.
    Planning(BoxFuture<'static, RequestOutcome>),
    /// The connection is closed without a response.
    Close,
    /// A statement that reads or writes rows.
    Data {
        /// Future that executes the statement.
        response: BoxFuture<'static, ResponseEnvelope>,
        /// The statement's keys and access mode.
        access: AccessedKeys,
        /// Approximate memory that the statement uses while queued, in bytes.
        bytes: usize,
    },
}

#[cfg(test)]
impl RequestOutcome {
    /// Runs any remaining work and returns the response.
    pub async fn into_response(mut self) -> ResponseEnvelope {
        loop {
            match self {
                RequestOutcome::Done(response) => return response,
                RequestOutcome::Running(response) | RequestOutcome::Data { response, .. } => {
                    return response.await;
                }
                RequestOutcome::Planning(planned) => self = planned.await,
                RequestOutcome::Close => panic!("the connection is closed"),
            }
        }
    }
}

impl From<NativeResponse> for RequestOutcome {
    fn from(response: NativeResponse) -> RequestOutcome {
        RequestOutcome::Done(response.into())
    }
}

/// Makes later requests on the connection wait for a response.
pub(super) fn in_order(response: BoxFuture<'static, ResponseEnvelope>) -> RequestOutcome {
    RequestOutcome::Planning(Box::pin(async move { RequestOutcome::Done(response.await) }))
}

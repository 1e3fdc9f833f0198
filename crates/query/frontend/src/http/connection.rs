//! An HTTP/1.1 connection: hyper within the timeouts and memory budgets of the client ports.

use super::problem::HttpProblem;
use super::response::HttpResponse;
use super::routes;
use super::session::HttpSession;
use super::timed_stream::{BUFFER_BYTES, TimedStream};
use crate::codec::RECEIVE_BUDGET_EXHAUSTED;
use crate::receive_budget::{ReceiveBudget, ReceiveShare};
use crate::stream::{ClientStream, LINGER, close_gracefully};
use bytes::{Bytes, BytesMut};
use dunlin_query::{Entrance, QueryError};
use dunlin_types::runtime::{boxed, boxed_in_place, timeout};
use futures::FutureExt;
use hyper::body::{Body, Incoming};
use hyper::header::{CONNECTION, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, StatusCode};
use hyper_util::rt::TokioIo;
use scopeguard::ScopeGuard;
use std::convert::Infallible;
use std::error::Error;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Poll, ready};
use std::time::Duration;

/// Maximum size of the body of a request that is not a permitted write.
const IGNORED_BYTES_MAX: usize = 64 << 10;
/// Approximate memory of the decoded keys of a `POST`, for each byte of its body, and at most.
const DECODED_BYTES_PER_BYTE: usize = 32;
const DECODED_BYTES_MAX: usize = 1 << 20;

/// Serves a connection in memory until the peer closes it.
///
/// # Errors
///
/// Fails on an I/O error or a malformed request, or if the peer exceeds a timeout.
#[cfg(feature = "testing")]
pub async fn serve_in_memory(
    stream: tokio::io::DuplexStream,
    services: Arc<dunlin_query::ClientServices>,
    receiving: Arc<ReceiveBudget>,
) -> io::Result<()> {
    serve(stream, HttpSession::new(services, Arc::default(), None), receiving, std::future::pending()).await
}

/// Serves a connection until either side closes it or `drain` completes. A request in progress still gets its response.
///
/// # Errors
///
/// Fails on an I/O error or a malformed request, or if the peer exceeds a timeout.
pub(crate) async fn serve(
    mut stream: impl ClientStream,
    session: Arc<HttpSession>,
    receiving: Arc<ReceiveBudget>,
    drain: impl Future<Output = ()> + Send,
) -> io::Result<()> {
    let Entrance { services, client, .. } = &session.entrance;
    let service = service_fn(|request| respond(Arc::clone(&session), Arc::clone(&receiving), request));
    let mut connection = http1::Builder::new()
        // Tools such as netcat close their side and still read. This also keeps hyper from reading during a request.
        .half_close(true)
        // hyper would read the system's clock.
        .auto_date_header(false)
        .header_read_timeout(None)
        .title_case_headers(true)
        .max_buf_size(BUFFER_BYTES)
        .serve_connection(
            TokioIo::new(TimedStream::new(&mut stream, &session, ReceiveShare::new(Arc::clone(&receiving)))),
            service,
        );

    let served = tokio::select! {
        biased;
        served = &mut connection => served,
        () = drain => {
            client.set_draining();
            Pin::new(&mut connection).graceful_shutdown();
            (&mut connection).await
        }
    };
    drop(connection);
    client.set_gone(services.runtime().mono());

    // The peer may still be sending a request that was rejected.
    let closing = boxed(close_gracefully(&mut stream, !client.is_draining()));
    timeout(&**services.runtime(), LINGER, closing).await;
    served.map_err(io::Error::other)
}

async fn respond(
    session: Arc<HttpSession>,
    receiving: Arc<ReceiveBudget>,
    request: Request<Incoming>,
) -> Result<HttpResponse, Infallible> {
    let (head, body) = request.into_parts();
    // hyper would keep the buffer of a long head for as long as the connection is open.
    let has_long_head = session.take_unparsed_bytes() > session.entrance.services.settings.connection_bytes;
    let access = routes::check_access(&session, &head).await;

    // Only a permitted write may have a large body. A small body is always read, to keep the connection usable.
    let may_be_large = access.login.is_ok() && !head.method.is_safe();
    let max =
        if may_be_large { session.entrance.services.settings.statement_bytes } else { IGNORED_BYTES_MAX };
    let mut share = ReceiveShare::new(receiving);
    let mut body = receive(&session, body, max, &mut share).await;
    if let Ok(keys) = &body
        && may_be_large
        && head.method == Method::POST
    {
        let bytes = keys.len() + (DECODED_BYTES_PER_BYTE * keys.len()).min(DECODED_BYTES_MAX);
        body = reserve(&mut share, bytes, Some(bytes)).await.and(body);
    }
    let must_close = has_long_head || body.is_err();

    // hyper drops this future if the connection fails, but a write that has started must run to completion.
    let handling = boxed_in_place(|| routes::respond(Arc::clone(&session), access, head, body));
    let mut handling = scopeguard::guard(handling, |unfinished| {
        drop(session.entrance.services.runtime().spawn("client-connection", Box::pin(unfinished.map(drop))));
    });
    let mut response = handling.as_mut().await;
    drop(ScopeGuard::into_inner(handling));

    if must_close {
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    }
    Ok(response)
}

/// Reads a body of at most `max` bytes, and charges a large one to `share`.
async fn receive(
    session: &HttpSession,
    mut body: Incoming,
    max: usize,
    share: &mut ReceiveShare,
) -> Result<Bytes, HttpProblem> {
    let services = &session.entrance.services;
    let total = body.size_hint().exact().and_then(|total| usize::try_from(total).ok());
    let mut received = BytesMut::new();
    loop {
        if body.size_hint().lower().saturating_add(received.len() as u64) > max as u64 {
            return Err(HttpProblem::long_body(max));
        }
        reserve(share, received.len(), total).await?;
        if body.is_end_stream() {
            break;
        }

        // After `100 Continue`, the stream does not know that a request is incomplete.
        let next = tokio::select! {
            biased;
            next = next_bytes(&mut body, share, received.len()) => next,
            () = services.coordinator.core().timer(services.settings.stall_timeout) => Err(timed_out()),
        };
        share.keep();
        session.take_unparsed_bytes();
        let Some(bytes) = next? else { break };
        if let Some(total) = total.filter(|total| share.covers(*total)) {
            received.reserve(total - received.len());
        }
        received.extend_from_slice(&bytes);
    }
    Ok(received.freeze())
}

/// Waits for the memory for `held` bytes of a request of `total`.
async fn reserve(share: &mut ReceiveShare, held: usize, total: Option<usize>) -> Result<(), HttpProblem> {
    if share.covers(held) {
        return Ok(());
    }
    let has_room = poll_fn(|context| share.poll_room(context, held, total)).await;
    share.keep();
    if has_room { Ok(()) } else { Err(out_of_memory()) }
}

/// Waits for more of a body of which `held` bytes have arrived; `None` at its end. Fails if their memory is reclaimed
/// meanwhile.
async fn next_bytes(
    body: &mut Incoming,
    share: &mut ReceiveShare,
    held: usize,
) -> Result<Option<Bytes>, HttpProblem> {
    let frame = poll_fn(|context| {
        if !ready!(share.poll_room(context, held, None)) {
            return Poll::Ready(Err(out_of_memory()));
        }
        Poll::Ready(ready!(Pin::new(&mut *body).poll_frame(context)).transpose().map_err(unreadable))
    })
    .await?;
    Ok(frame.map(|frame| frame.into_data().unwrap_or_default()))
}

fn unreadable(error: hyper::Error) -> HttpProblem {
    let cause = error.source().and_then(|cause| cause.downcast_ref::<io::Error>());
    if cause.is_some_and(|cause| cause.kind() == io::ErrorKind::TimedOut) {
        return timed_out();
    }
    HttpProblem::invalid("the body is incomplete, or its chunks are malformed")
}

fn timed_out() -> HttpProblem {
    HttpProblem::invalid("timed out: the body stopped arriving, or took longer than client.receive_timeout_s")
        .with_status(StatusCode::REQUEST_TIMEOUT)
}

fn out_of_memory() -> HttpProblem {
    QueryError::overloaded(RECEIVE_BUDGET_EXHAUSTED, Duration::from_secs(1)).into()
}

//! Request tracing: records the path of one request through coordinator and replicas as spans (Dapper,
//! Sigelman et al. 2010).
//!
//! Request code is unaware of tracing. While a future is polled [`within`] a trace, spans are recorded at the
//! two I/O boundaries: [`TracingTransport`] for calls to other nodes and [`local_span`] for the local store.
//! Without a trace, each costs one thread-local lookup. A replica's spans are returned with its response and
//! centred within the call's span, so clocks need not be synchronised.

mod calls;

pub use crate::message::trace::{Span, SpanKind};
pub use calls::{TracingTransport, serve};

use crate::message::trace::{TraceId, TraceSession};
use dunlin_types::runtime::{BoxFuture, SharedRuntime};
use dunlin_types::{HostId, MonoTime};
use parking_lot::Mutex;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::fmt::Display;
use std::pin::Pin;
use std::sync::Arc;

/// Maximum number of spans in a trace; further spans are not recorded.
pub const SPANS_MAX: usize = 256;

thread_local! {
    /// Trace of the future being polled. Set only during a poll, so that several nodes can share a thread.
    static CURRENT: RefCell<Option<Arc<RequestTrace>>> = const { RefCell::new(None) };
}

/// Spans recorded for one request. Shared by all operations still running for the request.
pub struct RequestTrace {
    runtime: SharedRuntime,
    host: HostId,
    started: MonoTime,
    spans: Mutex<Vec<Span>>,
}

/// Runs a future, recording its remote calls and store operations in `trace`, if given.
pub async fn within<F: Future>(trace: Option<&Arc<RequestTrace>>, mut future: Pin<&mut F>) -> F::Output {
    let poll = |context: &mut std::task::Context<'_>| {
        let before = trace.map(|trace| CURRENT.replace(Some(trace.clone())));
        let polled = future.as_mut().poll(context);
        if let Some(before) = before {
            CURRENT.set(before);
        }
        polled
    };
    std::future::poll_fn(poll).await
}

/// Returns the trace of the future being polled.
#[inline]
pub fn current() -> Option<Arc<RequestTrace>> {
    CURRENT.with_borrow(Clone::clone)
}

/// Records a span without a duration, if the request is traced.
pub fn event(name: &'static str) {
    if let Some(trace) = current()
        && let Some(span) = trace.open(SpanKind::Internal, name)
    {
        let span = &mut trace.spans.lock()[span];
        span.end_us = Some(span.start_us);
    }
}

/// Starts an operation on the local store, recording a span if the request is traced.
pub fn local_span<T, E: Display, F>(name: &'static str, begin: impl FnOnce() -> F) -> F
where
    F: Future<Output = Result<T, E>> + From<BoxFuture<'static, Result<T, E>>> + Send + 'static,
{
    let span = current().and_then(|trace| Some((trace.open(SpanKind::Internal, name)?, trace)));
    let work = begin();
    let Some((span, trace)) = span else { return work };
    F::from(Box::pin(async move {
        let done = work.await;
        trace.close(span, done.as_ref().err().map(ToString::to_string), Vec::new());
        done
    }))
}

impl RequestTrace {
    /// Starts a trace for a request that arrived at `host` at time `started`.
    pub fn begin(runtime: SharedRuntime, host: HostId, name: &str, started: MonoTime) -> Arc<RequestTrace> {
        let kind = SpanKind::Server;
        let name = name.to_owned();
        let first = Span { parent: 0, host, kind, name, start_us: 0, end_us: None, error: None };
        Arc::new(RequestTrace { runtime, host, started, spans: Mutex::new(vec![first]) })
    }

    /// Ends the root span when the request has completed.
    pub fn end(&self, error: Option<String>) {
        self.close(0, error, Vec::new());
    }

    /// Returns the spans recorded so far; the first is the root span.
    pub fn spans(&self) -> Vec<Span> {
        self.spans.lock().clone()
    }

    /// Returns the microseconds elapsed since the request arrived.
    pub fn elapsed_us(&self) -> u64 {
        u64::try_from(self.runtime.mono().since(self.started).as_micros()).unwrap_or(u64::MAX)
    }

    fn open(&self, kind: SpanKind, name: &str) -> Option<usize> {
        let mut spans = self.spans.lock();
        (spans.len() < SPANS_MAX).then(|| {
            let name = name.to_owned();
            let start_us = self.elapsed_us();
            spans.push(Span { parent: 0, host: self.host, kind, name, start_us, end_us: None, error: None });
            spans.len() - 1
        })
    }

    fn close(&self, span: usize, error: Option<String>, remote: Vec<Span>) {
        let mut spans = self.spans.lock();
        spans[span].end_us = Some(self.elapsed_us());
        spans[span].error = error;
        attach_remote_spans(&mut spans, span, remote);
    }
}

/// Attaches a remote node's spans below the span of a finished call. Their times and parents are clamped to
/// the call, whatever the node reported.
#[expect(clippy::cast_possible_truncation, reason = "less than SPANS_MAX")]
fn attach_remote_spans(spans: &mut Vec<Span>, call: usize, remote: Vec<Span>) {
    let first = spans.len();
    let start_us = spans[call].start_us;
    let end_us = spans[call].end_us.unwrap_or(start_us);
    let remote_us = remote.first().and_then(|span| span.end_us).unwrap_or_default();
    // Assume equal network delay in both directions.
    let arrived_us = start_us + (end_us - start_us).saturating_sub(remote_us) / 2;
    let to_local_us = |us: u64| arrived_us.saturating_add(us).min(end_us);

    for (at, span) in remote.into_iter().enumerate().take(SPANS_MAX - first) {
        // A parent must precede its child; the remote root and invalid parents attach to the call.
        let parent = if (span.parent as usize) < at { first + span.parent as usize } else { call };
        spans.push(Span {
            parent: parent as u32,
            start_us: to_local_us(span.start_us),
            end_us: span.end_us.map(to_local_us),
            ..span
        });
    }
}

/// The most recent traces of statements that this node coordinated. They are kept in memory only.
#[derive(Default)]
pub struct TraceSessions(Mutex<VecDeque<Arc<TraceSession>>>);

impl TraceSessions {
    /// Maximum number of stored traces.
    pub const CAPACITY: usize = 64;

    /// Stores a trace, evicting the oldest if the store is full.
    pub fn insert(&self, session: TraceSession) {
        let mut sessions = self.0.lock();
        if sessions.len() == TraceSessions::CAPACITY {
            sessions.pop_front();
        }
        sessions.push_back(Arc::new(session));
    }

    /// Returns all stored traces, oldest first.
    pub fn all(&self) -> Vec<Arc<TraceSession>> {
        self.0.lock().iter().cloned().collect()
    }

    /// Returns the trace with this id, if it is still stored.
    pub fn get(&self, id: TraceId) -> Option<Arc<TraceSession>> {
        self.0.lock().iter().find(|session| session.id == id).cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn span(parent: u32, start_us: u64, end_us: u64) -> Span {
        let (host, kind, name) = (HostId([1; 16]), SpanKind::Internal, String::new());
        Span { parent, host, kind, name, start_us, end_us: Some(end_us), error: None }
    }

    #[test]
    fn remote_spans_are_clamped_to_the_call_and_limited_in_number() {
        let mut spans = vec![span(0, 0, 900), span(0, 100, 200)];
        attach_remote_spans(&mut spans, 1, vec![span(0, 0, 40), span(0, 10, 30), span(77, 5, u64::MAX)]);
        assert_eq!(spans[2..], [span(1, 130, 170), span(2, 140, 160), span(1, 135, 200)]);
        attach_remote_spans(&mut spans, 1, vec![span(0, 0, 1); 2 * SPANS_MAX]);
        assert_eq!(spans.len(), SPANS_MAX);
    }
}

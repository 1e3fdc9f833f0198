//! The path of one request through coordinator and replicas, as spans (Dapper, Sigelman et al. 2010).
//!
//! The request's code knows nothing of it: while a future is polled [`within`] a trace, the two doors that it goes through note
//! what passes, [`Tracer`] for other nodes and [`step`] for the own copy. Without a trace each costs a look at a thread-local.
//! A replica's spans come back with its answer, and are placed in the middle of the call: no clocks have to agree.

mod calls;

pub use crate::message::trace::{Span, SpanKind};
pub(crate) use calls::{Tracer, serve};

use dunlin_types::runtime::{BoxFuture, SharedRuntime};
use dunlin_types::{HostId, Mono};
use parking_lot::Mutex;
use std::cell::RefCell;
use std::fmt::Display;
use std::pin::Pin;
use std::sync::Arc;

/// Spans of one trace; later work is not noted.
pub const SPANS_MAX: usize = 256;

thread_local! {
    /// Set only during a poll, so that nodes may share a thread.
    static CURRENT: RefCell<Option<Arc<Trace>>> = const { RefCell::new(None) };
}

/// What was done for one request. Whatever is still at work for it holds it.
pub struct Trace {
    runtime: SharedRuntime,
    host: HostId,
    started: Mono,
    spans: Mutex<Vec<Span>>,
}

/// Runs a future, and notes in the trace what it does.
pub async fn within<F: Future>(trace: Option<&Arc<Trace>>, mut future: Pin<&mut F>) -> F::Output {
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

fn current() -> Option<Arc<Trace>> {
    CURRENT.with_borrow(Clone::clone)
}

/// Begins some work on the own copy, as a span if the request is traced.
pub(crate) fn step<T, E: Display, F>(name: &'static str, begin: impl FnOnce() -> F) -> F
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

impl Trace {
    /// Of a request that came to this host at that time.
    pub fn begin(runtime: SharedRuntime, host: HostId, name: &str, started: Mono) -> Arc<Trace> {
        let (kind, name) = (SpanKind::Server, name.to_owned());
        let first = Span { parent: 0, host, kind, name, start_us: 0, end_us: None, error: None };
        Arc::new(Trace { runtime, host, started, spans: Mutex::new(vec![first]) })
    }

    /// The request is answered.
    pub fn end(&self, error: Option<String>) {
        self.close(0, error, Vec::new());
    }

    /// As of now; the first one is the request's own.
    pub fn spans(&self) -> Vec<Span> {
        self.spans.lock().clone()
    }

    /// Since the request came.
    pub fn elapsed_us(&self) -> u64 {
        u64::try_from(self.runtime.mono().since(self.started).as_micros()).unwrap_or(u64::MAX)
    }

    fn open(&self, kind: SpanKind, name: &str) -> Option<usize> {
        let mut spans = self.spans.lock();
        (spans.len() < SPANS_MAX).then(|| {
            let (name, start_us) = (name.to_owned(), self.elapsed_us());
            spans.push(Span { parent: 0, host: self.host, kind, name, start_us, end_us: None, error: None });
            spans.len() - 1
        })
    }

    fn close(&self, span: usize, error: Option<String>, remote: Vec<Span>) {
        let mut spans = self.spans.lock();
        (spans[span].end_us, spans[span].error) = (Some(self.elapsed_us()), error);
        graft(&mut spans, span, remote);
    }
}

/// Adds what another node did during a call that has ended. Whatever it says, its spans lie within the call and below it.
fn graft(spans: &mut Vec<Span>, call: usize, remote: Vec<Span>) {
    let (first, start_us) = (spans.len(), spans[call].start_us);
    let end_us = spans[call].end_us.unwrap_or(start_us);
    let there_us = remote.first().and_then(|span| span.end_us).unwrap_or_default();
    let arrived_us = start_us + (end_us - start_us).saturating_sub(there_us) / 2;
    let here = |us: u64| arrived_us.saturating_add(us).min(end_us);
    for (at, span) in remote.into_iter().enumerate().take(SPANS_MAX - first) {
        let parent = if (span.parent as usize) < at { first + span.parent as usize } else { call };
        spans.push(Span {
            parent: parent as u32,
            start_us: here(span.start_us),
            end_us: span.end_us.map(here),
            ..span
        });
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
    fn what_a_replica_tells_lies_within_the_call_and_is_bounded() {
        let mut spans = vec![span(0, 0, 900), span(0, 100, 200)];
        graft(&mut spans, 1, vec![span(0, 0, 40), span(0, 10, 30), span(77, 5, u64::MAX)]);
        assert_eq!(spans[2..], [span(1, 130, 170), span(2, 140, 160), span(1, 135, 200)]);
        graft(&mut spans, 1, vec![span(0, 0, 1); 2 * SPANS_MAX]);
        assert_eq!(spans.len(), SPANS_MAX);
    }
}

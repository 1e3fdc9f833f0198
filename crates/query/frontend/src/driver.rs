//! The connection driver: the event loop of a client connection, for any protocol and over any stream.
//!
//! It reads and writes the stream, applies backpressure and timeouts, yields to other connections, and
//! drains. A [`Codec`] supplies the protocol. The driver allocates nothing per request.

use crate::codec::{Codec, ConnectionState, InputRoom, PartialRequest};
use crate::future_set::FutureSet;
use crate::stream::{self, ClientStream, LINGER};
use crate::timeouts::PeerAction;
use bytes::BufMut;
use dunlin_types::MonoTime;
use dunlin_types::runtime::{BoxFuture, boxed, timeout};
use std::future::poll_fn;
use std::io;
use std::ops::ControlFlow;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::AsyncReadExt;

/// Minimum time between two checks for a reset of a connection that is not being read.
const RESET_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// A client connection that speaks the protocol of codec `C`.
pub(crate) struct ConnectionDriver<S, C> {
    stream: S,
    codec: C,
    state: ConnectionState,
    /// Number of requests that may start before the task has to yield or wait.
    starts_left: u32,
    /// Bytes were read since the last check for whether to send an immediate TCP ACK.
    unacknowledged: bool,
    /// Earliest time of the next check for a reset.
    reset_check_at: MonoTime,
    /// Timer until which no request starts, because the client's role has reached a limit.
    pause: Option<BoxFuture<'static, ()>>,
}

impl<S: ClientStream, C: Codec> ConnectionDriver<S, C> {
    /// Creates the driver for a newly accepted connection.
    pub fn with_codec(stream: S, state: ConnectionState, codec: C) -> ConnectionDriver<S, C> {
        ConnectionDriver {
            stream,
            codec,
            state,
            starts_left: C::STARTS_PER_YIELD,
            unacknowledged: false,
            reset_check_at: MonoTime(0),
            pause: None,
        }
    }

    /// Serves the connection until either side closes it or `drain` completes. Requests already accepted
    /// still get responses.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error, or if the peer stalls or stays idle past its timeout.
    pub async fn run(mut self, drain: impl Future<Output = ()> + Send + 'static) -> io::Result<()> {
        // In a set, it is polled only after it was woken, instead of before each wait.
        let mut draining = FutureSet::default();
        draining.push((), boxed(drain));
        loop {
            self.start_requests().await;
            if self.state.closing && self.codec.is_idle() && self.state.output.is_flushed() {
                break;
            }

            self.acknowledge();
            let woken = poll_fn(|context| {
                let polled = self.poll(context)?;
                if polled.is_pending() {
                    self.state.client.pacer.reset();
                }
                // Check for draining before each suspension, which a busy connection reaches when it yields.
                if polled.is_pending() || self.state.must_yield {
                    self.starts_left = C::STARTS_PER_YIELD;
                    if draining.poll(context, |(), ()| ControlFlow::Continue(())).is_ready() {
                        self.start_draining();
                        return Poll::Ready(Ok(()));
                    }
                }
                polled.map(io::Result::Ok)
            });

            if let Err(error) = woken.await {
                self.set_client_gone(Duration::ZERO);
                // A dropped write might still be applied, so started requests run to completion.
                poll_fn(|context| self.codec.poll_discard(context)).await;
                return Err(error);
            }

            let must_yield = std::mem::take(&mut self.state.must_yield);
            if self.state.client.pacer.is_due() {
                // After so much work, the runtime must also poll its sockets and timers.
                let yielded = self.state.services.runtime().yield_now();
                yielded.await;
                self.state.client.pacer.reset();
            } else if must_yield {
                self.codec.yield_now(&self.state).await;
            }
        }

        debug_assert_eq!(self.codec.held_bytes(), 0, "every response is sent before the connection closes");
        let shutdown = boxed(stream::close_gracefully(&mut self.stream, self.state.linger));
        // All responses are already written, so a peer that is slow to close is not an error.
        timeout(&**self.state.services.runtime(), LINGER, shutdown).await.unwrap_or(Ok(()))
    }

    /// Stops reading, and ends the polls of `WATCH`, which may also be waiting after the peer has closed its side.
    fn start_draining(&mut self) {
        self.state.client.set_draining();
        if std::mem::take(&mut self.state.reading) {
            self.state.starved = false;
            self.codec.on_drain(&mut self.state);
        }
    }

    /// Starts the requests that may start now, until the task has to yield.
    async fn start_requests(&mut self) {
        while self.codec.may_start(&self.state) && !self.must_pause() {
            // Invariant E1: connections share one thread, so a client that pipelines without pause must not
            // monopolise it.
            if self.starts_left == 0 || self.state.client.pacer.is_due() {
                self.state.must_yield = true;
                return;
            }
            self.starts_left -= 1;
            if self.codec.start_request(&mut self.state).await.is_break() {
                return;
            }
        }
    }

    /// Returns whether the connection is paused, and starts the timer of a pause that a statement has requested.
    fn must_pause(&mut self) -> bool {
        if self.pause.is_none()
            && let Some(until) = self.state.client.take_pause()
        {
            let runtime = self.state.services.runtime();
            let left = until.since(runtime.mono());
            if !left.is_zero() {
                self.pause = Some(runtime.sleep(left));
            }
        }
        self.pause.is_some()
    }

    /// Sends an immediate TCP ACK for received bytes if no response is about to carry one.
    fn acknowledge(&mut self) {
        let read = std::mem::take(&mut self.unacknowledged);
        if C::IS_INTERACTIVE
            && read
            && self.state.starved
            && self.codec.is_idle()
            && self.state.output.is_flushed()
        {
            self.stream.acknowledge();
        }
    }

    /// Polls requests, writes responses and reads input. Ready when there is work for which nothing else will
    /// wake the task.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        // Send pending output first: the requests may use up the task's cooperative budget for this poll.
        let mut progress = self.send(context)?;
        // Invariant E4: all responses that are ready share one write.
        progress |= self.codec.poll_requests(&mut self.state, context).is_ready();
        self.state.must_yield |= self.state.client.pacer.is_due();
        progress |= self.send(context)?;

        progress |= self.pause.take_if(|pause| pause.as_mut().poll(context).is_ready()).is_some();
        self.check_for_reset()?;
        if self.awaits_input() && self.poll_read(context)?.is_ready() {
            self.state.starved = false;
            progress = true;
        }

        let state = &mut self.state;
        if progress && C::IS_INTERACTIVE {
            state.timeouts.restart_send();
            state.timeouts.restart_silence();
        }
        if state.must_yield || progress && (!state.starved || state.closing || self.codec.has_queued_work()) {
            return Poll::Ready(Ok(()));
        }
        self.poll_timeouts(context)
    }

    /// Fails if the connection was reset while requests run and the stream is not being read. Otherwise only the write
    /// of a response would reveal that, and a long read may have none for any length of time. Such a read wakes the
    /// task regularly, so no timer is needed.
    fn check_for_reset(&mut self) -> io::Result<()> {
        if self.awaits_input() || self.codec.is_idle() {
            return Ok(());
        }
        let now = self.state.services.runtime().mono();
        if now < self.reset_check_at {
            return Ok(());
        }
        self.reset_check_at = now.after(RESET_CHECK_INTERVAL);
        if self.stream.is_reset() { Err(io::ErrorKind::ConnectionReset.into()) } else { Ok(()) }
    }

    fn set_client_gone(&self, delay: Duration) {
        self.state.client.set_gone(self.state.services.runtime().mono().after(delay));
    }

    fn awaits_input(&self) -> bool {
        self.state.reading && self.state.starved && !self.state.closing
    }

    /// Writes as much as the stream accepts now. Returns true if that flushed the output or brought it below
    /// the backlog limit.
    fn send(&mut self, context: &mut Context<'_>) -> io::Result<bool> {
        let state = &mut self.state;
        if state.output.is_flushed() {
            return Ok(false);
        }
        let was_full = !state.has_output_capacity();
        let bytes = state.output.send(&mut self.stream, context)?;
        state.output.adjust_reservation(self.codec.held_bytes());
        if bytes > 0 || state.output.is_flushed() {
            state.timeouts.restart_send();
            state.services.stats.bytes_out.fetch_add(bytes as u64, Ordering::Relaxed);
        }
        Ok(state.output.is_flushed() || was_full && state.has_output_capacity())
    }

    fn poll_read(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.codec.input_room(context) {
            InputRoom::Free => {}
            InputRoom::Awaited => {
                // The node is not reading, so the silence is not the peer's.
                self.state.timeouts.restart_silence();
                return Poll::Pending;
            }
            InputRoom::Changed => return Poll::Ready(Ok(())),
            InputRoom::Exhausted => return Poll::Ready(Err(io::ErrorKind::OutOfMemory.into())),
        }

        // What is read beyond the end of a large request must need no share of the budget.
        let buffer = self.codec.read_buffer();
        let free = (buffer.capacity() - buffer.len()).min(self.state.services.settings.connection_bytes);
        debug_assert!(free > 0, "the codec reserves space");
        let bytes = ready!(pin!(self.stream.read_buf(&mut buffer.limit(free))).poll(context))?;
        self.codec.on_read();
        self.state.reading = bytes > 0;
        if bytes == 0 {
            // Tools such as netcat close their side and still read, which looks the same as a disconnect.
            let grace = self.state.services.settings.scan_timeout;
            self.set_client_gone(if C::IS_INTERACTIVE { grace } else { Duration::ZERO });
        }
        // A read that fills the buffer means that more data is already waiting, so no ACK is needed yet.
        self.unacknowledged = bytes > 0 && bytes < free;
        self.state.timeouts.restart_silence();
        self.state.services.stats.bytes_in.fetch_add(bytes as u64, Ordering::Relaxed);
        Poll::Ready(Ok(()))
    }

    /// Returns `Ready` when the peer has exceeded a timeout and the codec has started closing the connection
    /// or returned an error.
    fn poll_timeouts(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let partial = self.codec.partial_request();
        if partial.is_none() {
            self.state.timeouts.end_request();
        }
        let action = match partial {
            _ if !self.state.output.is_flushed() => PeerAction::Read,
            // The node is not reading, so the delay is not the peer's fault.
            _ if !self.awaits_input() => return Poll::Pending,
            Some(PartialRequest::Continuous) => PeerAction::FinishRequest { may_pause: false },
            // A peer that is waiting for a response has a reason to be silent.
            _ if !self.codec.is_idle() => return Poll::Pending,
            Some(PartialRequest::Interactive) => PeerAction::FinishRequest { may_pause: true },
            None => PeerAction::StartRequest,
        };
        let expired = ready!(self.state.timeouts.poll(&self.state.services, action, context));
        Poll::Ready(self.codec.on_timeout(&mut self.state, expired))
    }
}

//! Dialling side of the transport: one peer's connection and the calls in flight to it.
//!
//! A peer is idle, connecting or up. The first call starts a connection attempt, and calls queue while it is
//! in progress. During backoff after a failed attempt, calls fail immediately. When a connection closes, all
//! its calls fail and the next call dials again.

use super::calls::{EndedCalls, LargeRequest, PendingCall};
use super::cert_rotation;
use super::dial::{self, Cause, ConnectionFailure, Dialled};
use super::frame::{self, FrameBatch, FrameReader, LANE_BODY_MAX, LANE_FRAME_MAX, LANES, OWN_STREAM_MAX};
use super::send::{write_batch, write_only_frame};
use super::state::{OutboundLink, OutboundPeer, OutboundState, TransportShared};
use super::stats::TransportCounters;
use super::traffic::PeerTraffic;
use crate::batch::Lane;
use crate::response::{CallOutcome, TransportError};
use crate::tls::{self, TlsIdentity};
use bytes::{Bytes, BytesMut};
use dunlin_types::limits::MESSAGE_BYTES_MAX;
use futures::future::join_all;
use parking_lot::MutexGuard;
use quinn::{Connection, RecvStream, SendStream, VarInt};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until, timeout_at};

/// Delay after a failed attempt at which gossip may reconnect despite the backoff, so that it quickly finds a
/// peer that has come back.
const GOSSIP_RETRY: Duration = Duration::from_millis(250);
/// Time without calls after which a connection is closed.
const UNUSED_MAX: Duration = Duration::from_secs(60);
/// Drain timeouts of a replaced connection: for writing its last frames, and (below) for receiving its last
/// responses.
const DRAIN_WRITES_TIMEOUT: Duration = Duration::from_secs(2);
const DRAIN_RESPONSES_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum timeout of a call; longer timeouts are clamped to it.
const CALL_TIMEOUT_MAX: Duration = Duration::from_secs(24 * 3600);
/// Maximum number of unsent bytes per lane, including those of timed-out calls.
const UNSENT_BYTES_MAX: usize = 16 << 20;
/// Buffer space reserved for reading from a stream, in bytes.
const READ_BYTES: usize = 64 << 10;
/// Maximum buffer space reserved for a large message before its bytes have arrived.
const RESERVED_BYTES_MAX: usize = 2 << 20;

impl OutboundPeer {
    /// Queues a call to this peer and returns the id of its slot. `state` is this peer's.
    ///
    /// # Errors
    ///
    /// Fails if the message is too large, the peer is in reconnect backoff or the lane is full. Nothing was
    /// or will be sent in that case.
    pub fn submit(
        self: &Arc<Self>,
        shared: &Arc<TransportShared>,
        mut state: MutexGuard<'_, OutboundState>,
        lane: Lane,
        body: Bytes,
        timeout: Duration,
    ) -> Result<u64, TransportError> {
        if body.len() > MESSAGE_BYTES_MAX {
            return Err(TransportError::TooLarge { bytes: body.len() });
        }

        let now = Instant::now();
        // Also keeps `now + timeout` from overflowing, which would panic.
        let timeout = timeout.min(CALL_TIMEOUT_MAX);
        let index = lane as usize;

        self.connect_if_idle(shared, &mut state, lane, now)?;

        // A timed-out call frees its slot but leaves its frame queued, so unsent bytes need their own limit.
        if !state.calls.has_capacity(lane, body.len()) || state.unsent[index].bytes.len() >= UNSENT_BYTES_MAX
        {
            TransportCounters::add(&shared.counters.overloaded, 1);
            return Err(TransportError::Overloaded);
        }

        let deadline = now + timeout;
        let id = state.calls.insert(PendingCall { lane, bytes: body.len(), deadline });
        state.last_used = now;
        TransportCounters::add(&shared.counters.calls, 1);

        // A large request gets a stream of its own, so that it does not hold up the others in its lane.
        if body.len() > LANE_BODY_MAX {
            let large = LargeRequest { id, lane, deadline, body };
            if lane == Lane::Request {
                state.calls.queue(large);
                self.start_queued(shared, &mut state);
            } else {
                self.start_large(shared, &mut state, large);
            }
        } else if state.unsent[index].push(&frame::request_head(id, timeout, body.len()), &body) {
            self.wake[index].notify_one();
        }

        drop(state);
        shared.call_started();
        Ok(id)
    }

    /// Sends a large call, or keeps it until the connection is established.
    fn start_large(
        self: &Arc<Self>,
        shared: &Arc<TransportShared>,
        state: &mut OutboundState,
        large: LargeRequest,
    ) {
        let OutboundLink::Up(connection) = &state.link else { return state.large.push(large) };
        let (connection, traffic) = (connection.clone(), state.traffic.clone());
        let session = OutboundSession { shared: shared.clone(), peer: self.clone(), connection, traffic };
        shared.runtime.spawn(send_large(session, large));
    }

    /// Starts the queued calls whose turn has come.
    fn start_queued(self: &Arc<Self>, shared: &Arc<TransportShared>, state: &mut OutboundState) {
        while let Some(large) = state.calls.next_queued() {
            self.start_large(shared, state, large);
        }
    }

    /// Starts a connection attempt unless the peer is connected or one is running. Fails during reconnect backoff.
    #[inline]
    fn connect_if_idle(
        self: &Arc<Self>,
        shared: &Arc<TransportShared>,
        state: &mut OutboundState,
        lane: Lane,
        now: Instant,
    ) -> Result<(), TransportError> {
        let OutboundLink::Idle { retry_at, last_attempt } = state.link else { return Ok(()) };
        let backed_off = retry_at.is_some_and(|at| now < at);
        let gossip_may_try = lane == Lane::Gossip && last_attempt.is_none_or(|at| now >= at + GOSSIP_RETRY);
        if backed_off && !gossip_may_try {
            let reason = state
                .last_failure
                .clone()
                .unwrap_or_else(|| "waiting to reconnect after a failed attempt".to_owned());
            return Err(TransportError::Unreachable(reason));
        }

        // Set under the lock, so that concurrent callers start only one connection attempt.
        state.link = OutboundLink::Connecting;
        shared.runtime.spawn(run(shared.clone(), self.clone()));
        Ok(())
    }
}

/// Outgoing connection, shared by the tasks that use its streams.
#[derive(Clone)]
struct OutboundSession {
    shared: Arc<TransportShared>,
    peer: Arc<OutboundPeer>,
    connection: Connection,
    traffic: Arc<PeerTraffic>,
}

impl OutboundSession {
    /// Ends a call, unless it has timed out.
    fn complete(&self, id: u64, outcome: CallOutcome) {
        let mut ended = EndedCalls::default();
        self.peer.state.lock().calls.end(id, outcome, &mut ended);
        self.shared.notify_callers(&mut ended);
    }

    /// Ends the calls of all whole frames in `reader`.
    fn end_calls(
        &self,
        reader: &mut FrameReader,
        ended: &mut EndedCalls,
    ) -> Result<(), frame::MalformedFrame> {
        let mut state = self.peer.state.lock();
        while let Some(content) = reader.next_frame(LANE_FRAME_MAX)? {
            let response = frame::parse_response(content)?;
            state.calls.end(response.id, response.into_outcome(), ended);
        }
        Ok(())
    }
}

/// Dials the peer and runs the connection until it closes, then fails the remaining calls and marks the peer
/// idle.
async fn run(shared: Arc<TransportShared>, peer: Arc<OutboundPeer>) {
    let mut ended = match dial::connect(&shared, peer.addr).await {
        Ok(dialled) => {
            run_connection(&shared, &peer, dialled).await;
            let mut state = peer.state.lock();
            // Go idle and fail the calls under one lock, so that a call that starts the next connection is
            // not failed with this one.
            state.link = OutboundLink::Idle { retry_at: None, last_attempt: None };
            state.fail_all_calls(&TransportError::Broken)
        }
        Err(ConnectionFailure { reason, .. }) => {
            let mut state = peer.state.lock();
            state.back_off(&reason);
            state.fail_all_calls(&TransportError::Unreachable(reason))
        }
    };
    shared.notify_callers(&mut ended);
}

/// Runs an established connection, and any that replace it after a certificate change, until none is left.
async fn run_connection(shared: &Arc<TransportShared>, peer: &Arc<OutboundPeer>, mut dialled: Dialled) {
    loop {
        let Dialled { connection, name, lanes, tls } = dialled;
        let traffic = shared.traffic_of(name.as_deref().unwrap_or_default());
        let tracked = traffic.track(&connection);
        let waiting = {
            let mut state = peer.state.lock();
            state.link = OutboundLink::Up(connection.clone());
            state.name = name.clone();
            state.failures = 0;
            state.last_failure = None;
            state.traffic = traffic.clone();
            std::mem::take(&mut state.large)
        };

        let session = OutboundSession {
            shared: shared.clone(),
            peer: peer.clone(),
            connection: connection.clone(),
            traffic,
        };
        for large in waiting {
            shared.runtime.spawn(send_large(session.clone(), large));
        }

        let (signal_replaced, replaced) = watch::channel(false);
        let mut writers = Vec::new();
        let mut readers = Vec::new();
        for (lane, (send, receive)) in LANES.into_iter().zip(lanes) {
            writers.push(shared.runtime.spawn(write_loop(session.clone(), lane, send, replaced.clone())));
            readers.push(shared.runtime.spawn(read_loop(session.clone(), receive)));
        }
        readers.push(shared.runtime.spawn(receive_large_responses(session.clone())));

        let next = wait_for_end(&session, &tls).await;
        // Queued calls must not move to another node that has taken the address.
        let Some(next) = next.filter(|next| connection.close_reason().is_none() && next.name == name) else {
            writers.iter().for_each(JoinHandle::abort);
            readers.iter().for_each(JoinHandle::abort);
            // Wait for the tasks to stop, so that they cannot touch the frames of the next connection.
            join_all(writers).await;
            join_all(readers).await;
            return;
        };

        // Writers stop at a frame boundary; responses to requests already sent still arrive on the old
        // connection.
        let _ = signal_replaced.send(true);
        let mut streams = Vec::new();
        for mut writer in writers {
            match timeout_at(Instant::now() + DRAIN_WRITES_TIMEOUT, &mut writer).await {
                Ok(stream) => streams.push(stream),
                Err(_) => writer.abort(),
            }
        }

        // No response arrives after the drain, and background work would wait for one for an hour.
        let drained = Instant::now() + DRAIN_RESPONSES_TIMEOUT;
        peer.state.lock().calls.limit_deadlines(drained);
        shared.runtime.spawn(async move {
            let _ = timeout_at(drained, connection.closed()).await;
            connection.close(VarInt::from_u32(0), b"replaced by a new connection");
            readers.iter().for_each(JoinHandle::abort);
            drop((streams, tracked));
        });
        dialled = next;
    }
}

/// Waits until a replacement connection with renewed certificates is ready, and returns it. Returns `None` if
/// the connection is closed first, by either side or for being idle.
async fn wait_for_end(session: &OutboundSession, tls: &Arc<TlsIdentity>) -> Option<Dialled> {
    let OutboundSession { shared, peer, connection, .. } = session;
    let mut rejected =
        pin!(cert_rotation::close_when_untrusted(connection, tls::PeerRole::Dialled, || tls.clone()));
    let mut replaced = pin!(async {
        loop {
            cert_rotation::wait_until_outdated(shared, connection, tls).await;
            match dial::connect(shared, peer.addr).await {
                Ok(next) => return Some(next),
                Err(ConnectionFailure { cause: Cause::TheirCertificate, reason }) => {
                    cert_rotation::close_untrusted(connection, &reason);
                    return None;
                }
                // The existing connection is still usable, so keep it and retry later.
                Err(_) => {}
            }
        }
    });

    loop {
        let unused_at = {
            let state = peer.state.lock();
            // A long-running call also counts as use of the connection.
            let last_used = if state.calls.len() == 0 { state.last_used } else { Instant::now() };
            last_used + UNUSED_MAX
        };

        tokio::select! {
            biased;
            reason = connection.closed() => {
                tracing::debug!(peer = %peer.addr, %reason, "connection closed");
                return None;
            }
            failure = &mut rejected => {
                failure.log(peer.addr, &shared.log_limiter);
                return None;
            }
            next = &mut replaced => return next,
            () = sleep_until(unused_at) => {
                // Check again: a call may have been submitted during the sleep.
                let state = peer.state.lock();
                if state.calls.len() == 0 && state.last_used + UNUSED_MAX <= Instant::now() {
                    connection.close(VarInt::from_u32(0), b"unused");
                }
            }
        }
    }
}

/// Sends a lane's queued frames, batching all that are waiting into one write. When the connection is
/// replaced, returns the stream still open, because closing it would stop the outstanding responses.
async fn write_loop(
    session: OutboundSession,
    lane: Lane,
    mut stream: SendStream,
    mut replaced: watch::Receiver<bool>,
) -> SendStream {
    let OutboundSession { shared, peer, traffic, .. } = &session;
    let index = lane as usize;
    let mut batch = FrameBatch::default();
    loop {
        if *replaced.borrow() {
            return stream;
        }

        // Swapping keeps the lock out of the write and lets both buffers be reused.
        std::mem::swap(&mut peer.state.lock().unsent[index], &mut batch);
        if batch.frames == 0 {
            tokio::select! {
                biased;
                _ = replaced.changed() => {}
                () = peer.wake[index].notified() => {
                    // If several frames are queued, more are likely to follow, so yield to batch them into
                    // one packet. A single frame is sent without delay.
                    if peer.state.lock().unsent[index].frames > 1 {
                        tokio::task::yield_now().await;
                    }
                }
            }
        } else if write_batch(&mut stream, traffic, &mut batch, &shared.counters).await.is_err() {
            return stream;
        }
    }
}

/// Reads responses from a lane's stream and completes the matching calls.
async fn read_loop(session: OutboundSession, mut stream: RecvStream) {
    let connection = &session.connection;
    let mut reader = FrameReader::default();
    let mut ended = EndedCalls::default();
    loop {
        reserve_read_space(&mut reader.received);
        match stream.read_buf(&mut reader.received).await {
            Ok(1..) => {}
            Ok(0) => break,
            // The connection is already closed, so only the other errors need to close it below.
            Err(_) if connection.close_reason().is_some() => return,
            Err(_) => break,
        }
        let parsed = session.end_calls(&mut reader, &mut ended);
        session.shared.notify_callers(&mut ended);
        if let Err(error) = parsed {
            return close_malformed(connection, &error);
        }
    }
    // The peer closed one lane, which makes the whole connection unusable.
    connection.close(VarInt::from_u32(0), b"lane closed");
}

/// Reserves space for a read. Reuses the start of the buffer if it is no longer referenced, because that
/// memory is likely in the CPU cache.
pub(super) fn reserve_read_space(buffer: &mut BytesMut) {
    let is_reclaimed = buffer.is_empty() && buffer.try_reclaim(READ_BYTES);
    if !is_reclaimed && buffer.capacity() - buffer.len() < READ_BYTES / 4 {
        buffer.reserve(READ_BYTES);
    }
}

/// Reads a dedicated stream to its end. Returns `None` if it fails or is too long. Unlike `read_to_end`, this does not
/// zero the buffer, and copies each packet while it is in the CPU cache.
pub(super) async fn read_dedicated(stream: &mut RecvStream) -> Option<Vec<u8>> {
    let mut content = Vec::new();
    while let Some(chunk) = stream.read_chunk(usize::MAX, true).await.ok()? {
        if content.len() + chunk.bytes.len() > OWN_STREAM_MAX {
            return None;
        }
        if content.is_empty() {
            content.reserve(frame::first_length(&chunk.bytes).min(RESERVED_BYTES_MAX));
        }
        content.extend_from_slice(&chunk.bytes);
    }
    Some(content)
}

pub(super) fn close_malformed(connection: &Connection, error: &frame::MalformedFrame) {
    tracing::warn!(peer = %connection.remote_address(), %error, "closing the connection after a malformed frame");
    connection.close(VarInt::from_u32(1), error.to_string().as_bytes());
}

/// Receives the responses that are too large for a lane's stream.
async fn receive_large_responses(session: OutboundSession) {
    // The transport parameters limit the number of concurrent streams, and thus of tasks.
    while let Ok(mut stream) = session.connection.accept_uni().await {
        let own = session.clone();
        session.shared.runtime.spawn(async move {
            let Some(content) = read_dedicated(&mut stream).await else { return };
            match frame::only_frame(content).and_then(frame::parse_response) {
                Ok(response) => own.complete(response.id, response.into_outcome()),
                Err(error) => close_malformed(&own.connection, &error),
            }
        });
    }
}

/// Sends a large request on a dedicated stream and completes the call with the response from that stream.
async fn send_large(session: OutboundSession, large: LargeRequest) {
    let LargeRequest { id, lane, deadline, body } = large;
    let exchange = async {
        let (send, mut receive) = session.connection.open_bi().await.ok()?;
        let timeout = deadline.saturating_duration_since(Instant::now());
        let _ = send.set_priority(session.traffic.next_priority(lane));
        let head = frame::request_head(id, timeout, body.len());

        // A partly sent stream is reset. Simply dropping it would finish it as if it were complete.
        let mut sending = scopeguard::guard(send, |mut send| _ = send.reset(VarInt::from_u32(2)));
        sending.write_all(&[frame::stream_kind(lane, true)]).await.ok()?;
        write_only_frame(&mut sending, &session.traffic, &head, body).await.ok()?;
        // The request is complete, so disarm the guard: a reset now could discard data still in transit.
        let _sent = scopeguard::ScopeGuard::into_inner(sending);

        let content = read_dedicated(&mut receive).await?;
        frame::only_frame(content).and_then(frame::parse_response).ok().filter(|response| response.id == id)
    };

    let outcome = match timeout_at(deadline, exchange).await {
        Ok(Some(response)) => response.into_outcome(),
        Ok(None) => Err(TransportError::Broken),
        Err(_) => Err(TransportError::Timeout),
    };
    session.complete(id, outcome);
    session.peer.start_queued(&session.shared, &mut session.peer.state.lock());
}

//! The dialling side: one peer, its connection, and the calls in flight to it.
//!
//! A peer is idle, connecting or up. The first call makes it connect; calls wait for a connection
//! being made; while an attempt is backed off from they fail at once. When a connection ends,
//! every call on it fails and the next call dials again.

use super::calls::{Call, Calls};
use super::dial::{self, Cause, Dialled, Failure};
use super::frame::{self, LANE_BODY_MAX, LANE_FRAME_MAX, LANES, OWN_STREAM_MAX, Status, lane_index};
use super::stats::{Counters, PeerStats};
use super::{Shared, random_u64, standing};
use crate::seam::{Lane, TransportError};
use crate::tls::{self, TlsIdentity};
use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use quinn::{Connection, RecvStream, SendStream, VarInt};
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::sync::{Notify, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until, timeout_at};

/// First and longest pause between attempts; each is up to half shorter by chance.
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(2);
/// Gossip may try this long after the last attempt whatever the backoff: it must find a peer that came back.
const GOSSIP_RETRY: Duration = Duration::from_millis(250);
/// A connection without calls for this long is closed.
const UNUSED_MAX: Duration = Duration::from_secs(60);
/// When another connection has followed: longest wait for the last frames to be written, and for the last answers.
const LAST_WRITE: Duration = Duration::from_secs(2);
const LAST_ANSWERS: Duration = Duration::from_secs(60);
/// A longer time for a call is taken as this.
const CALL_TIMEOUT_MAX: Duration = Duration::from_secs(24 * 3600);
/// Unsent bytes of a lane, those of timed-out calls included.
const UNSENT_BYTES_MAX: usize = 16 << 20;
/// A buffer larger than this is not kept.
pub(super) const BUFFER_KEPT_BYTES: usize = 1 << 20;
/// Room made before each read.
const READ_BYTES: usize = 64 << 10;

type Outcome = Result<Bytes, TransportError>;

/// A peer by its address.
pub(super) struct Peer {
    addr: SocketAddr,
    state: Mutex<State>,
    /// Wakes a lane's writer.
    wake: [Notify; 3],
}

struct State {
    link: Link,
    calls: Calls<oneshot::Sender<Outcome>>,
    unsent: [Unsent; 3],
    /// Messages for streams of their own that wait for the connection.
    large: Vec<Large>,
    last_used: Instant,
    /// Failed attempts in a row.
    failures: u32,
    last_failure: Option<String>,
}

enum Link {
    Idle { retry_at: Option<Instant>, last_attempt: Option<Instant> },
    Connecting,
    Up(Connection),
}

/// Frames of one lane that its writer has not taken yet.
#[derive(Default)]
struct Unsent {
    bytes: Vec<u8>,
    frames: u64,
}

struct Large {
    id: u64,
    lane: Lane,
    deadline: Instant,
    body: Bytes,
}

impl Peer {
    pub fn new(addr: SocketAddr) -> Peer {
        let state = State {
            link: Link::Idle { retry_at: None, last_attempt: None },
            calls: Calls::new(),
            unsent: Default::default(),
            large: Vec::new(),
            last_used: Instant::now(),
            failures: 0,
            last_failure: None,
        };
        Peer { addr, state: Mutex::new(state), wake: Default::default() }
    }

    /// Queues a call; the receiver gets its outcome. Error: nothing was sent nor will be.
    pub fn submit(
        self: &Arc<Self>,
        shared: &Arc<Shared>,
        lane: Lane,
        body: Bytes,
        timeout: Duration,
    ) -> Result<oneshot::Receiver<Outcome>, TransportError> {
        let now = Instant::now();
        let timeout = timeout.min(CALL_TIMEOUT_MAX);
        let index = lane_index(lane);
        let mut state = self.state.lock();
        if let Link::Idle { retry_at, last_attempt } = state.link {
            let backed_off = retry_at.is_some_and(|at| now < at);
            let gossip_may_try =
                lane == Lane::Gossip && last_attempt.is_none_or(|at| now >= at + GOSSIP_RETRY);
            if backed_off && !gossip_may_try {
                let reason = state.last_failure.clone().unwrap_or_else(|| "backing off".to_owned());
                return Err(TransportError::Unreachable(reason));
            }
            state.link = Link::Connecting;
            shared.runtime.spawn(run(shared.clone(), self.clone()));
        }
        if !state.calls.has_room(lane) || state.unsent[index].bytes.len() >= UNSENT_BYTES_MAX {
            Counters::add(&shared.counters.overloaded, 1);
            return Err(TransportError::Overloaded);
        }
        let (sender, receiver) = oneshot::channel();
        let deadline = now + timeout;
        let id = state.calls.insert(Call { lane, bytes: body.len(), deadline, answer: sender });
        state.last_used = now;
        Counters::add(&shared.counters.calls, 1);
        if body.len() > LANE_BODY_MAX {
            let large = Large { id, lane, deadline, body };
            match &state.link {
                Link::Up(connection) => {
                    shared.runtime.spawn(send_large(shared.clone(), self.clone(), connection.clone(), large));
                }
                _ => state.large.push(large),
            }
        } else {
            let unsent = &mut state.unsent[index];
            if unsent.frames == 0 {
                self.wake[index].notify_one();
            }
            unsent.frames += 1;
            unsent.bytes.extend_from_slice(&frame::request_head(id, timeout, body.len()));
            unsent.bytes.extend_from_slice(&body);
        }
        drop(state);
        shared.call_started();
        Ok(receiver)
    }

    /// Fails the calls whose time is over.
    pub fn expire(&self, shared: &Shared, now: Instant) {
        let expired = self.state.lock().calls.take_expired(now);
        Counters::add(&shared.counters.timeouts, expired.len() as u64);
        finish(shared, expired, &TransportError::Timeout);
    }

    /// Fails every call and forgets what is unsent.
    pub fn fail_all(&self, shared: &Shared, error: &TransportError) {
        let calls = self.state.lock().take_everything();
        finish(shared, calls, error);
    }

    /// Whether nothing would be lost by forgetting the peer.
    pub fn is_idle(&self) -> bool {
        let state = self.state.lock();
        matches!(state.link, Link::Idle { .. }) && state.calls.len() == 0
    }

    pub fn stats(&self) -> PeerStats {
        let state = self.state.lock();
        let connection = match &state.link {
            Link::Up(connection) => Some(connection),
            _ => None,
        };
        PeerStats {
            addr: self.addr,
            connected: connection.is_some(),
            calls_in_flight: state.calls.len(),
            bytes_in_flight: state.calls.bytes(),
            rtt_us: connection.map_or(0, |c| c.rtt().as_micros() as u64),
            packets_sent: connection.map_or(0, |c| c.stats().udp_tx.datagrams),
            last_failure: state.last_failure.clone(),
        }
    }

    fn complete(&self, shared: &Shared, id: u64, outcome: Outcome) {
        // A call that is not there ran out of time.
        let call = self.state.lock().calls.take(id);
        if let Some(call) = call {
            shared.calls_ended(1);
            let _ = call.answer.send(outcome);
        }
    }

    fn complete_with(&self, shared: &Shared, answer: frame::Answer) {
        let outcome = match answer.status {
            Status::Answered => Ok(answer.body),
            Status::Refused => {
                Err(TransportError::Unreachable("the peer does not take calls yet".to_owned()))
            }
        };
        self.complete(shared, answer.id, outcome);
    }
}

impl State {
    fn take_everything(&mut self) -> Vec<Call<oneshot::Sender<Outcome>>> {
        self.unsent = Default::default();
        self.large.clear();
        self.calls.take_all()
    }

    /// Back to idle after a failed attempt, to be tried again after a pause.
    fn back_off(&mut self, reason: &str) {
        let now = Instant::now();
        let pause = BACKOFF_MAX.min(BACKOFF_MIN * 2u32.pow(self.failures.min(16)));
        let jitter = (random_u64() >> 11) as f64 / (1u64 << 53) as f64;
        self.failures = self.failures.saturating_add(1);
        self.last_failure = Some(reason.to_owned());
        let retry_at = Some(now + pause.mul_f64(1.0 - jitter / 2.0));
        self.link = Link::Idle { retry_at, last_attempt: Some(now) };
    }
}

fn finish(shared: &Shared, calls: Vec<Call<oneshot::Sender<Outcome>>>, error: &TransportError) {
    shared.calls_ended(calls.len());
    for call in calls {
        let _ = call.answer.send(Err(error.clone()));
    }
}

/// Dials, keeps the connection for as long as it lives, and leaves the peer idle.
async fn run(shared: Arc<Shared>, peer: Arc<Peer>) {
    let (calls, error) = match dial::connect(&shared, peer.addr).await {
        Ok(dialled) => {
            keep(&shared, &peer, dialled).await;
            let mut state = peer.state.lock();
            state.link = Link::Idle { retry_at: None, last_attempt: None };
            (state.take_everything(), TransportError::Broken)
        }
        Err(Failure { reason, .. }) => {
            let mut state = peer.state.lock();
            state.back_off(&reason);
            (state.take_everything(), TransportError::Unreachable(reason))
        }
    };
    finish(&shared, calls, &error);
}

/// Returns when there is no connection any more. Until then a new one may have followed the first.
async fn keep(shared: &Arc<Shared>, peer: &Arc<Peer>, mut dialled: Dialled) {
    loop {
        let Dialled { connection, lanes, tls } = dialled;
        let waiting = {
            let mut state = peer.state.lock();
            state.link = Link::Up(connection.clone());
            state.failures = 0;
            state.last_failure = None;
            std::mem::take(&mut state.large)
        };
        for large in waiting {
            shared.runtime.spawn(send_large(shared.clone(), peer.clone(), connection.clone(), large));
        }
        let (over, followed) = watch::channel(false);
        let (mut writers, mut readers) = (Vec::new(), Vec::new());
        for (lane, (send, receive)) in LANES.into_iter().zip(lanes) {
            writers.push(shared.runtime.spawn(write_loop(
                shared.clone(),
                peer.clone(),
                lane,
                send,
                followed.clone(),
            )));
            readers.push(shared.runtime.spawn(read_loop(
                shared.clone(),
                peer.clone(),
                connection.clone(),
                receive,
            )));
        }
        readers.push(shared.runtime.spawn(large_answers(shared.clone(), peer.clone(), connection.clone())));

        let next = wait_for_end(shared, peer, &connection, &tls).await;
        let Some(next) = next.filter(|_| connection.close_reason().is_none()) else {
            writers.iter().for_each(JoinHandle::abort);
            readers.iter().for_each(JoinHandle::abort);
            // Either its end or the abort: nothing of this connection may touch the next one's frames.
            for task in writers {
                let _ = task.await;
            }
            for task in readers {
                let _ = task.await;
            }
            return;
        };
        // Writers end between two frames; answers to what they sent still come on the old connection.
        let _ = over.send(true);
        let mut streams = Vec::new();
        for mut writer in writers {
            match timeout_at(Instant::now() + LAST_WRITE, &mut writer).await {
                Ok(stream) => streams.push(stream),
                Err(_) => writer.abort(),
            }
        }
        shared.runtime.spawn(async move {
            let _ = timeout_at(Instant::now() + LAST_ANSWERS, connection.closed()).await;
            connection.close(VarInt::from_u32(0), b"followed by a new one");
            readers.iter().for_each(JoinHandle::abort);
            drop(streams);
        });
        dialled = next;
    }
}

/// Returns when the connection is over, by either side or because nobody uses it, or with one that is to follow it.
async fn wait_for_end(
    shared: &Shared,
    peer: &Peer,
    connection: &Connection,
    tls: &Arc<TlsIdentity>,
) -> Option<Dialled> {
    let mut refused = pin!(standing::refuse_in_time(connection, tls::Peer::Dialled, || tls.clone()));
    let mut followed = pin!(async {
        loop {
            standing::outdated(shared, connection, tls).await;
            match dial::connect(shared, peer.addr).await {
                Ok(next) => return Some(next),
                Err(Failure { cause: Cause::TheirCertificate, reason }) => {
                    standing::refuse(connection, &reason);
                    return None;
                }
                // The one that stands is as good as it was.
                Err(_) => {}
            }
        }
    });
    loop {
        let unused_at = {
            let state = peer.state.lock();
            // A call that takes longer than that uses it too.
            let last_used = if state.calls.len() == 0 { state.last_used } else { Instant::now() };
            last_used + UNUSED_MAX
        };
        tokio::select! {
            biased;
            reason = connection.closed() => {
                tracing::debug!(peer = %peer.addr, %reason, "connection ended");
                return None;
            }
            failure = &mut refused => {
                failure.log(peer.addr, &shared.complaints);
                return None;
            }
            next = &mut followed => return next,
            () = sleep_until(unused_at) => {
                let state = peer.state.lock();
                if state.calls.len() == 0 && state.last_used + UNUSED_MAX <= Instant::now() {
                    connection.close(VarInt::from_u32(0), b"unused");
                }
            }
        }
    }
}

/// Sends a lane's frames, all that wait in one write.
/// Gives the stream back, still open, when another connection has `followed` this one: its end would end the answers.
async fn write_loop(
    shared: Arc<Shared>,
    peer: Arc<Peer>,
    lane: Lane,
    mut stream: SendStream,
    mut followed: watch::Receiver<bool>,
) -> SendStream {
    let index = lane_index(lane);
    let mut buffer = Vec::new();
    loop {
        if *followed.borrow() {
            return stream;
        }
        let frames = {
            let unsent = &mut peer.state.lock().unsent[index];
            std::mem::swap(&mut unsent.bytes, &mut buffer);
            std::mem::take(&mut unsent.frames)
        };
        if frames == 0 {
            tokio::select! {
                biased;
                _ = followed.changed() => {}
                () = peer.wake[index].notified() => {
                    // Of several more are likely to follow: one packet for all costs less. A single one does not wait.
                    if peer.state.lock().unsent[index].frames > 1 {
                        tokio::task::yield_now().await;
                    }
                }
            }
            continue;
        }
        Counters::add(&shared.counters.frames, frames);
        Counters::add(&shared.counters.writes, 1);
        if stream.write_all(&buffer).await.is_err() {
            return stream;
        }
        buffer.clear();
        buffer.shrink_to(BUFFER_KEPT_BYTES);
    }
}

/// Completes calls with the answers of a lane's stream.
async fn read_loop(shared: Arc<Shared>, peer: Arc<Peer>, connection: Connection, mut stream: RecvStream) {
    let mut buffer = BytesMut::new();
    loop {
        make_room(&mut buffer);
        match stream.read_buf(&mut buffer).await {
            Ok(1..) => {}
            Ok(0) => break,
            Err(_) if connection.close_reason().is_some() => return,
            Err(_) => break,
        }
        loop {
            match frame::split_frame(&mut buffer, LANE_FRAME_MAX) {
                Ok(None) => break,
                Ok(Some(content)) => match frame::parse_answer(content) {
                    Ok(answer) => peer.complete_with(&shared, answer),
                    Err(error) => return close_malformed(&connection, &error),
                },
                Err(error) => return close_malformed(&connection, &error),
            }
        }
    }
    // A peer that ends one lane has ended the connection.
    connection.close(VarInt::from_u32(0), b"lane closed");
}

/// Before a read: at the buffer's front if nothing of it is needed any more, since that is in the processor's caches.
pub(super) fn make_room(buffer: &mut BytesMut) {
    let is_reclaimed = buffer.is_empty() && buffer.try_reclaim(READ_BYTES);
    if !is_reclaimed && buffer.capacity() - buffer.len() < READ_BYTES / 4 {
        buffer.reserve(READ_BYTES);
    }
}

pub(super) fn close_malformed(connection: &Connection, error: &frame::FrameError) {
    tracing::warn!(peer = %connection.remote_address(), %error, "closing a connection");
    connection.close(VarInt::from_u32(1), error.to_string().as_bytes());
}

/// Takes the answers that are too large for a lane's stream.
async fn large_answers(shared: Arc<Shared>, peer: Arc<Peer>, connection: Connection) {
    // The number of such streams at a time is bounded by the transport parameters.
    while let Ok(mut stream) = connection.accept_uni().await {
        let (shared, peer, connection) = (shared.clone(), peer.clone(), connection.clone());
        shared.clone().runtime.spawn(async move {
            let Ok(content) = stream.read_to_end(OWN_STREAM_MAX).await else { return };
            match frame::only_frame(content).and_then(frame::parse_answer) {
                Ok(answer) => peer.complete_with(&shared, answer),
                Err(error) => close_malformed(&connection, &error),
            }
        });
    }
}

/// Sends a message on a stream of its own and completes its call with the answer on that stream.
async fn send_large(shared: Arc<Shared>, peer: Arc<Peer>, connection: Connection, large: Large) {
    let Large { id, lane, deadline, body } = large;
    Counters::add(&shared.counters.large_messages, 1);
    let exchange = async {
        let (mut send, mut receive) = connection.open_bi().await.ok()?;
        let timeout = deadline.saturating_duration_since(Instant::now());
        // Below the lane's own stream, so that small messages pass it.
        let _ = send.set_priority(frame::priority(lane) - 1);
        let mut head = vec![frame::stream_kind(lane, true)];
        head.extend_from_slice(&frame::request_head(id, timeout, body.len()));
        let mut sending = Truncated(Some(&mut send));
        let stream = sending.0.as_mut()?;
        stream.write_all(&head).await.ok()?;
        stream.write_chunk(body).await.ok()?;
        stream.finish().ok()?;
        sending.0 = None;
        drop(sending);
        let content = receive.read_to_end(OWN_STREAM_MAX).await.ok()?;
        frame::only_frame(content).and_then(frame::parse_answer).ok().filter(|answer| answer.id == id)
    };
    match timeout_at(deadline, exchange).await {
        Ok(Some(answer)) => peer.complete_with(&shared, answer),
        Ok(None) => peer.complete(&shared, id, Err(TransportError::Broken)),
        // The sweep has failed the call, or will within its interval.
        Err(_) => {}
    }
}

/// Resets a stream that was not sent whole; dropped as it is, it would end like a finished one.
struct Truncated<'a>(Option<&'a mut SendStream>);

impl Drop for Truncated<'_> {
    fn drop(&mut self) {
        if let Some(stream) = self.0.take() {
            let _ = stream.reset(VarInt::from_u32(2));
        }
    }
}

//! Client listeners: accept TCP connections and spawn a task for each on the worker that has the fewest.
//!
//! A connection never moves to another worker, so one task orders its statements.

use crate::descriptors;
use crate::http::refusal::HttpRefusals;
use crate::http::session::HttpSession;
use crate::http::{self, OriginPolicy};
use crate::native::connection::NativeConnection;
use crate::native::session::NativeSession;
use crate::native::{NativeServices, overloaded};
use crate::port::ClientPort;
use crate::protocol_sniff::{tls_required_response, tls_too_many};
use crate::receive_budget::ReceiveBudget;
use crate::stream::{self, ClientStream, LINGER};
use crate::text::TextSession;
use crate::text::connection::TextConnection;
use dunlin_cql::CqlReply;
use dunlin_query::ClientServices;
use dunlin_query::logins::AuthenticatedUser;
use dunlin_transport::tls::ClientSubject;
use dunlin_types::runtime::{boxed, timeout};
use dunlin_types::{ErrorCode, LogLimiter, MonoTime};
use parking_lot::{Mutex, RwLock};
use std::collections::BTreeMap;
use std::io::{self, Write};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::sync::{oneshot, watch};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tracing::{debug, info, warn};

/// Pause after a failed `accept`, for example when file descriptors are exhausted.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// Timeout for a TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Minimum number of concurrent TLS handshakes allowed, regardless of the connection limit.
const HANDSHAKES_MIN: usize = 64;
/// First byte of a TLS handshake record.
const TLS_HANDSHAKE: u8 = 22;
/// Number of bytes peeked to identify the protocol of a peer that does not use TLS.
const PEEKED_BYTES: usize = 16;
/// Minimum interval between repeats of a log message that unauthenticated clients can trigger at will.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// The TLS configuration of a port. Replacing it does not affect open connections.
pub type SharedAcceptor = Arc<RwLock<TlsAcceptor>>;

/// Protocol served on a client port.
#[derive(Clone)]
pub enum Protocol {
    /// The line-based text protocol.
    Text,
    /// Cassandra's native protocol.
    Native(Arc<NativeServices>),
    /// HTTP/1.1.
    Http(Arc<OriginPolicy>),
}

/// Listener for one client port.
pub struct ClientListener {
    /// The port that it accepts connections on.
    pub port: Arc<ClientPort>,
    /// Services of the worker that runs the listener.
    services: Arc<ClientServices>,
    /// Services of all workers, starting with that one.
    workers: Vec<Arc<ClientServices>>,
    protocol: Protocol,
    tls: Option<Arc<ListenerTls>>,
    receiving: Arc<ReceiveBudget>,
    refusals: HttpRefusals,
    /// Log limiter for connections rejected at the limit.
    rejection_log: Mutex<LogLimiter>,
    /// Log limiter for `accept` failures.
    accept_failure_log: Mutex<LogLimiter>,
}

/// TLS state of a client port.
struct ListenerTls {
    acceptor: SharedAcceptor,
    /// Handshakes in progress, by sequence number, each with the sender whose drop aborts it.
    handshakes: Mutex<BTreeMap<u64, oneshot::Sender<()>>>,
    /// Sequence number of the next handshake.
    next_handshake: AtomicU64,
    /// Maximum number of handshakes in progress; a new one aborts the oldest. Peers that never finish their
    /// handshake thus occupy at most a quarter of the connections on each of the three client ports, and cannot
    /// lock out other clients.
    handshakes_max: usize,
    /// Log limiter for peers that connect without TLS, which indicates a misconfigured client.
    plaintext_log: Mutex<LogLimiter>,
    /// Log limiter for handshakes that fail because of a TLS version or a certificate.
    failure_log: Mutex<LogLimiter>,
}

impl ClientListener {
    /// Binds the port. With `tls`, every connection starts with a TLS handshake. `workers` are the services
    /// of the workers that serve the connections. All listeners of a node must be bound and run on the first
    /// of them, so that they count connections one at a time.
    ///
    /// # Errors
    ///
    /// Fails if `workers` is empty, or the socket cannot be created or bound.
    pub fn bind(
        address: SocketAddr,
        workers: Vec<Arc<ClientServices>>,
        protocol: Protocol,
        tls: Option<SharedAcceptor>,
    ) -> io::Result<ClientListener> {
        let services =
            workers.first().cloned().ok_or_else(|| io::Error::other("no worker serves clients"))?;
        let receiving = ReceiveBudget::of_port(&services);
        let tls = tls.map(|acceptor| {
            Arc::new(ListenerTls {
                acceptor,
                handshakes: Mutex::default(),
                next_handshake: AtomicU64::new(0),
                handshakes_max: (services.settings.connections / 4).max(HANDSHAKES_MIN),
                plaintext_log: Mutex::new(LogLimiter::every(LOG_INTERVAL)),
                failure_log: Mutex::new(LogLimiter::every(LOG_INTERVAL)),
            })
        });

        Ok(ClientListener {
            port: Arc::new(ClientPort::bind(address)?),
            services,
            workers,
            protocol,
            tls,
            receiving,
            refusals: HttpRefusals::default(),
            rejection_log: Mutex::new(LogLimiter::every(LOG_INTERVAL)),
            accept_failure_log: Mutex::new(LogLimiter::every(LOG_INTERVAL)),
        })
    }

    /// Returns the address that the listener is bound to.
    pub fn local_addr(&self) -> SocketAddr {
        self.port.address
    }

    /// Accepts connections until `drain` becomes true, then waits up to `drain_timeout` for the open
    /// connections to finish their statements. Returns the number of connections still open.
    pub async fn serve(self, drain: watch::Receiver<bool>, drain_timeout: Duration) -> usize {
        let mut changes = self.port.open.subscribe();
        loop {
            let open = changes.borrow_and_update().clone();
            let accept = async {
                let Some(open) = &open else { return std::future::pending().await };
                open.socket.accept().await.map(|(stream, peer)| (stream, peer, open.closed.subscribe()))
            };
            let accepted = tokio::select! {
                biased;
                // Polled first, so that a steady stream of new connections cannot delay the drain.
                () = drained(drain.clone()) => break,
                _ = changes.changed() => continue,
                accepted = accept => accepted,
            };

            match accepted {
                Ok((stream, peer, closed)) => self.admit(stream, peer, closed).await,
                Err(error) => {
                    if let Some(times) =
                        occurrences_to_log(&self.accept_failure_log, self.services.runtime().mono())
                    {
                        warn!(%error, times, "failed to accept a client connection");
                    }
                    // The cause usually persists, so an immediate retry would be a busy loop.
                    self.services.runtime().sleep(ACCEPT_PAUSE).await;
                }
            }
        }

        let ClientListener { port, services, workers, .. } = self;
        // Closed before the wait, so that new clients are refused at once instead of waiting in the backlog.
        port.open.send_replace(None);
        drop(port);

        let open = || workers.iter().map(|worker| open_connections(worker)).sum::<usize>();
        let all_ended = async {
            for worker in &workers {
                let _ = worker.stats.connections.subscribe().wait_for(|open| *open == 0).await;
            }
        };
        let _ = timeout(&**services.runtime(), drain_timeout, all_ended).await;

        info!(open = open(), "client port closed");
        open()
    }

    async fn admit(&self, stream: TcpStream, peer: SocketAddr, drain: watch::Receiver<bool>) {
        let open: usize = self.workers.iter().map(|worker| open_connections(worker)).sum();
        // Among equals the last worker is chosen, because the first also runs the background tasks.
        let idlest = self.workers.iter().rev().min_by_key(|worker| open_connections(worker));
        let services = Arc::clone(idlest.unwrap_or(&self.services));

        let few_descriptors = descriptors::are_nearly_exhausted(&stream);
        if open >= services.settings.connections || few_descriptors {
            services.stats.rejected.fetch_add(1, Ordering::Relaxed);
            if let Some(times) = occurrences_to_log(&self.rejection_log, services.runtime().mono()) {
                let reason = if few_descriptors {
                    "no file descriptors are left for clients: raise the hard limit"
                } else {
                    "the limit has been reached: raise limits.connections, or node.memory, which allows one for 128 KiB"
                };
                warn!(%peer, open, times, reason, "rejecting client connections");
            }

            let reply =
                CqlReply::error(ErrorCode::Overloaded, "too many connections").with("retry_after_ms", "1000");
            let message = match &self.protocol {
                _ if self.tls.is_some() => tls_too_many(),
                Protocol::Text => reply.to_bytes(),
                Protocol::Native(_) => overloaded("too many connections"),
                Protocol::Http(_) => return self.refusals.start(self.services.runtime(), stream).await,
            };
            return reject_connection(stream, &message);
        }

        // The socket leaves this worker's event loop here, and joins that of its own worker in the task.
        let stream = match stream.into_std() {
            Ok(stream) => stream,
            Err(error) => return debug!(%peer, %error, "client connection failed"),
        };

        services.stats.connections.send_modify(|open| *open += 1);
        // Created outside the task, so that the count is restored even if the task is dropped before it runs.
        let guard = scopeguard::guard(Arc::clone(&services), |services| {
            services.stats.connections.send_modify(|open| *open -= 1);
        });

        let runtime = Arc::clone(services.runtime());
        let receiving = Arc::clone(&self.receiving);
        let setup = ConnectionSetup { services, protocol: self.protocol.clone(), peer, receiving, drain };
        let tls = self.tls.clone();
        let task = async move {
            let _open = guard;
            if let Err(error) = setup.serve(stream, tls).await {
                debug!(%peer, %error, "client connection failed");
            }
        };
        drop(runtime.spawn("client-connection", Box::pin(task)));
    }
}

/// Returns the number of connections that a worker serves, on all ports.
fn open_connections(worker: &ClientServices) -> usize {
    *worker.stats.connections.borrow()
}

/// Writes a final message directly to the non-blocking socket and closes it, so that a connection flood
/// spawns no tasks.
fn reject_connection(stream: TcpStream, message: &[u8]) {
    // The message is best effort: the connection is closed whether or not it could be written.
    let _ = stream.into_std().and_then(|mut socket| socket.write(message));
}

/// Everything but the stream that is needed to serve a connection.
struct ConnectionSetup {
    services: Arc<ClientServices>,
    protocol: Protocol,
    peer: SocketAddr,
    receiving: Arc<ReceiveBudget>,
    drain: watch::Receiver<bool>,
}

impl ConnectionSetup {
    async fn serve(self, stream: std::net::TcpStream, tls: Option<Arc<ListenerTls>>) -> io::Result<()> {
        let stream = TcpStream::from_std(stream)?;
        stream.set_nodelay(true)?;
        let Some(tls) = tls else { return self.run(stream, false, None).await };
        // Boxed, so that the future of a plaintext connection does not reserve space for TLS state.
        let accepted = boxed(accept_tls(stream, self.peer, &self.services, tls)).await?;
        let Some(mut stream) = accepted else { return Ok(()) };
        stream.get_mut().1.set_buffer_limit(Some(self.services.settings.connection_bytes));
        let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        let user = certificate.and_then(ClientSubject::of_certificate).map(AuthenticatedUser::of_subject);
        boxed(self.run(stream, true, user)).await
    }

    async fn run(
        self,
        stream: impl ClientStream,
        is_tls: bool,
        certified: Option<Arc<AuthenticatedUser>>,
    ) -> io::Result<()> {
        let ConnectionSetup { services, protocol, peer, receiving, drain } = self;
        let all = Arc::clone(&services);
        let enter = |protocol, client| all.connected.register(peer, protocol, is_tls, client);

        match protocol {
            Protocol::Text => {
                let mut session = TextSession::new(services);
                // Registered first, so that the audit record of the login has the address.
                let _entered = enter("text", Arc::clone(session.client()));
                if let Some(user) = certified {
                    session.accept_certificate(user);
                }
                boxed(TextConnection::new(stream, session, receiving).run(drained(drain))).await
            }
            Protocol::Native(native) => {
                let mut session = NativeSession::new(services, native);
                let _entered = enter("native", Arc::clone(&session.entrance.client));
                session.certificate = certified;
                boxed(NativeConnection::new(stream, session, receiving).run(drained(drain))).await
            }
            Protocol::Http(policy) => {
                let session = HttpSession::new(services, policy, certified);
                let _entered = enter("http", Arc::clone(&session.entrance.client));
                boxed(http::connection::serve(stream, session, receiving, drained(drain))).await
            }
        }
    }
}

/// Performs the TLS handshake. Returns `None` if the peer does not use TLS; it has then been sent an error.
async fn accept_tls(
    stream: TcpStream,
    peer: SocketAddr,
    services: &ClientServices,
    tls: Arc<ListenerTls>,
) -> io::Result<Option<Box<TlsStream<TcpStream>>>> {
    let (number, aborted) = tls.start_handshake();
    let _in_progress = scopeguard::guard(number, |number| drop(tls.handshakes.lock().remove(&number)));
    let runtime = Arc::clone(services.runtime());

    let accept = async {
        let mut first = [0; PEEKED_BYTES];
        // Peek, because the TLS acceptor must read these bytes too.
        let n = stream.peek(&mut first).await?;
        if n > 0 && first[0] != TLS_HANDSHAKE {
            reject_plaintext(stream, &first[..n], peer, services, &tls).await?;
            return Ok(None);
        }

        let acceptor = tls.acceptor.read().clone();
        let accepted = acceptor.accept(stream).await;
        // Other kinds of errors are those of the socket.
        if let Err(error) = &accepted
            && error.kind() == io::ErrorKind::InvalidData
            && let Some(connections) = occurrences_to_log(&tls.failure_log, runtime.mono())
        {
            let hint = "check the certificates on both sides; TLS 1.2 needs client.allow_tls_1_2";
            warn!(%peer, %error, connections, "a client's TLS handshake failed: {hint}");
        }
        accepted.map(Some)
    };

    let result = timeout(&*runtime, HANDSHAKE_TIMEOUT, boxed(accept));
    let stream = tokio::select! {
        biased;
        result = result => result.unwrap_or_else(|| Err(io::ErrorKind::TimedOut.into()))?,
        _ = aborted => return Err(io::Error::other("too many TLS handshakes")),
    };
    Ok(stream.map(Box::new))
}

/// Tells a peer that sent plain text that the port requires TLS, in the protocol that the peer appears to
/// use.
async fn reject_plaintext(
    mut stream: TcpStream,
    first: &[u8],
    peer: SocketAddr,
    services: &ClientServices,
    tls: &ListenerTls,
) -> io::Result<()> {
    let what = "received plain text on a client port that requires TLS";
    match occurrences_to_log(&tls.plaintext_log, services.runtime().mono()) {
        Some(connections) => warn!(%peer, connections, "{what}"),
        None => debug!(%peer, "{what}"),
    }
    stream.write_all(&tls_required_response(first)).await?;
    let closing = stream::close_gracefully(&mut stream, true);
    timeout(&**services.runtime(), LINGER, closing).await.unwrap_or(Ok(()))
}

impl ListenerTls {
    /// Registers a handshake. Returns its number, which the caller must remove from `handshakes` at its end, and a
    /// future that completes if it is aborted to admit a newer one.
    fn start_handshake(&self) -> (u64, oneshot::Receiver<()>) {
        let (abort, aborted) = oneshot::channel();
        let number = self.next_handshake.fetch_add(1, Ordering::Relaxed);
        let mut handshakes = self.handshakes.lock();
        if handshakes.len() >= self.handshakes_max {
            handshakes.pop_first();
        }
        handshakes.insert(number, abort);
        (number, aborted)
    }
}

/// Completes when the node starts draining or the sender is dropped.
async fn drained(mut drain: watch::Receiver<bool>) {
    let _ = drain.wait_for(|drain| *drain).await;
}

/// Records an occurrence. If a log message is due, returns the number of occurrences since the last one.
fn occurrences_to_log(limiter: &Mutex<LogLimiter>, now: MonoTime) -> Option<u64> {
    limiter.lock().record(now).map(|suppressed| suppressed + 1)
}

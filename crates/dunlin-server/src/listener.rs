//! The ports for clients: takes TCP connections and gives each a task.

use crate::client::ClientServices;
use crate::client::connection::Connection;
use crate::client::greeting::{Foreign, answer_without_tls, tls_too_many};
use crate::client::receiving::Receiving;
use crate::client::seldom::Seldom;
use crate::client::stream::{self, ClientStream, LINGER};
use crate::native::connection::Connection as NativeConnection;
use crate::native::{Native, overloaded};
use crate::process::descriptors;
use dunlin_cql::Reply;
use dunlin_types::ErrorCode;
use dunlin_types::runtime::{apart, timeout};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io::{self, Write};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::{Notify, watch};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tracing::{debug, info, warn};

/// Connections that the system keeps while they wait to be taken.
const BACKLOG: u32 = 1024;
/// Pause after a failed `accept`, for instance without file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// Time for a TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// TLS handshakes that may be under way whatever the limit on connections is.
const HANDSHAKES_MIN: usize = 64;
/// First byte of a TLS record with a handshake.
const TLS_HANDSHAKE: u8 = 22;
/// Bytes looked at to tell what a peer speaks that does not speak TLS.
const PEEKED_BYTES: usize = 16;

/// What clients speak at a port.
#[derive(Clone)]
pub enum Protocol {
    /// Statements and lines of text.
    Text,
    /// Frames of Cassandra's native protocol.
    Native(Arc<Native>),
}

/// A port for clients.
pub struct ClientListener {
    socket: TcpListener,
    services: Arc<ClientServices>,
    protocol: Protocol,
    tls: Option<Arc<Tls>>,
    receiving: Arc<Receiving>,
    /// Connections that were turned away.
    too_many: Seldom,
    /// Connections that could not be taken.
    failures: Seldom,
}

/// TLS of the port.
struct Tls {
    acceptor: TlsAcceptor,
    /// Handshakes under way, oldest first, each with the bell that ends it.
    handshakes: Mutex<BTreeMap<u64, Arc<Notify>>>,
    /// How many there may be: for one more the oldest is ended. So peers that never finish theirs take at most half
    /// of the connections, and keep nobody else out.
    handshakes_max: usize,
    /// Handshakes ever begun.
    begun: AtomicU64,
    /// Peers that sent plain text: a setting to correct.
    plain_texts: Seldom,
}

impl ClientListener {
    /// Opens the port; with `tls`, every connection starts with a handshake. Must be called in a tokio runtime.
    pub fn bind(
        address: SocketAddr,
        services: Arc<ClientServices>,
        protocol: Protocol,
        tls: Option<TlsAcceptor>,
    ) -> io::Result<ClientListener> {
        let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
        socket.set_reuseaddr(true)?;
        // Inherited by what is accepted: a peer that vanished without a word is noticed in the end.
        socket.set_keepalive(true)?;
        socket.bind(address)?;
        let receiving = Receiving::new(services.settings.input_bytes, Arc::clone(services.runtime()));
        let tls = tls.map(|acceptor| {
            Arc::new(Tls {
                acceptor,
                handshakes: Mutex::default(),
                handshakes_max: (services.settings.connections / 2).max(HANDSHAKES_MIN),
                begun: AtomicU64::new(0),
                plain_texts: Seldom::default(),
            })
        });
        Ok(ClientListener {
            socket: socket.listen(BACKLOG)?,
            services,
            protocol,
            tls,
            receiving,
            too_many: Seldom::default(),
            failures: Seldom::default(),
        })
    }

    /// Where it listens.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    /// Serves until `drain` becomes true, then takes no more connections, and ends when those there are have
    /// answered what they took, at most `drain_timeout` later. Returns how many were still open then.
    pub async fn serve(self, drain: watch::Receiver<bool>, drain_timeout: Duration) -> usize {
        loop {
            let accepted = tokio::select! {
                biased;
                () = drained(drain.clone()) => break,
                accepted = self.socket.accept() => accepted,
            };
            match accepted {
                Ok((stream, peer)) => self.take(stream, peer, drain.clone()),
                Err(error) => {
                    if let Some(times) = self.failures.note(self.services.runtime().mono()) {
                        warn!(%error, times, "cannot take client connections");
                    }
                    self.services.runtime().sleep(ACCEPT_PAUSE).await;
                }
            }
        }
        let ClientListener { socket, services, .. } = self;
        drop(socket);
        let open = || services.stats.connections.load(Ordering::Acquire);
        let all_ended = async {
            loop {
                let notified = services.ended.notified();
                if open() == 0 {
                    return;
                }
                notified.await;
            }
        };
        let _ = timeout(&**services.runtime(), drain_timeout, all_ended).await;
        info!(open = open(), "client port is closed");
        open()
    }

    fn take(&self, stream: TcpStream, peer: SocketAddr, drain: watch::Receiver<bool>) {
        let services = Arc::clone(&self.services);
        let open = services.stats.connections.fetch_add(1, Ordering::AcqRel);
        let few_descriptors = descriptors::are_scarce(&stream);
        if open >= services.settings.connections || few_descriptors {
            services.stats.connections.fetch_sub(1, Ordering::AcqRel);
            services.stats.refused.fetch_add(1, Ordering::Relaxed);
            if let Some(times) = self.too_many.note(services.runtime().mono()) {
                let reason = match few_descriptors {
                    true => "no file descriptors are left for clients: raise the hard limit",
                    false => "there are as many as limits.connections allows",
                };
                warn!(%peer, open, times, reason, "client connections are turned away");
            }
            let reply =
                Reply::error(ErrorCode::Overloaded, "too many connections").with("retry_after_ms", "1000");
            let word = match &self.protocol {
                _ if self.tls.is_some() => tls_too_many(),
                Protocol::Text => reply.to_bytes(),
                Protocol::Native(_) => overloaded("too many connections"),
            };
            return turn_away(stream, &word);
        }
        let open = Open { services: Arc::clone(&services) };
        let speaks =
            Speaks { protocol: self.protocol.clone(), peer, receiving: Arc::clone(&self.receiving), drain };
        let tls = self.tls.clone();
        let task = async move {
            let _open = open;
            match serve_one(stream, peer, services, tls, speaks).await {
                Ok(None) => {}
                Ok(Some(foreign)) => {
                    debug!(%peer, protocol = foreign.name(), "client speaks another protocol");
                }
                Err(error) => debug!(%peer, %error, "client connection broke"),
            }
        };
        drop(self.services.runtime().spawn("client-connection", Box::pin(task)));
    }
}

/// Says a last word straight to the socket, which does not block: a flood of connections makes no tasks.
fn turn_away(stream: TcpStream, word: &[u8]) {
    let _ = stream.into_std().and_then(|mut socket| socket.write(word));
}

/// What a connection does once its stream is there.
struct Speaks {
    protocol: Protocol,
    peer: SocketAddr,
    receiving: Arc<Receiving>,
    drain: watch::Receiver<bool>,
}

impl Speaks {
    async fn run(
        self,
        stream: impl ClientStream,
        services: Arc<ClientServices>,
        is_tls: bool,
    ) -> io::Result<Option<Foreign>> {
        let Speaks { protocol, peer, receiving, drain } = self;
        let all = Arc::clone(&services);
        let enter = |protocol, client| all.connected.enter(peer.ip(), protocol, is_tls, client);
        match protocol {
            Protocol::Text => {
                let connection = Connection::new(stream, services, receiving);
                let _entered = enter("text", connection.client());
                apart(connection.run(drained(drain))).await
            }
            Protocol::Native(native) => {
                let connection = NativeConnection::new(stream, services, native, receiving);
                let _entered = enter("native", connection.client());
                apart(connection.run(drained(drain))).await.map(|()| None)
            }
        }
    }
}

async fn serve_one(
    stream: TcpStream,
    peer: SocketAddr,
    services: Arc<ClientServices>,
    tls: Option<Arc<Tls>>,
    speaks: Speaks,
) -> io::Result<Option<Foreign>> {
    stream.set_nodelay(true)?;
    let Some(tls) = tls else {
        return speaks.run(stream, services, false).await;
    };
    // A connection without TLS is not to carry room for its state.
    match apart(shake_hands(stream, peer, &services, tls)).await? {
        Some(stream) => apart(speaks.run(stream, services, true)).await,
        None => Ok(None),
    }
}

/// `None`: the peer does not speak TLS, and was told.
async fn shake_hands(
    stream: TcpStream,
    peer: SocketAddr,
    services: &ClientServices,
    tls: Arc<Tls>,
) -> io::Result<Option<Box<TlsStream<TcpStream>>>> {
    let handshake = Handshake::begin(&tls);
    let runtime = Arc::clone(services.runtime());
    let shake = async {
        let mut first = [0; PEEKED_BYTES];
        let n = stream.peek(&mut first).await?;
        if n > 0 && first[0] != TLS_HANDSHAKE {
            refuse_plain_text(stream, &first[..n], peer, services, &tls).await?;
            return Ok(None);
        }
        tls.acceptor.accept(stream).await.map(Some)
    };
    let shaken = timeout(&*runtime, HANDSHAKE_TIMEOUT, apart(shake));
    let stream = tokio::select! {
        biased;
        shaken = shaken => shaken.unwrap_or_else(|| Err(io::ErrorKind::TimedOut.into()))?,
        () = handshake.ended.notified() => return Err(io::Error::other("too many TLS handshakes")),
    };
    Ok(stream.map(Box::new))
}

/// Tells a peer that sent plain text that this port speaks TLS, in the protocol that it seems to speak.
async fn refuse_plain_text(
    mut stream: TcpStream,
    first: &[u8],
    peer: SocketAddr,
    services: &ClientServices,
    tls: &Tls,
) -> io::Result<()> {
    let what = "plain text came to the client port, which speaks TLS";
    match tls.plain_texts.note(services.runtime().mono()) {
        Some(connections) => warn!(%peer, connections, "{what}"),
        None => debug!(%peer, "{what}"),
    }
    stream.write_all(&answer_without_tls(first)).await?;
    let farewell = stream::part(&mut stream, true);
    timeout(&**services.runtime(), LINGER, farewell).await.unwrap_or(Ok(()))
}

/// A TLS handshake under way: counted while it lives.
struct Handshake {
    tls: Arc<Tls>,
    number: u64,
    /// Rings when this handshake has to make room.
    ended: Arc<Notify>,
}

impl Handshake {
    fn begin(tls: &Arc<Tls>) -> Handshake {
        let number = tls.begun.fetch_add(1, Ordering::Relaxed);
        let ended = Arc::new(Notify::new());
        let mut handshakes = tls.handshakes.lock();
        if handshakes.len() >= tls.handshakes_max
            && let Some((_, oldest)) = handshakes.pop_first()
        {
            oldest.notify_one();
        }
        handshakes.insert(number, Arc::clone(&ended));
        Handshake { tls: Arc::clone(tls), number, ended }
    }
}

impl Drop for Handshake {
    fn drop(&mut self) {
        self.tls.handshakes.lock().remove(&self.number);
    }
}

/// Ends when the node drains; a sender that is gone means the same.
async fn drained(mut drain: watch::Receiver<bool>) {
    let _ = drain.wait_for(|drain| *drain).await;
}

/// Counts a connection while it is open.
struct Open {
    services: Arc<ClientServices>,
}

impl Drop for Open {
    fn drop(&mut self) {
        self.services.stats.connections.fetch_sub(1, Ordering::AcqRel);
        self.services.ended.notify_waiters();
    }
}

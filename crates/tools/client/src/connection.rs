//! A single connection to a node, over plain TCP or TLS. Replies arrive in the order in which statements were sent.

use crate::address::NodeAddress;
use crate::error::{ClientError, timed_out};
use crate::reply::{ErrorReply, StatementReply, outcome};
use crate::schema::TableSchema;
use crate::statement;
use crate::tls::{self, ClientTls};
use dunlin_cql::syntax::name::TableName;
use dunlin_cql::text::reply::ReplyReader;
use std::fmt::Debug;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Waker};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::client::TlsStream;

/// Maximum reply size in bytes. Large enough for a key's maximum-size siblings with every byte escaped, or
/// for a large page.
pub(crate) const REPLY_BYTES_MAX: usize = 1 << 30;

/// A connection to one node, with its own session state (`USE`, `CONSISTENCY`, `PAGING`, `TRACING` and
/// `LOGIN`).
///
/// Opened by [`crate::Connector::connect`]. Only [`Connection::receive`] is cancel-safe. If any other future
/// is dropped before it completes, drop the connection too, because replies may no longer match statements.
///
/// # Examples
///
/// ```
/// # dunlin_tests::doctest::with_node(async |address| {
/// use dunlin_client::Connector;
/// use std::time::Duration;
///
/// let mut connection = Connector::new(Duration::from_secs(5)).connect(address).await?;
/// connection.execute("CONSISTENCY ONE").await?;
/// connection.execute("INSERT INTO dunlin.kv (key, value) VALUES ('alice', '3 apples')").await?;
///
/// // Pipeline two statements, then read their replies in order.
/// connection.queue("SELECT value FROM dunlin.kv WHERE key = 'alice'");
/// connection.queue("SELECT value FROM dunlin.kv WHERE key = 'bob'");
/// connection.flush().await?;
/// let alice = connection.receive().await??;
/// let bob = connection.receive().await??;
/// assert_eq!(alice.rows[0][0].as_deref(), Some("3 apples"));
/// assert!(bob.rows.is_empty());
/// # Ok(()) });
/// ```
#[derive(Debug)]
pub struct Connection {
    node: NodeAddress,
    addr: String,
    stream: MaybeTlsStream,
    outgoing: Vec<u8>,
    reader: ReplyReader,
    timeout: Duration,
    waiting: usize,
    /// Error for a statement text that [`Connection::queue`] rejected, reported by the next flush.
    rejected: Option<statement::StatementTextError>,
    peer_protocol: PeerProtocol,
}

/// Current knowledge of the peer's protocol, used to diagnose connections to the wrong kind of port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PeerProtocol {
    /// The peer has not replied yet.
    Unknown,
    /// The peer has not replied yet, but it is known not to be a TLS port that was contacted without TLS.
    NotTls,
    /// The peer has sent a valid text protocol reply.
    Node,
}

impl Connection {
    pub(crate) fn new(
        node: NodeAddress,
        stream: MaybeTlsStream,
        is_tls: bool,
        timeout: Duration,
    ) -> Connection {
        Connection {
            addr: node.to_string(),
            node,
            peer_protocol: if is_tls { PeerProtocol::NotTls } else { PeerProtocol::Unknown },
            stream,
            outgoing: Vec::new(),
            reader: ReplyReader::new(REPLY_BYTES_MAX),
            timeout,
            waiting: 0,
            rejected: None,
        }
    }

    /// Returns the node's address.
    pub fn addr(&self) -> &str {
        &self.addr
    }

    /// Returns whether the connection looks ready for another statement, without sending anything: the node
    /// has not closed it, and no statement or reply is pending.
    pub fn is_usable(&mut self) -> bool {
        let quiet = self.waiting == 0 && self.outgoing.is_empty() && !self.reader.has_partial_reply();
        // No reply is expected, so a readable stream was closed or violates the protocol, and may lose a byte.
        let mut context = Context::from_waker(Waker::noop());
        quiet && Pin::new(&mut self.stream).poll_read(&mut context, &mut ReadBuf::new(&mut [0])).is_pending()
    }

    /// Returns the number of sent or queued statements whose replies have not been received.
    pub fn waiting(&self) -> usize {
        self.waiting
    }

    /// Returns the peer's socket address, if available.
    pub(crate) fn peer_addr(&self) -> Option<SocketAddr> {
        self.stream.socket().peer_addr().ok()
    }

    /// Splits a connection with no pending replies into its stream and its reply reader.
    pub(crate) fn into_parts(self) -> (MaybeTlsStream, ReplyReader) {
        debug_assert!(self.waiting == 0 && self.outgoing.is_empty());
        (self.stream, self.reader)
    }

    /// Buffers a statement for [`Connection::flush`], adding a missing `;`. If the text is not exactly one
    /// complete statement, it is not buffered, and the next flush sends nothing and returns the error.
    pub fn queue(&mut self, statement: &str) {
        match statement::append(&mut self.outgoing, statement) {
            Ok(()) => self.waiting += 1,
            Err(why) => self.rejected = Some(why),
        }
    }

    /// Sends the queued statements.
    ///
    /// # Errors
    ///
    /// Fails if a queued text was not exactly one statement, or if the write fails or times out.
    pub async fn flush(&mut self) -> Result<(), ClientError> {
        if let Some(why) = self.rejected.take() {
            return Err(why.into());
        }
        let write = async {
            self.stream.write_all(&self.outgoing).await?;
            self.stream.flush().await
        };
        let sent = timeout(self.timeout, write).await.unwrap_or_else(|_| Err(timed_out()));
        self.outgoing.clear();
        match sent {
            Ok(()) => Ok(()),
            Err(error) => Err(self.broken(error).await),
        }
    }

    /// Receives the next reply. The inner result is an error if the node rejected or failed the statement.
    /// Cancel-safe: a partly received reply is kept for the next call.
    ///
    /// # Errors
    ///
    /// Fails if the connection breaks or times out, or the peer does not follow the text protocol.
    pub async fn receive(&mut self) -> Result<Result<StatementReply, ErrorReply>, ClientError> {
        let mut remaining = self.timeout;
        loop {
            match self.reader.take_reply() {
                Ok(Some(reply)) => {
                    self.peer_protocol = PeerProtocol::Node;
                    let Some(waiting) = self.waiting.checked_sub(1) else {
                        return Err(
                            self.protocol("received a reply although no statement is pending".to_owned())
                        );
                    };
                    self.waiting = waiting;
                    return Ok(outcome(reply));
                }
                Ok(None) => {}
                Err(error) => return Err(self.protocol(error.to_string())),
            }

            // A server of another protocol might wait forever for more input, so probe it after a short time.
            let wait = if self.peer_protocol == PeerProtocol::Unknown {
                remaining.min(HANDSHAKE_MAX)
            } else {
                remaining
            };
            match timeout(wait, self.stream.read_buf(self.reader.buffer_mut())).await {
                Ok(Ok(0)) => return Err(self.broken(io::ErrorKind::UnexpectedEof.into()).await),
                Ok(Ok(_)) if self.peer_protocol == PeerProtocol::Unknown && is_tls(self.reader.unread()) => {
                    return Err(self.tls_required_error());
                }
                // The timeout limits silence rather than the whole reply, so a large reply can take longer.
                Ok(Ok(_)) => remaining = self.timeout,
                Ok(Err(error)) => return Err(self.broken(error).await),
                Err(_) if wait < remaining => {
                    remaining -= wait;
                    self.probe_tls().await?;
                }
                Err(_) => return Err(self.broken(timed_out()).await),
            }
        }
    }

    /// Fetches a table's columns. Returns `None` if the table does not exist or has unsupported types.
    ///
    /// # Errors
    ///
    /// Fails if the query fails; see [`Connection::execute`].
    pub async fn schema(&mut self, table: &TableName) -> Result<Option<TableSchema>, ClientError> {
        Ok(TableSchema::find(&self.execute(&TableSchema::query(table)).await?, table))
    }

    /// Sends one statement and waits for its reply.
    ///
    /// # Errors
    ///
    /// Fails without sending if the text is not exactly one complete statement. Also fails if the connection
    /// breaks or times out, or the node replies with an error.
    pub async fn execute(&mut self, statement: &str) -> Result<StatementReply, ClientError> {
        self.queue(statement);
        self.flush().await?;
        Ok(self.receive().await??)
    }

    /// Executes a statement with its own timeout. Dropping the connection then resets it, which makes the node stop
    /// a long query at once; after an orderly close it would assume that the client still reads.
    pub(crate) async fn execute_long_query(
        &mut self,
        statement: &str,
        timeout: Duration,
    ) -> Result<StatementReply, ClientError> {
        // If this fails, the node sees an orderly close instead.
        let _ = self.stream.socket().set_zero_linger();
        let usual = std::mem::replace(&mut self.timeout, timeout);
        let outcome = self.execute(statement).await;
        self.timeout = usual;
        outcome
    }

    /// Returns the error for a broken connection. If the peer never replied, first checks whether it requires
    /// TLS.
    async fn broken(&mut self, source: io::Error) -> ClientError {
        if let Some(what) = tls::explain_error(&source, self.node.host()) {
            return ClientError::Handshake { addr: self.addr.clone(), what };
        }
        let may_be_tls =
            self.peer_protocol == PeerProtocol::Unknown && source.kind() != io::ErrorKind::TimedOut;
        if may_be_tls && let Err(error) = self.probe_tls().await {
            return error;
        }
        ClientError::Broken { addr: self.addr.clone(), source }
    }

    async fn probe_tls(&mut self) -> Result<(), ClientError> {
        // Set before the probe, so that a connection is probed at most once, even if this future is dropped.
        self.peer_protocol = PeerProtocol::NotTls;
        if speaks_tls(&self.node).await { Err(self.tls_required_error()) } else { Ok(()) }
    }

    fn tls_required_error(&self) -> ClientError {
        let what = "the server requires TLS: pass its CA certificate with --tls-ca".to_owned();
        ClientError::Handshake { addr: self.addr.clone(), what }
    }

    /// Returns the error for input that is no valid reply. The first bytes of a peer may show that it is the wrong port.
    fn protocol(&self, what: String) -> ClientError {
        let addr = self.addr.clone();
        let is_first = self.peer_protocol != PeerProtocol::Node;
        let wrong_port = match self.reader.unread() {
            bytes if is_first && bytes.starts_with(b"HTTP/") => {
                "the port is served by a web server: if this is the node's HTTP or admin port, use its client port"
            }
            // A response frame of version 3 to 5.
            [0x83..=0x85, ..] if is_first => {
                "the port serves Cassandra's native protocol: use the node's text protocol port"
            }
            _ => return ClientError::Protocol { addr, what },
        };
        ClientError::Handshake { addr, what: format!("{wrong_port} instead (9041 by default)") }
    }
}

/// Returns whether the peer's first bytes are a TLS alert or handshake record.
fn is_tls(bytes: &[u8]) -> bool {
    matches!(bytes, [0x15 | 0x16, 0x03, ..])
}

/// The stream of a connection, with or without TLS.
pub(crate) type MaybeTlsStream = Box<dyn NodeStream>;

/// A byte stream over a TCP socket.
pub(crate) trait NodeStream: AsyncRead + AsyncWrite + Debug + Send + Sync + Unpin {
    fn socket(&self) -> &TcpStream;
}

impl NodeStream for TcpStream {
    fn socket(&self) -> &TcpStream {
        self
    }
}

impl NodeStream for TlsStream<TcpStream> {
    fn socket(&self) -> &TcpStream {
        self.get_ref().0
    }
}

/// Maximum wait for a TLS handshake, and for a silent peer before it is probed for TLS. A wrong kind of port
/// is thus reported quickly, regardless of the client's timeout.
pub(crate) const HANDSHAKE_MAX: Duration = Duration::from_secs(3);

/// Probes whether the address serves TLS. Returns false if the probe times out.
async fn speaks_tls(node: &NodeAddress) -> bool {
    let Some(tls) = ClientTls::probe_only() else { return false };
    let Ok(name) = tls.name_for("dunlin") else { return false };
    let attempt = async {
        let stream = TcpStream::connect((node.host(), node.port())).await?;
        tls.connector().connect(name, stream).await
    };
    match timeout(HANDSHAKE_MAX / 3, attempt).await {
        Err(_) => false,
        Ok(Ok(_)) => true,
        Ok(Err(error)) => tls::indicates_tls_peer(&error),
    }
}

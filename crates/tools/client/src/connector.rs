//! Connection setup: TCP, TLS, the check of the cluster id, and login.

use crate::address::NodeAddress;
use crate::cluster_pin::ClusterPin;
use crate::connection::{Connection, HANDSHAKE_MAX, MaybeTlsStream};
use crate::error::{ClientError, timed_out};
use crate::tls::{self, ClientTls};
use dunlin_cql::Literal;
use dunlin_types::schema::role::Secret;
use std::io;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::timeout;

/// Default timeout of a long query: a SELECT with an aggregate or `ALLOW FILTERING`, for which a node may scan a
/// whole table before it replies.
pub const LONG_QUERY_TIMEOUT: Duration = Duration::from_secs(3600);

/// Longer timeouts are reduced to this, so that adding one to the current time cannot overflow.
pub(crate) const TIMEOUT_MAX: Duration = Duration::from_secs(365 * 86_400);

/// Opens connections with a common timeout, TLS configuration and login.
///
/// A connector and its clones connect to one cluster only: the first that any of them reaches.
#[derive(Clone, Debug)]
pub struct Connector {
    timeout: Duration,
    pub(crate) long_query_timeout: Option<Duration>,
    tls: Option<ClientTls>,
    /// User name and password.
    login: Option<(String, Secret)>,
    pub(crate) cluster: ClusterPin,
}

impl Connector {
    /// Creates a connector for plain TCP without login. `timeout` applies to opening a connection and to each
    /// wait for a reply on it.
    pub fn new(timeout: Duration) -> Connector {
        Connector {
            timeout,
            tls: None,
            login: None,
            long_query_timeout: None,
            cluster: ClusterPin::default(),
        }
    }

    /// Gives the long queries of a [`crate::Client`] or [`crate::FailoverConnection`] a timeout of their own.
    #[must_use]
    pub fn with_long_query_timeout(self, timeout: Duration) -> Connector {
        Connector { long_query_timeout: Some(timeout), ..self }
    }

    /// Returns the connect and reply timeout.
    pub fn timeout(&self) -> Duration {
        self.timeout.min(TIMEOUT_MAX)
    }

    /// Sets the connect and reply timeout.
    pub fn with_timeout(mut self, timeout: Duration) -> Connector {
        self.timeout = timeout;
        self
    }

    /// Enables TLS on every connection.
    pub fn tls(mut self, tls: ClientTls) -> Connector {
        self.tls = Some(tls);
        self
    }

    /// Logs in on every connection before it is used.
    pub fn login(mut self, user: impl Into<String>, password: impl Into<String>) -> Connector {
        self.login = Some((user.into(), Secret(password.into())));
        self
    }

    /// Restricts the connections to the cluster of `cluster`, which may have been reached at another port.
    #[must_use]
    pub fn with_cluster(self, cluster: ClusterPin) -> Connector {
        Connector { cluster, ..self }
    }

    /// Connects to `addr`, given as `host` or `host:port` (see [`NodeAddress`]). The timeout covers name
    /// resolution, TCP, TLS and login together.
    ///
    /// # Errors
    ///
    /// Fails if the address is invalid or unreachable, the TLS handshake or the login fails, the node belongs to
    /// another cluster or to none yet, or the timeout expires.
    pub async fn connect(&self, addr: &str) -> Result<Connection, ClientError> {
        let late = || ClientError::Connect { addr: addr.to_owned(), source: timed_out() };
        timeout(self.timeout, self.open(addr)).await.unwrap_or_else(|_| Err(late()))
    }

    async fn open(&self, addr: &str) -> Result<Connection, ClientError> {
        let fail = |source| ClientError::Connect { addr: addr.to_owned(), source };
        let node: NodeAddress =
            addr.parse().map_err(|error| fail(io::Error::new(io::ErrorKind::InvalidInput, error)))?;
        let stream = TcpStream::connect((node.host(), node.port())).await.map_err(fail)?;
        stream.set_nodelay(true).map_err(fail)?;
        let stream: MaybeTlsStream = match &self.tls {
            None => Box::new(stream),
            Some(tls) => Box::new(tls_handshake(tls, &node, stream).await?),
        };
        let mut connection = Connection::new(node, stream, self.tls.is_some(), self.timeout);

        // Before the login, so that another cluster does not see the password.
        self.check_cluster(&mut connection).await?;
        if let Some((user, Secret(password))) = &self.login {
            let (user, password) = (Literal::Text(user.clone()), Literal::Text(password.clone()));
            connection.execute(&format!("LOGIN {user} {password}")).await?;
        }
        Ok(connection)
    }

    async fn check_cluster(&self, connection: &mut Connection) -> Result<(), ClientError> {
        let session = connection.execute("SHOW SESSION").await?;
        let Some(id) = session.field("cluster_id") else {
            let what = "it reports no cluster id: check that it is a Dunlin node of this client's version"
                .to_owned();
            return Err(ClientError::Handshake { addr: connection.addr().to_owned(), what });
        };
        self.cluster.check(connection.addr(), Some(id))
    }
}

/// Starts TLS on a connection to `node`, and verifies its certificate. [`Connector`] does this itself; the function is
/// for a node's other ports.
///
/// # Errors
///
/// Returns [`ClientError::Handshake`], with a remedy where there is one, if the handshake fails or times out.
pub async fn tls_handshake(
    tls: &ClientTls,
    node: &NodeAddress,
    stream: TcpStream,
) -> Result<tokio_rustls::client::TlsStream<TcpStream>, ClientError> {
    let wrong = |what| ClientError::Handshake { addr: node.to_string(), what };
    let name = tls.name_for(node.host()).map_err(|error| wrong(error.to_string()))?;
    let shown = name.to_str().into_owned();
    match timeout(HANDSHAKE_MAX, tls.connector().connect(name, stream)).await {
        Ok(Ok(stream)) => Ok(stream),
        Ok(Err(error)) => Err(wrong(tls::explain_error(&error, &shown).unwrap_or_else(|| {
            format!("the server aborted the TLS handshake ({error}): check that TLS is enabled on this port")
        }))),
        Err(_) => Err(wrong(format!(
            "the TLS handshake timed out after {} s: check that TLS is enabled on this port",
            HANDSHAKE_MAX.as_secs()
        ))),
    }
}

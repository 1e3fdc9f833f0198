//! Builder for [`Client`].

use crate::address::{NodeAddress, ParseAddressError};
use crate::client::Client;
use crate::cluster::NodePool;
use crate::connector::{Connector, LONG_QUERY_TIMEOUT};
use crate::dispatch::Dispatch;
use crate::node::PoolSettings;
use crate::tls::ClientTls;
use dunlin_types::Consistency;
use std::time::Duration;

/// Default timeout of a call.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Configures and creates a [`Client`]; see [`Client::builder`].
///
/// ```
/// # dunlin_tests::doctest::with_secure_node(async |address, ca_file, password| {
/// use dunlin_client::{Client, ClientTls, Consistency};
/// use std::time::Duration;
///
/// let client = Client::builder()
///     .nodes([address]) // for example "10.0.0.1" or "10.0.0.1:9041"
///     .tls(ClientTls::from_ca_file(ca_file)?)
///     .user("admin", password)
///     .consistency(Consistency::Quorum)
///     .timeout(Duration::from_secs(5))
///     .build()?;
///
/// let reply = client.execute("SELECT cluster_name FROM system.local").await?;
/// assert_eq!(reply.rows.len(), 1);
/// # Ok(()) });
/// ```
#[derive(Debug, Clone)]
#[must_use = "a builder does nothing until build() is called"]
pub struct ClientBuilder {
    nodes: Vec<String>,
    pool: PoolSettings,
    idempotent_writes: bool,
    discovery: bool,
}

/// Error for invalid client settings.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum BuildError {
    /// No contact node was given.
    #[error("a client needs at least one contact node")]
    NoNodes,
    /// A node address is invalid.
    #[error(transparent)]
    Node(#[from] ParseAddressError),
}

impl Client {
    /// Returns a builder for a client. Add at least one contact node, then call [`ClientBuilder::build`].
    pub fn builder() -> ClientBuilder {
        ClientBuilder::default()
    }
}

impl Default for ClientBuilder {
    fn default() -> ClientBuilder {
        ClientBuilder {
            nodes: Vec::new(),
            pool: PoolSettings {
                connector: Connector::new(TIMEOUT).with_long_query_timeout(LONG_QUERY_TIMEOUT),
                consistency: None,
                connections_per_node: 2,
                in_flight_max: 512,
                load_balancing: true,
            },
            idempotent_writes: true,
            discovery: true,
        }
    }
}

impl ClientBuilder {
    /// Adds contact nodes, each as `host` or `host:port`; see [`NodeAddress`].
    pub fn nodes<S: Into<String>>(mut self, nodes: impl IntoIterator<Item = S>) -> ClientBuilder {
        self.nodes.extend(nodes.into_iter().map(Into::into));
        self
    }

    /// Enables TLS. Default: plain TCP.
    pub fn tls(mut self, tls: ClientTls) -> ClientBuilder {
        self.pool.connector = self.pool.connector.tls(tls);
        self
    }

    /// Logs in on every connection. Default: no login.
    pub fn user(mut self, name: impl Into<String>, password: impl Into<String>) -> ClientBuilder {
        self.pool.connector = self.pool.connector.login(name, password);
        self
    }

    /// Uses this connector instead of [`ClientBuilder::tls`] and [`ClientBuilder::user`]. Its timeout becomes
    /// the [`ClientBuilder::timeout`].
    pub fn connector(mut self, connector: Connector) -> ClientBuilder {
        self.pool.connector = connector;
        self
    }

    /// Sets the consistency level for statements that specify none. Default: the server's session default,
    /// QUORUM. The serial levels are not valid for writes, so set them on individual reads.
    pub fn consistency(mut self, level: Consistency) -> ClientBuilder {
        self.pool.consistency = Some(level);
        self
    }

    /// Sets the timeout of a call, including connecting and all retries. For a scan it applies to each page.
    /// Default: 10 s, and [`LONG_QUERY_TIMEOUT`] for a long query.
    pub fn timeout(mut self, timeout: Duration) -> ClientBuilder {
        self.pool.connector = self.pool.connector.with_timeout(timeout).with_long_query_timeout(timeout);
        self
    }

    /// Sets the maximum number of connections per node. Another one is opened only when the existing ones are
    /// busy. Default: 2.
    pub fn connections_per_node(mut self, connections: usize) -> ClientBuilder {
        self.pool.connections_per_node = connections.max(1);
        self
    }

    /// Sets the maximum number of in-flight statements per connection; further calls wait. Default: 512.
    /// Capped at 1024, the most that a node accepts.
    pub fn in_flight_max(mut self, statements: usize) -> ClientBuilder {
        self.pool.in_flight_max = statements.clamp(1, 1024);
        self
    }

    /// Sets whether writes carry a request id, which makes them safe to retry even if the first attempt may
    /// have been applied. Deduplication costs one extra round trip between nodes per write. Default: enabled.
    /// Conditional writes and counter increments always carry one.
    pub fn idempotent_writes(mut self, enabled: bool) -> ClientBuilder {
        self.idempotent_writes = enabled;
        self
    }

    /// Sets whether the client discovers and uses the peers of its contact nodes. It connects to the
    /// addresses that they advertise, so disable this if clients must use different addresses. Default:
    /// enabled.
    pub fn discovery(mut self, on: bool) -> ClientBuilder {
        self.discovery = on;
        self
    }

    /// Sets whether calls are spread over all nodes. Otherwise the first contact node coordinates them, and the other
    /// nodes are used only if it fails. Default: enabled.
    pub fn load_balancing(mut self, on: bool) -> ClientBuilder {
        self.pool.load_balancing = on;
        self
    }

    /// Creates the client. No connection is opened until the first call. The client uses only the cluster that it
    /// reaches first, or the one that its [connector](ClientBuilder::connector) has already reached.
    ///
    /// # Errors
    ///
    /// Fails if no contact node was given or an address is invalid.
    pub fn build(mut self) -> Result<Client, BuildError> {
        let mut given: Vec<String> = Vec::new();
        for node in &self.nodes {
            let addr = node.parse::<NodeAddress>()?.to_string();
            if !given.contains(&addr) {
                given.push(addr);
            }
        }
        if given.is_empty() {
            return Err(BuildError::NoNodes);
        }

        // Clones of one builder may be given the nodes of different clusters.
        self.pool.connector.cluster = self.pool.connector.cluster.detached();
        Ok(Client::from_dispatch(Dispatch {
            timeout: self.pool.connector.timeout(),
            cluster: NodePool::new(given, self.pool.into()),
            idempotent_writes: self.idempotent_writes,
            discovery: self.discovery,
            schemas: Default::default(),
            refresh_task: Default::default(),
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn build_requires_valid_contact_nodes() {
        assert_eq!(Client::builder().build().unwrap_err(), BuildError::NoNodes);
        let wrong = Client::builder().nodes(["a", "b:0"]).build().unwrap_err();
        assert!(wrong.to_string().contains("1 to 65535"), "{wrong}");
        let client = Client::builder().nodes(["a", "a:9041", "[::1]"]).build().unwrap();
        assert_eq!(client.nodes(), ["a:9041", "[::1]:9041"]);
    }
}

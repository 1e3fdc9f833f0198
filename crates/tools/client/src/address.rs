//! Addresses of nodes: as given by the user, and as a node lists its peers.

use crate::reply::StatementReply;
use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;

/// Default port of the text protocol.
pub const CLIENT_PORT: u16 = 9041;

/// A node's host and port: `host`, `host:port`, `10.0.0.5`, `::1`, `[::1]:9041`. The port is [`CLIENT_PORT`] unless given.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeAddress {
    host: String,
    port: u16,
}

impl NodeAddress {
    /// Creates an address from a host and a port.
    pub fn new(host: impl Into<String>, port: u16) -> NodeAddress {
        NodeAddress { host: host.into(), port }
    }

    /// Splits the text of an address into its host and, if it has one, its port.
    ///
    /// # Errors
    ///
    /// Fails if the host or the port is malformed.
    pub fn split(text: &str) -> Result<(&str, Option<u16>), ParseAddressError> {
        let bad = |reason| ParseAddressError { text: text.to_owned(), reason };
        let whole = text.trim();
        let (host, port) = if let Some(rest) = whole.strip_prefix('[') {
            let (host, after) = rest.split_once(']').ok_or_else(|| bad("missing closing ]"))?;
            match after.strip_prefix(':') {
                Some(port) => (host, Some(port)),
                None if after.is_empty() => (host, None),
                None => return Err(bad("expected :PORT after ]")),
            }
        } else if whole.matches(':').count() > 1 && !whole.contains("//") {
            // An IPv6 address with a port is written with brackets.
            (whole, None)
        } else {
            whole.split_once(':').map_or((whole, None), |(host, port)| (host, Some(port)))
        };

        if host.is_empty() || host.contains(|c: char| c.is_whitespace() || "/@,'\"[]".contains(c)) {
            return Err(bad("expected HOST or HOST:PORT"));
        }
        let Some(port) = port else { return Ok((host, None)) };
        match port.parse::<u16>() {
            Ok(port @ 1..) => Ok((host, Some(port))),
            _ => Err(bad("the port must be a number from 1 to 65535")),
        }
    }

    /// Returns the host: a name, or an IP address without brackets.
    pub fn host(&self) -> &str {
        &self.host
    }

    /// Returns the port.
    pub fn port(&self) -> u16 {
        self.port
    }
}

impl fmt::Display for NodeAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

/// Error for text that is not a valid node address.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid node address {text:?}: {reason}")]
pub struct ParseAddressError {
    text: String,
    reason: &'static str,
}

impl FromStr for NodeAddress {
    type Err = ParseAddressError;

    fn from_str(text: &str) -> Result<NodeAddress, ParseAddressError> {
        let (host, port) = NodeAddress::split(text)?;
        Ok(NodeAddress::new(host, port.unwrap_or(CLIENT_PORT)))
    }
}

/// Query that lists a node's peers.
pub const PEERS_QUERY: &str = "SELECT * FROM system.nodes WHERE is_local = false";

/// Query that returns the data centre of a node.
pub const DATA_CENTER_QUERY: &str = "SELECT data_center FROM system.local";

/// A peer that clients can connect to.
pub(crate) struct ListedPeer<'r> {
    pub addr: &'r str,
    pub is_up: bool,
    pub data_center: Option<&'r str>,
}

/// Extracts the peers from the reply to [`PEERS_QUERY`]. Returns `None` if the reply has no addresses column.
pub(crate) fn listed_peers(reply: &StatementReply) -> Option<Vec<ListedPeer<'_>>> {
    let address = reply.column("client_address")?;
    let is_up = reply.column("is_up");
    let data_center = reply.column("data_center");
    let peers = reply.rows.iter().filter_map(|row| {
        let cell = |at: usize| row.get(at)?.as_deref();
        let addr = cell(address)?;
        // A wildcard address cannot be connected to.
        let is_routable = addr.parse().is_ok_and(|addr: SocketAddr| !addr.ip().is_unspecified());
        is_routable.then(|| ListedPeer {
            addr,
            is_up: is_up.and_then(cell).is_none_or(|up| up == "true"),
            data_center: data_center.and_then(cell),
        })
    });
    Some(peers.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_addresses_parse_and_round_trip() {
        for (text, full) in [
            ("127.0.0.1", "127.0.0.1:9041"),
            ("node:7", "node:7"),
            ("::1", "[::1]:9041"),
            ("[::1]", "[::1]:9041"),
            ("[::1]:5", "[::1]:5"),
            (" db.example ", "db.example:9041"),
        ] {
            let node: NodeAddress = text.parse().unwrap();
            assert_eq!(node.to_string(), full);
            assert_eq!(node.to_string().parse(), Ok(node));
        }
    }

    #[test]
    fn invalid_addresses_give_descriptive_errors() {
        for (text, part) in [
            ("", "HOST"),
            (":9041", "HOST"),
            ("node:", "1 to 65535"),
            ("node:0", "1 to 65535"),
            ("node:99999", "1 to 65535"),
            ("http://node", "1 to 65535"),
            ("[::1", "]"),
            ("[::1]9041", "after ]"),
            ("a b", "HOST"),
        ] {
            let error = text.parse::<NodeAddress>().unwrap_err().to_string();
            assert!(error.contains(part), "{text}: {error}");
        }
    }
}

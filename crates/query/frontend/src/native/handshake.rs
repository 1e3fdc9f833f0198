//! The contents of the messages with which a native protocol connection starts.

use dunlin_native::{FrameCompression, NativeResponse, ProtocolVersion};
use dunlin_query::system::CQL_VERSION;
use dunlin_types::schema::role::Secret;
use std::net::SocketAddr;

/// Authenticator class name that tells drivers to send a user name and password.
pub(super) const AUTHENTICATOR: &str = "org.apache.cassandra.auth.PasswordAuthenticator";

/// Parses a SASL PLAIN message (RFC 4616) into user name and password. The format is authorisation identity,
/// zero byte, name, zero byte, password. Drivers leave the authorisation identity empty, and it is ignored.
pub(super) fn credentials(token: &[u8]) -> Option<(String, Secret)> {
    let mut parts = token.splitn(3, |byte| *byte == 0).skip(1);
    let mut text = || String::from_utf8(parts.next()?.to_vec()).ok();
    Some((text()?, Secret(text()?)))
}

/// Returns the response to `OPTIONS`.
pub(super) fn supported() -> NativeResponse {
    let algorithms = FrameCompression::ALL.map(|algorithm| algorithm.name().to_owned());
    let versions = ProtocolVersion::ALL.map(|version| format!("{0}/v{0}", version.number()));
    NativeResponse::Supported(vec![
        ("CQL_VERSION".to_owned(), vec![CQL_VERSION.to_owned()]),
        ("COMPRESSION".to_owned(), algorithms.into()),
        ("PROTOCOL_VERSIONS".to_owned(), versions.into()),
    ])
}

/// Returns a hash that all connections of one client share, to any node: of its `CLIENT_ID`, or else of its IP address.
pub(super) fn client_identity(id: Option<&str>, peer: Option<&SocketAddr>) -> u64 {
    let address = || peer.map(|peer| peer.ip().to_canonical().to_string()).unwrap_or_default();
    let name = id.filter(|id| !id.is_empty()).map_or_else(address, str::to_owned);
    u64::from_le_bytes(
        *blake3::hash(name.as_bytes()).as_bytes().first_chunk().expect("a BLAKE3 hash has 32 bytes"),
    )
}

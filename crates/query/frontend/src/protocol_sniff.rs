//! Protocol detection from the first bytes of a connection, and error responses for clients that use the
//! wrong protocol.

use dunlin_cql::CqlReply;
use dunlin_native::response::NativeErrorKind;
use dunlin_native::wire::{put_bytes, put_string};
use dunlin_types::ErrorCode;
use dunlin_types::error::WriteApplied;

/// Result of protocol detection on a connection's first bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum SniffResult {
    /// The text protocol.
    Text,
    /// Too few bytes to decide; so far they could be the text protocol.
    Unknown,
    /// Too few bytes to tell which protocol this is, but it is not the text protocol.
    MoreNeeded,
    /// Another protocol.
    Foreign(ForeignProtocol),
}

/// Protocols that clients may use on the text port by mistake.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ForeignProtocol {
    /// The CQL native protocol. Carries the header's version, flags and stream id.
    Binary([u8; 4]),
    /// HTTP. Also rejected for security: a web page can make a browser send a request whose body contains
    /// statements.
    Http,
    /// TLS on a plaintext port.
    Tls,
}

const PLAIN_PORT: &str = "this port serves Dunlin's text protocol";
const TLS_PORT: &str =
    "this port requires TLS: connect with TLS (pass the CA certificate to the tools with --tls-ca FILE)";
/// Prefixes of HTTP requests: the method and the space after it.
const METHODS: [&[u8]; 9] =
    [b"GET ", b"POST ", b"HEAD ", b"PUT ", b"DELETE ", b"OPTIONS ", b"CONNECT ", b"PATCH ", b"PRI "];

impl ForeignProtocol {
    /// Returns the protocol's name, for logs.
    pub fn name(self) -> &'static str {
        match self {
            ForeignProtocol::Binary(_) => "binary CQL",
            ForeignProtocol::Http => "HTTP",
            ForeignProtocol::Tls => "TLS",
        }
    }

    /// Returns an error encoded in the peer's own protocol, so that the peer can show it to its user. The
    /// caller then closes the connection.
    pub fn error_response(self) -> Vec<u8> {
        match self {
            ForeignProtocol::Binary(header) => binary_error(
                header,
                &format!(
                    "{PLAIN_PORT}; CQL drivers must use the native protocol port, 9042 by default \
                     (client.cql_port)"
                ),
            ),
            ForeignProtocol::Http => http_error(&format!(
                "{PLAIN_PORT}, not HTTP: HTTP is on port 9040 by default (client.http_port)"
            )),
            ForeignProtocol::Tls => tls_alert(HANDSHAKE_FAILURE),
        }
    }
}

fn is_control(byte: u8) -> bool {
    byte < 0x20 && !byte.is_ascii_whitespace() && byte != 0x0b
}

/// Detects the protocol from a connection's first bytes. A native protocol frame starts with version, flags
/// and a two-byte stream id, and a TLS record with 22 and 3; text has no control characters in those
/// positions.
pub(crate) fn sniff(bytes: &[u8]) -> SniffResult {
    match bytes {
        [] => SniffResult::Unknown,
        [first] if is_control(*first) => SniffResult::MoreNeeded,
        [0x16, 0x03, ..] => SniffResult::Foreign(ForeignProtocol::Tls),
        [first, second, ..] if is_control(*second) || is_control(*first) => match bytes {
            [version, flags, high, low, ..] => {
                SniffResult::Foreign(ForeignProtocol::Binary([*version, *flags, *high, *low]))
            }
            _ => SniffResult::MoreNeeded,
        },
        [_] => SniffResult::Unknown,
        _ => http(bytes),
    }
}

/// Distinguishes HTTP from statements. `DELETE` is the only HTTP method that also starts a statement, and the
/// request target tells those two apart.
fn http(bytes: &[u8]) -> SniffResult {
    for method in METHODS {
        if method.starts_with(bytes) {
            return SniffResult::Unknown;
        }
        if let Some(target) = bytes.strip_prefix(method) {
            return match target.first() {
                Some(b'/' | b'*' | b'h' | b'H') if method != b"DELETE " => {
                    SniffResult::Foreign(ForeignProtocol::Http)
                }
                // `DELETE //comment` is not a request path, and `DELETE h...` is not a path on an origin
                // server.
                Some(b'/') if !matches!(target.get(1), Some(b'/' | b'*')) => match target.len() {
                    1 => SniffResult::Unknown,
                    _ => SniffResult::Foreign(ForeignProtocol::Http),
                },
                _ => SniffResult::Text,
            };
        }
    }
    SniffResult::Text
}

/// Returns the error response for a client that sent plaintext `bytes` to a TLS port, in the client's
/// protocol.
pub(crate) fn tls_required_response(bytes: &[u8]) -> Vec<u8> {
    match sniff(bytes) {
        SniffResult::Foreign(ForeignProtocol::Http) => http_error(TLS_PORT),
        SniffResult::Foreign(ForeignProtocol::Binary(header)) => binary_error(header, TLS_PORT),
        _ => {
            CqlReply::error(ErrorCode::Invalid, TLS_PORT).with("applied", WriteApplied::No.name()).to_bytes()
        }
    }
}

/// The `handshake_failure` alert of RFC 8446, section 6.
const HANDSHAKE_FAILURE: u8 = 40;
/// The `internal_error` alert, the closest that TLS has to "too many connections".
const INTERNAL_ERROR: u8 = 80;

/// Encodes a fatal TLS alert to send before any handshake. The peer's TLS library reports it immediately.
fn tls_alert(description: u8) -> Vec<u8> {
    vec![0x15, 0x03, 0x03, 0, 2, 2, description]
}

/// Returns the TLS alert sent to a client when the connection limit is reached.
pub(crate) fn tls_too_many() -> Vec<u8> {
    tls_alert(INTERNAL_ERROR)
}

fn http_error(message: &str) -> Vec<u8> {
    let length = message.len() + 1;
    format!(
        "HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n{message}\n"
    )
    .into_bytes()
}

/// Encodes a native protocol `ERROR` frame (protocol error), in the client's protocol version if that is 3 to
/// 5. The message must not mention an unsupported version: drivers would hide it and try lower versions.
fn binary_error(header: [u8; 4], message: &str) -> Vec<u8> {
    let version = match header[0] & 0x7f {
        version @ 3..=5 => version,
        _ => 4,
    };
    let mut body = NativeErrorKind::Protocol.code().to_be_bytes().to_vec();
    put_string(&mut body, message);
    let mut frame = vec![version | 0x80, 0, header[2], header[3], 0];
    put_bytes(&mut frame, Some(&body));
    frame
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn foreign_protocols_are_detected_from_any_prefix() {
        let startup: &[u8] = &[4, 0, 0, 7, 1, 0, 0, 0, 22];
        let hello: &[u8] = &[0x16, 0x03, 0x01, 0x02, 0x00, 0x01];
        for (bytes, expected) in [
            (startup, SniffResult::Foreign(ForeignProtocol::Binary([4, 0, 0, 7]))),
            (hello, SniffResult::Foreign(ForeignProtocol::Tls)),
            (b"GET / HTTP/1.1\r\n", SniffResult::Foreign(ForeignProtocol::Http)),
            (b"POST /; HTTP/1.1\r\n", SniffResult::Foreign(ForeignProtocol::Http)),
            (b"OPTIONS * HTTP/1.1\r\n", SniffResult::Foreign(ForeignProtocol::Http)),
            (b"DELETE /kv HTTP/1.1\r\n", SniffResult::Foreign(ForeignProtocol::Http)),
            (b"PRI * HTTP/2.0\r\n", SniffResult::Foreign(ForeignProtocol::Http)),
            (b";\n\n;", SniffResult::Text),
            (b"DELETE FROM kv WHERE key = 'a';", SniffResult::Text),
            (b"DELETE /* x */ FROM kv", SniffResult::Text),
            (b"DELETE // x\n FROM kv", SniffResult::Text),
            (b"GET;", SniffResult::Text),
            (b"\xef\xbb\xbfSELECT", SniffResult::Text),
        ] {
            assert_eq!(sniff(bytes), expected);
            // No prefix is misdetected as a different protocol.
            for cut in 0..bytes.len() {
                let part = sniff(&bytes[..cut]);
                assert!(
                    part == expected || matches!(part, SniffResult::Unknown | SniffResult::MoreNeeded),
                    "{part:?}"
                );
            }
        }
    }

    #[test]
    fn error_responses_use_peer_protocol() {
        let frame = ForeignProtocol::Binary([4, 0, 0, 7]).error_response();
        assert_eq!(frame[..5], [0x84, 0, 0, 7, 0]);
        assert_eq!(frame.len() - 9, u32::from_be_bytes(frame[5..9].try_into().unwrap()) as usize);
        let page = String::from_utf8(ForeignProtocol::Http.error_response()).unwrap();
        let (head, body) = page.split_once("\r\n\r\n").unwrap();
        assert!(
            head.starts_with("HTTP/1.1 400 ")
                && head.contains(&format!("Content-Length: {}\r\n", body.len()))
        );
        assert_eq!(ForeignProtocol::Tls.error_response()[..3], [0x15, 3, 3]);
        let line = String::from_utf8(tls_required_response(b"SELECT")).unwrap();
        assert!(
            line.starts_with("ERROR\tINVALID\tthis port requires TLS") && line.ends_with("\tapplied=no\n"),
            "{line}"
        );
        assert!(tls_required_response(b"GET / ").starts_with(b"HTTP/1.1 400 "));
        assert_eq!(tls_required_response(&[4, 0, 0, 7])[0], 0x84);
    }
}

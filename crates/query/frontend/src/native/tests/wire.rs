//! Connection-level tests: concurrent requests, events between responses, and invalid frames.

use super::{AUTH_RESPONSE, OPTIONS, QUERY, REGISTER, STARTUP, TestParameters};
use crate::listener::{ClientListener, Protocol};
use crate::native::NativeServices;
use crate::native::connection::NativeConnection;
use crate::native::session::NativeSession;
use crate::receive_budget::ReceiveBudget;
use crate::text::TextSession;
use crate::text::tests::pipe::TestPipe;
use crate::text::tests::{SUPERUSER_PASSWORD, TestNode, run};
use bytes::{Buf, Bytes, BytesMut};
use dunlin_native::frame::HEADER_BYTES;
use dunlin_native::wire::{put_bytes, put_int, put_short, put_string};
use dunlin_types::NotReadyReason;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::watch;

/// Client side of a native connection, over TCP by default.
pub(super) struct NativeTestConnection<S = TcpStream> {
    pub stream: S,
    pub input: BytesMut,
}

impl<S: AsyncRead + AsyncWrite + Unpin> NativeTestConnection<S> {
    pub async fn send(&mut self, stream: i16, opcode: u8, body: &[u8]) {
        let mut frame = vec![4, 0];
        frame.extend_from_slice(&stream.to_be_bytes());
        frame.push(opcode);
        put_int(&mut frame, body.len() as i32);
        frame.extend_from_slice(body);
        self.stream.write_all(&frame).await.unwrap();
    }

    /// Returns the stream id, opcode and body of the next response, or `None` when the connection closes.
    pub async fn next_response(&mut self) -> Option<(i16, u8, Bytes)> {
        loop {
            if let Some(header) = self.input.first_chunk::<HEADER_BYTES>() {
                let [version, _, high, low, opcode, length @ ..] = *header;
                let length = u32::from_be_bytes(length) as usize;
                if self.input.len() >= HEADER_BYTES + length {
                    // A connection without a supported version gets its error in the latest one.
                    assert!(version == 0x84 || (version, opcode) == (0x85, 0));
                    self.input.advance(HEADER_BYTES);
                    let body = self.input.split_to(length).freeze();
                    return Some((i16::from_be_bytes([high, low]), opcode, body));
                }
            }
            if self.stream.read_buf(&mut self.input).await.unwrap() == 0 {
                return None;
            }
        }
    }
}

/// Starts a listener. Returns its address, the sender that drains it, and its task.
pub(super) fn listen(
    node: &TestNode,
) -> (std::net::SocketAddr, watch::Sender<bool>, tokio::task::JoinHandle<usize>) {
    let native = Arc::<NativeServices>::default();
    tokio::spawn(native.clone().publish_events(node.services.clone()));
    let services = node.services.clone();
    let any = "127.0.0.1:0".parse().unwrap();
    let listener = ClientListener::bind(any, vec![services], Protocol::Native(native), None).unwrap();
    let address = listener.local_addr();
    let (drain, draining) = watch::channel(false);
    (address, drain, tokio::spawn(listener.serve(draining, Duration::from_secs(5))))
}

pub(super) async fn connect(address: std::net::SocketAddr) -> NativeTestConnection {
    NativeTestConnection { stream: TcpStream::connect(address).await.unwrap(), input: BytesMut::new() }
}

#[test]
fn requests_and_events_are_multiplexed_on_one_connection() {
    run(async {
        let node = TestNode::start().await;
        let (address, drain, served) = listen(&node);
        let mut wire = connect(address).await;
        wire.send(0, STARTUP, &[0, 0]).await;
        assert_eq!(wire.next_response().await.unwrap().1, 0x02);
        let mut kinds = Vec::new();
        put_short(&mut kinds, 1);
        put_string(&mut kinds, "SCHEMA_CHANGE");
        wire.send(1, REGISTER, &kinds).await;
        assert_eq!(wire.next_response().await.unwrap().1, 0x02);
        for stream in 0..300 {
            let mut body = Vec::new();
            let insert = format!("INSERT INTO dunlin.lww (k, v) VALUES ({stream}, 1)");
            put_bytes(&mut body, Some(insert.as_bytes()));
            TestParameters::default().put(&mut body);
            wire.send(stream * 64, QUERY, &body).await;
        }
        let mut streams_seen = Vec::new();
        for _ in 0..300 {
            let (stream, opcode, body) = wire.next_response().await.unwrap();
            assert_eq!((opcode, &body[..]), (0x08, &[0, 0, 0, 1][..]));
            streams_seen.push(stream);
        }
        streams_seen.sort_unstable();
        assert_eq!(streams_seen, (0..300).map(|n| n * 64).collect::<Vec<i16>>());
        let mut body = Vec::new();
        put_bytes(&mut body, Some(b"CREATE TABLE dunlin.new (k text PRIMARY KEY, v text)"));
        TestParameters::default().put(&mut body);
        wire.send(5, QUERY, &body).await;
        let mut streams = [wire.next_response().await.unwrap().0, wire.next_response().await.unwrap().0];
        streams.sort_unstable();
        assert_eq!(streams, [-1, 5], "expected the event and the response");
        drain.send(true).unwrap();
        assert_eq!(wire.next_response().await, None);
        assert_eq!(served.await.unwrap(), 0);
    });
}

#[test]
fn requests_proceed_while_flush_is_pending() {
    run(async {
        let node = TestNode::start().await;
        let (stream, mut theirs) = TestPipe::open();
        theirs.stalls_flush = true;
        let receiving = ReceiveBudget::new(1 << 20, node.services.runtime().clone());
        let connection = NativeConnection::new(
            theirs,
            NativeSession::new(node.services.clone(), Arc::default()),
            receiving,
        );
        tokio::spawn(connection.run(std::future::pending()));
        let mut wire = NativeTestConnection { stream, input: BytesMut::new() };
        for stream in 0..3 {
            wire.send(stream, OPTIONS, &[]).await;
            assert_eq!(wire.next_response().await.unwrap().0, stream);
        }
    });
}

#[test]
fn invalid_frame_gets_one_error_and_closes_connection() {
    run(async {
        let node = TestNode::start().await;
        let (address, _drain, _) = listen(&node);
        for (bytes, message) in [
            (&[66, 0, 0, 5, 5, 0, 0, 0, 0][..], "Invalid or unsupported protocol version (66)"),
            (&[4, 0, 0, 5, 7, 0x7f, 0, 0, 0], "frame too large"),
            (b"SELECT 1;", "this port serves Cassandra's native protocol"),
        ] {
            let mut wire = connect(address).await;
            wire.stream.write_all(bytes).await.unwrap();
            let (_, opcode, body) = wire.next_response().await.unwrap();
            assert_eq!(opcode, 0);
            let text = String::from_utf8_lossy(&body[6..]).into_owned();
            assert!(text.starts_with(message), "{text}");
            assert_eq!(wire.next_response().await, None);
        }
        // Send a partial header and disconnect.
        connect(address).await.stream.write_all(&[4, 0, 0]).await.unwrap();
        let mut wire = connect(address).await;
        wire.send(3, OPTIONS, &[]).await;
        assert_eq!(wire.next_response().await.unwrap().0, 3, "the node is still serving");
    });
}

#[test]
fn unauthenticated_client_has_small_frame_limit() {
    run(async {
        let node = TestNode::start().await;
        node.enable_authentication();
        let (address, _drain, _) = listen(&node);
        let mut wire = connect(address).await;
        wire.stream.write_all(&[4, 0, 0, 5, QUERY, 0, 1, 0, 1]).await.unwrap();
        let (stream, _, body) = wire.next_response().await.unwrap();
        assert_eq!((stream, &body[6..]), (5, &b"frame too large: 65537 bytes, the maximum is 65536"[..]));
        assert_eq!(wire.next_response().await, None);
    });
}

#[test]
fn anonymous_connection_is_closed_when_logins_are_turned_on() {
    run(async {
        let node = TestNode::start().await;
        let (address, _drain, _) = listen(&node);
        let mut wire = connect(address).await;
        wire.send(0, STARTUP, &[0, 0]).await;
        assert_eq!(wire.next_response().await.unwrap().1, 2, "READY");
        node.enable_authentication();
        let mut query = Vec::new();
        put_bytes(&mut query, Some(b"SELECT * FROM system.local"));
        TestParameters::default().put(&mut query);
        wire.send(1, QUERY, &query).await;
        assert_eq!(wire.next_response().await.unwrap().1, 0, "an error");
        assert_eq!(wire.next_response().await, None);
    });
}

/// Python's driver never reconnects to a node that has answered `AUTH_RESPONSE` with an error.
#[test]
fn only_wrong_credentials_get_an_error_in_response_to_a_login() {
    run(async {
        let node = TestNode::start().await;
        node.enable_authentication();
        let (address, _drain, _) = listen(&node);
        let (mut right, mut wrong) = (connect(address).await, connect(address).await);
        for wire in [&mut right, &mut wrong] {
            wire.send(0, STARTUP, &[0, 0]).await;
            assert_eq!(wire.next_response().await.unwrap().1, 3, "AUTHENTICATE");
        }
        let log_in = async |wire: &mut NativeTestConnection, password: &str| {
            let mut token = Vec::new();
            put_bytes(&mut token, Some(format!("\0admin\0{password}").as_bytes()));
            wire.send(0, AUTH_RESPONSE, &token).await;
            wire.next_response().await
        };
        let (_, opcode, body) = log_in(&mut wrong, "wrong").await.unwrap();
        assert_eq!((opcode, &body[..4]), (0, &[0, 0, 1, 0][..]), "bad credentials");

        node.readiness().set_not_ready(NotReadyReason::Starting, "n2 is missing");
        assert_eq!(log_in(&mut right, SUPERUSER_PASSWORD).await, None);
        let mut early = connect(address).await;
        early.send(0, STARTUP, &[0, 0]).await;
        let (_, opcode, body) = early.next_response().await.unwrap();
        assert_eq!((opcode, &body[..4]), (0, &[0, 0, 0x10, 2][..]), "is bootstrapping");
    });
}

#[test]
fn connection_takes_no_requests_after_a_limit_of_its_role_rejected_one() {
    run(async {
        let node = TestNode::start().await;
        node.enable_authentication();
        let mut admin = TextSession::new(node.services.clone());
        admin.execute(&format!("LOGIN 'admin' '{SUPERUSER_PASSWORD}'")).await;
        let options = "LOGIN = true AND OPTIONS = {'requests_per_second': 1}";
        admin.execute(&format!("CREATE ROLE job WITH PASSWORD = 'secret' AND {options}")).await;
        admin.execute("GRANT SELECT ON lww TO job").await;
        let (address, _drain, _) = listen(&node);
        let mut wire = connect(address).await;
        let (mut token, mut query) = (Vec::new(), Vec::new());
        put_bytes(&mut token, Some(b"\0job\0secret"));
        let keys: Vec<String> = (0..100).map(|key| key.to_string()).collect();
        let select = format!("SELECT * FROM dunlin.lww WHERE k IN ({})", keys.join(", "));
        put_bytes(&mut query, Some(select.as_bytes()));
        TestParameters::default().put(&mut query);
        for (opcode, body) in [(STARTUP, &[0, 0][..]), (AUTH_RESPONSE, &token), (QUERY, &query)] {
            wire.send(0, opcode, body).await;
            assert_ne!(wire.next_response().await.unwrap().1, 0, "no error");
        }
        let before = node.services.runtime().mono();
        for _ in 0..2 {
            wire.send(1, QUERY, &query).await;
            let (_, opcode, body) = wire.next_response().await.unwrap();
            assert_eq!((opcode, &body[..4]), (0, &[0, 0, 0x10, 1][..]), "overloaded");
        }
        assert!(node.services.runtime().mono().since(before) >= Duration::from_secs(1));
    });
}

#[test]
fn connection_is_closed_after_password_change() {
    run(async {
        let node = TestNode::start().await;
        node.enable_authentication();
        let mut admin = TextSession::new(node.services.clone());
        admin.execute(&format!("LOGIN 'admin' '{SUPERUSER_PASSWORD}'")).await;
        admin.execute("CREATE ROLE ann WITH PASSWORD = 'old' AND LOGIN = true").await;
        let (address, _drain, _) = listen(&node);
        let (mut querying, mut listening) = (connect(address).await, connect(address).await);
        let (mut token, mut kinds, mut query) = (Vec::new(), vec![0, 1], Vec::new());
        put_bytes(&mut token, Some(b"\0ann\0old"));
        put_string(&mut kinds, "SCHEMA_CHANGE");
        put_bytes(&mut query, Some(b"SELECT * FROM system.local"));
        TestParameters::default().put(&mut query);
        for (wire, last) in [(&mut querying, (QUERY, &query[..])), (&mut listening, (REGISTER, &kinds[..]))] {
            for (opcode, body) in [(STARTUP, &[0, 0][..]), (AUTH_RESPONSE, &token), last] {
                wire.send(0, opcode, body).await;
                assert_ne!(wire.next_response().await.unwrap().1, 0, "no error");
            }
        }

        admin.execute("ALTER ROLE ann WITH PASSWORD = 'new'").await;
        querying.send(1, QUERY, &query).await;
        let (_, opcode, body) = querying.next_response().await.unwrap();
        assert_eq!((opcode, &body[..4]), (0, &[0, 0, 1, 0][..]), "bad credentials");
        assert_eq!(querying.next_response().await, None);
        admin.execute("CREATE TABLE secret (k text PRIMARY KEY, v text)").await;
        assert_eq!(listening.next_response().await, None, "no event");
    });
}

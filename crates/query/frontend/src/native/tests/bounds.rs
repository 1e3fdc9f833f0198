//! Tests of resource limits with clients that request too much or read too slowly.

use super::wire::NativeTestConnection;
use super::{BATCH, NativeTestClient, OPTIONS, QUERY, STARTUP, TestParameters, cells, failure, text};
use crate::native::NativeServices;
use crate::native::connection::NativeConnection;
use crate::native::session::NativeSession;
use crate::receive_budget::ReceiveBudget;
use crate::text::tests::pipe::TestPipe;
use crate::text::tests::{TestNode, run};
use bytes::BytesMut;
use dunlin_native::NativeResponse;
use dunlin_native::response::NativeErrorKind;
use dunlin_native::wire::{put_bytes, put_short, put_short_bytes};
use dunlin_query::ClientSettings;
use dunlin_query::limits::admission::AdmissionSettings;
use dunlin_query::limits::concurrency_limit::ConcurrencyLimitSettings;
use dunlin_query::limits::statement_class::StatementClass;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncWriteExt, DuplexStream};

const RESULT: u8 = 0x08;
const OVERLOADED: [u8; 4] = [0, 0, 0x10, 0x01];
const TIMEOUT: Duration = Duration::from_secs(20);
const LARGE: &str = "SELECT value FROM kv WHERE key = 'large'";

/// A node that executes one statement at a time and queues the rest. Large frames share a 1 MiB receive
/// budget.
struct ConstrainedNode {
    node: TestNode,
    native: Arc<NativeServices>,
    receiving: Arc<ReceiveBudget>,
}

impl ConstrainedNode {
    async fn start(unsent_bytes: usize) -> ConstrainedNode {
        let long = Duration::from_secs(3600);
        let limit = ConcurrencyLimitSettings { floor: 1, ceiling: 1, target: long };
        let admission = AdmissionSettings { limit, queue: 16_384, wait: long };
        let settings = ClientSettings {
            admission,
            read_timeout: long.into(),
            write_timeout: long.into(),
            stall_timeout: long,
            unsent_bytes,
            ..ClientSettings::default()
        };
        let node = TestNode::with(settings).await;
        let receiving = ReceiveBudget::new(1 << 20, node.services.runtime().clone());
        ConstrainedNode { node, native: Arc::default(), receiving }
    }

    async fn connect(&self) -> NativeTestConnection<DuplexStream> {
        let (stream, theirs) = TestPipe::open();
        let session = NativeSession::new(self.node.services.clone(), self.native.clone());
        let connection = NativeConnection::new(theirs, session, self.receiving.clone());
        tokio::spawn(connection.run(std::future::pending()));
        let mut wire = NativeTestConnection { stream, input: BytesMut::new() };
        wire.send(0, STARTUP, &[0, 0]).await;
        wire.next_response().await.unwrap();
        wire.send(0, QUERY, &query("USE dunlin")).await;
        wire.next_response().await.unwrap();
        wire
    }

    /// Opens a connection that requests a 64 KiB value `times` times and reads none of the responses.
    async fn greedy(&self, times: i16) -> NativeTestConnection<DuplexStream> {
        let mut wire = self.connect().await;
        wire.send(0, QUERY, &insert(64 << 10)).await;
        assert_eq!(wire.next_response().await.unwrap().1, RESULT);
        let admission = &self.node.services.admission;
        let permit = admission.acquire(u64::MAX, StatementClass::default(), Duration::ZERO).await;
        for stream in 0..times {
            wire.send(stream, QUERY, &query(LARGE)).await;
        }
        wire.send(times, OPTIONS, &[]).await;
        assert_eq!(wire.next_response().await.unwrap().0, times);
        drop(permit);
        let idle = async {
            while admission.stats().in_flight > 0 {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        tokio::time::timeout(TIMEOUT, idle).await.expect("unread responses must not hold admission permits");
        wire
    }
}

fn query(text: &str) -> Vec<u8> {
    let mut body = Vec::new();
    put_bytes(&mut body, Some(text.as_bytes()));
    TestParameters::default().put(&mut body);
    body
}

fn insert(bytes: usize) -> Vec<u8> {
    query(&format!("INSERT INTO kv (key, value) VALUES ('large', '{}')", "x".repeat(bytes)))
}

#[test]
fn slow_reader_blocks_no_other_client_and_gets_all_responses() {
    run(async {
        let constrained = ConstrainedNode::start(512 << 20).await;
        let mut greedy = constrained.greedy(300).await;
        let mut other = constrained.connect().await;
        other.send(1, QUERY, &query(LARGE)).await;
        assert_eq!(other.next_response().await.unwrap().1, RESULT);
        for _ in 0..300 {
            assert!(greedy.next_response().await.unwrap().2.len() > 64 << 10);
        }
    });
}

#[test]
fn unread_responses_are_limited_by_node_budget() {
    run(async {
        let constrained = ConstrainedNode::start(5 << 20).await;
        let mut greedy = constrained.greedy(100).await;
        let mut rejected = 0;
        for _ in 0..100 {
            rejected += usize::from(greedy.next_response().await.unwrap().2.starts_with(&OVERLOADED));
        }
        assert!((19..=21).contains(&rejected), "{rejected} rejected, but 5 MiB fit 80 responses");
        assert!(
            constrained.node.services.unsent_budget.reserve(5 << 20).is_some(),
            "the whole budget was released"
        );
    });
}

#[test]
fn first_large_response_is_charged_to_budget() {
    run(async {
        let constrained = ConstrainedNode::start(1 << 20).await;
        let mut wire = constrained.connect().await;
        wire.send(0, QUERY, &insert(200 << 10)).await;
        assert_eq!(wire.next_response().await.unwrap().1, RESULT);
        let others = constrained.node.services.unsent_budget.reserve(1 << 20);
        wire.send(0, QUERY, &query(LARGE)).await;
        assert!(wire.next_response().await.unwrap().2.starts_with(&OVERLOADED));
        drop(others);
        wire.send(0, QUERY, &query(LARGE)).await;
        assert_eq!(wire.next_response().await.unwrap().1, RESULT);
    });
}

#[test]
fn heartbeat_gets_response_while_statements_are_queued() {
    run(async {
        let constrained = ConstrainedNode::start(512 << 20).await;
        let mut wire = constrained.connect().await;
        let _place = constrained
            .node
            .services
            .admission
            .acquire(u64::MAX, StatementClass::default(), Duration::ZERO)
            .await;
        for stream in 0..=8192 {
            wire.send(stream, QUERY, &query(LARGE)).await;
        }
        wire.send(9000, OPTIONS, &[]).await;
        let (stream, _, body) = tokio::time::timeout(TIMEOUT, wire.next_response()).await.unwrap().unwrap();
        assert_eq!((stream, &body[..4]), (8192, &OVERLOADED[..]));
        assert_eq!(wire.next_response().await.unwrap().0, 9000);
    });
}

#[test]
fn partial_frame_does_not_starve_others_of_memory() {
    run(async {
        let constrained = ConstrainedNode::start(512 << 20).await;
        let (mut half, mut other) = (constrained.connect().await, constrained.connect().await);
        half.stream.write_all(&[4, 0, 0, 7, QUERY, 0, 0x10, 0, 0]).await.unwrap();
        half.stream.write_all(&[0; 8 << 10]).await.unwrap();
        other.send(1, QUERY, &insert(500 << 10)).await;
        assert_eq!(other.next_response().await.unwrap().1, RESULT, "a declared length reserves no memory");
        half.stream.write_all(&vec![0; 1000 << 10]).await.unwrap();
        let mut beyond_budget = constrained.connect().await;
        beyond_budget.stream.write_all(&[4, 0, 0, 7, QUERY, 0, 0x10, 0, 0]).await.unwrap();
        beyond_budget.stream.write_all(&vec![0; 1000 << 10]).await.unwrap();
        other.send(1, QUERY, &insert(500 << 10)).await;
        assert_eq!(
            other.next_response().await.unwrap().1,
            RESULT,
            "the silent connection's memory is reclaimed"
        );
        let (stream, _, body) = half.next_response().await.unwrap();
        assert_eq!((stream, &body[..4]), (7, &OVERLOADED[..]));
        half.stream.write_all(&[0; 16 << 10]).await.unwrap();
        half.send(8, OPTIONS, &[]).await;
        assert_eq!(half.next_response().await.unwrap().0, 8, "the rest of the frame was skipped");
    });
}

#[test]
fn batch_size_includes_text_of_prepared_statements() {
    run(async {
        let node =
            TestNode::with(ClientSettings { statement_bytes: 1 << 20, ..ClientSettings::default() }).await;
        let mut client = NativeTestClient::new(&node, &Arc::default()).await;
        let long = format!("INSERT INTO kv (key, value) VALUES ('k', '{}')", "x".repeat(100_000));
        let id = client.prepare(&long).await.id;
        let mut body = vec![1, 0, 11];
        for _ in 0..11 {
            body.push(1);
            put_short_bytes(&mut body, &id);
            put_short(&mut body, 0);
        }
        body.extend([0, 4, 0]);
        let (kind, message) = failure(client.request(BATCH, body).await);
        assert!(kind == NativeErrorKind::Invalid && message.contains("the maximum is 1048576"), "{message}");
    });
}

#[test]
fn prepared_statement_keeps_its_keyspace_and_marker_count() {
    run(async {
        let node = TestNode::start().await;
        let mut client = NativeTestClient::new(&node, &Arc::default()).await;
        client.query("INSERT INTO kv (key, value) VALUES ('k', 'here')", TestParameters::default()).await;
        let id = client.prepare("SELECT value FROM kv WHERE key = ?").await.id;
        assert_eq!(
            client.query("USE system", TestParameters::default()).await.message,
            NativeResponse::Keyspace("system".into())
        );
        let values = vec![Some(&b"k"[..]); 65_535];
        let (_, message) = failure(
            client.execute(&id, TestParameters { values: &values, ..TestParameters::default() }).await,
        );
        assert!(message.starts_with("65535 values supplied for 1 bind marker"), "{message}");
        let read =
            client.execute(&id, TestParameters { values: &values[..1], ..TestParameters::default() }).await;
        assert!(
            matches!(&read.message, NativeResponse::Rows(rows) if text(&cells(rows)[0]) == "here"),
            "{read:?}"
        );
    });
}

//! Frame-level tests of native protocol requests on a single node.
#![allow(clippy::disallowed_methods)] // tests spawn their own tasks and sleep

mod bounds;
mod budget;
mod conditions;
mod conflicts;
mod contexts;
mod counters;
mod idioms;
mod pages;
mod payload;
mod recreated;
mod retries;
mod system_schema;
mod version_5;
mod watch;
mod wire;

use super::NativeServices;
use super::outcome::RequestOutcome;
use super::reply::ResponseEnvelope;
use super::session::NativeSession;
use super::turn::ConnectionTurn;
use crate::text::tests::types::example;
use crate::text::tests::{SUPERUSER_PASSWORD, TestNode, audit, run};
use bytes::{Buf, Bytes};
use dunlin_cql::value::{value_bytes, value_literal_from_text};
use dunlin_native::response::{NativeErrorKind, NativeEvent, PreparedResult, RowsResult};
use dunlin_native::wire::{put_bytes, put_int, put_short, put_short_bytes, put_string};
use dunlin_native::{ColumnType, NativeFrame, NativeResponse};
use dunlin_query::ClientSettings;
use dunlin_query::limits::admission::AdmissionSettings;
use dunlin_query::limits::concurrency_limit::ConcurrencyLimitSettings;
use dunlin_query::limits::statement_class::StatementClass;
use dunlin_query::tracking::audit::{AuditCategory, AuditStream};
use std::sync::Arc;
use std::time::Duration;

const STARTUP: u8 = 0x01;
const OPTIONS: u8 = 0x05;
const AUTH_RESPONSE: u8 = 0x0f;
const QUERY: u8 = 0x07;
const PREPARE: u8 = 0x09;
const EXECUTE: u8 = 0x0a;
const REGISTER: u8 = 0x0b;
const BATCH: u8 = 0x0d;

/// Query parameters of a test request.
#[derive(Clone, Default)]
struct TestParameters<'a> {
    values: &'a [Option<&'a [u8]>],
    page_size: Option<i32>,
    page: Option<Bytes>,
    timestamp: Option<i64>,
    skips_metadata: bool,
}

impl TestParameters<'_> {
    /// Appends `<query_parameters>` with consistency level QUORUM.
    fn put(&self, out: &mut Vec<u8>) {
        put_short(out, 4);
        let bit = |there: bool, bit: u8| if there { bit } else { 0 };
        out.push(
            bit(!self.values.is_empty(), 1)
                | bit(self.skips_metadata, 2)
                | bit(self.page_size.is_some(), 4)
                | bit(self.page.is_some(), 8)
                | bit(self.timestamp.is_some(), 0x20),
        );
        if !self.values.is_empty() {
            put_short(out, self.values.len() as u16);
            for value in self.values {
                put_bytes(out, *value);
            }
        }
        if let Some(size) = &self.page_size {
            put_int(out, *size);
        }
        if let Some(page) = &self.page {
            put_bytes(out, Some(page));
        }
        if let Some(at) = &self.timestamp {
            out.extend_from_slice(&at.to_be_bytes());
        }
    }
}

struct NativeTestClient {
    session: NativeSession,
}

impl NativeTestClient {
    async fn new(node: &TestNode, native: &Arc<NativeServices>) -> NativeTestClient {
        let mut client =
            NativeTestClient { session: NativeSession::new(node.services.clone(), native.clone()) };
        assert_eq!(client.request(STARTUP, vec![0, 0]).await.message, NativeResponse::Ready);
        client.query("USE dunlin", TestParameters::default()).await;
        client
    }

    fn handle_frame(&mut self, frame: NativeFrame) -> RequestOutcome {
        self.session.handle_frame(&ConnectionTurn::begin(&self.session.entrance.services), frame)
    }

    async fn request(&mut self, opcode: u8, body: Vec<u8>) -> ResponseEnvelope {
        self.handle_frame(NativeFrame { flags: 0, stream: 1, opcode, body: body.into() })
            .into_response()
            .await
    }

    async fn query(&mut self, text: &str, with: TestParameters<'_>) -> ResponseEnvelope {
        let mut body = Vec::new();
        put_bytes(&mut body, Some(text.as_bytes()));
        with.put(&mut body);
        self.request(QUERY, body).await
    }

    async fn rows(&mut self, text: &str, with: TestParameters<'_>) -> RowsResult {
        match self.query(text, with).await.message {
            NativeResponse::Rows(rows) => rows,
            other => panic!("{text}: {other:?}"),
        }
    }

    async fn prepare(&mut self, text: &str) -> PreparedResult {
        let mut body = Vec::new();
        put_bytes(&mut body, Some(text.as_bytes()));
        match self.request(PREPARE, body).await.message {
            NativeResponse::Prepared(prepared) => prepared,
            other => panic!("{text}: {other:?}"),
        }
    }

    async fn execute(&mut self, id: &Bytes, with: TestParameters<'_>) -> ResponseEnvelope {
        let mut body = Vec::new();
        put_short_bytes(&mut body, id);
        with.put(&mut body);
        self.request(EXECUTE, body).await
    }
}

fn failure(response: ResponseEnvelope) -> (NativeErrorKind, String) {
    match response.message {
        NativeResponse::Error(failure) => (failure.kind, failure.message),
        other => panic!("expected an error, got {other:?}"),
    }
}

/// Returns the cells of all rows; `None` is null.
fn cells(rows: &RowsResult) -> Vec<Option<Bytes>> {
    assert_eq!(rows.values().count(), rows.count * rows.columns.list().len());
    rows.values().map(|value| value.map(Bytes::copy_from_slice)).collect()
}

fn text(cell: &Option<Bytes>) -> &str {
    std::str::from_utf8(cell.as_deref().unwrap_or(b"null")).unwrap()
}

#[test]
fn prepare_reports_markers_and_result_columns() {
    run(async {
        let (node, native) = (TestNode::start().await, Arc::<NativeServices>::default());
        let mut client = NativeTestClient::new(&node, &native).await;
        let insert = client.prepare("INSERT INTO lww (k, v) VALUES (?, ?) USING TTL ?").await;
        let names: Vec<_> = insert.markers.list().iter().map(|column| column.name.as_str()).collect();
        assert_eq!((names, &insert.keys[..]), (vec!["k", "v", "[ttl]"], &[0][..]));
        let (key, value, ttl) = ((-7i64).to_be_bytes(), 0.5f64.to_be_bytes(), 60i32.to_be_bytes());
        let values = [Some(&key[..]), Some(&value[..]), Some(&ttl[..])];
        let done =
            client.execute(&insert.id, TestParameters { values: &values, ..TestParameters::default() }).await;
        assert_eq!(done.message, NativeResponse::Void);
        let select = client.prepare("SELECT v, TTL(v) AS left FROM lww WHERE k = :key").await;
        assert_eq!(select.markers.list()[0].name, "key");
        let long = client.prepare(&format!("SELECT v FROM lww WHERE k = ?{}", " ".repeat(20_000))).await;
        assert_eq!(long.markers.list()[0].name, "k");
        // Another session on the same node can execute it too.
        let mut other = NativeTestClient::new(&node, &native).await;
        let read = other
            .execute(&select.id, TestParameters { values: &values[..1], ..TestParameters::default() })
            .await;
        let NativeResponse::Rows(rows) = read.message else { panic!("{read:?}") };
        assert_eq!(rows.columns, select.result.unwrap());
        assert_eq!(cells(&rows), [Some(Bytes::copy_from_slice(&value)), Some(Bytes::copy_from_slice(&ttl))]);
    });
}

#[test]
fn prepared_statement_is_evicted_when_table_is_replaced() {
    run(async {
        let (node, native) = (TestNode::start().await, Arc::<NativeServices>::default());
        let mut client = NativeTestClient::new(&node, &native).await;
        let select = client.prepare("SELECT * FROM kv WHERE key = ?").await;
        let with = TestParameters { values: &[Some(b"a")], ..TestParameters::default() };
        assert!(matches!(client.execute(&select.id, with.clone()).await.message, NativeResponse::Rows(_)));
        assert!(matches!(
            client.query("DROP TABLE kv", TestParameters::default()).await.message,
            NativeResponse::SchemaChange(_)
        ));
        let create = "CREATE TABLE kv (key text PRIMARY KEY, other bigint)";
        assert!(matches!(
            client.query(create, TestParameters::default()).await.message,
            NativeResponse::SchemaChange(_)
        ));
        let (kind, _) = failure(client.execute(&select.id, with.clone()).await);
        assert_eq!(kind, NativeErrorKind::Unprepared(select.id.clone()));
        let again = client.prepare("SELECT * FROM kv WHERE key = ?").await;
        assert_eq!(again.id, select.id, "drivers compare ids");
        assert_ne!(again.result, select.result);
        assert!(matches!(client.execute(&again.id, with).await.message, NativeResponse::Rows(_)));
    });
}

#[test]
fn paging_resumes_in_any_session_and_unpaged_result_is_complete() {
    run(async {
        let (node, native) = (TestNode::start().await, Arc::<NativeServices>::default());
        let mut client = NativeTestClient::new(&node, &native).await;
        for n in 0..25 {
            let insert = format!("INSERT INTO lww (k, v) VALUES ({n}, {n})");
            assert_eq!(client.query(&insert, TestParameters::default()).await.message, NativeResponse::Void);
        }
        let (mut page, mut keys) = (None, Vec::new());
        loop {
            let mut client = NativeTestClient::new(&node, &native).await;
            let with = TestParameters { page_size: Some(10), page, ..TestParameters::default() };
            let rows = client.rows("SELECT k FROM lww", with).await;
            assert!(rows.count <= 10);
            keys.extend(cells(&rows));
            page = rows.page;
            if page.is_none() {
                break;
            }
        }
        let whole = client.rows("SELECT k FROM lww", TestParameters::default()).await;
        assert_eq!((whole.count, cells(&whole)), (25, keys));
    });
}

#[test]
fn identical_batch_statements_are_each_applied_exactly_once() {
    run(async {
        let (node, native) = (TestNode::start().await, Arc::<NativeServices>::default());
        let mut client = NativeTestClient::new(&node, &native).await;
        let writes =
            ["a", "b", "a"].map(|value| format!("INSERT INTO kv (key, value) VALUES ('k', '{value}');"));
        let mut frame = vec![1, 0, 3];
        for write in &writes {
            frame.push(0);
            put_bytes(&mut frame, Some(write.as_bytes()));
            put_short(&mut frame, 0);
        }
        TestParameters { timestamp: Some(1000), ..TestParameters::default() }.put(&mut frame);
        let mut as_text = Vec::new();
        put_bytes(&mut as_text, Some(format!("BEGIN BATCH {} APPLY BATCH", writes.concat()).as_bytes()));
        TestParameters { timestamp: Some(2000), ..TestParameters::default() }.put(&mut as_text);
        for (opcode, body) in [(BATCH, frame), (QUERY, as_text)] {
            // A retried batch must not undo a write that came in between.
            for expected in ["a", "later"] {
                assert_eq!(client.request(opcode, body.clone()).await.message, NativeResponse::Void);
                let rows =
                    client.rows("SELECT value FROM kv WHERE key = 'k'", TestParameters::default()).await;
                assert_eq!(cells(&rows).iter().map(text).collect::<Vec<_>>(), [expected]);
                client
                    .query("INSERT INTO kv (key, value) VALUES ('k', 'later')", TestParameters::default())
                    .await;
            }
        }
    });
}

#[test]
fn client_timestamp_orders_last_write_wins_writes() {
    run(async {
        let (node, native) = (TestNode::start().await, Arc::<NativeServices>::default());
        let mut client = NativeTestClient::new(&node, &native).await;
        for (value, at) in [(1, 1000), (2, 999), (3, -1000)] {
            let insert = format!("INSERT INTO lww (k, v) VALUES (1, {value})");
            let with = TestParameters { timestamp: Some(at), ..TestParameters::default() };
            assert_eq!(client.query(&insert, with).await.message, NativeResponse::Void);
        }
        let rows = client.rows("SELECT v FROM lww WHERE k = 1", TestParameters::default()).await;
        assert_eq!(cells(&rows)[0].as_deref(), Some(&1f64.to_be_bytes()[..]));
    });
}

#[test]
fn latest_sibling_is_returned_until_context_replaces_all() {
    run(async {
        let (node, native) = (TestNode::start().await, Arc::<NativeServices>::default());
        let mut client = NativeTestClient::new(&node, &native).await;
        let context =
            client.rows("SELECT CONTEXT(value) FROM kv WHERE key = 'c'", TestParameters::default()).await;
        assert_eq!(context.count, 1, "an absent key has a context too");
        let context = cells(&context)[0].clone().unwrap();
        let write = client.prepare("INSERT INTO kv (key, value) VALUES ('c', ?) USING CONTEXT ?").await;
        assert_eq!(write.result.as_ref().unwrap().list()[0].name, "context");
        for value in ["milk", "bread"] {
            let values = [Some(value.as_bytes()), Some(&context[..])];
            let done = client
                .execute(&write.id, TestParameters { values: &values, ..TestParameters::default() })
                .await;
            assert!(matches!(done.message, NativeResponse::Rows(_)), "{done:?}");
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        let read = client.query("SELECT value FROM kv WHERE key = 'c'", TestParameters::default()).await;
        assert!(read.extras.warnings[0].starts_with("2 values of this key"), "{read:?}");
        let NativeResponse::Rows(rows) = read.message else { panic!("rows") };
        assert_eq!(cells(&rows).iter().map(text).collect::<Vec<_>>(), ["bread"]);
        let seen = client
            .rows("SELECT value, CONTEXT(value) FROM kv WHERE key = 'c'", TestParameters::default())
            .await;
        let context = cells(&seen)[1].clone().unwrap();
        let values = [Some(&b"both"[..]), Some(&context[..])];
        client.execute(&write.id, TestParameters { values: &values, ..TestParameters::default() }).await;
        let rows = client.rows("SELECT value FROM kv WHERE key = 'c'", TestParameters::default()).await;
        assert_eq!(cells(&rows).iter().map(text).collect::<Vec<_>>(), ["both"]);
    });
}

#[test]
fn batch_executes_text_and_prepared_statements() {
    run(async {
        let (node, native) = (TestNode::start().await, Arc::<NativeServices>::default());
        let mut client = NativeTestClient::new(&node, &native).await;
        let insert = client.prepare("INSERT INTO kv (key, value) VALUES (?, 'x')").await;
        let mut body = vec![1];
        put_short(&mut body, 2);
        body.push(1);
        put_short_bytes(&mut body, &insert.id);
        put_short(&mut body, 1);
        put_bytes(&mut body, Some(b"a"));
        body.push(0);
        put_bytes(&mut body, Some(b"INSERT INTO kv (key, value) VALUES ('b', 'y')"));
        put_short(&mut body, 0);
        put_short(&mut body, 4);
        body.push(0);
        audit::select(&node, &[AuditCategory::Write], &[], &[]);
        assert_eq!(client.request(BATCH, body).await.message, NativeResponse::Void);
        let count = client.rows("SELECT COUNT(*) FROM kv", TestParameters::default()).await;
        assert_eq!(cells(&count)[0].as_deref(), Some(&2u64.to_be_bytes()[..]));
        assert_eq!(
            audit::take(&node, AuditStream::Data),
            [
                "write - OK INSERT INTO kv (key, value) VALUES (?, 'x'); INSERT INTO kv (key, value) VALUES ('b', 'y')"
            ]
        );
    });
}

#[test]
fn rejected_requests_and_reads_of_system_tables_are_audited() {
    run(async {
        let (node, native) = (TestNode::start().await, Arc::<NativeServices>::default());
        let mut client = NativeTestClient::new(&node, &native).await;
        audit::select(&node, &[AuditCategory::Read, AuditCategory::Rejected], &[], &[]);
        client.query("SELECT * FROM system.local", TestParameters::default()).await;
        client.query("DROP TABLE absent", TestParameters::default()).await;
        let mut body = Vec::new();
        put_bytes(&mut body, Some(b"CREATE ROLE ann WITH PASSWORD = 'hush' 'hush'"));
        client.request(PREPARE, body).await;
        assert_eq!(audit::take(&node, AuditStream::Data), ["read - OK SELECT * FROM system.local"]);
        assert_eq!(
            audit::take(&node, AuditStream::Rejected),
            ["schema - INVALID DROP TABLE absent", "role - SYNTAX CREATE ROLE ***"]
        );
    });
}

#[test]
fn system_schema_tables_match_cassandra() {
    run(async {
        let (node, native) = (TestNode::start().await, Arc::<NativeServices>::default());
        let mut client = NativeTestClient::new(&node, &native).await;
        let select = "SELECT column_name, kind, type FROM system_schema.columns WHERE keyspace_name = 'dunlin' AND table_name = 'lww'";
        let rows = client.rows(select, TestParameters::default()).await;
        let found: Vec<String> = cells(&rows).iter().map(|cell| text(cell).to_owned()).collect();
        assert_eq!(found, ["k", "partition_key", "bigint", "v", "regular", "double"]);
        let json = "SELECT keyspace_name, toJson(replication) AS replication FROM system_schema.keyspaces";
        let rows = client.rows(json, TestParameters::default()).await;
        assert_eq!(rows.columns.list()[1].name, "replication");
        assert!(text(&cells(&rows)[1]).contains("\"replication_factor\": \"1\""));
        let local =
            client.rows("SELECT * FROM system.local WHERE key='local'", TestParameters::default()).await;
        let tokens = local.columns.list().iter().position(|column| column.name == "tokens").unwrap();
        assert_eq!(cells(&local)[tokens].as_ref().unwrap().clone().get_i32(), 16, "the node owns all vnodes");
        let prepared =
            client.prepare("SELECT table_name FROM system_schema.tables WHERE keyspace_name IN ?").await;
        assert!(matches!(prepared.markers.list()[0].ty, ColumnType::List(_)));
        for unknown in
            ["SELECT * FROM system_schema.scylla_tables", "SELECT toJson(missing) FROM system.local"]
        {
            assert_eq!(
                failure(client.query(unknown, TestParameters::default()).await).0,
                NativeErrorKind::Invalid
            );
        }
    });
}

#[test]
fn errors_are_descriptive_and_keep_session_usable() {
    run(async {
        let (node, native) = (TestNode::start().await, Arc::<NativeServices>::default());
        let mut client = NativeTestClient::new(&node, &native).await;
        let unknown = Bytes::from_static(&[7; 16]);
        let (kind, _) = failure(client.execute(&unknown, TestParameters::default()).await);
        assert_eq!(kind, NativeErrorKind::Unprepared(unknown));
        let insert = "INSERT INTO lww (k, v) VALUES (?, ?)";
        let with = TestParameters { values: &[Some(b"abc"), None], ..TestParameters::default() };
        let (kind, message) = failure(client.query(insert, with).await);
        assert_eq!(kind, NativeErrorKind::Invalid);
        assert!(
            message.starts_with(
                "invalid value for k of type bigint: the 3-byte bound value is not a valid bigint"
            ),
            "{message}"
        );
        let (kind, message) = failure(client.query("CONSISTENCY ONE", TestParameters::default()).await);
        assert_eq!((kind, message.contains("text protocol")), (NativeErrorKind::Invalid, true), "{message}");
        let long =
            client.query(&format!("USE system{}", " ".repeat(20_000)), TestParameters::default()).await;
        assert_eq!(failure(long).0, NativeErrorKind::Invalid);
        let (kind, _) = failure(
            client.query("CREATE TABLE lww (k text PRIMARY KEY, v text)", TestParameters::default()).await,
        );
        let there = NativeErrorKind::AlreadyExists { keyspace: "dunlin".into(), table: "lww".into() };
        assert_eq!(kind, there);
        for opcode in [QUERY, PREPARE, EXECUTE, BATCH, REGISTER, 0x77] {
            assert_eq!(
                failure(client.request(opcode, vec![0]).await).0,
                NativeErrorKind::Protocol,
                "{opcode}"
            );
        }
        assert!(matches!(client.request(OPTIONS, Vec::new()).await.message, NativeResponse::Supported(_)));
    });
}

#[test]
fn busy_node_queues_driver_requests_instead_of_rejecting() {
    run(async {
        let limit = ConcurrencyLimitSettings { floor: 1, ceiling: 1, target: Duration::from_millis(100) };
        let admission = AdmissionSettings { limit, queue: 100, wait: Duration::from_millis(1) };
        let node = TestNode::with(ClientSettings { admission, ..ClientSettings::default() }).await;
        let mut client = NativeTestClient::new(&node, &Arc::default()).await;
        let permit = node.services.admission.acquire(1, StatementClass::default(), Duration::ZERO).await;
        assert!(permit.is_ok());
        let insert = client.query("INSERT INTO kv (key, value) VALUES ('a', 'b')", TestParameters::default());
        let leave = async {
            tokio::time::sleep(Duration::from_millis(50)).await;
            drop(permit);
        };
        let (response, ()) = futures::future::join(insert, leave).await;
        assert_eq!(response.message, NativeResponse::Void);
    });
}

#[test]
fn session_receives_only_registered_events() {
    run(async {
        let node = TestNode::start().await;
        let mut client = NativeTestClient::new(&node, &Arc::default()).await;
        let event = NativeEvent::Up("127.0.0.1:9042".parse().unwrap());
        assert!(!client.session.wants(&event));
        for kind in ["STATUS_CHANGE", "SCHEMA_CHANGE", "NEWS_OF_ANOTHER_SERVER"] {
            let mut kinds = Vec::new();
            put_short(&mut kinds, 1);
            put_string(&mut kinds, kind);
            assert_eq!(client.request(REGISTER, kinds).await.message, NativeResponse::Ready);
            assert!(client.session.wants(&event), "registering {kind} keeps earlier registrations");
        }
    });
}

#[test]
fn every_type_round_trips_as_bound_value() {
    run(async {
        let (node, native) = (TestNode::start().await, Arc::<NativeServices>::default());
        let mut client = NativeTestClient::new(&node, &native).await;
        for value_type in ColumnType::SCALARS.iter().take(18) {
            let (name, (_, shown)) = (value_type.name(), example(value_type));
            client
                .query(
                    &format!("CREATE TABLE of_{name} (k {name} PRIMARY KEY, v {name})"),
                    TestParameters::default(),
                )
                .await;
            let insert = client.prepare(&format!("INSERT INTO of_{name} (k, v) VALUES (?, ?)")).await;
            let types: Vec<_> = insert.markers.list().iter().map(|c| c.ty.to_string()).collect();
            assert_eq!(types, [name, name]);
            let value = value_bytes(value_type, value_literal_from_text(value_type, shown).unwrap()).unwrap();
            let values = [Some(&value[..]), Some(&value[..])];
            let done = client
                .execute(&insert.id, TestParameters { values: &values, ..TestParameters::default() })
                .await;
            assert!(!matches!(done.message, NativeResponse::Error(_)), "{name}: {done:?}");
            let select = format!("SELECT k, v FROM of_{name} WHERE k = ?");
            let rows = client
                .rows(&select, TestParameters { values: &values[..1], ..TestParameters::default() })
                .await;
            assert_eq!(cells(&rows), [Some(value.clone()), Some(value.clone())], "{name}");
        }
    });
}

#[test]
#[allow(clippy::too_many_lines, reason = "one scenario, whose steps share their state")]
fn driver_logs_in_and_is_limited_to_role_permissions() {
    run(async {
        let (node, native) = (TestNode::start().await, Arc::<NativeServices>::default());
        node.enable_authentication();
        let login = async |user: &str, password: &str| {
            let session = NativeSession::new(node.services.clone(), native.clone());
            let mut client = NativeTestClient { session };
            let asked = client.request(STARTUP, vec![0, 0]).await.message;
            assert_eq!(
                asked,
                NativeResponse::Authenticate("org.apache.cassandra.auth.PasswordAuthenticator")
            );
            let early = client.query("SELECT * FROM system.local", TestParameters::default()).await;
            assert_eq!(failure(early).0, NativeErrorKind::BadCredentials);
            let mut token = Vec::new();
            put_bytes(&mut token, Some(format!("\0{user}\0{password}").as_bytes()));
            let response = client.request(AUTH_RESPONSE, token.clone()).await;
            // Only one attempt per connection.
            assert_eq!(failure(client.request(AUTH_RESPONSE, token).await).0, NativeErrorKind::Protocol);
            client.query("USE dunlin", TestParameters::default()).await;
            (client, response)
        };
        let (mut admin, response) = login("admin", SUPERUSER_PASSWORD).await;
        assert_eq!(response.message, NativeResponse::Authenticated);
        let create = "CREATE ROLE ann WITH PASSWORD = 'secret' AND LOGIN = true";
        assert_eq!(admin.query(create, TestParameters::default()).await.message, NativeResponse::Void);
        let mut body = Vec::new();
        put_bytes(&mut body, Some(b"ALTER ROLE ann WITH PASSWORD = 'secret'"));
        TestParameters::default().put(&mut body);
        let traced =
            admin.handle_frame(NativeFrame { flags: 2, stream: 1, opcode: QUERY, body: body.into() });
        let RequestOutcome::Running(response) = traced else {
            panic!("expected the request to run asynchronously")
        };
        assert!(response.await.extras.trace.is_some());
        let traces = admin.rows("SELECT * FROM system_traces.sessions", TestParameters::default()).await;
        assert_eq!(traces.count, 1);
        assert!(traces.values().flatten().all(|cell| !String::from_utf8_lossy(cell).contains("secret")));
        let (mut stranger, rejected) = login("ann", "wrong").await;
        assert_eq!(
            failure(rejected),
            (NativeErrorKind::BadCredentials, "Provided username and/or password are incorrect".to_owned())
        );
        let rejected = stranger.query("SELECT * FROM kv", TestParameters::default()).await;
        assert_eq!(failure(rejected).0, NativeErrorKind::BadCredentials);
        let (mut ann, _) = login("ann", "secret").await;
        let traces = ann.rows("SELECT * FROM system_traces.sessions", TestParameters::default()).await;
        assert_eq!(traces.count, 0, "other users' traces must not be visible");
        let known = admin.prepare("SELECT * FROM kv WHERE key = ?").await;
        let with = TestParameters { values: &[Some(b"a")], ..TestParameters::default() };
        let (kind, message) = failure(ann.execute(&known.id, with.clone()).await);
        assert_eq!(kind, NativeErrorKind::Unauthorized);
        assert_eq!(message, "User ann has no SELECT permission on <table dunlin.kv> or any of its parents");
        assert_eq!(
            admin.query("GRANT SELECT ON kv TO ann", TestParameters::default()).await.message,
            NativeResponse::Void
        );
        assert!(matches!(ann.execute(&known.id, with).await.message, NativeResponse::Rows(_)));
        let roles = ann.rows("LIST ROLES", TestParameters::default()).await;
        assert_eq!(
            cells(&roles),
            [&b"ann"[..], &[0], &[1], &[0; 4], b"ALL"].map(|cell| Some(Bytes::from_static(cell)))
        );
        assert_eq!(
            admin.query("DROP ROLE ann", TestParameters::default()).await.message,
            NativeResponse::Void
        );
        for text in ["SELECT * FROM kv", "SELECT * FROM system.local", "DESCRIBE SCHEMA"] {
            assert_eq!(
                failure(ann.query(text, TestParameters::default()).await).0,
                NativeErrorKind::Unauthorized,
                "{text}"
            );
        }
    });
}

//! Tests of the HTTP interface on a single node, over connections in memory.
#![allow(clippy::disallowed_methods)] // the tests run on tokio's tasks and timers

mod access;
mod bounds;
mod bytes_only;
mod counter;
mod documents;
mod events;
mod expiry;
mod headers;
mod health;
mod key;
mod large;
mod lease;
mod listing;
mod many;
mod names;
mod numbers;
mod outages;
mod query;

use super::session::HttpSession;
use super::{OriginPolicy, connection};
use crate::receive_budget::ReceiveBudget;
use crate::text::TextSession;
use crate::text::tests::{SUPERUSER_PASSWORD, TestNode, run};
use bytes::Bytes;
use data_encoding::BASE64;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::{HeaderMap, Request, Response};
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use std::future::pending;
use std::sync::Arc;
use tokio::io::DuplexStream;

const AS_JSON: (&str, &str) = ("Accept", "application/json");
const FILES: &str = "CREATE TABLE files (bucket text, name text, data text, PRIMARY KEY (bucket, name)) WITH conflicts = 'siblings'";

async fn node_with(statements: &[&str]) -> TestNode {
    let node = TestNode::start().await;
    execute(&node, statements).await;
    node
}

/// Starts a node with the default tables of a cluster, and then runs `statements`.
async fn node_with_default_tables(statements: &[&str]) -> TestNode {
    node_with(&[&dunlin_cql::system::CREATE_DEFAULT_TABLES[1..], statements].concat()).await
}

async fn execute(node: &TestNode, statements: &[&str]) {
    let mut session = TextSession::new(Arc::clone(&node.services));
    for statement in statements {
        let reply = session.execute(statement).await;
        assert!(matches!(reply.body, dunlin_cql::Body::Ok(_)), "{statement}: {reply:?}");
    }
}

async fn execute_as_superuser(node: &TestNode, statements: &[&str]) {
    let login = format!("LOGIN 'admin' '{SUPERUSER_PASSWORD}'");
    execute(node, &[&[login.as_str()], statements].concat()).await;
}

/// Turns on logins, and creates the role `reader` with these `OPTIONS`, which may only read `kv`. Returns the value of its
/// `Authorization` header.
async fn create_reader(node: &TestNode, options: &str) -> String {
    // A password may contain the colon that separates it from the role.
    let password = "a:long-password";
    node.enable_authentication();
    let role =
        format!("CREATE ROLE reader WITH PASSWORD = '{password}' AND LOGIN = true AND OPTIONS = {options}");
    execute_as_superuser(node, &[&role, "GRANT SELECT ON dunlin.kv TO reader"]).await;
    format!("Basic {}", BASE64.encode(format!("reader:{password}").as_bytes()))
}

/// Opens a connection, which the node closes when `drain` completes.
fn open(node: &TestNode, drain: impl Future<Output = ()> + Send + 'static) -> DuplexStream {
    open_on(node, ReceiveBudget::of_port(&node.services), drain)
}

/// Like [`open`], on a port with this budget.
fn open_on(
    node: &TestNode,
    receiving: Arc<ReceiveBudget>,
    drain: impl Future<Output = ()> + Send + 'static,
) -> DuplexStream {
    let services = Arc::clone(&node.services);
    let policy =
        OriginPolicy { names: vec!["db.example".into()], origins: vec!["https://shop.example".into()] };
    let (ours, theirs) = tokio::io::duplex(4096);
    tokio::spawn(connection::serve(
        theirs,
        HttpSession::new(services, Arc::new(policy), None),
        receiving,
        drain,
    ));
    ours
}

struct TestHttpClient(SendRequest<Full<Bytes>>);

impl TestHttpClient {
    async fn connect(node: &TestNode) -> TestHttpClient {
        TestHttpClient::over(open(node, pending())).await
    }

    async fn over(stream: DuplexStream) -> TestHttpClient {
        let (sender, connection) = handshake(TokioIo::new(stream)).await.unwrap();
        tokio::spawn(connection);
        TestHttpClient(sender)
    }

    /// Sends a request such as `GET kv/a`, whose path is relative to the default keyspace.
    async fn start(&mut self, line: &str, headers: &[(&str, &str)], body: &[u8]) -> Response<Incoming> {
        let (method, path) = line.split_once(' ').unwrap();
        let base = if path.starts_with('/') || path.starts_with("http:") { "" } else { "/v1/dunlin/" };
        let mut request = Request::builder().method(method).uri(format!("{base}{path}"));
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        if headers.iter().all(|(name, _)| *name != "Host") {
            request = request.header("Host", "localhost");
        }
        self.0.ready().await.unwrap();
        self.0.send_request(request.body(Full::from(body.to_vec())).unwrap()).await.unwrap()
    }

    /// Sends a request, and checks the status of the response.
    async fn expect(
        &mut self,
        status: u16,
        line: &str,
        headers: &[(&str, &str)],
        body: impl AsRef<[u8]>,
    ) -> TestHttpResponse {
        let (head, body) = self.start(line, headers, body.as_ref()).await.into_parts();
        let body = body.collect().await.unwrap().to_bytes();
        assert_eq!(head.status, status, "{line} {headers:?}: {body:?}");
        TestHttpResponse { headers: head.headers, body }
    }

    async fn get(&mut self, status: u16, path: &str) -> TestHttpResponse {
        self.expect(status, &format!("GET {path}"), &[], "").await
    }

    async fn put(&mut self, path: &str, value: impl AsRef<[u8]>) {
        self.expect(204, &format!("PUT {path}"), &[], value).await;
    }
}

struct TestHttpResponse {
    headers: HeaderMap,
    body: Bytes,
}

impl TestHttpResponse {
    fn header(&self, name: &str) -> &str {
        self.headers[name].to_str().unwrap()
    }

    /// Returns the header with which a write passes this response's context.
    fn context(&self) -> [(&str, &str); 1] {
        [("Dunlin-Context", self.header("Dunlin-Context"))]
    }

    fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap()
    }

    /// Returns one member of each row.
    fn of_rows(&self, member: &str) -> Value {
        self.json()["rows"].as_array().unwrap().iter().map(|row| row[member].clone()).collect()
    }
}

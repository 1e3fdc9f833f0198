//! The fuzz target for the HTTP port: the bytes of one connection to a whole node, in virtual time.

use dunlin_cluster::{JoinMode, NameResolver};
use dunlin_frontend::http::serve_in_memory;
use dunlin_frontend::receive_budget::ReceiveBudget;
use dunlin_node::config::{Config, Size};
use dunlin_node::settings::StoreMode;
use dunlin_node::{Node, NodeParts, WorkerParts};
use dunlin_testkit::executor::{SimRuntime, SimWorld};
use dunlin_testkit::fs::MemFs;
use dunlin_testkit::network::{Network, NetworkConditions, SimTransport};
use dunlin_types::runtime::{BoxFuture, SharedRuntime};
use serde_json::Value;
use std::io::{self, BufRead};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// Time for which the client reads responses. Computation takes no virtual time.
const READ_TIME: Duration = Duration::from_millis(50);
/// Time within which the node must notice that the client has gone.
const CLOSE_TIME: Duration = Duration::from_secs(30);

/// The tables besides the default ones.
const TABLES: [&str; 3] = [
    "files (p int, c text, size double, tags set<text>, PRIMARY KEY (p, c)) WITH conflicts = 'siblings'",
    "latest (a uuid, b blob, v map<int, text>, PRIMARY KEY ((a, b))) WITH conflicts = 'last_write_wins'",
    "votes (key text PRIMARY KEY, up counter, down counter)",
];

/// Requests, each with its status: the method, the path (within the keyspace, unless it begins with a slash), further
/// headers and the body. None changes the schema, because the node would keep every mutation of it.
const SEEDS: &[(u16, &str, &str, &str, &str)] = &[
    (204, "PUT", "kv/a%2Fb?ttl=600&consistency=ONE", "Idempotency-Key: first\r\n", "milk"),
    (200, "GET", "kv/a/b", "Accept: application/json\r\nIf-None-Match: \"x\"\r\n", ""),
    (200, "HEAD", "kv/a/b?consistency=SERIAL", "", ""),
    (412, "PUT", "kv/a/b?serial_consistency=LOCAL_SERIAL", "If-None-Match: *\r\n", "tea"),
    (204, "PATCH", "kv/a/b?ttl=0", "", ""),
    (400, "DELETE", "kv/a/b", "Dunlin-Context: AQAAAAAAAAAAAAAAAAAA\r\n", ""),
    (204, "DELETE", "kv/a/b", "If-Match: *\r\n", ""),
    (204, "PUT", "blobs/b", "Transfer-Encoding: chunked\r\n", "2\r\n\0\x01\r\n0\r\n\r\n"),
    (200, "GET", "blobs/b", "", "GET /v1/dunlin/blobs HTTP/1.0\r\nHost: [::1]:9040\r\n\r\n"),
    (204, "PUT", "files/1/a/b", "", r#"{"size": 1.5e3, "tags": ["x", "\u00e9"]}"#),
    (200, "GET", "files/1?prefix=a%2F&limit=1", "", ""),
    (200, "GET", "files/1?watch&prefix=a", "", ""),
    (200, "GET", "kv?since=now", "Accept: text/event-stream\r\n", ""),
    (200, "POST", "files", "", r#"{"get": [[1, "a/b"], [2, ""]]}"#),
    (204, "DELETE", "files/1?prefix=b", "", ""),
    (204, "POST", "kv", "", r#"{"put": [{"key": "c", "value": "x", "ttl": 9}], "delete": [{"key": "d"}]}"#),
    (200, "GET", "kv?prefix=c", "", ""),
    (400, "GET", "kv?page=AQAA", "", ""),
    (204, "PUT", "latest/123e4567-e89b-12d3-a456-426614174000/0xcafe", "", r#"{"1": "x"}"#),
    (404, "GET", "counts/c", "Authorization: Basic YTpi\r\n", ""),
    (403, "OPTIONS", "kv/c", "Origin: https://shop.example\r\nAccess-Control-Request-Method: PUT\r\n", ""),
    (204, "PUT", "kv/c?ttl=9", "If-Match: *\r\n", "renewed"),
    (204, "PUT", "blobs/j", "Content-Type: application/vnd.dunlin.value+json\r\n", r#""0x00ff22""#),
    (206, "GET", "blobs/j?sibling=0", "Range: bytes=1-\r\n", ""),
    (200, "GET", "kv/c", "Range: bytes=-2\r\nIf-Range: \"x\"\r\n", ""),
    (416, "GET", "kv/c", "Range: bytes=70-80\r\n", ""),
    (406, "GET", "files/1/a/b", "Accept: application/octet-stream\r\n", ""),
    (200, "GET", "files/1?prefix=a&start=a%2Fc&reverse=true&keys_only=true", "", ""),
    (204, "PATCH", "counts/c?consistency=ONE", "Idempotency-Key: add\r\n", "9007199254740993"),
    (204, "PATCH", "votes/v", "", r#"{"up": 1, "down": "-2"}"#),
    (200, "POST", "counts", "", r#"{"get": ["c"]}"#),
    (204, "DELETE", "counts/c", "", ""),
    (204, "PUT", "docs/d", "", r#"{"cart": {"milk": 1, "a/b~": [1.50, null]}, "": "\u00e9"}"#),
    (204, "PATCH", "docs/d?ttl=600", "", r#"{"cart": {"milk": null, "eggs": {"count": 6}}}"#),
    (200, "GET", "docs/d/cart/a%2Fb~", "", ""),
    (204, "PUT", "docs/d/cart/eggs", "Dunlin-Context:\r\n", "true"),
    (300, "GET", "docs/d", "", ""),
    (204, "PATCH", "docs/d/cart", "If-Match: *\r\n", r#"{"eggs": {"size": "L"}}"#),
    (204, "DELETE", "docs/d/cart/eggs", "Idempotency-Key: remove\r\n", ""),
    (200, "GET", "docs/d?watch", "", ""),
    (200, "GET", "/health?consistency=LOCAL_QUORUM", "", ""),
];

/// Requests to `/v1/statement`, each with its status: the statement, and the other members of the body.
const STATEMENT_SEEDS: &[(u16, &str, &str)] = &[
    (200, "INSERT INTO files (p, c, tags) VALUES (?, ?, ?) IF NOT EXISTS", r#""values": [1, "a/b", ["x"]]"#),
    (200, "SELECT JSON * FROM files WHERE p = :p AND c >= :c", r#""values": {"p": 1, "c": ""}, "limit": 1"#),
    (200, "UPDATE docs SET document[?] = ? WHERE key = 's'", r#""values": ["/a/~1", "[1]"]"#),
    (
        200,
        "BEGIN COUNTER BATCH UPDATE counts SET value = value + ? WHERE key = 's'; APPLY BATCH",
        r#""values": ["7"]"#,
    ),
    (200, "WATCH * FROM kv USING SINCE NOW", r#""page": null"#),
    (400, "SELECT * FROM kv", r#""page": "AQAA""#),
];

thread_local! {
    /// The node of all inputs, because starting one takes far longer than a request. It is never dropped.
    static NODE: &'static SingleNode = Box::leak(Box::new(SingleNode::start()));
}

/// Sends the input on a new connection. The responses must be well-formed, and none may be an internal error.
pub fn connection(data: &[u8]) {
    let output = NODE.with(|node| node.exchange(data));
    // The response to `HEAD` has a length but no body, and cannot be told from the others.
    let has_bodies = find(data, b"HEAD").is_none();

    let mut rest = &output[..];
    while !rest.is_empty() {
        let head_bytes = find(rest, b"\r\n\r\n").expect("the head of a response is complete") + 4;
        let (head, after_head) = rest.split_at(head_bytes);
        let status = status(head);
        assert_ne!(status, 500, "{}", rest.escape_ascii());
        let content_type = header(head, "content-type").unwrap_or_default();
        if !has_bodies || content_type == "text/event-stream" {
            return;
        }

        let length = header(head, "content-length").map_or(0, |length| length.parse().expect("a number"));
        let (body, after_body) = after_head.split_at(length);
        if content_type.ends_with("json") || (status >= 300 && length > 0) {
            let json: Value = serde_json::from_slice(body).expect("the body is JSON");
            let is_problem = json["status"] == status && json["code"].is_string();
            assert!(status < 400 || is_problem || json["values"].is_array(), "{json}");
        }
        rest = after_body;
    }
}

/// Returns the [`SEEDS`] and [`STATEMENT_SEEDS`], after checking on a new node that each has its status.
pub fn seeds() -> Vec<Vec<u8>> {
    let (node, mut seeds) = (SingleNode::start(), Vec::new());
    let mut add = |expected: u16, method: &str, path: &str, headers: &str, body: &str| {
        let keyspace = if path.starts_with('/') { "" } else { "/v1/dunlin/" };
        let request = format!("{method} {keyspace}{path} HTTP/1.1\r\nHost: localhost\r\n{headers}\r\n{body}");
        let response = node.exchange(request.as_bytes());
        assert_eq!(status(&response), expected, "{request}: {}", response.escape_ascii());
        seeds.push(request.into_bytes());
    };
    for &(expected, method, path, headers, body) in SEEDS {
        add(expected, method, path, headers, body);
    }
    for &(expected, statement, members) in STATEMENT_SEEDS {
        let body = format!(r#"{{"statement": "{statement}", {members}}}"#);
        add(expected, "POST", "/v1/statement?keyspace=dunlin", "", &body);
    }
    node.world.close();
    seeds
}

fn find(data: &[u8], part: &[u8]) -> Option<usize> {
    data.windows(part.len()).position(|window| window == part)
}

fn status(response: &[u8]) -> u16 {
    assert!(response.starts_with(b"HTTP/1."), "{}", response.escape_ascii());
    String::from_utf8_lossy(&response["HTTP/1.1 ".len()..][..3]).parse().expect("a status has three digits")
}

fn header(head: &[u8], name: &str) -> Option<String> {
    head.lines().map_while(Result::ok).find_map(|line| {
        let (found, value) = line.split_once(": ")?;
        found.eq_ignore_ascii_case(name).then(|| value.to_owned())
    })
}

/// Adds the length to a write that declares none, so that a mutation can change the size of its body.
fn with_length(data: &[u8]) -> Vec<u8> {
    let Some(end) = find(data, b"\r\n\r\n") else { return data.to_vec() };
    let (head, rest) = data.split_at(end);
    let has_body = ["PUT", "POST", "PATCH"].iter().any(|method| head.starts_with(method.as_bytes()));
    if !has_body || header(head, "content-length").or(header(head, "transfer-encoding")).is_some() {
        return data.to_vec();
    }
    [head, format!("\r\nContent-Length: {}", rest.len() - 4).as_bytes(), rest].concat()
}

/// A cluster of one node, with the [`TABLES`].
struct SingleNode {
    world: Arc<SimWorld>,
    runtime: SharedRuntime,
    node: Arc<Node>,
}

impl SingleNode {
    fn start() -> SingleNode {
        let world = SimWorld::scripted();
        let simulated = SimRuntime::start(&world);
        let (machine, process) = simulated.process();
        let runtime: SharedRuntime = simulated;
        let network = Network::new(world.clone(), NetworkConditions::constant(0));
        let address = SocketAddr::from(([127, 0, 0, 1], 7000));
        let transport =
            SimTransport::bind(&world, &network, machine, process, "n1", address).expect("a free address");

        let mut config = Config::default();
        config.node.name = "n1".into();
        config.cluster.seeds = vec![address.to_string()];
        config.cluster.default_replication_factor = 1;
        config.cluster.vnodes = 16;
        config.storage.log_segment_size = Size::mib(1);
        let parts = NodeParts {
            workers: vec![WorkerParts { runtime: runtime.clone(), transport }],
            config,
            fs: Arc::new(MemFs::new()),
            store_mode: StoreMode::Inline,
            certificates: Arc::default(),
            names: Arc::new(NoNames),
            entry: JoinMode::Bootstrap,
            earlier_revision: None,
        };

        let node = world.block_on(async {
            let node = Node::start(parts).expect("the node starts");
            while node.readiness.not_ready_reason().is_some() {
                runtime.sleep(READ_TIME).await;
            }
            for table in TABLES {
                let reply = node.session().execute(&format!("CREATE TABLE dunlin.{table}")).await;
                assert_eq!(reply.code(), None, "{reply:?}");
            }
            node
        });
        SingleNode { world, runtime, node }
    }

    /// Sends `data` on a new connection, and returns what arrives within [`READ_TIME`].
    fn exchange(&self, data: &[u8]) -> Vec<u8> {
        // The buffer never fills, so no response is cut off.
        let (mut ours, theirs) = tokio::io::duplex(usize::MAX);
        let receiving = ReceiveBudget::new(1 << 20, self.runtime.clone());
        let server = serve_in_memory(theirs, self.node.main().clients.clone(), receiving);
        let client = async move {
            ours.write_all(&with_length(data)).await.expect("the server has not run yet");
            let mut output = Vec::new();
            tokio::select! {
                biased;
                _ = ours.read_to_end(&mut output) => {}
                () = self.runtime.sleep(READ_TIME) => {}
            }
            output
        };

        self.world.block_on(async {
            tokio::select! {
                biased;
                (output, _) = async { tokio::join!(client, server) } => output,
                () = self.runtime.sleep(CLOSE_TIME) => panic!("the connection outlives its client"),
            }
        })
    }
}

struct NoNames;

impl NameResolver for NoNames {
    fn addresses(&self, _: &str) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>> {
        Box::pin(std::future::ready(Ok(Vec::new())))
    }
}

//! The requests of the HTTP port in the access matrix.

use super::{SECRET, succeed};
use data_encoding::BASE64;
use dunlin_frontend::http::serve_in_memory;
use dunlin_frontend::receive_budget::ReceiveBudget;
use dunlin_frontend::text::TextSession;
use dunlin_node::Node;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, DuplexStream};

const OPENAPI: &str = include_str!("../../../../../query/frontend/src/http/openapi.json");

const STATEMENT: &str = "/v1/statement?keyspace=web";

const READ: &[&str] = &["SELECT"];
const WRITE: &[&str] = &["MODIFY"];
const BOTH: &[&str] = &["SELECT", "MODIFY"];

/// The method, the path (within the keyspace, unless it begins with a slash), further headers and the body.
type Request<'a> = (&'a str, &'a str, &'a str, &'a str);

/// The requests, each with the permissions that it needs and its status for a caller who has them.
const REQUESTS: &[(Request<'_>, &[&str], u16)] = &[
    (("PUT", "one/k", "", "v"), WRITE, 204),
    (("PUT", "one/k", "If-None-Match: *\r\n", "v"), BOTH, 412),
    (("PUT", "one/k", "If-Match: *\r\n", "v"), BOTH, 204),
    (("GET", "one/k", "", ""), READ, 200),
    (("GET", "one/k", "If-None-Match: *\r\n", ""), READ, 304),
    (("GET", "one/absent", "", ""), READ, 404),
    (("HEAD", "one/k", "", ""), READ, 200),
    (("PATCH", "one/k?ttl=600", "", ""), BOTH, 204),
    (("GET", "one?prefix=k", "", ""), READ, 200),
    (("GET", "one?watch", "", ""), READ, 200),
    (("GET", "one/k?watch&since=now", "", ""), READ, 200),
    (("POST", "one", "", r#"{"get": ["k"]}"#), READ, 200),
    (("POST", "one", "", r#"{"put": [{"key": "a", "value": "v"}], "delete": [{"key": "b"}]}"#), WRITE, 204),
    (("DELETE", "one/absent", "If-Match: *\r\n", ""), BOTH, 412),
    (("DELETE", "one/k", "", ""), WRITE, 204),
    (("PUT", "two/p/c", "", "v"), WRITE, 204),
    (("GET", "two/p/c", "", ""), READ, 200),
    (("HEAD", "two/p/c", "", ""), READ, 200),
    (("PATCH", "two/p/c?ttl=600", "", ""), BOTH, 204),
    (("GET", "two/p?prefix=c", "", ""), READ, 200),
    (("DELETE", "two/p/c", "", ""), WRITE, 204),
    (("GET", "two/p/?start=c&reverse=true&keys_only=true", "", ""), READ, 200),
    (("GET", "three/p/c/?limit=1", "", ""), READ, 200),
    (("DELETE", "two/p?prefix=", "", ""), WRITE, 204),
    (("PUT", "blobs/k", "", "v"), WRITE, 204),
    (("PUT", "blobs/k?ttl=600", "If-Match: *\r\n", "v"), BOTH, 204),
    (("PATCH", "blobs/k?ttl=600", "", ""), BOTH, 204),
    (("GET", "blobs/k?sibling=0", "Range: bytes=0-\r\n", ""), READ, 206),
    (("GET", "blobs/k", "Range: bytes=1-\r\n", ""), READ, 416),
    (("HEAD", "blobs/k?sibling=1", "", ""), READ, 404),
    (("DELETE", "blobs/k", "", ""), WRITE, 204),
    (("PATCH", "counts/k", "", "1"), WRITE, 204),
    (("GET", "counts/k", "", ""), READ, 200),
    (("DELETE", "counts/k", "", ""), WRITE, 204),
    (("PATCH", "exact/k", "", r#"{"n": 1}"#), WRITE, 204),
    (("PUT", "docs/k", "", "{}"), WRITE, 204),
    (("PUT", "docs/k/a", "", "{}"), WRITE, 204),
    (("PUT", "docs/k/a/b", "", "1"), WRITE, 204),
    (("PATCH", "docs/k", "", r#"{"c": 1}"#), WRITE, 204),
    (("PATCH", "docs/k", "If-Match: *\r\n", r#"{"c": null}"#), BOTH, 204),
    (("PATCH", "docs/k?ttl=600", "", ""), BOTH, 204),
    (("PATCH", "docs/k/a", "", r#"{"c": 1}"#), WRITE, 204),
    (("PATCH", "docs/k/a/b", "", "2"), WRITE, 204),
    (("GET", "docs/k", "", ""), READ, 200),
    (("GET", "docs/k?watch", "", ""), READ, 200),
    (("GET", "docs/k/a", "", ""), READ, 200),
    (("GET", "docs/k/a/b", "", ""), READ, 200),
    (("HEAD", "docs/k", "", ""), READ, 200),
    (("HEAD", "docs/k/a", "", ""), READ, 200),
    (("HEAD", "docs/k/a/absent", "", ""), READ, 404),
    (("DELETE", "docs/k/a/b", "", ""), WRITE, 204),
    (("DELETE", "docs/k/a", "", ""), WRITE, 204),
    (("DELETE", "docs/k", "", ""), WRITE, 204),
    (
        ("POST", STATEMENT, "", r#"{"statement": "SELECT * FROM one WHERE k = ?", "values": ["s"]}"#),
        READ,
        200,
    ),
    (("POST", STATEMENT, "", r#"{"statement": "DELETE FROM one WHERE k = ?", "values": ["s"]}"#), WRITE, 200),
    (("POST", STATEMENT, "", r#"{"statement": "DELETE FROM one WHERE k = 's' IF EXISTS"}"#), BOTH, 200),
];

/// The requests that need no login.
const PUBLIC: &[Request<'_>] =
    &[("GET", "/health", "", ""), ("HEAD", "/health", "", ""), ("GET", "/v1/openapi.json", "", "")];

/// Sends every request anonymously, and as each of the roles that [`super::roles`] has created, with every
/// combination of the permissions.
pub async fn check_callers(node: &Node, admin: &mut TextSession) {
    check_every_operation_has_an_entry();
    for statement in [
        "CREATE KEYSPACE web WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 1}",
        "CREATE TABLE web.one (k text PRIMARY KEY, v text)",
        "CREATE TABLE web.two (p text, c text, v text, PRIMARY KEY (p, c))",
        "CREATE TABLE web.three (p text, c text, d text, PRIMARY KEY (p, c, d))",
        "CREATE TABLE web.blobs (k text PRIMARY KEY, v blob)",
        r#"CREATE TABLE web.docs (k text PRIMARY KEY, "$members" map<text, text>) WITH conflicts = 'siblings'"#,
        "CREATE TABLE web.counts (k text PRIMARY KEY, n counter) WITH conflicts = 'siblings'",
        "CREATE TABLE web.exact (k text PRIMARY KEY, n counter) WITH conflicts = 'last_write_wins'",
    ] {
        succeed(admin, statement).await;
    }

    // The callers share a connection, as they do behind a proxy, so none may inherit the login before it.
    let mut client = HttpClient::new(node);
    for (grantee, role) in [("granted", "granted"), ("team", "member")] {
        for held in [BOTH, READ, WRITE] {
            succeed(admin, &format!("GRANT {} ON KEYSPACE web TO {grantee}", held.join(", "))).await;
            for &(request, needed, status) in REQUESTS {
                let is_allowed = needed.iter().all(|permission| held.contains(permission));
                client.check(Some(role), "web", request, if is_allowed { status } else { 403 }).await;
                client.check(Some("root"), "web", request, status).await;
                client.check(None, "web", request, 401).await;
                client.check(Some("plain"), "web", request, 403).await;
            }
            succeed(admin, &format!("REVOKE ALL ON KEYSPACE web FROM {grantee}")).await;
        }
    }

    for &request in PUBLIC {
        client.check(None, "web", request, 200).await;
    }

    // The errors for an unknown name or a wrong key would describe the schema.
    for path in ["absent/k", "two/p"] {
        client.check(None, "web", ("PUT", path, "", "v"), 401).await;
    }
    client.check(Some("nobody"), "web", ("GET", "one/k", "", ""), 401).await;

    // Only a statement can read a system table.
    for (keyspace, table) in [("system_auth", "roles"), ("system_views", "settings")] {
        client.check(Some("plain"), keyspace, ("GET", table, "", ""), 400).await;
    }
}

fn check_every_operation_has_an_entry() {
    let description: Value = serde_json::from_str(OPENAPI).unwrap();
    let requests = || REQUESTS.iter().map(|(request, ..)| request).chain(PUBLIC);
    for (template, item) in description["paths"].as_object().unwrap() {
        let operations = item.as_object().unwrap().iter().filter(|(_, value)| value["responses"].is_object());
        for (described, _) in operations {
            let has_entry = requests().any(|(method, path, ..)| {
                method.eq_ignore_ascii_case(described) && matches(template, &target("dunlin", path))
            });
            assert!(has_entry, "the access matrix lacks {described} {template}");
        }
    }
}

/// Returns whether the target of a request is an instance of a path in the description.
fn matches(template: &str, target: &str) -> bool {
    let path = target.split_once('?').map_or(target, |(path, _)| path);
    let fits =
        |(expected, found): (&str, &str)| expected == found || expected.starts_with('{') && !found.is_empty();
    template.split('/').count() == path.split('/').count()
        && template.split('/').zip(path.split('/')).all(fits)
}

fn target(keyspace: &str, path: &str) -> String {
    if path.starts_with('/') { path.to_owned() } else { format!("/v1/{keyspace}/{path}") }
}

/// A client that keeps its connection for as long as it can.
pub struct HttpClient<'a> {
    node: &'a Node,
    stream: Option<BufReader<DuplexStream>>,
}

impl HttpClient<'_> {
    pub fn new(node: &Node) -> HttpClient<'_> {
        HttpClient { node, stream: None }
    }

    /// Sends a statement as `role`, and checks its status.
    pub async fn check_statement(&mut self, role: Option<&str>, statement: &str, status: u16) {
        let body = json!({ "statement": statement }).to_string();
        self.check(role, "", ("POST", "/v1/statement", "", &body), status).await;
    }

    fn connect(&self) -> BufReader<DuplexStream> {
        let (ours, theirs) = tokio::io::duplex(1 << 16);
        let receiving = ReceiveBudget::new(1 << 20, crate::hub::environment().runtime);
        tokio::spawn(serve_in_memory(theirs, self.node.main().clients.clone(), receiving));
        BufReader::new(ours)
    }

    /// Sends a request as `role`, and checks its status, and that a denial says nothing about the row.
    async fn check(&mut self, role: Option<&str>, keyspace: &str, request: Request<'_>, status: u16) {
        let (method, path, headers, body) = request;
        let credentials = role.map(|role| BASE64.encode(format!("{role}:{SECRET}").as_bytes()));
        let login = credentials.map(|text| format!("Authorization: Basic {text}\r\n")).unwrap_or_default();
        let headers = format!("Host: localhost\r\nContent-Length: {}\r\n{login}{headers}", body.len());
        let text = format!("{method} {} HTTP/1.1\r\n{headers}\r\n{body}", target(keyspace, path));
        let mut stream = self.stream.take().unwrap_or_else(|| self.connect());
        stream.write_all(text.as_bytes()).await.unwrap();

        let mut head = String::new();
        while stream.read_line(&mut head).await.unwrap() > "\r\n".len() {}
        head.make_ascii_lowercase();
        let header = |name: &str| head.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "));
        let length = header("content-length").filter(|_| method != "HEAD");
        let mut body = vec![0; length.map_or(0, |length| length.parse().unwrap())];
        stream.read_exact(&mut body).await.unwrap();

        let exchange = format!("{role:?} {request:?}: {head}{}", body.escape_ascii());
        assert!(head.starts_with(&format!("http/1.1 {status} ")), "expected {status} for {exchange}");
        assert_eq!(header("www-authenticate").is_some(), status == 401, "{exchange}");
        if matches!(status, 401 | 403) {
            let of_row = ["etag", "dunlin-context", "dunlin-ttl", "dunlin-fencing-token", "content-range"];
            assert_eq!(of_row.map(header), [None; 5], "{exchange}");
        }

        if header("connection") != Some("close") && header("content-type") != Some("text/event-stream") {
            self.stream = Some(stream);
        }
    }
}

//! Integration tests of nodes with real I/O: QUIC between nodes, TCP for clients and operators, and files on
//! disk.

use crate::hub::run_in_real_time;
use crate::support::{is_converged, ok, until};
use bytes::Bytes;
use dunlin_admin::endpoint;
use dunlin_admin::http::{HttpConnection, read_body};
use dunlin_cluster::JoinMode;
use dunlin_node::config::Config;
use dunlin_server::process::Server;
use hyper::Request;
use std::collections::BTreeSet;
use std::io::Write;
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, SystemTime};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::sync::oneshot;

/// Returns loopback addresses whose ports are reserved for this test.
fn free_addresses(count: u16) -> Vec<String> {
    let first = dunlin_testkit::reserve_ports(count);
    (first..first + count).map(|port| format!("127.0.0.1:{port}")).collect()
}

fn config(dir: &Path, i: usize, seeds: &[String]) -> Config {
    let (certs, name) = (dir.join("certs"), format!("n{i}"));
    if !certs.join("ca.crt").exists() {
        dunlin_transport::certs::init_ca(&certs).expect("a CA");
    }
    dunlin_transport::certs::issue(&certs, &name, &["127.0.0.1".to_owned()]).expect("a certificate");
    let mut config = Config::default();
    config.cluster.name = "process".into();
    config.cluster.seeds = seeds.to_vec();
    config.cluster.default_replication_factor = 3;
    config.node.data_dir = dir.join(&name);
    config.internode.address = seeds[i - 1].clone();
    config.internode.ca = certs.join("ca.crt");
    config.internode.certificate = certs.join(format!("{name}.crt"));
    config.internode.key = certs.join(format!("{name}.key"));
    config.node.name = name;
    config.client.address = "127.0.0.1:0".into();
    config.admin.address = "127.0.0.1:0".into();
    config
}

/// Sends an HTTP request with the given `name: value` headers, and returns the response head and body.
async fn http_with_headers(addr: SocketAddr, method: &str, path: &str, headers: &[&str]) -> (String, String) {
    let mut request = Request::builder().method(method).uri(path);
    for header in headers {
        let (name, value) = header.split_once(": ").expect("a header");
        request = request.header(name, value);
    }
    let address = addr.to_string();
    let mut connection = HttpConnection::open(&address).await.expect("the admin port accepts connections");
    let response = connection.send(request.body(Bytes::new()).expect("a request")).await.expect("a response");
    let head = format!("{:?} {}\n{:?}", response.version(), response.status(), response.headers());
    let body = read_body(&address, response).await.expect("a body");
    (head, String::from_utf8(body.to_vec()).expect("UTF-8"))
}

/// Sends an HTTP request, and returns the status line and body.
async fn http(addr: SocketAddr, method: &str, path: &str) -> (String, String) {
    let (head, body) = http_with_headers(addr, method, path, &[]).await;
    (head.lines().next().unwrap_or_default().to_owned(), body)
}

async fn json(addr: SocketAddr, path: &str) -> serde_json::Value {
    let (status, body) = http(addr, "GET", path).await;
    assert!(status.contains("200"), "{path}: {status} {body}");
    serde_json::from_str(&body).expect("JSON")
}

#[test]
#[allow(clippy::too_many_lines, reason = "one scenario, whose steps share their state")]
fn three_nodes_over_quic_serve_clients_and_operators() {
    run_in_real_time(async {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let seeds = free_addresses(3);
        let mut nodes = Vec::new();
        let (mut clients, mut admins, mut stops, mut tasks) =
            (Vec::new(), Vec::new(), Vec::new(), Vec::new());
        for i in 1..=3 {
            let server = Server::start(
                config(dir.path(), i, &seeds),
                if i == 1 { JoinMode::Bootstrap } else { JoinMode::Discover },
            )
            .expect("the node starts");
            nodes.push(server.node.clone());
            clients.push(server.client_addr);
            admins.push(server.admin_addr);
            let (stop, stopped) = oneshot::channel::<()>();
            stops.push(stop);
            tasks.push(tokio::spawn(server.serve_until(async { drop(stopped.await) })));
        }
        until("three nodes in one layout", || is_converged(&nodes, 3)).await;
        until("all ready", || nodes.iter().all(|n| n.readiness.not_ready_reason().is_none())).await;

        let mut client = TcpStream::connect(clients[0]).await.expect("the client port is listening");
        client
            .write_all(b"INSERT INTO dunlin.kv (key, value) VALUES ('k', 'over tcp');\nQUIT;\n")
            .await
            .expect("sent");
        let mut response = String::new();
        client.read_to_string(&mut response).await.expect("a response");
        assert!(response.starts_with("OK"), "{response}");
        assert!(ok(&nodes[2], "SELECT value FROM dunlin.kv WHERE key = 'k'").await.contains("over tcp"));

        let status = json(admins[1], "/api/v1/status").await;
        assert_eq!(status["nodes"].as_array().expect("nodes").len(), 3);
        assert!(
            status["nodes"]
                .as_array()
                .expect("nodes")
                .iter()
                .all(|n| n["up"] == true && n["state"] == "normal"),
            "{status}"
        );
        for endpoint in [
            "info",
            "ring",
            "describecluster",
            "gossipinfo",
            "failuredetector",
            "config",
            "layout",
            "hints",
            "netstats",
            "tpstats",
            "compactionstats",
            "tablestats",
            "version",
            "repair",
        ] {
            json(admins[0], &format!("/api/v1/{endpoint}")).await;
        }
        let (_, paused) = http(admins[0], "POST", "/api/v1/hints?do=pause&target=n2").await;
        assert!(paused.contains(r#""total":0"#), "{paused}");
        assert!(http(admins[0], "POST", "/api/v1/hints?do=nothing").await.0.contains("400"));
        let endpoints = json(admins[0], "/api/v1/getendpoints?keyspace=dunlin&table=kv&key=k").await;
        assert_eq!(endpoints["endpoints"].as_array().expect("endpoints").len(), 3);
        let (status, body) = http(admins[0], "GET", "/metrics").await;
        assert!(status.contains("200") && body.contains("dunlin_commitlog_syncs_total"), "{status}");
        assert!(http(admins[0], "GET", "/health/ready").await.0.contains("200"));
        assert!(http(admins[0], "GET", "/api/v1/nonsense").await.0.contains("404"));
        assert!(http(admins[0], "GET", "/").await.1.contains("</html>"));
        for endpoint in ["flush", "compact"] {
            let (status, body) = http(admins[0], "POST", &format!("/api/v1/{endpoint}")).await;
            assert!(status.contains("200"), "{endpoint}: {status} {body}");
        }
        let (_, body) = http(admins[0], "POST", "/api/v1/repair?keyspace=dunlin").await;
        let started: serde_json::Value = serde_json::from_str(&body).expect("JSON");
        let id = started["id"].as_u64().expect("a number");
        let mut state = started;
        while state["running"] == true {
            tokio::time::sleep(Duration::from_millis(10)).await;
            state = json(admins[0], &format!("/api/v1/repair?id={id}")).await;
        }
        assert!(state["error"].is_null(), "{state}");
        assert!(http(admins[0], "POST", "/api/v1/drain").await.0.contains("200"));
        assert!(http(admins[0], "GET", "/health/ready").await.0.contains("503"));

        drop(stops);
        for task in tasks {
            task.await.expect("no panic");
        }
    });
}

/// An expiring certificate is reported to operators, and replacement files are validated before they are
/// used.
#[test]
fn expiring_certificate_is_reported_and_reloaded_without_a_restart() {
    run_in_real_time(async {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let config = config(dir.path(), 1, &free_addresses(1));
        let (certs, now, day) = (dir.path().join("certs"), SystemTime::now(), Duration::from_secs(24 * 3600));
        let issue =
            |name, valid| dunlin_transport::certs::issue_valid(&certs, name, &[], valid).expect("issued");
        issue("n1", now - day..now + 5 * day + day / 2);
        let server = Server::start(config, JoinMode::Discover).expect("the node starts");
        let admin = server.admin_addr;
        let (stop, stopped) = oneshot::channel::<()>();
        let task = tokio::spawn(server.serve_until(async { drop(stopped.await) }));
        let warns_of_expiry = async || {
            let status = json(admin, "/api/v1/status").await;
            status["attention"]
                .as_array()
                .expect("lines")
                .iter()
                .any(|l| l.to_string().contains("n1.crt expires on"))
        };
        let reload = async || http(admin, "POST", "/api/v1/reloadcerts").await;
        assert!(warns_of_expiry().await);
        let (_, metrics) = http(admin, "GET", "/metrics").await;
        let expiry =
            metrics.lines().filter(|l| l.starts_with("dunlin_certificate_expiry_timestamp_seconds{"));
        assert_eq!(expiry.count(), 2, "expected one sample each for the node and CA certificates: {metrics}");

        // A certificate that peers would reject must not replace one that they accept.
        for (name, valid, expected) in
            [("n1", now - 2 * day..now - day, "n1.crt expired on"), ("n2", now - day..now + 90 * day, "n2")]
        {
            issue(name, valid);
            for kind in ["crt", "key"] {
                let (from, to) = (certs.join(format!("{name}.{kind}")), certs.join(format!("n1.{kind}")));
                if from != to {
                    std::fs::copy(from, to).expect("copied");
                }
            }
            let (status, body) = reload().await;
            assert!(status.contains("500") && body.contains(expected), "{status} {body}");
            assert!(warns_of_expiry().await, "the previous certificate should still be in use");
        }
        issue("n1", now - day..now + 90 * day);
        let (status, body) = reload().await;
        assert!(status.contains("200") && body.contains("n1.crt"), "{status} {body}");
        assert!(!warns_of_expiry().await);
        drop(stop);
        task.await.expect("no panic");
    });
}

#[test]
fn clientstats_lists_connections_and_stopdaemon_stops_the_node() {
    run_in_real_time(async {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let config = config(dir.path(), 1, &free_addresses(1));
        let server = Server::start(config, JoinMode::Bootstrap).expect("the node starts");
        let (admin, node) = (server.admin_addr, server.node.clone());
        let (text, native) = (server.client_addr, server.cql_addr.expect("the CQL port is listening"));
        let served = tokio::spawn(server.serve_until(std::future::pending()));
        until("ready", || node.readiness.not_ready_reason().is_none()).await;

        let mut shell = BufReader::new(TcpStream::connect(text).await.expect("the client port is listening"));
        shell.write_all(b"SHOW VERSION;\nSHOW VERSION;\n").await.expect("sent");
        // A STARTUP frame with a string map of two entries.
        let mut body = vec![0, 2];
        for item in ["CQL_VERSION", "3.4.5", "DRIVER_NAME", "gocql"] {
            body.extend((item.len() as u16).to_be_bytes());
            body.extend(item.as_bytes());
        }
        let mut startup = vec![4, 0, 0, 1, 1, 0, 0, 0, body.len() as u8];
        startup.extend(body);
        let mut driver = TcpStream::connect(native).await.expect("the CQL port is listening");
        driver.write_all(&startup).await.expect("sent");
        driver.read_u8().await.expect("a response");
        let mut responses = shell.lines();
        for _ in 0..2 {
            let response = responses.next_line().await.expect("a response").expect("a line");
            assert!(response.starts_with("OK\tversion="), "{response}");
        }
        let stats = json(admin, "/api/v1/clientstats").await;
        let kind = |protocol: &str, driver: serde_json::Value, requests: u64| {
            serde_json::json!({ "address": "127.0.0.1", "protocol": protocol, "ssl": false, "user": null,
                "driver_name": driver, "driver_version": null, "connections": 1, "requests": requests })
        };
        let clients = [kind("native", "gocql".into(), 0), kind("text", serde_json::Value::Null, 2)];
        assert_eq!(stats["connections"], 2);
        assert_eq!(stats["watch_polls_waiting"], 0);
        assert_eq!(stats["clients"], serde_json::json!(clients));
        drop((responses, driver));

        let (status, _) = http(admin, "POST", "/api/v1/stopdaemon").await;
        assert!(status.contains("200"), "{status}");
        served.await.expect("no panic");
    });
}

/// The certificates were just created, and the other seed is never started. [`crate::lifecycle`] waits for the bootstrap,
/// in virtual time.
#[test]
fn first_seed_with_new_certificates_announces_its_bootstrap() {
    run_in_real_time(async {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let mut seeds = free_addresses(2);
        seeds.sort();
        let server =
            Server::start(config(dir.path(), 1, &seeds), JoinMode::Discover).expect("the node starts");
        let node = server.node.clone();
        let waits = || {
            node.readiness
                .reasons()
                .into_values()
                .any(|why| why.contains("it will bootstrap the cluster within 20 s"))
        };
        until("the node announces the bootstrap", waits).await;
        server.serve_until(async {}).await;
    });
}

#[test]
fn startup_errors_name_the_cause() {
    run_in_real_time(async {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let seeds = free_addresses(1);
        let good = config(dir.path(), 1, &seeds);
        let start_error = |config: Config| {
            format!("{:#}", Server::start(config, JoinMode::Discover).err().expect("an error"))
        };
        let mut wrong = good.clone();
        wrong.node.name = "n9".into();
        assert!(start_error(wrong).contains("internode.certificate was issued for \"n1\""));
        let mut wrong = good.clone();
        wrong.internode.key = "nowhere.key".into();
        let text = start_error(wrong);
        assert!(text.contains("nowhere.key") && text.contains("the working directory, now /"), "{text}");
        assert!(!good.node.data_dir.exists());
        let mut wrong = good.clone();
        wrong.node.data_dir = "/proc/dunlin".into();
        let text = start_error(wrong);
        assert!(text.contains("/proc/dunlin"), "{text}");

        let _taken = std::net::UdpSocket::bind(&seeds[0]).expect("a reserved port");
        let text = start_error(good);
        assert!(text.contains("internode.address") && text.contains("already run?"), "{text}");
    });
}

/// Runs the server until the `test` future completes.
async fn while_serving(server: Server, test: impl Future<Output = ()>) {
    until("ready", || server.node.readiness.not_ready_reason().is_none()).await;
    server.serve_until(test).await;
}

/// Returns the names of samples that lack a HELP or TYPE line.
fn undocumented_samples(metrics: &str) -> Vec<&str> {
    let names_with = |mark: &str| -> BTreeSet<&str> {
        metrics.lines().filter_map(|line| line.strip_prefix(mark)?.split(' ').next()).collect()
    };
    let (helped, typed) = (names_with("# HELP "), names_with("# TYPE "));
    let samples = metrics.lines().filter(|line| !line.starts_with('#'));
    let names = samples.filter_map(|line| line.split(['{', ' ']).next());
    let explained = |name: &&str| {
        let suffixes = ["_bucket", "_sum", "_count"];
        let family = suffixes.iter().find_map(|suffix| name.strip_suffix(suffix)).unwrap_or(name);
        [name, family].into_iter().any(|name| helped.contains(name) && typed.contains(name))
    };
    names.filter(|name| !explained(name)).collect()
}

#[test]
fn metrics_use_the_format_in_the_accept_header() {
    run_in_real_time(async {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let server = Server::start(config(dir.path(), 1, &free_addresses(1)), JoinMode::Bootstrap)
            .expect("the node starts");
        let (admin, client) = (server.admin_addr, server.client_addr);
        while_serving(server, async {
            let get = async |accept: &str| {
                http_with_headers(
                    admin,
                    "GET",
                    "/metrics",
                    &[&format!("host: {admin}"), &format!("accept: {accept}")],
                )
                .await
            };
            for accept in ["*/*", "text/plain;version=0.0.4"] {
                let (head, text) = get(accept).await;
                assert!(head.contains("text/plain; version=0.0.4"), "{accept}: {head}");
                assert_eq!(undocumented_samples(&text), [""; 0]);
                assert!(!text.contains("# EOF") && !text.contains("# UNIT"));
            }
            let (head, text) = get("application/openmetrics-text;version=1.0.0,text/plain;q=0.5").await;
            assert!(head.contains("application/openmetrics-text; version=1.0.0"), "{head}");
            assert!(text.ends_with("# EOF\n") && text.contains("# TYPE dunlin_client_statements counter"));

            let (_, text) = get("").await;
            let value = |text: &str, name: &str| -> Option<f64> {
                text.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok())
            };
            for name in [
                "process_resident_memory_bytes",
                "process_open_fds",
                concat!("dunlin_build_info{version=\"", env!("CARGO_PKG_VERSION"), "\"}"),
                "dunlin_hints_dropped_total{rule=\"window\"}",
                "dunlin_client_errors_total{operation=\"refused\",code=\"INVALID\"}",
                "dunlin_replica_request_seconds_count{lane=\"request\"}",
            ] {
                assert!(value(&text, name).is_some(), "{name} in {text}");
            }
            let mut stream = TcpStream::connect(client).await.expect("the client port is listening");
            stream.write_all(b"SELECT value FROM nowhere WHERE key = 'k';\nQUIT;\n").await.expect("sent");
            stream.read_to_string(&mut String::new()).await.expect("a response");
            let rejected = "dunlin_client_errors_total{operation=\"refused\",code=\"INVALID\"}";
            assert_eq!(value(&get("").await.1, rejected), Some(1.0));
            promtool(&get("").await.1);
        })
        .await;
    });
}

/// Validates metrics with Prometheus's `promtool`, if it is installed.
fn promtool(text: &str) {
    let mut command = Command::new("promtool");
    command.args(["check", "metrics"]).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let Ok(mut child) = command.spawn() else { return };
    let mut input = child.stdin.take().expect("piped");
    input.write_all(text.as_bytes()).expect("promtool reads");
    drop(input);
    let output = child.wait_with_output().expect("promtool ends");
    let diagnostics = [output.stdout, output.stderr].concat();
    assert_eq!(String::from_utf8_lossy(&diagnostics), "");
}

#[test]
fn admin_port_rejects_cross_site_requests_and_missing_tokens() {
    run_in_real_time(async {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let token = dir.path().join("token");
        std::fs::write(&token, "0123456789abcdef\n").expect("written");
        let mut config = config(dir.path(), 1, &free_addresses(1));
        config.admin.token_file = token;
        let server = Server::start(config, JoinMode::Bootstrap).expect("the node starts");
        let admin = server.admin_addr;
        while_serving(server, async {
            let status = async |method: &str, path: &str, headers: &[&str]| {
                let (head, _) = http_with_headers(admin, method, path, headers).await;
                head.split(' ').nth(1).expect("a status").to_owned()
            };
            let (host, authorization) = (format!("host: {admin}"), "authorization: Bearer 0123456789abcdef");
            for path in ["/", "/metrics", "/api/v1/status"] {
                assert_eq!(status("GET", path, &[&host]).await, "200", "{path}");
                assert_eq!(status("GET", path, &["host: other.example"]).await, "421", "{path}");
            }
            assert_eq!(
                status("GET", "/health/ready", &["host: any"]).await,
                "200",
                "health probes may use any Host header"
            );
            assert_eq!(status("POST", "/api/v1/flush", &[&host]).await, "401");
            assert_eq!(status("POST", "/api/v1/flush", &[&host, authorization]).await, "200");
            assert_eq!(status("POST", "/api/v1/flush", &["host: n1:7199", authorization]).await, "200");
            let (own, foreign) = (format!("origin: http://{admin}"), "origin: http://other.example");
            assert_eq!(status("POST", "/api/v1/flush", &[&host, authorization, &own]).await, "200");
            assert_eq!(status("POST", "/api/v1/flush", &[&host, authorization, foreign]).await, "403");
        })
        .await;
    });
}

#[test]
fn native_port_is_closed_with_its_connections_and_reopened() {
    run_in_real_time(async {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let mut config = config(dir.path(), 1, &free_addresses(1));
        config.cluster.default_replication_factor = 1;
        let server = Server::start(config, JoinMode::Bootstrap).expect("the node starts");
        let (admin, native, text) = (server.admin_addr, server.cql_addr.expect("a port"), server.client_addr);
        while_serving(server, async {
            let mut open = TcpStream::connect(native).await.expect("the port is open");
            // An OPTIONS request, whose response shows that the connection was accepted.
            open.write_all(&[4, 0, 0, 1, 5, 0, 0, 0, 0]).await.expect("a request is sent");
            open.read_exact(&mut [0; 9]).await.expect("a response");
            assert!(http(admin, "POST", "/api/v1/binary?disable=true").await.1.contains("false"));
            open.read_to_end(&mut Vec::new()).await.expect("the node closes the connection");
            assert!(TcpStream::connect(native).await.is_err() && TcpStream::connect(text).await.is_ok());
            assert!(http(admin, "GET", "/api/v1/status").await.1.contains("enablebinary"));
            assert!(http(admin, "POST", "/api/v1/binary").await.0.contains("200"));
            let mut again = TcpStream::connect(native).await.expect("the port is open again");
            again.write_all(&[4, 0, 0, 1, 5, 0, 0, 0, 0]).await.expect("a request is sent");
            again.read_exact(&mut [0; 9]).await.expect("a response");
        })
        .await;
    });
}

#[test]
fn readiness_probe_can_exclude_only_a_full_disk() {
    run_in_real_time(async {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let mut config = config(dir.path(), 1, &free_addresses(1));
        config.metrics.address = "127.0.0.1:0".into();
        let server = Server::start(config, JoinMode::Bootstrap).expect("the node starts");
        let (port, node) = (server.metrics_addr.expect("the port is open"), server.node.clone());
        while_serving(server, async {
            let probe = async |query: &str| http(port, "GET", &format!("/health/ready?{query}")).await;
            assert!(probe("exclude=disk_full").await.0.contains("200 OK"));
            assert!(probe("exclude=draining").await.0.contains("400 Bad"));

            node.readiness.set_not_ready(dunlin_types::NotReadyReason::Draining, "it stops");
            let (head, body) = probe("exclude=disk_full").await;
            assert!(head.contains("503 Service") && body.contains("draining"), "{head} {body}");
        })
        .await;
    });
}

#[test]
fn metrics_port_serves_only_metrics_and_health() {
    run_in_real_time(async {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let mut config = config(dir.path(), 1, &free_addresses(1));
        config.metrics.address = "127.0.0.1:0".into();
        let server = Server::start(config, JoinMode::Bootstrap).expect("the node starts");
        let port = server.metrics_addr.expect("the port is open");
        while_serving(server, async {
            for (path, shown) in
                [("/metrics", "dunlin_"), ("/health/live", "live"), ("/health/ready", "ready")]
            {
                let (head, body) = http_with_headers(port, "GET", path, &["host: any"]).await;
                assert!(head.contains("200 OK") && body.contains(shown), "{path}: {head} {body}");
            }
            let endpoints = endpoint::ALL.iter().map(|(path, _)| format!("{}{path}", endpoint::PREFIX));
            for path in endpoints.chain(["/".to_owned()]) {
                for method in ["GET", "POST"] {
                    assert!(http(port, method, &path).await.0.contains("404"), "{method} {path}");
                }
            }
        })
        .await;
    });
}

/// Returns the status page's DOM after a few seconds in a headless browser, or `None` if no browser is
/// installed.
fn in_a_browser(admin: SocketAddr, profile: &Path) -> Option<String> {
    let mut browser = Command::new("chromium");
    browser.args(["--headless", "--no-sandbox", "--disable-gpu", "--virtual-time-budget=5000", "--dump-dom"]);
    browser.arg(format!("--user-data-dir={}", profile.display())).arg(format!("http://{admin}/"));
    let output = browser.stderr(Stdio::null()).output().ok()?;
    Some(String::from_utf8(output.stdout).expect("a page is UTF-8"))
}

#[test]
fn status_page_shows_the_cluster_and_escapes_names() {
    run_in_real_time(async {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let mut config = config(dir.path(), 1, &free_addresses(1));
        config.cluster.default_replication_factor = 1;
        config.node.rack = "<b>r1</b>".into();
        let server = Server::start(config, JoinMode::Bootstrap).expect("the node starts");
        let (admin, profile) = (server.admin_addr, dir.path().join("browser"));
        while_serving(server, async {
            let page = tokio::task::spawn_blocking(move || in_a_browser(admin, &profile)).await;
            let Some(page) = page.expect("no panic") else {
                println!("skipped: `chromium` is not installed");
                return;
            };
            for shown in ["n1<span> of process</span>", "No warnings", "1 of 1 up", "&lt;b&gt;r1&lt;/b&gt;"] {
                assert!(page.contains(shown), "{shown} in {page}");
            }
        })
        .await;
    });
}

/// Returns the CPU time in milliseconds and the task name of the longest poll since the previous call.
async fn longest_poll(admin: SocketAddr) -> (f64, String) {
    let (_, before) = http(admin, "POST", "/api/v1/tpstats").await;
    let tasks = serde_json::from_str::<serde_json::Value>(&before).expect("JSON")["tasks"].clone();
    let work = |task: &serde_json::Value| {
        (
            task["longest_work_ms"].as_f64().expect("a number"),
            task["task"].as_str().expect("a name").to_owned(),
        )
    };
    let longest = tasks.as_array().expect("tasks").iter().map(work).max_by(|a, b| a.0.total_cmp(&b.0));
    longest.expect("there are tasks")
}

/// Executes a statement through the client port, and returns the response.
async fn execute(client: SocketAddr, statement: &str) -> String {
    let mut stream = TcpStream::connect(client).await.expect("the client port is listening");
    stream.write_all(format!("{statement};\nQUIT;\n").as_bytes()).await.expect("sent");
    let mut response = String::new();
    stream.read_to_string(&mut response).await.expect("a response");
    assert!(!response.contains("ERROR"), "{response}");
    response
}

/// Each statement is large enough to exceed the limit by far if it ran without yielding. The limit is
/// generous because tests are unoptimized and machines are shared.
#[test]
fn no_statement_blocks_the_main_thread_for_long() {
    const WORK_MAX_MS: f64 = 100.0;
    run_in_real_time(async {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let mut config = config(dir.path(), 1, &free_addresses(1));
        config.cluster.default_replication_factor = 1;
        let server = Server::start(config, JoinMode::Bootstrap).expect("the node starts");
        let (client, admin) = (server.client_addr, server.admin_addr);
        let test = async {
            let each = |count: usize, text: &str| -> String {
                (0..count).map(|n| text.replace('%', &n.to_string())).collect()
            };
            let batch = |text: &str| format!("BEGIN BATCH {} APPLY BATCH", each(5000, text));
            let keys = each(5000, "'%', ") + "'last'";
            let statements = [
                ("a batch", batch("INSERT INTO dunlin.kv (key, value) VALUES ('%', 'value'); ")),
                ("many keys", format!("SELECT COUNT(*) FROM dunlin.kv WHERE key IN ({keys})")),
                ("a scan", "SELECT COUNT(*) FROM dunlin.kv".to_owned()),
                ("deletions", batch("DELETE FROM dunlin.kv WHERE key = '%'; ")),
                ("a scan over tombstones", "SELECT * FROM dunlin.kv LIMIT 1".to_owned()),
            ];
            longest_poll(admin).await;
            for (what, statement) in statements {
                execute(client, &statement).await;
                let (ms, task) = longest_poll(admin).await;
                assert!(ms < WORK_MAX_MS, "{what}: {ms} ms in one poll of {task}");
            }
            for n in 0..300 {
                execute(client, &format!("CREATE TABLE dunlin.t{n} (k text PRIMARY KEY, v text)")).await;
            }
            let (ms, task) = longest_poll(admin).await;
            assert!(ms < WORK_MAX_MS, "300 tables: {ms} ms in one poll of {task}");
        };
        while_serving(server, test).await;
    });
}

/// Returns whether `text` matches the pattern `wanted`, in which `...` matches anything.
fn matches_pattern(text: &str, wanted: &str) -> bool {
    let mut parts = wanted.split("...");
    let Some(mut rest) = parts.next().and_then(|first| text.strip_prefix(first)) else { return false };
    let mut open = false;
    for part in parts {
        open = part.is_empty();
        let Some(at) = rest.find(part) else { return false };
        rest = &rest[at + part.len()..];
    }
    open || rest.is_empty()
}

#[test]
fn protocol_doc_transcripts_match_server_responses() {
    let document = include_str!("../../../../../docs/reference/protocol.md");
    let transcripts =
        document.split("```transcript\n").skip(1).map(|rest| rest.split("```").next().expect("a part"));
    // Statements with their expected response lines.
    let all: Vec<(String, Vec<String>)> = transcripts
        .flat_map(|transcript| transcript.strip_prefix("> ").expect("a statement").split("\n> "))
        .map(|exchange| {
            let (statement, response) = exchange.split_once(";\n").expect("a statement ends in ;");
            (statement.to_owned(), response.trim_end().lines().map(|line| line.replace('·', "\t")).collect())
        })
        .collect();
    assert!(all.len() > 10);
    run_in_real_time(async {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let mut config = config(dir.path(), 1, &free_addresses(1));
        config.cluster.default_replication_factor = 1;
        let server = Server::start(config, JoinMode::Bootstrap).expect("the node starts");
        let client = server.client_addr;
        let test = async {
            let (responses, mut statements) =
                TcpStream::connect(client).await.expect("the client port is listening").into_split();
            let mut responses = BufReader::new(responses).lines();
            let mut context = String::new();
            for (statement, wanted) in &all {
                let statement = format!("{};\n", statement.replace("...", &context));
                statements.write_all(statement.as_bytes()).await.expect("sent");
                for wanted in wanted {
                    let line = responses.next_line().await.expect("a response").expect("a line");
                    assert!(matches_pattern(&line, wanted), "{statement}{line}\nis not\n{wanted}");
                    if let (true, Some((_, seen))) = (line.starts_with("END"), line.split_once("context=")) {
                        context = seen.to_owned();
                    }
                }
            }
            statements.write_all(b"QUIT;\n").await.expect("sent");
            let rest = responses.next_line().await.expect("a response");
            assert_eq!(rest.as_deref(), Some("OK"), "only the response to QUIT should remain");
        };
        while_serving(server, test).await;
    });
}

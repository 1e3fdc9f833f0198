//! Checks that every configuration key has an effect; a key without one misleads the operator who sets it.

use super::Server;
use crate::observability::log;
use KeyEffect::{Log, Settings, SettingsWith, Start};
use dunlin_admin::http::HttpConnection;
use dunlin_cluster::JoinMode;
use dunlin_node::config::{Config, parse_log_levels};
use dunlin_node::settings::{self, StoreMode};
use dunlin_types::HostId;
use hyper::Request;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Write};
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use toml::{Table, Value};

/// Place where the effect of a key can be observed.
#[derive(Clone, Copy)]
enum KeyEffect {
    /// In the settings passed to the node's components.
    Settings,
    /// In the component settings, when these other keys are also set.
    SettingsWith(&'static [(&'static str, &'static str)]),
    /// In how the node starts and responds, when these other keys are also set.
    Start(&'static [(&'static str, &'static str)]),
    /// In the log output.
    Log,
}

const TLS: KeyEffect = Start(&[("client.tls", "true")]);
const OPEN_CLIENT: KeyEffect =
    Start(&[("client.address", "'0.0.0.0:0'"), ("client.allow_anonymous", "true")]);
const ANONYMOUS: KeyEffect = Start(&[("client.address", "'0.0.0.0:0'"), ("client.allow_plaintext", "true")]);
const OPEN_ADMIN: KeyEffect = Start(&[("admin.address", "'0.0.0.0:0'")]);
const EXPOSED_TOKEN: KeyEffect =
    Start(&[("admin.address", "'0.0.0.0:0'"), ("admin.token_file", "'nowhere'")]);

/// Keys that affect the whole process or its files, so that `tests/tests/integration/` checks them on a real one.
const PROCESS_KEYS: &[&str] = &["node.huge_pages", "audit.dir", "audit.file_size", "audit.files"];

/// Every other key, with a non-default value and the place where its effect is observed.
const KEYS: &[(&str, &str, KeyEffect)] = &[
    ("cluster.name", "'other'", Settings),
    ("cluster.seeds", "['127.0.0.1:7000']", Settings),
    ("cluster.default_replication_factor", "2", Settings),
    ("cluster.vnodes", "64", Settings),
    ("cluster.partitioner", "'siphash'", Settings),
    ("node.name", "'n2'", Settings),
    ("node.data_dir", "'DIR/other'", Start(&[])),
    ("node.rack", "'r2'", Settings),
    ("node.data_center", "'dc2'", Settings),
    ("node.weight", "50", Settings),
    ("node.memory", "'1 GiB'", Settings),
    ("node.lone_start", "'wait'", Settings),
    ("node.lone_downtime_max_s", "600", Settings),
    ("node.workers", "2", Start(&[("node.workers", "1")])),
    ("internode.worker_port", "10900", Start(&[("node.workers", "2")])),
    ("internode.address", "'127.0.0.2:0'", Start(&[])),
    ("internode.advertise", "'127.0.0.3:7000'", Start(&[])),
    ("internode.ca", "'nowhere'", Start(&[])),
    ("internode.certificate", "'nowhere'", Start(&[])),
    ("internode.key", "'nowhere'", Start(&[])),
    ("client.address", "'127.0.0.2:0'", Start(&[])),
    ("client.advertise", "'127.0.0.2:9041'", Settings),
    ("client.cql_port", "0", Start(&[])),
    ("client.http_port", "0", Start(&[])),
    ("client.http_origins", "['https://shop.example']", Start(&[])),
    ("client.receive_timeout_s", "7", Settings),
    ("client.idle_timeout_s", "7", Settings),
    ("client.tls", "true", Start(&[])),
    ("client.certificate", "'nowhere'", TLS),
    ("client.key", "'nowhere'", TLS),
    ("client.ca", "'nowhere'", TLS),
    ("client.require_certificate", "true", TLS),
    ("client.allow_tls_1_2", "true", Start(&[])),
    ("client.allow_plaintext", "true", OPEN_CLIENT),
    ("client.allow_anonymous", "true", ANONYMOUS),
    ("client.superuser_file", "'nowhere'", Start(&[("admin.allow_open", "true")])),
    ("admin.address", "'127.0.0.2:0'", Start(&[])),
    ("admin.tls", "true", Start(&[("client.key", "'nowhere'")])),
    ("admin.names", "['metrics.example']", Start(&[])),
    ("admin.token_file", "'nowhere'", Start(&[])),
    ("admin.allow_open", "true", OPEN_ADMIN),
    ("admin.allow_plaintext", "true", EXPOSED_TOKEN),
    ("metrics.address", "'127.0.0.1:0'", Start(&[])),
    ("storage.memtable_size", "'32 MiB'", Settings),
    ("storage.memtables_size_max", "'1 GiB'", Settings),
    ("storage.log_segment_size", "'32 MiB'", Settings),
    ("storage.log_size_max", "'1 GiB'", Settings),
    ("storage.block_cache_size", "'1 GiB'", Settings),
    ("storage.open_files_max", "100", Settings),
    ("storage.direct_reads", "true", Settings),
    ("storage.read_threads", "8", Settings),
    ("storage.compaction_threads", "2", Settings),
    ("storage.compaction_bytes_per_second", "'1 GiB'", Settings),
    ("storage.auto_snapshot", "false", Settings),
    ("storage.auto_snapshot_keep_s", "7", Settings),
    ("storage.archive", "true", Settings),
    ("storage.archive_size_max", "'7 MiB'", SettingsWith(&[("storage.archive", "true")])),
    ("replication.read_timeout_ms", "7", Settings),
    ("replication.write_timeout_ms", "7", Settings),
    ("replication.speculative_after_ms", "7", Settings),
    ("replication.hints_window_s", "7", Settings),
    ("replication.hints_target_size_max", "'7 MiB'", Settings),
    ("replication.hints_rate", "'7 MiB'", Settings),
    ("repair.interval_s", "7", Settings),
    ("repair.purge_margin_s", "700", Settings),
    ("repair.clock_step_hold_s", "700", Settings),
    ("repair.verify_interval_s", "7", Settings),
    ("repair.stream_rate", "'7 MiB'", Settings),
    ("repair.stream_rate_min", "'7 MiB'", Settings),
    ("gossip.interval_ms", "300", Settings),
    ("gossip.phi_threshold", "7.0", Settings),
    ("limits.connections", "7", Settings),
    ("limits.pipeline", "7", Settings),
    ("limits.statement_size_max", "'7 MiB'", Settings),
    ("limits.value_size_max", "'7 KiB'", Settings),
    ("limits.internode_requests", "7", Start(&[])),
    ("limits.statements", "7", Settings),
    ("limits.latency_target_ms", "7", Settings),
    ("limits.queue_wait_ms", "7", Settings),
    ("limits.watch_polls", "7", Settings),
    ("limits.admin_requests", "1", Start(&[])),
    ("tracing.otlp_address", "'127.0.0.1:4318'", Settings),
    ("tracing.probability", "0.5", Settings),
    ("audit.categories", "['write']", Settings),
    ("audit.keyspaces", "['hr']", Settings),
    ("audit.roles", "['ann']", Settings),
    ("audit.slow_query_ms", "7", Settings),
    ("log.level", "'warn'", Log),
    ("log.format", "'json'", Log),
    ("log.file", "'/dev/null'", Log),
];

#[test]
fn every_key_has_an_effect() {
    let all = Table::try_from(Config::default()).unwrap();
    let all = all.iter().flat_map(|(section, keys)| {
        keys.as_table().unwrap().keys().map(move |key| format!("{section}.{key}"))
    });
    for key in all.filter(|key| !PROCESS_KEYS.contains(&key.as_str())) {
        assert!(KEYS.iter().any(|(known, ..)| *known == key), "no test covers the effect of {key}");
    }
    let certs = certificates(&["n1"]);
    let certs = certs.path().to_str().unwrap();
    // Baseline observations, made with only the accompanying keys set.
    let mut baseline: BTreeMap<String, String> = BTreeMap::new();
    for (key, value, shows) in KEYS {
        let seen = |set: &[(&str, &str)]| match shows {
            Settings | SettingsWith(_) => {
                with(set).map_or_else(|error| error, |config| component_settings(&config))
            }
            Log => with(set).map_or_else(|error| error, |config| line(&config)),
            Start(_) => start(certs, set),
        };
        let others: &[(&str, &str)] =
            if let Start(others) | SettingsWith(others) = shows { others } else { &[] };
        let name = format!("{}{others:?}", matches!(shows, Start(_)));
        let name = if matches!(shows, Log) { "log".to_owned() } else { name };
        let baseline = baseline.entry(name).or_insert_with(|| seen(others));
        let changed = seen(&[others, &[(key, value)]].concat());
        assert_ne!(*baseline, changed, "{key} = {value} has no effect");
    }
}

#[test]
fn check_config_reports_the_same_problems_as_startup() {
    let certs = certificates(&["n1", "n2"]);
    let certs = certs.path().to_str().unwrap();
    let (tcp, udp) = (TcpListener::bind("127.0.0.1:0").unwrap(), UdpSocket::bind("127.0.0.1:0").unwrap());
    let home = tempfile::tempdir().unwrap();
    let existing_dir = format!("'{}'", home.path().join("data").display());
    let baseline = start(certs, &[("node.data_dir", &existing_dir)]);
    let dir = tempfile::tempdir().unwrap();
    // Pick a free port: port 0 is rejected because other nodes could not find it.
    let free = format!("'127.0.0.1:{}'", dunlin_testkit::reserve_ports(1));
    let check = |set: &[(&str, &str)]| {
        let file = dir.path().join("dunlin.toml");
        let set = [&[("internode.address", &*free)], set].concat();
        fs::write(&file, to_toml(&complete(certs, dir.path(), &set))).unwrap();
        super::check(&file, false).problems.join("\n")
    };
    assert_eq!(check(&[("node.data_dir", &existing_dir)]), "");
    let (taken, taken_udp) = (tcp.local_addr().unwrap(), udp.local_addr().unwrap());
    let (taken, taken_udp) = (format!("'{taken}'"), format!("'{taken_udp}'"));
    for (key, value, expected) in [
        ("client.address", &*taken, "client.address"),
        ("admin.address", &*taken, "admin.address"),
        ("metrics.address", &*taken, "metrics.address"),
        ("internode.address", &*taken_udp, "internode.address"),
        ("client.advertise", "'n..1:9041'", "client.advertise"),
        ("node.data_dir", &*format!("'{certs}/ca.crt/data'"), "node.data_dir"),
        ("internode.certificate", &*format!("'{certs}/n2.crt'"), "n2.crt"),
        ("internode.key", "'nowhere'", "nowhere"),
        ("node.name", "'n2'", "node.name"),
        ("admin.token_file", "'nowhere'", "admin.token_file"),
        ("cluster.name", "'other'", "cluster.name"),
        ("cluster.vnodes", "64", "cluster.vnodes"),
        ("cluster.partitioner", "'siphash'", "cluster.partitioner"),
    ] {
        let set = [("node.data_dir", &*existing_dir), (key, value)];
        let (checked, started) = (check(&set), start(certs, &set));
        assert!(checked.contains(expected), "{key} = {value}: check-config reports {checked:?}");
        assert!(
            started != baseline && started.contains(expected),
            "{key} = {value}: the server reports {started:?}"
        );
    }
}

#[test]
fn workers_share_the_connections_of_both_ports_and_their_limit() {
    let (certs, dir) = (certificates(&["n1"]), tempfile::tempdir().unwrap());
    let taken = UdpSocket::bind("127.0.0.1:0").unwrap();
    let taken_port = taken.local_addr().unwrap().port();
    let first_port = taken_port.to_string();
    let set = [("node.workers", "4"), ("limits.connections", "8"), ("internode.worker_port", &*first_port)];
    let text = to_toml(&complete(certs.path().to_str().unwrap(), dir.path(), &set));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let server =
            Server::start(crate::config::parse("f", &text, &[]).unwrap(), JoinMode::Bootstrap).unwrap();
        let (node, ports) = (server.node.clone(), [server.client_addr, server.cql_addr.unwrap()]);
        assert_ne!(node.routes.ports()[1], taken_port, "a worker whose port is in use takes another");
        let counts = || -> Vec<usize> {
            node.workers.iter().map(|worker| *worker.clients.stats.connections.borrow()).collect()
        };
        let wait_for = async |total: usize| {
            while counts().iter().sum::<usize>() != total {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        let mut open = Vec::new();
        let clients = async {
            for number in 0..8 {
                open.push(TcpStream::connect(ports[number % 2]).await.unwrap());
                wait_for(number + 1).await;
            }
            assert_eq!(counts(), [2; 4]);
            assert!(send(ports[0], "").await.contains("too many connections"));
            drop(open.remove(1));
            wait_for(7).await;
            open.push(TcpStream::connect(ports[0]).await.unwrap());
            wait_for(8).await;
            assert_eq!(counts(), [2; 4], "the new connection goes to the worker that lost one");
        };
        let clients = async { tokio::time::timeout(TIMEOUT, clients).await.unwrap() };
        server.serve_until(clients).await;
        for mut connection in open {
            // The read ends only if the drain has closed the connection.
            tokio::time::timeout(TIMEOUT, connection.read_to_end(&mut Vec::new())).await.unwrap().unwrap();
        }
    });
}

#[test]
fn log_level_can_change_at_runtime() {
    let (sink, config) = (CaptureSink::default(), |level: &str| with(&[("log.level", level)]).unwrap().log);
    let lines = log::LogQueue::start(Path::new(""), sink.clone()).unwrap();
    let (dispatch, running) = log::subscriber(&config("'warn'"), &lines).unwrap();
    tracing::dispatcher::with_default(&dispatch, || {
        tracing::info!("first");
        running.reload(parse_log_levels("info").unwrap()).unwrap();
        tracing::info!("second");
    });
    lines.flush(TIMEOUT);
    let text = String::from_utf8(sink.0.lock().clone()).unwrap();
    assert!(text.contains("second") && !text.contains("first"), "{text}");
}

/// Creates a CA and a certificate for each of the named nodes.
fn certificates(names: &[&str]) -> TempDir {
    let certs = tempfile::tempdir().unwrap();
    dunlin_transport::certs::init_ca(certs.path()).unwrap();
    for name in names {
        dunlin_transport::certs::issue(certs.path(), name, &["127.0.0.1".to_owned()]).unwrap();
    }
    certs
}

/// Returns the default configuration with the given keys set.
fn with(set: &[(&str, &str)]) -> Result<Config, String> {
    crate::config::parse("f", &to_toml(set), &[]).map_err(|error| error.to_string())
}

/// Renders a configuration file with these keys; the last value of each key wins.
fn to_toml(set: &[(impl AsRef<str>, impl AsRef<str>)]) -> String {
    let mut table = Table::new();
    for (path, value) in set {
        let (section, key) = path.as_ref().split_once('.').unwrap();
        let value = format!("value = {}", value.as_ref()).parse::<Table>().unwrap().remove("value").unwrap();
        let section = table.entry(section).or_insert_with(|| Value::Table(Table::new()));
        section.as_table_mut().unwrap().insert(key.to_owned(), value);
    }
    table.to_string()
}

/// Returns the keys that a node needs to start in `dir`, followed by `set`. `DIR` in a value is replaced by
/// the directory.
fn complete<'a>(certs: &str, dir: &Path, set: &[(&'a str, &str)]) -> Vec<(&'a str, String)> {
    let dir = dir.to_str().unwrap();
    let defaults = [
        ("node.data_dir", format!("'{dir}/data'")),
        ("internode.ca", format!("'{certs}/ca.crt'")),
        ("internode.certificate", format!("'{certs}/n1.crt'")),
        ("internode.key", format!("'{certs}/n1.key'")),
        ("internode.address", "'127.0.0.1:0'".to_owned()),
        ("client.address", "'127.0.0.1:0'".to_owned()),
        ("admin.address", "'127.0.0.1:0'".to_owned()),
        ("storage.log_segment_size", "'1 MiB'".to_owned()),
    ];
    let set = set.iter().map(|(key, value)| (*key, value.replace("DIR", dir)));
    defaults.into_iter().chain(set).collect()
}

/// Formats the settings passed to the node's components.
fn component_settings(config: &Config) -> String {
    let (host, at) = (HostId([7; 16]), SocketAddr::from(([127, 0, 0, 1], 7000)));
    format!(
        "{:?} {:?} {:?} {:?} {:?} {:?} {:?} {:?} {:?} {:?}",
        settings::clocks(config),
        settings::engine(config, StoreMode::Threads),
        settings::threads(config),
        settings::hints(config),
        settings::replication(config, StoreMode::Threads),
        settings::clients(config, 1),
        settings::membership(config, JoinMode::Discover, false),
        settings::member(config, host, at).unwrap(),
        (config.storage.auto_snapshot, config.storage.auto_snapshot_keep_s),
        config.cluster.seeds,
    )
}

const TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Default)]
struct CaptureSink(Arc<Mutex<Vec<u8>>>);

impl Write for CaptureSink {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        Write::write(&mut *self.0.lock(), bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns the log line written for an `info` event, without its timestamp.
fn line(config: &Config) -> String {
    let sink = CaptureSink::default();
    let lines = log::LogQueue::start(Path::new(""), sink.clone()).unwrap();
    if !config.log.file.as_os_str().is_empty() {
        lines.reopen(&config.log.file);
    }
    let (dispatch, _) = log::subscriber(&config.log, &lines).unwrap();
    tracing::dispatcher::with_default(&dispatch, || tracing::info!(node = "n1", "an event"));
    lines.flush(TIMEOUT);
    let text = String::from_utf8(sink.0.lock().clone()).unwrap();
    text.split_once("INFO").map(|(_, rest)| rest.to_owned()).unwrap_or_default()
}

/// Starts a node and returns its externally observable behaviour, or the startup error.
fn start(certs: &str, set: &[(&str, &str)]) -> String {
    let dir = tempfile::tempdir().unwrap();
    let text = to_toml(&complete(certs, dir.path(), set));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let config = crate::config::parse("f", &text, &[]).map_err(anyhow::Error::from);
        let server = match config.and_then(|config| Server::start(config, JoinMode::Bootstrap)) {
            Ok(server) => server,
            Err(error) => return format!("{error:#}").replace(dir.path().to_str().unwrap(), "DIR"),
        };
        let (client, admin) = (server.client_addr, server.admin_addr);
        let mut seen =
            format!("{} {} {}", client.ip(), admin.ip(), server.node.main().transport.local_addr().ip());
        let ports = server.node.routes.ports();
        seen += &format!(" {} {}", ports.len(), ports.contains(&10_900));
        seen += if server.cql_addr.is_some() { " cql" } else { "" };
        seen += if server.metrics_addr.is_some() { " metrics" } else { "" };
        seen += &format!(
            " {} {}",
            dir.path().join("data").exists(),
            server.node.main().handler.available_permits()
        );
        let http = server.http_addr.filter(|_| !server.node.config.client.tls);
        let mut replies = Vec::new();
        let outside = async {
            if let Some(http) = http {
                let description = Request::get("/v1/openapi.json").header("origin", "https://shop.example");
                replies.push(http_status(http, description).await.to_string());
            }
            replies.push(send(client, "SHOW VERSION;\nQUIT;\n").await);
            let version = Request::get("/api/v1/version").header("host", "metrics.example");
            replies.push(http_status(admin, version).await.to_string());
            let _unfinished = unfinished_request(admin).await;
            replies.push(http_status(admin, Request::get("/api/v1/version")).await.to_string());
        };
        server.serve_until(outside).await;
        // Keep only the first line of each reply; the rest differs between starts.
        let first = replies.iter().map(|response| response.lines().next().unwrap_or_default());
        first.fold(seen, |seen, line| seen + "\n" + line)
    })
}

/// Sends an HTTP request without a body, and returns the status code.
async fn http_status(addr: SocketAddr, request: hyper::http::request::Builder) -> u16 {
    let mut connection = HttpConnection::open(&addr.to_string()).await.unwrap();
    connection.send(request.body(bytes::Bytes::new()).unwrap()).await.unwrap().status().as_u16()
}

/// Starts an admin request, and returns once its handler waits for the body.
async fn unfinished_request(addr: SocketAddr) -> TcpStream {
    let mut stream = TcpStream::connect(addr).await.unwrap();
    let headers = "host: 127.0.0.1\r\ncontent-length: 1\r\nexpect: 100-continue";
    stream.write_all(format!("POST /api/v1/load HTTP/1.1\r\n{headers}\r\n\r\n").as_bytes()).await.unwrap();
    let mut status = [0; 12];
    stream.read_exact(&mut status).await.unwrap();
    assert_eq!(String::from_utf8_lossy(&status), "HTTP/1.1 100");
    stream
}

/// Sends `text` and returns everything received in response.
async fn send(addr: SocketAddr, text: &str) -> String {
    let mut stream = TcpStream::connect(addr).await.unwrap();
    stream.write_all(text.as_bytes()).await.unwrap();
    let mut response = Vec::new();
    // A reset is ignored: the reply has been read by then.
    let _ = stream.read_to_end(&mut response).await;
    String::from_utf8_lossy(&response).into_owned()
}

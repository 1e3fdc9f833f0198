//! Every key of the configuration changes something: one that does nothing misleads whoever sets it.

use super::Server;
use crate::config::Config;
use crate::membership::Entry;
use crate::process::log;
use crate::settings;
use crate::store::StoreMode;
use Shows::{Beside, Log, Parts, Start};
use dunlin_transport::Transport;
use dunlin_types::HostId;
use futures::future::join_all;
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

/// Where a key shows.
#[derive(Clone, Copy)]
enum Shows {
    /// In what the node's parts are told.
    Parts,
    /// The same where these other keys are set.
    Beside(&'static [(&'static str, &'static str)]),
    /// In how a node starts and answers, where these other keys are set.
    Start(&'static [(&'static str, &'static str)]),
    /// In log lines.
    Log,
}

const TLS: Shows = Start(&[("client.tls", "true")]);
const OPEN_CLIENT: Shows = Start(&[("client.address", "'0.0.0.0:0'")]);
const OPEN_ADMIN: Shows = Start(&[("admin.address", "'0.0.0.0:0'")]);

/// Each key with a value other than the default's.
const KEYS: &[(&str, &str, Shows)] = &[
    ("cluster.name", "'other'", Parts),
    ("cluster.seeds", "['127.0.0.1:7000']", Parts),
    ("cluster.default_replication_factor", "2", Parts),
    ("cluster.vnodes", "64", Parts),
    ("cluster.partitioner", "'murmur3'", Parts),
    ("node.name", "'n2'", Parts),
    ("node.data_dir", "'DIR/other'", Start(&[])),
    ("node.rack", "'r2'", Parts),
    ("node.data_center", "'dc2'", Parts),
    ("node.weight", "50", Parts),
    ("internode.address", "'127.0.0.2:0'", Start(&[])),
    ("internode.advertise", "'127.0.0.3:7000'", Start(&[])),
    ("internode.ca", "'nowhere'", Start(&[])),
    ("internode.certificate", "'nowhere'", Start(&[])),
    ("internode.key", "'nowhere'", Start(&[])),
    ("client.address", "'127.0.0.2:0'", Start(&[])),
    ("client.advertise", "'127.0.0.2:9041'", Parts),
    ("client.cql_port", "0", Start(&[])),
    ("client.receive_timeout_s", "7", Parts),
    ("client.idle_timeout_s", "7", Parts),
    ("client.tls", "true", Start(&[])),
    ("client.certificate", "'nowhere'", TLS),
    ("client.key", "'nowhere'", TLS),
    ("client.allow_plaintext", "true", OPEN_CLIENT),
    ("client.superuser_file", "'nowhere'", Start(&[])),
    ("admin.address", "'127.0.0.2:0'", Start(&[])),
    ("admin.names", "['metrics.example']", Start(&[])),
    ("admin.token_file", "'nowhere'", Start(&[])),
    ("admin.allow_open", "true", OPEN_ADMIN),
    ("storage.memtable_size", "'32 MiB'", Parts),
    ("storage.memtables_size_max", "'1 GiB'", Parts),
    ("storage.log_segment_size", "'32 MiB'", Parts),
    ("storage.log_size_max", "'1 GiB'", Parts),
    ("storage.block_cache_size", "'1 GiB'", Parts),
    ("storage.direct_reads", "true", Parts),
    ("storage.compaction_threads", "2", Parts),
    ("storage.compaction_bytes_per_second", "'1 GiB'", Parts),
    ("storage.auto_snapshot", "false", Parts),
    ("storage.auto_snapshot_keep_s", "7", Parts),
    ("storage.archive", "true", Parts),
    ("storage.archive_size_max", "'7 MiB'", Beside(&[("storage.archive", "true")])),
    ("replication.read_timeout_ms", "7", Parts),
    ("replication.write_timeout_ms", "7", Parts),
    ("replication.speculative_after_ms", "7", Parts),
    ("replication.hints_window_s", "7", Parts),
    ("replication.hints_target_size_max", "'7 MiB'", Parts),
    ("replication.hints_rate", "'7 MiB'", Parts),
    ("repair.interval_s", "7", Parts),
    ("repair.purge_margin_s", "700", Parts),
    ("gossip.interval_ms", "300", Parts),
    ("gossip.phi_threshold", "7.0", Parts),
    ("limits.connections", "7", Parts),
    ("limits.pipeline", "7", Parts),
    ("limits.statement_size_max", "'7 MiB'", Parts),
    ("limits.value_size_max", "'7 KiB'", Parts),
    ("limits.internode_requests", "7", Start(&[])),
    ("limits.statements", "7", Parts),
    ("limits.latency_target_ms", "7", Parts),
    ("limits.queue_wait_ms", "7", Parts),
    ("limits.admin_requests", "1", Start(&[])),
    ("tracing.otlp_address", "'127.0.0.1:4318'", Parts),
    ("tracing.probability", "0.5", Parts),
    ("log.level", "'warn'", Log),
    ("log.format", "'json'", Log),
    ("log.file", "'/dev/null'", Log),
];

#[test]
fn every_key_changes_something() {
    let all = Table::try_from(Config::default()).unwrap();
    let all = all.iter().flat_map(|(section, keys)| {
        keys.as_table().unwrap().keys().map(move |key| format!("{section}.{key}"))
    });
    for key in all {
        assert!(KEYS.iter().any(|(known, ..)| *known == key), "no test says what {key} changes");
    }
    let certs = certificates(&["n1"]);
    let certs = certs.path().to_str().unwrap();
    // What is seen where nothing but the other keys is set.
    let mut usual: BTreeMap<String, String> = BTreeMap::new();
    for (key, value, shows) in KEYS {
        let seen = |set: &[(&str, &str)]| match shows {
            Parts | Beside(_) => with(set).map_or_else(|error| error, |config| parts(&config)),
            Log => with(set).map_or_else(|error| error, |config| line(&config)),
            Start(_) => start(certs, set),
        };
        let others: &[(&str, &str)] = if let Start(others) | Beside(others) = shows { others } else { &[] };
        let name = format!("{}{others:?}", matches!(shows, Start(_)));
        let name = if matches!(shows, Log) { "log".to_owned() } else { name };
        let usual = usual.entry(name).or_insert_with(|| seen(others));
        let changed = seen(&[others, &[(key, value)]].concat());
        assert_ne!(*usual, changed, "{key} = {value} changes nothing");
    }
}

#[test]
fn check_config_finds_what_a_server_stumbles_over() {
    let certs = certificates(&["n1", "n2"]);
    let certs = certs.path().to_str().unwrap();
    let (tcp, udp) = (TcpListener::bind("127.0.0.1:0").unwrap(), UdpSocket::bind("127.0.0.1:0").unwrap());
    let home = tempfile::tempdir().unwrap();
    let founded = format!("'{}'", home.path().join("data").display());
    let usual = start(certs, &[("node.data_dir", &founded)]);
    let dir = tempfile::tempdir().unwrap();
    // A port that is free, since port 0 is refused: other nodes could not find it.
    let free = UdpSocket::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let free = format!("'{free}'");
    let check = |set: &[(&str, &str)]| {
        let file = dir.path().join("dunlin.toml");
        let set = [&[("internode.address", &*free)], set].concat();
        fs::write(&file, written(&complete(certs, dir.path(), &set))).unwrap();
        super::check(&file, false).problems.join("\n")
    };
    assert_eq!(check(&[("node.data_dir", &founded)]), "");
    let (taken, taken_udp) = (tcp.local_addr().unwrap(), udp.local_addr().unwrap());
    let (taken, taken_udp) = (format!("'{taken}'"), format!("'{taken_udp}'"));
    for (key, value, said) in [
        ("client.address", &*taken, "client.address"),
        ("admin.address", &*taken, "admin.address"),
        ("internode.address", &*taken_udp, "internode.address"),
        ("client.advertise", "'n..1:9041'", "client.advertise"),
        ("node.data_dir", &*format!("'{certs}/ca.crt/data'"), "node.data_dir"),
        ("internode.certificate", &*format!("'{certs}/n2.crt'"), "n2.crt"),
        ("internode.key", "'nowhere'", "nowhere"),
        ("node.name", "'n2'", "node.name"),
        ("admin.token_file", "'nowhere'", "admin.token_file"),
        ("cluster.name", "'other'", "cluster.name"),
        ("cluster.vnodes", "64", "cluster.vnodes"),
        ("cluster.partitioner", "'murmur3'", "cluster.partitioner"),
    ] {
        let set = [("node.data_dir", &*founded), (key, value)];
        let (checked, started) = (check(&set), start(certs, &set));
        assert!(checked.contains(said), "{key} = {value}: check-config says {checked:?}");
        assert!(started != usual && started.contains(said), "{key} = {value}: the server says {started:?}");
    }
}

#[test]
fn a_running_log_takes_another_level() {
    let (sink, config) = (Sink::default(), |level: &str| with(&[("log.level", level)]).unwrap().log);
    let lines = log::Lines::start(Path::new(""), sink.clone()).unwrap();
    let (dispatch, running) = log::subscriber(&config("'warn'"), &lines).unwrap();
    tracing::dispatcher::with_default(&dispatch, || {
        tracing::info!("first");
        log::change(&running, &config("'info'")).unwrap();
        tracing::info!("second");
    });
    lines.flush(PATIENCE);
    let text = String::from_utf8(sink.0.lock().clone()).unwrap();
    assert!(text.contains("second") && !text.contains("first"), "{text}");
}

/// An authority, and certificates for nodes of such names.
fn certificates(names: &[&str]) -> TempDir {
    let certs = tempfile::tempdir().unwrap();
    dunlin_transport::certs::init_ca(certs.path()).unwrap();
    for name in names {
        dunlin_transport::certs::issue(certs.path(), name, &["127.0.0.1".to_owned()]).unwrap();
    }
    certs
}

/// The defaults with some keys set.
fn with(set: &[(&str, &str)]) -> Result<Config, String> {
    Config::parse("f", &written(set), &[]).map_err(|error| error.to_string())
}

/// A configuration file with these keys; the last word on each counts.
fn written(set: &[(impl AsRef<str>, impl AsRef<str>)]) -> String {
    let mut table = Table::new();
    for (path, value) in set {
        let (section, key) = path.as_ref().split_once('.').unwrap();
        let value = format!("value = {}", value.as_ref()).parse::<Table>().unwrap().remove("value").unwrap();
        let section = table.entry(section).or_insert_with(|| Value::Table(Table::new()));
        section.as_table_mut().unwrap().insert(key.to_owned(), value);
    }
    table.to_string()
}

/// What a node needs to start in a folder, and these keys. `DIR` in values is the folder.
fn complete<'a>(certs: &str, dir: &Path, set: &[(&'a str, &str)]) -> Vec<(&'a str, String)> {
    let dir = dir.to_str().unwrap();
    let usual = [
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
    usual.into_iter().chain(set).collect()
}

/// What the parts of a node are told.
fn parts(config: &Config) -> String {
    let (host, at) = (HostId([7; 16]), SocketAddr::from(([127, 0, 0, 1], 7000)));
    format!(
        "{:?} {:?} {:?} {:?} {:?} {:?} {:?} {:?} {:?}",
        settings::engine(config, StoreMode::Threads),
        settings::threads(config),
        settings::hints(config),
        settings::replication(config),
        settings::clients(config),
        settings::membership(config, Entry::Search, false),
        settings::member(config, host, at).unwrap(),
        settings::keep(config),
        config.cluster.seeds,
    )
}

const PATIENCE: Duration = Duration::from_secs(60);

#[derive(Clone, Default)]
struct Sink(Arc<Mutex<Vec<u8>>>);

impl Write for Sink {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        Write::write(&mut *self.0.lock(), bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// What is written of an event at `info`, without its time.
fn line(config: &Config) -> String {
    let sink = Sink::default();
    let lines = log::Lines::start(Path::new(""), sink.clone()).unwrap();
    if !config.log.file.as_os_str().is_empty() {
        lines.reopen(&config.log.file);
    }
    let (dispatch, _) = log::subscriber(&config.log, &lines).unwrap();
    tracing::dispatcher::with_default(&dispatch, || tracing::info!(node = "n1", "an event"));
    lines.flush(PATIENCE);
    let text = String::from_utf8(sink.0.lock().clone()).unwrap();
    text.split_once("INFO").map(|(_, rest)| rest.to_owned()).unwrap_or_default()
}

/// Starts a node and says what is seen of it from outside, or why it does not start.
fn start(certs: &str, set: &[(&str, &str)]) -> String {
    let dir = tempfile::tempdir().unwrap();
    let text = written(&complete(certs, dir.path(), set));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let config = Config::parse("f", &text, &[]).map_err(anyhow::Error::from);
        let server = match config.and_then(|config| Server::start(config, Entry::Search)) {
            Ok(server) => server,
            Err(error) => return format!("{error:#}").replace(dir.path().to_str().unwrap(), "DIR"),
        };
        let (client, admin) = (server.client_addr, server.admin_addr);
        let mut seen = format!("{} {} {}", client.ip(), admin.ip(), server.transport.local_addr().ip());
        seen += if server.cql_addr.is_some() { " cql" } else { "" };
        seen += &format!(" {} {}", dir.path().join("data").exists(), server.node.handler.places());
        let mut heard = Vec::new();
        let outside = async {
            heard.push(ask(client, "SHOW VERSION;\nQUIT;\n").await);
            let version =
                "GET /api/v1/version HTTP/1.1\r\nhost: metrics.example\r\nconnection: close\r\n\r\n";
            heard.push(ask(admin, version).await);
            let flush = "POST /api/v1/flush HTTP/1.1\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";
            // A flush may be done before the next one is heard; not every time.
            let mut refused = false;
            for _ in 0..10 {
                let flushes = join_all((0..20).map(|_| ask(admin, flush))).await;
                refused |= flushes.iter().any(|answer| answer.contains("503"));
            }
            heard.push(refused.to_string());
        };
        server.until(outside).await.unwrap();
        // Without what differs from one start to the next.
        let first = heard.iter().map(|answer| answer.lines().next().unwrap_or_default());
        first.fold(seen, |seen, line| seen + "\n" + line)
    })
}

/// All that is answered to a text.
async fn ask(addr: SocketAddr, text: &str) -> String {
    let mut stream = TcpStream::connect(addr).await.unwrap();
    stream.write_all(text.as_bytes()).await.unwrap();
    let mut answer = Vec::new();
    // A connection that is reset has said what it had to.
    let _ = stream.read_to_end(&mut answer).await;
    String::from_utf8_lossy(&answer).into_owned()
}

//! Checks that no password, token or private key appears in a log, an admin response or the data directory, and that
//! rows appear in no log and in no file that other users can read.

use bytes::Bytes;
use dunlin_admin::http::{HttpConnection, read_body};
use dunlin_tests::binaries::binaries;
use dunlin_tests::cluster::{LocalCluster, RawTextConnection, TIMEOUT, statement, wait_until};
use hyper::Request;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;

/// Substring of every secret in this test, valid or not.
const MARK: &str = "hush7x";
const SUPERUSER: &str = "hush7x-of-the-superuser";
const TOKEN: &str = "hush7x-of-the-admin-port";

fn connect(port: u16) -> TcpStream {
    let stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream
}

fn use_text_protocol(cluster: &LocalCluster) {
    let mut connection = RawTextConnection::open(cluster.client(1)).unwrap();
    for (statement, response) in [
        ("LOGIN 'admin' 'hush7x-wrong'", "UNAUTHENTICATED"),
        ("LOGIN 'hush7x-in-the-wrong-place' 'admin'", "UNAUTHENTICATED"),
        (&format!("LOGIN 'admin' '{SUPERUSER}'"), "OK"),
        ("INSERT INTO kv (key, value) VALUES ('row-data-1', 'row-data-2') USING CONSISTENCY ALL", "OK"),
        ("UPDATE absent SET value = 'row-data-3' WHERE key = \"row-data-4\"", "ERROR"),
        ("SELECT * FROM absent WHERE key = 'row-data-5'", "INVALID"),
        ("TRACING ON", "OK"),
        ("CREATE ROLE ann WITH PASSWORD = 'hush7x-1' AND LOGIN = true", "OK"),
        ("CREATE ROLE ann WITH PASSWORD = 'hush7x-2'", "ERROR"),
        ("ALTER ROLE ann WITH PASSWORD 'hush7x-3' 'hush7x-3'", "SYNTAX"),
        ("ALTER ROLE ann WITH PASWORD = hush7x", "SYNTAX"),
        ("LOGIN admin hush7x", "SYNTAX"),
        ("hush7x", "SYNTAX"),
        ("ALTER ROLE ann /* hush7x-4 */ WITH PASSWORD = 'hush7x-4'", "OK"),
    ] {
        let reply = connection.statement(statement).unwrap();
        assert!(reply.contains(response), "{statement}: {reply}");
    }
}

/// Sends STARTUP, AUTH_RESPONSE and QUERY frames and checks the opcodes of the responses.
fn use_native_protocol(cluster: &LocalCluster) {
    let long = |bytes: &[u8]| [&(bytes.len() as u32).to_be_bytes(), bytes].concat();
    let startup = b"\0\x01\0\x0bCQL_VERSION\0\x053.4.5";
    let (rejected, accepted) = (&connect(cluster.base_port + 3), &connect(cluster.base_port + 3));
    for (mut stream, opcode, body, response) in [
        (rejected, 0x01, startup.to_vec(), 0x03),
        (rejected, 0x0f, long(b"\0ann\0hush7x-wrong"), 0x00),
        (accepted, 0x01, startup.to_vec(), 0x03),
        (accepted, 0x0f, long(b"\0ann\0hush7x-4"), 0x10),
        (accepted, 0x07, [long(b"ALTER ROLE ann WITH PASSWORD = 'hush7x-5'"), vec![0, 1, 0]].concat(), 0x08),
    ] {
        stream.write_all(&[vec![4, 0, 0, 0, opcode], long(&body)].concat()).unwrap();
        let mut header = [0; 9];
        stream.read_exact(&mut header).unwrap();
        stream.read_exact(&mut vec![0; u32::from_be_bytes(*header.last_chunk().unwrap()) as usize]).unwrap();
        assert_eq!(header[4], response, "response to opcode {opcode}");
    }
}

/// Queries the admin port and returns all responses, concatenated.
fn use_admin_port(cluster: &LocalCluster) -> String {
    let address = format!("127.0.0.1:{}", cluster.admin_port(1));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let ask = |method: &str, path: &str, token: &str, status: u16| {
        let request = Request::builder().method(method).uri(path);
        let request = request.header("authorization", format!("Bearer {token}")).body(Bytes::new()).unwrap();
        let exchange = async {
            let mut connection = HttpConnection::open(&address).await.unwrap();
            let response = connection.send(request).await.unwrap();
            let (actual, headers) = (response.status().as_u16(), response.headers().clone());
            let body = read_body(&address, response).await.unwrap();
            let text = format!("{headers:?}\n{}\n", String::from_utf8_lossy(&body));
            assert_eq!(actual, status, "{method} {path}: {text}");
            text
        };
        runtime.block_on(async { tokio::time::timeout(TIMEOUT, exchange).await.unwrap() })
    };
    let endpoints = ["config", "status", "info", "gossipinfo", "clientstats", "queries", "describecluster"];
    endpoints.map(|endpoint| ask("GET", &format!("/api/v1/{endpoint}"), TOKEN, 200)).concat()
        + &ask("GET", "/metrics", TOKEN, 200)
        + &ask("POST", "/api/v1/reloadcerts?token=hush7x", "hush7x-wrong", 401)
        + &ask("POST", "/api/v1/loadtarget?table=dunlin.kv", "hush7x-wrong", 401)
        + &ask("POST", "/api/v1/reloadcerts", TOKEN, 200)
}

/// Returns the lines that contain `text` in the given files and directories.
fn grep(dir: &Path, text: &str, places: &[&str]) -> String {
    let output = Command::new("grep").current_dir(dir).args(["-raFe", text]).args(places).output().unwrap();
    assert!(output.stderr.is_empty(), "{output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[test]
fn data_logs_and_backups_are_private_to_their_user() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = LocalCluster::start(dir.path(), 1);
    statement(cluster.client(1), "INSERT INTO kv (key, value) VALUES ('a', 'b')").unwrap();
    // Under this umask, the backup would be open. That of the node is the test's, which is usually the same.
    let script = r#"umask 022; mkdir store; "$0" backup create night --to store --host "127.0.0.1:$1" >&2 &&
        find n1/data n1/log store/* -perm /077"#;
    let mut command = Command::new("sh");
    command.args(["-c", script]).arg(&binaries().dunlin).arg(cluster.admin_port(1).to_string());
    let output = command.current_dir(dir.path()).output().unwrap();
    assert!(dir.path().join("store/sstables").is_dir() && output.stdout.is_empty(), "{output:?}");
}

#[test]
fn secrets_are_never_logged_shown_or_stored() {
    let temp_dir = tempfile::tempdir().unwrap();
    let dir = temp_dir.path();
    let file = |name: &str, text: &str| {
        std::fs::write(dir.join(name), text).unwrap();
        dir.join(name).display().to_string()
    };
    let settings = [
        ("DUNLIN_LOG__LEVEL", "trace"),
        ("DUNLIN_AUDIT__SLOW_QUERY_MS", "1"),
        ("DUNLIN_STORAGE__LOG_SEGMENT_SIZE", "1 MiB"),
        ("DUNLIN_CLIENT__SUPERUSER_FILE", &file("superuser", SUPERUSER)),
        ("DUNLIN_ADMIN__TOKEN_FILE", &file("token", TOKEN)),
    ];
    let cluster = LocalCluster::start_with(dir, 2, &settings);
    use_text_protocol(&cluster);
    use_native_protocol(&cluster);
    file("answers", &use_admin_port(&cluster));
    // The last request has reached the audit log.
    wait_until("the audit log is written", || {
        grep(dir, "reloadcerts", &["n1/data/audit"]).contains("changes.")
    });
    drop(cluster);

    assert_ne!(grep(dir, "TRACE", &["n1/log"]), "", "the log must be at trace level");
    let key = std::fs::read_to_string(dir.join("certs/n1.key")).unwrap();
    let as_numbers = format!("{:?}", MARK.as_bytes());
    for secret in [MARK, as_numbers.trim_matches(['[', ']']), key.lines().nth(1).unwrap()] {
        assert_eq!(grep(dir, secret, &["n1", "n2", "answers"]), "");
    }
    assert_ne!(grep(dir, "row-data-5", &["n1/data/audit"]), "");
    assert_ne!(grep(dir, "SELECT * FROM absent ...", &["n1/log"]), "");
    assert_eq!(grep(dir, "row-data", &["n1/log", "n2/log"]), "");
    assert_ne!(grep(dir, "$argon2id$", &["n2/data"]), "");
    assert_eq!(grep(dir, "$argon2id$", &["n1/log", "n2/log", "answers"]), "");
}

#[test]
fn warning_about_many_siblings_has_no_key() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = LocalCluster::start(dir.path(), 1);
    for sibling in 0..30 {
        let insert = format!("INSERT INTO kv (key, value) VALUES ('{MARK}', '{sibling}') USING CONTEXT ''");
        statement(cluster.client(1), &insert).unwrap();
    }
    wait_until("the warning", || !grep(dir.path(), "many or large siblings", &["n1/log"]).is_empty());
    assert_eq!(grep(dir.path(), MARK, &["n1/log"]), "");
}

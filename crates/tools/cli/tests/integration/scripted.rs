//! Test helpers that run the `dunlin` binary against scripted fake nodes.

// Not every test binary uses every helper.

use dunlin_cql::Splitter;
use std::io::{Read, Write};
use std::net::TcpListener;
use std::process::{Command, Output, Stdio};
use std::sync::{Arc, Mutex};

/// Path of the `dunlin` binary.
pub const DUNLIN: &str = env!("CARGO_BIN_EXE_dunlin");

/// Isolates a command from the tester's `DUNLIN_*` variables and client configuration file.
pub fn without_environment(command: &mut Command) {
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("DUNLIN_")) {
        command.env_remove(name);
    }
    command.env("XDG_CONFIG_HOME", "/nonexistent");
}

/// Builds a `dunlin` command that is isolated from the tester's environment.
pub fn command(arguments: &[&str]) -> Command {
    let mut command = Command::new(DUNLIN);
    without_environment(&mut command);
    command.args(arguments);
    command
}

/// Runs `dunlin` to completion and returns its output.
pub fn dunlin(arguments: &[&str]) -> Output {
    command(arguments).stdin(Stdio::null()).output().unwrap()
}

/// Runs `dunlin` to completion with `input` on its standard input.
pub fn dunlin_reading(arguments: &[&str], input: &[u8]) -> Output {
    let mut child = command(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    // A process that stops at an error does not read the rest of its input.
    let _ = child.stdin.take().unwrap().write_all(input);
    child.wait_with_output().unwrap()
}

/// Returns a process's exit status, standard output and standard error.
pub fn outcome(output: &Output) -> (i32, String, String) {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    (output.status.code().unwrap_or(-1), text(&output.stdout), text(&output.stderr))
}

/// Returns the exit status with which a key-value subcommand fails.
pub fn failure_status(subcommand: &str) -> i32 {
    if subcommand == "get" { 2 } else { 1 }
}

/// Runs `dunlin` and asserts its exit status and that its standard output and error contain the given texts.
pub fn check(arguments: &[&str], status: i32, out: &str, err: &str) {
    let (code, stdout, stderr) = outcome(&dunlin(arguments));
    assert_eq!(code, status, "{arguments:?}\n{stdout}\n{stderr}");
    assert!(stdout.contains(out), "{arguments:?}: expected {out:?} in standard output, got\n{stdout}");
    assert!(stderr.contains(err), "{arguments:?}: expected {err:?} in standard error, got\n{stderr}");
}

/// Starts a fake node on a free port that replies to each statement with `respond`; `None` closes the
/// connection. The node itself answers the first statement of a connection, which asks for the cluster id.
pub fn node(respond: impl Fn(&str) -> Option<String> + Send + Sync + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = listener.local_addr().unwrap().to_string();
    let respond = Arc::new(respond);
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = stream.unwrap();
            let respond = respond.clone();
            std::thread::spawn(move || {
                let (mut splitter, mut text, mut bytes) = (Splitter::new(), Vec::new(), [0; 64 << 10]);
                let mut first_reply = Some("OK\tcluster_id=fake\n".to_owned());
                while let Ok(length @ 1..) = stream.read(&mut bytes) {
                    let mut rest = &bytes[..length];
                    while let Some(end) = splitter.feed(rest) {
                        text.extend_from_slice(&rest[..end]);
                        rest = &rest[end..];
                        let statement = String::from_utf8(std::mem::take(&mut text)).unwrap();
                        let Some(reply) = first_reply.take().or_else(|| respond(statement.trim())) else {
                            return;
                        };
                        if stream.write_all(reply.as_bytes()).is_err() {
                            return;
                        }
                    }
                    text.extend_from_slice(rest);
                }
            });
        }
    });
    addr
}

/// Builds the response to a `system.tables` query from one row's seven tab-separated cells.
pub fn table(cells: &str) -> String {
    format!(
        "COLUMNS\tkeyspace_name\ttable_name\tcolumns\tconflicts\n\
         ROW\t{cells}\nEND\trows=1\n"
    )
}

/// Records the statements that a fake node receives, except the shell's internal queries.
#[derive(Clone, Default)]
pub struct ReceivedStatements(Arc<Mutex<Vec<String>>>);

impl ReceivedStatements {
    /// Records a statement; for one of the shell's internal queries, returns the response instead.
    pub fn record(&self, statement: &str) -> Option<String> {
        if let Some(reply) = internal_query_response(statement) {
            return Some(reply);
        }
        self.0.lock().unwrap().push(statement.to_owned());
        None
    }

    /// Returns all statements recorded so far.
    pub fn all(&self) -> Vec<String> {
        self.0.lock().unwrap().clone()
    }

    /// Returns the statements recorded so far and clears the record.
    pub fn take(&self) -> Vec<String> {
        std::mem::take(&mut *self.0.lock().unwrap())
    }
}

/// Returns the response of a node without peers or tables if `statement` is one of the shell's internal
/// queries.
pub fn internal_query_response(statement: &str) -> Option<String> {
    let columns = match statement {
        "SELECT * FROM system.nodes WHERE is_local = false;" => "name\tclient_address",
        "SELECT * FROM system.tables;" => "keyspace_name\ttable_name",
        "SELECT index_name FROM system_schema.indexes;" => "index_name",
        "DESCRIBE TYPES;" => "keyspace_name\ttype_name",
        _ => return None,
    };
    Some(format!("COLUMNS\t{columns}\nEND\trows=0\n"))
}

/// Starts a fake node that replies OK to everything, and returns its address and the statements it receives.
pub fn ok_node() -> (String, ReceivedStatements) {
    let received = ReceivedStatements::default();
    let recorder = received.clone();
    let host = node(move |statement| recorder.record(statement).or(Some("OK\n".to_owned())));
    (host, received)
}

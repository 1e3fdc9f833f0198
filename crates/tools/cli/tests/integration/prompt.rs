//! Tests of the interactive `dunlin shell` on a pseudo-terminal.

// These tests use real processes, sockets, threads, files and terminals.

use crate::scripted::{ReceivedStatements, internal_query_response, node, ok_node};
use rexpect::session::{PtySession, spawn_command};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Timeout in milliseconds for expected output; generous because test machines are slow and shared.
const TIMEOUT_MS: u64 = 60_000;

/// Starts a shell on a terminal of the given width and waits for its prompt.
fn shell(host: &str, history: &Path, columns: u16, options: &[&str]) -> PtySession {
    let mut session = spawn_shell(host, history, columns, options);
    session.exp_string("Ctrl-D to exit.").unwrap();
    session.exp_string("dunlin> ").unwrap();
    session
}

fn spawn_shell(host: &str, history: &Path, columns: u16, options: &[&str]) -> PtySession {
    let mut command = Command::new("sh");
    command
        .args([
            "-c",
            "stty cols \"$COLS\" rows 30; exec \"$@\"",
            "sh",
            env!("CARGO_BIN_EXE_dunlin"),
            "shell",
            host,
        ])
        .args(options)
        .env("COLS", columns.to_string())
        .env("DUNLIN_HISTORY", history)
        .env("TERM", "xterm")
        .env_remove("DUNLIN_HOST");
    spawn_command(command, Some(TIMEOUT_MS)).unwrap()
}

/// Types a line and returns the output up to the next prompt.
fn type_line(session: &mut PtySession, line: &str) -> String {
    session.send_line(line).unwrap();
    printed(session)
}

/// Returns the output between the line just entered and the next prompt, delimited by the escape sequences
/// with which the line editor turns bracketed paste off and on.
fn printed(session: &mut PtySession) -> String {
    session.exp_string("\x1b[?2004l").unwrap();
    printed_until_prompt(session)
}

fn printed_until_prompt(session: &mut PtySession) -> String {
    let text = session.exp_string("\x1b[?2004h").unwrap();
    session.exp_string("dunlin> ").unwrap();
    // rexpect returns one character per byte.
    let bytes = text.chars().map(|c| u8::try_from(u32::from(c)).unwrap()).collect();
    String::from_utf8(bytes).unwrap().trim_start_matches(['\r', '\n']).to_owned()
}

fn exit_shell(mut session: PtySession) {
    session.send_line("exit").unwrap();
    session.exp_eof().unwrap();
}

fn history_of(dir: &Path) -> std::path::PathBuf {
    dir.join("history")
}

/// Starts a node that serves 25 rows in pages of 10.
fn paged() -> (String, ReceivedStatements) {
    let received = ReceivedStatements::default();
    let recorder = received.clone();
    let host = node(move |statement| {
        if let Some(reply) = recorder.record(statement) {
            return Some(reply);
        }
        let Ok(dunlin_cql::Statement::Select(select)) = dunlin_cql::parse(statement) else {
            return Some("OK\n".to_owned());
        };
        let first: u32 = match select.using.page {
            Some(dunlin_cql::syntax::statement::Bindable::Given(page)) => page.parse().unwrap(),
            _ => 0,
        };
        let last = 25.min(first + 10);
        let rows: String = (first..last).map(|i| format!("ROW\tk{i}\n")).collect();
        let page = if last < 25 { format!("\tpage={last}") } else { String::new() };
        Some(format!("COLUMNS\tkey\n{rows}END\trows={}{page}\n", last - first))
    });
    (host, received)
}

#[test]
fn usage_error_has_no_escaped_colour_codes() {
    let shown = spawn_shell("127.0.0.1", Path::new(""), 80, &["--frobnicate"]).exp_eof().unwrap();
    assert!(shown.contains("--frobnicate") && !shown.contains("\\x1b"), "{shown}");
}

#[test]
fn select_does_not_pause_at_an_empty_page() {
    let dir = tempfile::tempdir().unwrap();
    let host = node(|statement| {
        let rest = if statement.contains("PAGE") { "ROW\tk1\nEND\trows=1" } else { "END\trows=0\tpage=a" };
        internal_query_response(statement).or(Some(format!("COLUMNS\tkey\n{rest}\n")))
    });
    let mut session = shell(&host, &history_of(dir.path()), 80, &[]);
    let shown = type_line(&mut session, "SELECT * FROM kv;");
    assert!(shown.contains("k1") && shown.contains("(1 row)"), "{shown}");
    exit_shell(session);
}

#[test]
fn select_pauses_after_a_page_until_enter_or_more() {
    let dir = tempfile::tempdir().unwrap();
    let (host, received) = paged();
    let mut session = shell(&host, &history_of(dir.path()), 80, &[]);
    let first = type_line(&mut session, "SELECT * FROM kv;");
    assert!(first.contains("k9 ") && !first.contains("k10"), "{first}");
    assert!(
        first.contains("(10 rows so far, there are more: press Enter or type MORE; to continue)"),
        "{first}"
    );
    let second = type_line(&mut session, "");
    assert!(second.contains("k10") && second.contains("(20 rows so far"), "{second}");
    let third = type_line(&mut session, "more");
    assert!(third.contains("k24") && third.contains("(25 rows)"), "{third}");
    let over = type_line(&mut session, "MORE;");
    assert!(over.contains("there is no paused SELECT"), "{over}");
    assert_eq!(received.take().len(), 3);

    type_line(&mut session, "SELECT * FROM kv;");
    type_line(&mut session, "USE x;");
    assert_eq!(received.take().len(), 2);
    // The paused SELECT was discarded, so Enter does nothing.
    assert_eq!(type_line(&mut session, ""), "");
    let by_hand = type_line(&mut session, "SELECT * FROM kv USING PAGE '10';");
    assert!(by_hand.contains("k10") && by_hand.contains("(10 rows, page=20)"), "{by_hand}");
    exit_shell(session);
}

#[test]
fn common_shortcuts_need_no_semicolon() {
    let dir = tempfile::tempdir().unwrap();
    let host = node(|statement| {
        internal_query_response(statement).or(Some(
            if statement.to_uppercase().starts_with("HELP") {
                "COLUMNS\thelp\nROW\tthe node's help\nEND\trows=1\n"
            } else {
                "OK\n"
            }
            .to_owned(),
        ))
    });
    let history = history_of(dir.path());
    for last in ["exit", "quit", "\\q", "EXIT;"] {
        let mut session = shell(&host, &history, 80, &[]);
        if last == "exit" {
            for help in ["help", "?", "HELP;"] {
                let shown = type_line(&mut session, help);
                assert!(shown.contains("the node's help") && shown.contains("COPY"), "{help}: {shown}");
            }
            assert!(type_line(&mut session, "help expand").contains("EXPAND [ON | OFF]"));
            assert!(type_line(&mut session, "? select").contains("the node's help"));
            assert!(type_line(&mut session, "clear").contains("\x1b[2J"));
        }
        session.send_line(last).unwrap();
        session.exp_eof().unwrap();
    }
    let mut session = shell(&host, &history, 80, &[]);
    session.send_control('d').unwrap();
    session.exp_eof().unwrap();
}

#[test]
fn statement_continues_over_lines_until_terminated() {
    let dir = tempfile::tempdir().unwrap();
    let (host, received) = ok_node();
    let mut session = shell(&host, &history_of(dir.path()), 80, &[]);
    session.send_line("INSERT -- not yet;").unwrap();
    session.exp_string("   ... ").unwrap();
    session.send_line("'a").unwrap();
    session.exp_string("   ... ").unwrap();
    session.send_line("exit").unwrap();
    session.exp_string("   ... ").unwrap();
    assert!(type_line(&mut session, "b';").contains("OK"));
    assert_eq!(received.take(), ["INSERT -- not yet;\n'a\nexit\nb';"]);

    // Several statements pasted at once, with tabs and CRLF line endings.
    session.send("\x1b[200~INSERT\t1;\r\nINSERT 2;\r\n-- done\x1b[201~").unwrap();
    type_line(&mut session, "");
    assert_eq!(received.take(), ["INSERT\t1;", "INSERT 2;"]);
    exit_shell(session);
}

#[test]
fn statements_after_a_failure_are_skipped_and_reported() {
    let dir = tempfile::tempdir().unwrap();
    let received = ReceivedStatements::default();
    let recorder = received.clone();
    let host = node(move |statement| {
        recorder.record(statement).or(Some(
            if statement.contains("SELEC") { "ERROR\tSYNTAX\tno\tline=1\tcolumn=1\n" } else { "OK\n" }
                .to_owned(),
        ))
    });
    let mut session = shell(&host, &history_of(dir.path()), 80, &[]);
    let shown = type_line(&mut session, "USE a; SELEC; USE b; /* x */ USE c; -- end");
    assert_eq!(received.take(), ["USE a;", "SELEC;"]);
    assert!(shown.contains("  SELEC;\r\n  ^\r\n"), "{shown}");
    assert!(shown.contains("the following 2 statements were not run"), "{shown}");
    exit_shell(session);
}

#[test]
fn ctrl_c_cancels_the_statement_but_not_the_shell() {
    let dir = tempfile::tempdir().unwrap();
    let (started, executing) = std::sync::mpsc::channel();
    let received = ReceivedStatements::default();
    let recorder = received.clone();
    let host = node(move |statement| {
        if let Some(reply) = recorder.record(statement) {
            return Some(reply);
        }
        if statement.contains("slow") {
            started.send(()).unwrap();
            std::thread::park();
        }
        Some("OK\n".to_owned())
    });
    let history = history_of(dir.path());
    let mut session = shell(&host, &history, 80, &[]);
    type_line(&mut session, "USE shop;");
    for (statement, maybe) in [("SELECT * FROM slow;", false), ("DELETE FROM slow WHERE k = 1;", true)] {
        session.send_line(statement).unwrap();
        // The terminal discards the output that is still unread at Ctrl-C.
        session.exp_string("\x1b[?2004l").unwrap();
        executing.recv().unwrap();
        session.send_control('c').unwrap();
        let shown = printed_until_prompt(&mut session);
        assert!(shown.contains("cancelled"), "{shown}");
        assert_eq!(shown.contains("may have been applied"), maybe, "{shown}");
        received.take();
        assert!(type_line(&mut session, "SHOW SESSION;").contains("OK"));
        // The statement uses a new connection, on which the session's settings are replayed.
        assert_eq!(received.take(), ["USE shop;", "SHOW SESSION;"]);
        assert!(std::fs::read_to_string(&history).unwrap().contains(statement));
    }
    // At the prompt, Ctrl-C discards what was typed.
    session.send("SELECT 'half").unwrap();
    session.send_control('c').unwrap();
    assert_eq!(printed(&mut session), "");
    session.send_line("SELECT 'half").unwrap();
    session.exp_string("   ... ").unwrap();
    session.send_control('c').unwrap();
    session.exp_string("dunlin> ").unwrap();
    assert!(type_line(&mut session, "USE x;").contains("OK"));
    assert_eq!(received.take(), ["USE x;"]);
    exit_shell(session);
}

#[test]
fn session_continues_after_a_timeout() {
    let dir = tempfile::tempdir().unwrap();
    let received = ReceivedStatements::default();
    let recorder = received.clone();
    let host = node(move |statement| {
        if let Some(reply) = recorder.record(statement) {
            return Some(reply);
        }
        if statement.contains("slow") {
            std::thread::park();
        }
        Some("OK\n".to_owned())
    });
    let mut session = shell(&host, &history_of(dir.path()), 80, &["--timeout", "2"]);
    type_line(&mut session, "CONSISTENCY ONE;");
    let shown = type_line(&mut session, "SELECT COUNT(*) FROM slow;");
    assert!(shown.contains("within 2 s (--timeout)") && !shown.contains("applied"), "{shown}");
    received.take();
    assert!(type_line(&mut session, "USE x;").contains("OK"));
    assert_eq!(received.take(), ["CONSISTENCY ONE;", "USE x;"]);
    exit_shell(session);
}

#[test]
fn shell_survives_losing_all_nodes() {
    let dir = tempfile::tempdir().unwrap();
    let up = Arc::new(AtomicBool::new(true));
    let is_up = up.clone();
    let host = node(move |statement| {
        if !is_up.load(Ordering::Relaxed) {
            return None;
        }
        internal_query_response(statement).or(Some("OK\n".to_owned()))
    });
    let mut session = shell(&host, &history_of(dir.path()), 120, &[]);
    up.store(false, Ordering::Relaxed);
    let shown = type_line(&mut session, "SELECT * FROM kv;");
    assert!(shown.contains("lost the connection to"), "{shown}");
    up.store(true, Ordering::Relaxed);
    let shown = type_line(&mut session, "USE x;");
    assert!(shown.contains("connected to") && shown.contains("OK"), "{shown}");
    exit_shell(session);
}

#[test]
fn history_is_saved_after_each_statement_and_shared_between_shells() {
    let dir = tempfile::tempdir().unwrap();
    let (host, _) = ok_node();
    let history = history_of(dir.path());
    let mut first = shell(&host, &history, 80, &[]);
    let mut second = shell(&host, &history, 80, &[]);
    type_line(&mut first, "USE first;");
    type_line(&mut second, "USE second;");
    type_line(&mut first, "LOGIN 'me' 'secret';");
    type_line(&mut first, "/* again */ login 'me' 'secret'; USE hidden;");
    type_line(&mut first, "ALTER ROLE me WITH Password = 'secret';");
    type_line(&mut first, "USE third;");
    first.process_mut().kill(rexpect::process::Signal::SIGKILL).unwrap();
    type_line(&mut second, "USE fourth;");
    // Not SIGHUP, which the shell would ignore if the tests ran under `nohup`.
    second.process_mut().kill(rexpect::process::Signal::SIGTERM).unwrap();
    let kept = std::fs::read_to_string(&history).unwrap();
    assert_eq!(kept, "#V2\nUSE first;\nUSE second;\nUSE third;\nUSE fourth;\n");
    assert_eq!(std::fs::metadata(&history).unwrap().permissions().mode() & 0o777, 0o600);
    let mut third = shell(&host, &history, 80, &[]);
    // Pressing Up twice recalls the second-to-last statement.
    third.send("\x1b[A\x1b[A").unwrap();
    third.flush().unwrap();
    third.exp_string("USE third;").unwrap();
    assert!(type_line(&mut third, "").contains("OK"));
    exit_shell(third);
}

#[test]
fn wide_rows_are_vertical_and_control_characters_escaped() {
    let dir = tempfile::tempdir().unwrap();
    let long = format!("{}END", "日本".repeat(40));
    let reply = format!(
        "WARNING\t\x1b[31mwarned\nTRACE\t7\tn1\t\x1b[32mtraced\nCOLUMNS\tk\x1b[33m\tv\nROW\ta\t{long}\nROW\tb\t\u{1b}]0;title\u{7}\u{9b}1m\u{202e}\nROW\tc\t\\N\nROW\td\tnull\nEND\trows=4\n"
    );
    let host = node(move |statement| {
        internal_query_response(statement).or(Some(if statement.contains("wrong") {
            "ERROR\tINVALID\t\x1b[34mno\n".to_owned()
        } else {
            reply.clone()
        }))
    });
    for (format, is_vertical) in [("table", true), ("tsv", false), ("json", false)] {
        let mut session = shell(&host, &history_of(dir.path()), 50, &["--format", format]);
        let shown = type_line(&mut session, "SELECT * FROM kv;") + &type_line(&mut session, "wrong;");
        let control_characters =
            shown.chars().filter(|c| c.is_control() && !['\r', '\n', '\t'].contains(c) || *c == '\u{202e}');
        assert_eq!(control_characters.count(), 0, "{format}: {shown:?}");
        assert!(shown.contains(&long), "{format}: {shown}");
        assert_eq!(shown.contains("@ row 4") && shown.contains("(null)"), is_vertical, "{format}: {shown}");
        exit_shell(session);
    }
}

#[test]
fn password_is_prompted_for_on_a_terminal() {
    let dir = tempfile::tempdir().unwrap();
    let (host, received) = ok_node();
    let mut session = spawn_shell(&host, &history_of(dir.path()), 80, &["--user", "ann"]);
    session.exp_string("Password for ann: ").unwrap();
    session.send_line("it's secret").unwrap();
    let shown = session.exp_string("dunlin> ").unwrap();
    assert!(!shown.contains("secret"), "{shown}");
    assert_eq!(received.take(), ["LOGIN 'ann' 'it''s secret';"]);
    exit_shell(session);
}

#[test]
fn cqlsh_commands_need_no_semicolon_and_login_asks_for_the_password() {
    let dir = tempfile::tempdir().unwrap();
    let (host, received) = ok_node();
    let mut session = shell(&host, &history_of(dir.path()), 80, &[]);
    assert!(type_line(&mut session, "consistency one").contains(" ms"));
    type_line(&mut session, "elapsed off");
    assert!(!type_line(&mut session, "tracing on").contains(" ms"));
    session.send_line("login ann").unwrap();
    session.exp_string("Password for ann: ").unwrap();
    session.send_line("secret").unwrap();
    session.exp_string("dunlin> ").unwrap();
    let shown = type_line(&mut session, "history 2");
    assert_eq!(shown.trim().lines().collect::<Vec<_>>(), ["elapsed off", "tracing on"]);
    assert_eq!(received.take(), ["consistency one;", "tracing on;", "LOGIN 'ann' 'secret';"]);
    exit_shell(session);
}

//! Tests of `dunlin watch`, and of WATCH in the shell.

use crate::scripted::{ReceivedStatements, check, command, dunlin, node, outcome};
use crate::served::ServerProcess;
use crate::subcommands::{TEXT_TABLE, serving};
use rustix::process::{Pid, Signal, kill_process};
use std::fs;
#[cfg(target_os = "linux")]
use std::fs::File;
#[cfg(target_os = "linux")]
use std::io::{BufRead as _, BufReader};
use std::process::{Child, Stdio};
use std::sync::{Mutex, mpsc};

const LINE: &str =
    "{\"change\":\"row\",\"key\":{\"key\":\"k\"},\"values\":[{\"value\":\"v\"}],\"ttls\":[null]}\n";

/// Returns a page of `dunlin.kv` with one row.
fn page(token: &str) -> Option<String> {
    let rows = format!("ROW\trow\tk\tv\t\\N\nROW\tcaught_up\t\\N\t\\N\t{token}\n");
    Some(format!("COLUMNS\t[change]\tkey\tvalue\t[token]\n{rows}END\trows=2\n"))
}

/// Returns a responder that sends these replies. It then reports each statement to the receiver and never replies.
fn script(
    replies: Vec<Option<String>>,
) -> (impl Fn(&str) -> Option<String> + Send + Sync, mpsc::Receiver<String>) {
    let (replies, (sender, waiting)) = (Mutex::new(replies.into_iter()), mpsc::channel());
    let respond = move |statement: &str| {
        let reply = replies.lock().unwrap().next();
        reply.unwrap_or_else(|| {
            let _ = sender.send(statement.to_owned());
            loop {
                std::thread::park();
            }
        })
    };
    (respond, waiting)
}

fn spawn(arguments: &[&str]) -> Child {
    command(arguments).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
}

#[test]
fn checkpoint_excludes_other_processes_and_survives_a_kill() {
    let (respond, waiting) = script(vec![page("t1"), None, page("t2")]);
    let ((host, _), dir) = (serving(TEXT_TABLE, respond), tempfile::tempdir().unwrap());
    let path = dir.path().join("checkpoint");
    let arguments =
        ["watch", "kv", "--host", &host, "--since", "now", "--checkpoint", path.to_str().unwrap()];
    for (lines, retries) in [(2, 1), (0, 0)] {
        let mut child = spawn(&arguments);
        assert!(waiting.recv().unwrap().ends_with("SINCE 't2';"));
        check(&arguments, 1, "", "another process is using the checkpoint");
        child.kill().unwrap();
        let (_, out, err) = outcome(&child.wait_with_output().unwrap());
        assert_eq!((out, err.matches("retrying").count()), (LINE.repeat(lines), retries), "{err}");
    }
}

#[test]
fn wrong_checkpoint_is_rejected_and_kept() {
    let (host, _) = serving(TEXT_TABLE, |_| Some("ERROR\tINVALID\tforeign token\n".to_owned()));
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("checkpoint");
    let rejects = |path: &std::path::Path, message| {
        check(&["watch", "kv", "--host", &host, "--checkpoint", path.to_str().unwrap()], 1, "", message);
    };
    for (text, message) in [
        (LINE, "not written by dunlin watch"),
        (r#"{"watch":"dunlin.kv --part 1/2","token":"t"}"#, "belongs to a watch of dunlin.kv --part 1/2"),
        (r#"{"watch":"dunlin.kv","token":"t"}"#, "foreign token\nto discard the saved position, delete"),
    ] {
        fs::write(&path, text).unwrap();
        rejects(&path, message);
        assert_eq!(fs::read_to_string(&path).unwrap(), text);
    }
    rejects(dir.path(), "not a regular file");
}

#[test]
#[cfg(target_os = "linux")]
fn page_that_was_not_fully_written_is_repeated_on_a_new_line() {
    let ((host, _), dir) = (serving(TEXT_TABLE, |_| page("t1")), tempfile::tempdir().unwrap());
    let (saved, output) = (dir.path().join("checkpoint"), dir.path().join("output"));
    fs::write(&output, "{\"cha").unwrap();
    for (path, is_written) in [("/dev/full".as_ref(), false), (output.as_path(), true)] {
        let mut watch = command(&["watch", "kv", "--host", &host, "--until-caught-up", "--checkpoint"]);
        let done =
            watch.arg(&saved).stdout(File::options().append(true).open(path).unwrap()).output().unwrap();
        assert_eq!((done.status.success(), saved.exists()), (is_written, is_written), "{done:?}");
    }
    assert_eq!(fs::read_to_string(output).unwrap(), format!("{{\"cha\n{LINE}"));
}

#[test]
#[cfg(target_os = "linux")]
fn closed_pipe_ends_an_idle_watch() {
    let (host, _) = serving(TEXT_TABLE, script(vec![page("t1")]).0);
    let mut child = spawn(&["watch", "kv", "--host", &host]);
    BufReader::new(child.stdout.take().unwrap()).lines().next().unwrap().unwrap();
    assert_eq!(outcome(&child.wait_with_output().unwrap()), (0, String::new(), String::new()));
}

#[test]
fn shell_retries_and_shows_how_to_resume_after_ctrl_c() {
    let unavailable = Some("ERROR\tUNAVAILABLE\tno quorum\n".to_owned());
    let (respond, waiting) = script(vec![page("t1"), None, unavailable, page("t2")]);
    let received = ReceivedStatements::default();
    let host = node(move |statement| received.record(statement).or_else(|| respond(statement)));
    let child = spawn(&["shell", &host, "-e", "WATCH * FROM kv USING SINCE NOW"]);
    waiting.recv().unwrap();
    kill_process(Pid::from_child(&child), Signal::INT).unwrap();
    let (status, out, err) = outcome(&child.wait_with_output().unwrap());
    assert_eq!((status, out), (130, "row\tk\tv\n".repeat(2)), "{err}");
    assert!(err.contains("no quorum; retrying"), "{err}");
    assert!(err.ends_with("to resume: WATCH * FROM kv USING SINCE 't2';\n"), "{err}");
}

#[test]
fn parts_together_print_each_change_of_a_real_table_once() {
    let node = ServerProcess::plain();
    let shell = |text: &str, out| check(&["shell", &node.host, "--format", "json", "-e", text], 0, out, "");
    let changes = || {
        let printed = [1, 2, 3].map(|number| {
            let (part, path) = (format!("{number}/3"), node.dir.path().join(format!("{number}.checkpoint")));
            let watch = ["watch", "t", "--host", &node.host, "--until-caught-up", "--part", &part];
            let (status, out, err) =
                outcome(&dunlin(&[&watch[..], &["--checkpoint", path.to_str().unwrap()]].concat()));
            assert_eq!(status, 0, "{err}");
            out
        });
        printed.concat().lines().map(str::to_owned).collect::<Vec<_>>()
    };
    let columns = "k int, c int, s boolean STATIC, v set<int>, PRIMARY KEY (k, c)";
    shell(&format!("CREATE TABLE t ({columns}) WITH conflicts = 'last_write_wins'"), "");
    shell("UPDATE t SET v = {1} WHERE k IN (0, 1, 2, 3, 4, 5, 6, 7, 8, 9) AND c = 0", "");
    assert_eq!(changes().len(), 3 + 10, "a reset for each part, and the rows");
    for (statement, line) in [
        (
            "UPDATE t SET v = v + {2} WHERE k = 1 AND c = 0",
            r#""row","key":{"c":0,"k":1},"values":[{"v":[1,2]}],"ttls":[null]"#,
        ),
        ("UPDATE t SET s = true WHERE k = 2", r#""row","key":{"k":2},"values":[{"s":true}],"ttls":[null]"#),
        ("DELETE FROM t WHERE k = 3 AND c = 0", r#""delete","key":{"c":0,"k":3}"#),
        ("DELETE FROM t WHERE k = 4 AND c <= 5", r#""clear","partition":{"k":4},"to":[5]"#),
    ] {
        shell(statement, "");
        assert_eq!(changes(), [format!("{{\"change\":{line}}}")]);
    }
    let (_, out, err) = outcome(&dunlin(&["shell", &node.host, "-e", "WATCH * FROM t USING WAIT 90s"]));
    assert!(out.is_empty() && err.contains("WAIT must be between"), "{out}{err}");
    shell("WATCH v AS w FROM t WHERE k = 1 USING WAIT 0s", r#"{"[change]":"row","k":1,"c":0,"w":[1,2]}"#);
    let watch =
        ["watch", "t", "--host", &node.host, "--until-caught-up", "--partition", "5:0", "--print-tokens"];
    check(
        &watch,
        0,
        "\"k\":5},\"values\":[{\"v\":[1]}],\"ttls\":[null]}\n{\"change\":\"caught_up\",\"token\":",
        "",
    );
}

//! A load of counters adds every row once, however it is interrupted.

use crate::scripted::{command, internal_query_response, node, outcome, table};
use rustix::process::{Pid, Signal, kill_process};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Child, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use tempfile::TempDir;

/// More rows than COPY reads ahead.
const ROWS: usize = 3000;
/// The rows of a partition, which repeat its static value.
const PARTITION_ROWS: usize = 1000;
const KINDS: [&str; 2] = ["siblings", "last_write_wins"];
const TIMEOUT: &str = "ERROR\tWRITE_TIMEOUT\tlate\tapplied=maybe\n";

/// The treatment of an increment by a scripted node.
enum Fate {
    Counts,
    /// It counts, but this is the reply; `None` closes the connection.
    CountsUnseen(Option<&'static str>),
    Refused(&'static str),
}

/// A scripted node with a counter table, and a directory with a file for it.
struct CounterTable {
    host: String,
    dir: TempDir,
    /// The request ids with which each assignment of a partition or row has counted.
    counted: Arc<Mutex<BTreeMap<String, BTreeSet<String>>>>,
}

impl CounterTable {
    /// `fate` gets the number of the attempt among all. At ONE, the node recognises no repetition.
    fn new(
        kind: &'static str,
        level: &'static str,
        fate: impl Fn(usize) -> Fate + Send + Sync + 'static,
    ) -> CounterTable {
        let counted = Arc::new(Mutex::new(BTreeMap::<_, BTreeSet<_>>::new()));
        let (state, attempts) = (Arc::clone(&counted), std::sync::atomic::AtomicUsize::new(0));
        let host = node(move |text| {
            let Some(update) = text.strip_prefix("UPDATE dunlin.t USING REQUEST '") else {
                return Some(metadata(text, kind, level));
            };
            let attempt = attempts.fetch_add(1, Ordering::SeqCst);
            let reply = match fate(attempt) {
                Fate::Counts => Some("OK\n"),
                Fate::CountsUnseen(reply) => reply,
                Fate::Refused(reply) => return Some(reply.to_owned()),
            };
            let (id, change) = update.split_once("' SET ").unwrap();
            let id = if level == "QUORUM" { id.to_owned() } else { attempt.to_string() };
            let row = change.split_once("WHERE ").unwrap().1.trim_end_matches(';');
            let partition = change.starts_with("s +=").then(|| row.split(" AND").next().unwrap());
            for counter in partition.into_iter().chain([row]) {
                state.lock().unwrap().entry(counter.to_owned()).or_default().insert(id.clone());
            }
            reply.map(str::to_owned)
        });
        let dir = tempfile::tempdir().unwrap();
        let rows = String::from_iter((0..ROWS).map(|row| format!("{},{row},5,1\n", row / PARTITION_ROWS)));
        std::fs::write(dir.path().join("rows.csv"), format!("k,c,s,n\n{rows}")).unwrap();
        CounterTable { host, dir, counted }
    }

    fn start(&self, source: &str) -> Child {
        let mut shell = command(&["shell", &self.host, "-e", &format!("COPY t FROM {source}")]);
        shell
            .current_dir(self.dir.path())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        shell.spawn().unwrap()
    }

    fn copy(&self, source: &str) -> (i32, String, String) {
        outcome(&self.start(source).wait_with_output().unwrap())
    }

    /// Repeats a COPY as its `report` says.
    fn resume(&self, source: &str, report: &str) -> (i32, String, String) {
        self.copy(&format!("{source} WITH {}", report.rsplit_once("the option ").expect(report).1))
    }

    /// Returns the rows that have counted, and asserts that nothing has counted twice.
    fn rows_counted(&self) -> BTreeSet<usize> {
        let counted = self.counted.lock().unwrap();
        assert_eq!(counted.iter().find(|(_, ids)| ids.len() > 1), None);
        counted.keys().filter_map(|counter| counter.split_once("c = ")?.1.parse().ok()).collect()
    }
}

fn metadata(text: &str, kind: &str, level: &'static str) -> String {
    let cell = |text: &str| format!("COLUMNS\tcell\nROW\t{text}\nEND\trows=1\n");
    match text {
        _ if text.starts_with("DESCRIBE TABLE") => cell("CREATE TABLE dunlin.t (k int PRIMARY KEY);"),
        _ if text.contains("table_name = 't'") => table(&format!(
            "dunlin\tt\tk int partition_key, c int asc, s counter static, n counter regular\t{kind}"
        )),
        _ => internal_query_response(text).unwrap_or_else(|| format!("OK\tconsistency={level}\n")),
    }
}

/// Starts a load, and sends it a signal while its node is holding back the replies. Returns once the load has noticed,
/// with the flag that releases the replies and the rest of the load's standard error.
fn interrupt(
    kind: &'static str,
    signal: Signal,
) -> (CounterTable, Child, Arc<AtomicBool>, impl Iterator<Item = String>) {
    let ((reached, held), is_released) = (mpsc::channel(), Arc::new(AtomicBool::new(false)));
    let flag = Arc::clone(&is_released);
    let table = CounterTable::new(kind, "QUORUM", move |attempt| {
        if attempt == 100 {
            reached.send(()).unwrap();
        }
        while attempt >= 100 && !flag.load(Ordering::SeqCst) {
            std::thread::sleep(std::time::Duration::from_millis(5));
        }
        Fate::Counts
    });
    let mut load = table.start("'rows.csv'");
    held.recv().unwrap();
    kill_process(Pid::from_child(&load), signal).unwrap();
    let mut errors = BufReader::new(load.stderr.take().unwrap()).lines().map(Result::unwrap);
    assert!(errors.any(|line| line.starts_with("finishing")));
    (table, load, is_released, errors)
}

#[test]
fn a_signal_stops_a_load_at_an_exact_line() {
    for (kind, signal) in [(KINDS[0], Signal::INT), (KINDS[1], Signal::TERM)] {
        let (table, mut load, is_released, errors) = interrupt(kind, signal);
        is_released.store(true, Ordering::SeqCst);
        let (report, status) = (errors.last().unwrap(), load.wait().unwrap());
        assert!(status.code() == Some(130) || status.signal() == Some(signal.as_raw()), "{status}");
        let done = table.rows_counted().len();
        assert!(done < ROWS && table.rows_counted().into_iter().eq(0..done));
        assert!(report.contains(&format!("before line {} is done", done + 2)), "{done}: {report}");

        std::fs::write(table.dir.path().join("other.csv"), "k,c,s,n\n1,1,1,1\n").unwrap();
        assert!(
            table.resume("'other.csv'", &report).2.contains("not those that the interrupted load has read")
        );
        assert_eq!(table.resume("'rows.csv'", &report).0, 0);
        assert!(table.resume("'rows.csv'", &report).2.contains("removed once a load has resumed"));
        assert_eq!(table.rows_counted().len(), ROWS);
    }
}

#[test]
fn rows_that_a_second_interrupt_abandons_are_repeated_with_their_ids() {
    let (table, mut load, is_released, errors) = interrupt(KINDS[0], Signal::INT);
    while load.try_wait().unwrap().is_none() {
        kill_process(Pid::from_child(&load), Signal::INT).unwrap();
        std::thread::sleep(std::time::Duration::from_millis(50));
    }
    is_released.store(true, Ordering::SeqCst);
    let report = errors.last().unwrap();
    assert!(report.contains("may have been added") && !report.contains("before line"), "{report}");
    assert_eq!(table.resume("'rows.csv'", &report).0, 0);
    assert_eq!(table.rows_counted().len(), ROWS);
}

#[test]
fn a_load_outlasts_a_failed_node() {
    for kind in KINDS {
        let table = CounterTable::new(kind, "QUORUM", |attempt| match attempt {
            10 => Fate::CountsUnseen(Some("ERROR\tINTERNAL\toops\n")),
            50..60 => Fate::CountsUnseen(Some(TIMEOUT)),
            70..80 => Fate::Refused("ERROR\tUNAVAILABLE\tfew\tapplied=no\n"),
            2000 => Fate::CountsUnseen(None),
            _ => Fate::Counts,
        });
        let (status, out, err) = table.copy("'rows.csv'");
        assert!(status == 0 && out.starts_with(&format!("{ROWS} rows loaded")), "{out}{err}");
        assert_eq!(table.rows_counted().len(), ROWS);
    }
}

#[test]
fn a_row_that_could_count_twice_is_named_and_not_repeated() {
    let table = CounterTable::new(KINDS[0], "ONE", |attempt| match attempt {
        10 => Fate::CountsUnseen(Some(TIMEOUT)),
        20..30 => Fate::Refused("ERROR\tINVALID\toverflow\tapplied=no\n"),
        _ => Fate::Counts,
    });
    let (status, _, err) = table.copy("'rows.csv'");
    assert!(status == 1 && err.contains("11 rejected, of which 1 may have been added"), "{err}");
    assert_eq!([": the row may have been added", ": INVALID"].map(|why| err.matches(why).count()), [1, 10]);
    assert_eq!(table.resume("'rows.csv'", &err).0, 0);
    assert_eq!(table.rows_counted().len(), ROWS - 10);
}

#[test]
fn a_load_resumes_after_the_error_in_its_input_is_corrected() {
    let table = CounterTable::new(KINDS[1], "QUORUM", |_| Fate::Counts);
    let objects = Vec::from_iter((0..300).map(|row| format!(r#"{{"k":1,"c":{row},"s":5,"n":1}}"#))).join(",");
    let intact = format!("[{objects}]").replace(r#""c":7,"#, r#""c":"seven","#);
    let load = |rows: &str, more: &str| {
        let mut load = table.start(&format!("STDIN WITH format = 'json' AND rejects = 'bad.csv' {more}"));
        load.stdin.take().unwrap().write_all(rows.as_bytes()).unwrap();
        outcome(&load.wait_with_output().unwrap())
    };
    let (status, _, err) = load(&intact.replace(r#""c":200,"#, r#""c":200;"#), "");
    assert!(status == 1 && err.contains("every row before object 201 is done"), "{err}");
    let (status, out, err) = load(&intact, &format!("AND {}", err.rsplit_once("the option ").unwrap().1));
    assert!(status == 0 && out.starts_with("100 rows loaded"), "{out}{err}");
    assert_eq!(table.rows_counted().len(), 299);
    assert_eq!(std::fs::read_to_string(table.dir.path().join("bad.csv")).unwrap().lines().count(), 2);
}

#[test]
fn sigterm_ends_the_shell_after_a_copy() {
    let table = CounterTable::new(KINDS[0], "QUORUM", |_| Fate::Counts);
    let mut shell =
        command(&["shell", &table.host]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut script = shell.stdin.take().unwrap();
    script.write_all(b"COPY t FROM STDIN;\n1,1,1,1\n\\.\nSHOW HOST;\n").unwrap();
    let mut output = BufReader::new(shell.stdout.take().unwrap()).lines();
    assert!(output.any(|line| line.unwrap().contains(&table.host)));
    kill_process(Pid::from_child(&shell), Signal::TERM).unwrap();
    assert_eq!(shell.wait().unwrap().signal(), Some(Signal::TERM.as_raw()));
}

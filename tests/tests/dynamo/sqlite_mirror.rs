//! The `sqlite_mirror` example follows a table through crashes and topology changes.

use dunlin_tests::binaries::binaries;
use dunlin_tests::cluster::{LocalCluster, TIMEOUT, statement, wait_until};
use rusqlite::Connection;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::process::{Child, Command};
use std::sync::mpsc;
use std::time::{Duration, Instant};

/// A row that only SQLite has. Nothing but a reset removes it, so it shows that the example has resumed.
const SENTINEL: &str = "sentinel\t0\tlocal";
const WRITES_PER_ROOM: usize = 7;
/// Number of writes after which every kind of deletion has occurred.
const CYCLE: usize = 5 * WRITES_PER_ROOM;

/// The running example. Dropping it sends SIGKILL.
struct MirrorProcess(Child);

impl MirrorProcess {
    fn start(cluster: &LocalCluster, node: u16) -> MirrorProcess {
        let log = std::fs::File::create(cluster.dir.join("mirror.log")).expect("a log file");
        let mut example = Command::new(&binaries().sqlite_mirror);
        example.arg(cluster.client(node).to_string()).arg(cluster.dir.join("mirror.db")).stdout(log);
        MirrorProcess(example.spawn().expect("the example starts"))
    }
}

impl Drop for MirrorProcess {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Returns write number `n`. Each room is filled, changed one cycle later and then left alone, so later writes do not
/// hide a change that was missed.
fn write(n: usize) -> String {
    let room = n / WRITES_PER_ROOM;
    let earlier = format!("room = 'r{}'", n.saturating_sub(CYCLE) / WRITES_PER_ROOM);
    let insert =
        |seq| format!("INSERT INTO example_messages (room, seq, body) VALUES ('r{room}', {seq}, 'v{n}')");
    let ranges = ["", "AND seq > 3 AND seq <= 8", "AND seq >= 3 AND seq < 8", "AND seq < 2", "AND seq > 12"];
    match n % WRITES_PER_ROOM {
        0 => format!(
            "BEGIN UNLOGGED BATCH {}; APPLY BATCH",
            (0..14).map(insert).collect::<Vec<_>>().join("; ")
        ),
        1 => insert(14) + " USING TIMESTAMP 1",
        2 => insert(15) + " IF NOT EXISTS",
        3 => format!("DELETE body FROM example_messages WHERE {earlier} AND seq = 10"),
        4 => format!("DELETE FROM example_messages WHERE {earlier} AND seq = 11"),
        5 => format!("DELETE FROM example_messages WHERE {earlier} {}", ranges[room % ranges.len()]),
        _ => format!("UPDATE example_messages SET body = 'v{n}' WHERE {earlier} AND seq = 5"),
    }
}

/// Sends the writes to the nodes in turn.
struct MessageWriter {
    nodes: [SocketAddr; 4],
    acknowledged: usize,
}

impl MessageWriter {
    fn write_next(&mut self) {
        let text = write(self.acknowledged);
        wait_until(&format!("a node acknowledges {text}"), || {
            self.nodes.rotate_left(1);
            self.nodes
                .iter()
                .any(|&node| statement(node, &text).is_ok_and(|reply| !reply.contains("ERROR\t")))
        });
        self.acknowledged += 1;
    }

    /// Writes before and during `action`, and for one cycle after it.
    fn write_during<T>(&mut self, action: impl FnOnce() -> T) -> T {
        for _ in 0..WRITES_PER_ROOM {
            self.write_next();
        }
        let result = std::thread::scope(|scope| {
            let (_running, ended) = mpsc::channel::<()>();
            let writer = &mut *self;
            scope.spawn(move || {
                while ended.recv_timeout(Duration::from_millis(20)) == Err(mpsc::RecvTimeoutError::Timeout) {
                    writer.write_next();
                }
            });
            action()
        });
        for _ in 0..CYCLE {
            self.write_next();
        }
        result
    }
}

/// Returns the rows in SQLite, formatted as in the text protocol.
fn mirrored_rows(sqlite: &Connection) -> BTreeSet<String> {
    let select = "SELECT concat_ws('\t', room, seq, ifnull(body, '\\N')) FROM messages";
    let mut select = sqlite.prepare(select).expect("the example has created its table");
    select.query_map((), |row| row.get(0)).and_then(Iterator::collect).expect("SQLite is readable")
}

/// Reads the table through node 2, or returns `None` if that fails.
fn table_rows(cluster: &LocalCluster, level: &str) -> Option<BTreeSet<String>> {
    let (mut rows, mut page) = (BTreeSet::new(), String::new());
    loop {
        let select = format!("SELECT * FROM example_messages USING CONSISTENCY {level} {page}");
        let reply = statement(cluster.client(2), &select).ok()?;
        rows.extend(reply.lines().filter_map(|line| line.strip_prefix("ROW\t")).map(str::to_owned));
        let end = reply.lines().last()?.strip_prefix("END\t")?;
        match end.split('\t').find_map(|field| field.strip_prefix("page=")) {
            Some(token) => page = format!("AND PAGE '{token}'"),
            None => return Some(rows),
        }
    }
}

/// Waits until SQLite has exactly the sentinel and the rows that a read at `level` returns.
#[track_caller]
fn assert_converges(cluster: &LocalCluster, sqlite: &Connection, level: &str) {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let (expected, mut found) = (table_rows(cluster, level).unwrap_or_default(), mirrored_rows(sqlite));
        assert!(found.remove(SENTINEL), "the mirror was reset");
        if !expected.is_empty() && found == expected {
            return;
        }
        assert!(
            Instant::now() < deadline,
            "missing in SQLite: {:?}\nonly in SQLite: {:?}\n{}",
            &expected - &found,
            &found - &expected,
            example_log(cluster)
        );
        std::thread::sleep(Duration::from_millis(100));
    }
}

fn example_log(cluster: &LocalCluster) -> String {
    std::fs::read_to_string(cluster.dir.join("mirror.log")).expect("a log file")
}

fn wait_for_members(cluster: &LocalCluster, members: &[u16]) {
    wait_until("all members are up, in one layout", || {
        members.iter().all(|&member| {
            let status = cluster.nodetool_json(member, &["status"]);
            let nodes = status["nodes"].as_array().expect("nodes").iter();
            let is_leaving = nodes.clone().any(|node| node["state"] == "leaving");
            let serving = nodes.filter(|node| node["up"] == true && node["state"] == "normal");
            serving.count() == members.len() && !is_leaving && status["layout"]["active"] == 1
        })
    });
}

/// The mirror is compared after each fault, because a new replica delivers its rows again and would hide a loss.
#[test]
fn mirror_follows_the_table_without_a_reset() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut cluster = LocalCluster::start(dir.path(), 3);
    let mut writer = MessageWriter { nodes: [1, 2, 3, 4].map(|node| cluster.client(node)), acknowledged: 0 };
    let example = MirrorProcess::start(&cluster, 1);
    wait_until("the example has applied its first batch", || example_log(&cluster).contains("applied"));
    let sqlite = Connection::open(dir.path().join("mirror.db")).expect("SQLite opens");
    sqlite.busy_timeout(TIMEOUT).expect("the timeout is valid");

    // The example misses a cycle of writes, and must get them from SSTables, through another node.
    writer.write_during(|| ());
    wait_until("rows arrive", || !mirrored_rows(&sqlite).is_empty());
    writer.write_during(|| drop(example));
    sqlite.execute("INSERT INTO messages VALUES ('sentinel', 0, 'local')", ()).expect("SQLite is writable");
    for node in 1..=3 {
        cluster.nodetool_json(node, &["flush"]);
        cluster.kill(node);
    }
    for node in 1..=3 {
        cluster.restart_under(node, "");
    }
    for node in 1..=3 {
        cluster.await_node(node);
    }
    wait_for_members(&cluster, &[1, 2, 3]);
    let example = writer.write_during(|| MirrorProcess::start(&cluster, 3));
    assert_converges(&cluster, &sqlite, "ALL");

    // Node 3 is the only one whose address the example was given.
    for node in [3, 1] {
        writer.write_during(|| cluster.kill(node));
        assert_converges(&cluster, &sqlite, "QUORUM");
        writer.write_during(|| {
            cluster.restart(node);
            wait_for_members(&cluster, &[1, 2, 3]);
        });
        assert_converges(&cluster, &sqlite, "ALL");
    }

    writer.write_during(|| {
        cluster.add_node(4);
        wait_for_members(&cluster, &[1, 2, 3, 4]);
    });
    assert_converges(&cluster, &sqlite, "ALL");

    // The example is killed during a decommission, and resumes with a token that names the former member.
    writer.write_during(|| {
        cluster.nodetool_json(1, &["decommission", "--no-wait"]);
        drop(example);
        wait_for_members(&cluster, &[2, 3, 4]);
    });
    let _example = writer.write_during(|| MirrorProcess::start(&cluster, 4));
    assert_converges(&cluster, &sqlite, "ALL");

    statement(cluster.client(2), "TRUNCATE example_messages").expect("a reply");
    wait_until("a reset removes all rows and the sentinel", || mirrored_rows(&sqlite).is_empty());
}

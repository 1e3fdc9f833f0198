//! The nodes read a backup in parallel, also while one of them is down.

use super::{backup, backup_ok, run, succeeded};
use dunlin_tests::binaries::binaries;
use dunlin_tests::cluster::{LocalCluster, RawTextConnection, wait_until};
use std::process::Command;

const ROWS: u64 = 64;
/// Size of a row's value in bytes.
const VALUE_BYTES: u64 = 32 << 10;

/// Returns text that does not compress to less than half.
fn random_text(mut state: u64) -> String {
    let word = |_| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        format!("{:08x}", state >> 32)
    };
    Vec::from_iter((0..VALUE_BYTES / 8).map(word)).concat()
}

/// Runs a restore, and returns its output and the number of bytes that its process has read from files and sockets.
fn restore_counting_reads(args: &[&str]) -> (String, u64) {
    // The counters of a process include those of the children that it has waited for.
    let mut shell = Command::new("sh");
    shell
        .args(["-c", "\"$@\" 2>&1 && cat /proc/$$/io", "sh"])
        .arg(&binaries().dunlin)
        .args(["backup", "restore"]);
    let output = succeeded(args, &shell.args(args).output().expect("the shell runs"));
    let read = output.lines().find_map(|line| line.strip_prefix("rchar: ")?.parse().ok());
    (output, read.expect("the counter"))
}

#[test]
fn rows_do_not_pass_through_the_command_and_a_quorum_suffices() {
    let [dir, store] = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
    let store = store.path().to_str().expect("UTF-8");
    let mut cluster = LocalCluster::start(dir.path(), 3);
    let hosts = [1, 2, 3].map(|node| format!("127.0.0.1:{}", cluster.admin_port(node)));
    let mut connection = RawTextConnection::open(cluster.client(1)).expect("node 1 accepts");
    run(&mut connection, "CREATE TABLE dunlin.t (k int PRIMARY KEY, v text)");
    for key in 0..ROWS {
        let value = random_text(key);
        run(
            &mut connection,
            &format!("INSERT INTO t (k, v) VALUES ({key}, '{value}') USING CONSISTENCY ALL"),
        );
    }
    for host in &hosts {
        backup_ok(&["create", "night", "--to", store, "--host", host]);
    }
    let mut assert_restored = |table: &str, level: &str| {
        let reply = run(&mut connection, &format!("SELECT k, v FROM {table} USING CONSISTENCY {level}"));
        assert!(
            (0..ROWS).all(|key| reply.contains(&format!("ROW\t{key}\t{}\n", random_text(key)))),
            "{table}"
        );
    };
    let restore =
        |table| vec!["night", "--from", store, "--host", &hosts[0], "--table", "dunlin.t", "--as", table];

    let (output, read) = restore_counting_reads(&restore("dunlin.parallel"));
    assert!(output.contains(&format!("dunlin.parallel: {ROWS} keys")), "{output}");
    assert!(!output.contains("cannot read") && !output.contains("read only by"), "{output}");
    assert_restored("parallel", "ALL");
    let (_, read_locally) =
        restore_counting_reads(&[restore("dunlin.local"), vec!["--read-locally"]].concat());
    assert_restored("local", "ALL");
    assert!(read < read_locally / 20, "{read} and {read_locally} bytes");

    cluster.kill(3);
    wait_until("n3 is down", || (1..=2).all(|node| cluster.up(node) == 2));
    let (output, _) = restore_counting_reads(&restore("dunlin.quorum"));
    assert!(output.contains("(n3 is down)") && output.contains("nodetool repair"), "{output}");
    assert_restored("quorum", "QUORUM");
    let rejected = backup(&[vec!["restore"], restore("dunlin.any"), vec!["--consistency", "ANY"]].concat());
    assert_eq!(rejected.status.code(), Some(2));
}

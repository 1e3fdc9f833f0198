//! A cluster that was formed while its clocks were a month ahead, and `nodetool resethorizons`.

use dunlin_tests::cluster::{LocalCluster, statement, wait_until};
use dunlin_tests::tools::tool_available;
use std::process::Command;
use std::time::Duration;

#[test]
fn writes_are_refused_after_a_step_back_until_the_horizons_are_reset() {
    if !tool_available("faketime -f +1 true") {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let clock = dir.path().join("clock");
    let set_clocks = |offset: &str| {
        // Renamed, so that no node reads an empty file.
        std::fs::write(dir.path().join("next"), offset).unwrap();
        std::fs::rename(dir.path().join("next"), &clock).unwrap();
    };

    set_clocks("+30d");
    let library = Command::new("faketime").args(["-m", "-f", "+0", "printenv", "LD_PRELOAD"]).output();
    let library = String::from_utf8(library.unwrap().stdout).unwrap();
    let environment = [
        ("LD_PRELOAD", library.trim()),
        ("FAKETIME_TIMESTAMP_FILE", clock.to_str().unwrap()),
        ("FAKETIME_CACHE_DURATION", "1"),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
    ];
    let cluster = LocalCluster::start_with(&dir.path().join("cluster"), 2, &environment);
    let run = |text: &str| statement(cluster.client(1), text).unwrap();
    let insert = |key: &str| run(&format!("INSERT INTO kv (key, value) VALUES ('{key}', 'v') IF NOT EXISTS"));
    wait_until("the first write is applied", || insert("before").contains("END"));

    // A node records its highest time when it gossips. A step back before that has no horizon to fall behind.
    std::thread::sleep(Duration::from_secs(3));
    set_clocks("+0");
    for node in [1, 2] {
        wait_until("a write is refused", || {
            let reply = statement(cluster.client(node), "DELETE FROM kv WHERE key = 'x' IF EXISTS").unwrap();
            reply.contains("nodetool resethorizons") && reply.contains("applied=no")
        });
    }

    assert_eq!(cluster.nodetool_json(1, &["resethorizons"])["nodes_reset"], 2);
    assert!(insert("after").contains("ROW\ttrue"));
    assert!(run("SELECT value FROM kv WHERE key = 'before'").contains("ROW\tv"));
    assert_eq!(cluster.nodetool_json(1, &["resethorizons"])["nodes_reset"], 0);
}

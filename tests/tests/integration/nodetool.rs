//! Tests of the nodetool subcommands that need a real cluster.

use dunlin_tests::binaries::binaries;
use dunlin_tests::cluster::{LocalCluster, scrape, statement, wait_until};
use std::process::{Command, Stdio};

/// Runs a nodetool subcommand, asserts exit status 1 and returns all its output.
fn nodetool_err(cluster: &LocalCluster, args: &[&str]) -> String {
    let output = cluster.nodetool(1, args);
    assert_eq!(output.status.code(), Some(1), "{args:?}: {output:?}");
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
}

fn query(cluster: &LocalCluster, text: &str) -> String {
    statement(cluster.client(1), text).expect("a reply")
}

/// Checks the metrics of the table `wide`, which has had five writes and is flushed.
fn requests_are_counted_until_the_table_is_dropped(cluster: &LocalCluster) {
    query(cluster, "DELETE FROM wide WHERE p = 'p' AND q = 0 AND c = 2");
    query(cluster, "SELECT * FROM wide WHERE p = 'p' AND q = 0");
    let counts = || {
        let stats = &cluster.nodetool_json(1, &["tablestats", "dunlin", "wide"])["tables"][0];
        ["reads", "writes", "tombstones_read", "failed_requests"].map(|name| stats[name].as_u64())
    };
    assert_eq!(counts(), [1, 6, 1, 0].map(Some));
    let writes = "dunlin_table_request_seconds_count{table=\"dunlin.wide\",operation=\"write\"} 6\n";
    let metrics = scrape(cluster, 1);
    assert!(metrics.contains(writes) && metrics.contains("dunlin_table_sstables{table=\"dunlin.wide\"} 1\n"));
    query(cluster, "TRUNCATE wide");
    assert!(scrape(cluster, 1).contains(writes));
    query(cluster, "DROP TABLE wide");
    let is_of_wide = |line: &str| line.starts_with("dunlin_table_") && line.contains("dunlin.wide");
    assert!(!scrape(cluster, 1).lines().any(is_of_wide));
}

#[test]
fn consistency_check_passes_on_a_healthy_cluster_and_detects_forged_values() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut cluster = LocalCluster::start(dir.path(), 3);
    let keyspace = |cluster: &LocalCluster| {
        let all = query(cluster, "DESCRIBE KEYSPACES");
        all.split_whitespace().find(|name| name.starts_with("check_")).map(str::to_owned)
    };
    let report = cluster.nodetool_json(1, &["selftest", "--seconds", "3"]);
    assert!(
        report["writes_acknowledged"].as_u64() > Some(0) && report["reads_checked"].as_u64() > Some(0),
        "{report}"
    );
    assert_eq!(keyspace(&cluster), None);

    let history = dir.path().join("history");
    let mut check = Command::new(&binaries().dunlin)
        .args([
            "bench",
            "--check",
            "--clients",
            "8",
            "--seconds",
            "3",
            &cluster.client(2).to_string(),
            "--history",
        ])
        .arg(&history)
        .stdout(Stdio::piped())
        .spawn()
        .expect("dunlin runs");
    wait_until("the check finishes", || {
        for (name, key) in keyspace(&cluster).iter().flat_map(|name| (0..32).map(move |key| (name, key))) {
            query(&cluster, &format!("INSERT INTO {name}.t (k, v) VALUES ('k{key}', 'forged')"));
        }
        check.try_wait().expect("a status").is_some()
    });
    let output = check.wait_with_output().expect("the check has exited");
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.code() == Some(1) && stdout.contains("UnwrittenValue"), "{stdout}");
    assert!(keyspace(&cluster).is_some(), "the keyspace is kept for inspection");
    assert!(std::fs::read_to_string(history).expect("a history").contains("forged"));

    cluster.kill(3);
    assert!(nodetool_err(&cluster, &["selftest"]).contains("n3"));
}

#[test]
fn reloadable_settings_change_at_runtime_and_others_are_rejected() {
    let dir = tempfile::tempdir().expect("a directory");
    let cluster = LocalCluster::start_with(dir.path(), 3, &[("DUNLIN_REPAIR__INTERVAL_S", "0")]);
    let from_file = cluster.nodetool_json(1, &["config"]);
    // Check all nodes, because only one replica of each pair initiates their repair exchanges.
    let counts = || {
        [1, 2, 3].map(|node| {
            scrape(&cluster, node)
                .lines()
                .find(|line| line.starts_with("dunlin_repair_comparisons_total"))
                .map(str::to_owned)
        })
    };
    let before = counts();
    let live = [
        ("storage.compaction_bytes_per_second", "7 MiB"),
        ("replication.read_timeout_ms", "701"),
        ("replication.write_timeout_ms", "702"),
        ("replication.hints_window_s", "703"),
        ("replication.hints_target_size_max", "8 MiB"),
        ("replication.hints_rate", "9 MiB"),
        ("repair.interval_s", "1"),
        ("repair.stream_rate", "50 MiB"),
        ("repair.stream_rate_min", "20 MiB"),
        ("tracing.probability", "0.5"),
        ("audit.categories", "write"),
        ("audit.keyspaces", "hr"),
        ("audit.roles", "ann"),
        ("audit.slow_query_ms", "704"),
        ("log.level", "warn"),
    ];
    let restart = nodetool_err(&cluster, &["config", "set", "storage.block_cache_size", "1GiB"]);
    assert!(
        restart.contains("restart") && restart.trim_end().ends_with(&live.map(|set| set.0).join(", ")),
        "{restart}"
    );
    for (key, value) in live {
        for node in 1..=3 {
            cluster.nodetool_json(node, &["config", "set", key, value]);
        }
        let got = cluster.nodetool_json(1, &["config", "get", key]);
        assert_eq!(got["value"].to_string().trim_matches(['"', '[', ']']), value, "{got}");
    }
    wait_until("background repair has started", || counts() != before);
    for (key, value, expected) in [
        ("repair.intervall_s", "1", "did you mean repair.interval_s?"),
        ("repair.interval_s", "soon", "not a whole number"),
        ("replication.read_timeout_ms", "0", "must be 1 to"),
    ] {
        assert!(nodetool_err(&cluster, &["config", "set", key, value]).contains(expected), "{key}");
    }
    cluster.signal(1, "HUP");
    wait_until("the configuration file is in effect again", || {
        cluster.nodetool_json(1, &["config"]) == from_file
    });
}

#[test]
fn all_flag_queries_every_node_and_names_those_that_are_down() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut cluster = LocalCluster::start(dir.path(), 3);
    let all = cluster.nodetool_json(2, &["info", "--all"]);
    assert_eq!([0, 1, 2].map(|at| &all["nodes"][at]["answer"]["name"]), ["n1", "n2", "n3"]);
    cluster.nodetool_json(1, &["--all", "config", "set", "repair.interval_s", "77"]);
    assert_eq!(cluster.nodetool_json(3, &["config", "get", "repair.interval_s"])["value"], 77);
    assert!(nodetool_err(&cluster, &["stopdaemon", "--all"]).contains("does not support --all"));
    cluster.nodetool_json(1, &["snapshot", "--tag", "a"]);
    assert!(!cluster.nodetool(1, &["--all", "clearsnapshot", "a"]).status.success());
    assert_eq!(cluster.nodetool_json(1, &["clearsnapshot", "--all"])["snapshots_cleared"], 1);
    cluster.kill(3);
    wait_until("top shows the hints", || {
        query(&cluster, "INSERT INTO kv (key, value) VALUES ('k', 'v')");
        let nodes = &cluster.nodetool_json(2, &["top", "--every", "0.1"])["nodes"];
        nodes[2]["state"] == "down" && nodes[0]["hints"].as_u64() > Some(0) && nodes[1]["reads_per_s"] == 0.0
    });
    wait_until("explain lists the nodes that consider n3 down", || {
        String::from_utf8_lossy(&cluster.nodetool(1, &["explain", "dunlin", "kv", "k"]).stdout)
            .contains("no (down to n1, n2)")
    });
    let output = nodetool_err(&cluster, &["ready", "--all"]);
    assert!(output.contains("== n2 ==\nready : yes") && output.contains("ready failed on n3"), "{output}");
}

#[test]
fn hint_sstable_and_log_subcommands_work() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut cluster = LocalCluster::start(dir.path(), 3);
    let stdout_of = |cluster: &LocalCluster, args: &[&str]| {
        String::from_utf8(cluster.nodetool(1, args).stdout).expect("text")
    };
    assert!(stdout_of(&cluster, &["join", "--wait"]).contains("n1 is a member"));
    assert!(stdout_of(&cluster, &["join"]).contains("n1 is already a member"));
    assert!(nodetool_err(&cluster, &["replace", "n1"]).contains("a new node named n1"));
    assert_eq!(stdout_of(&cluster, &["setlogginglevel", "warn"]), "log.level is now warn (was info)\n");

    query(&cluster, "INSERT INTO kv (key, value) VALUES ('k', 'v') USING CONSISTENCY ALL");
    cluster.nodetool_json(1, &["flush"]);
    cluster.nodetool_json(1, &["cleanup"]);
    assert!(
        stdout_of(&cluster, &["getsstables", "dunlin", "kv", "k"]).trim_end().ends_with(".sst"),
        "cleanup keeps data that the node owns"
    );
    let tables = stdout_of(&cluster, &["tablestats", "dunlin", "kv"]);
    assert!(tables.contains("dunlin.kv") && tables.contains("SSTable count"), "{tables}");
    assert!(stdout_of(&cluster, &["tablestats", "dunlin.kv"]).contains("dunlin.kv"));
    assert!(nodetool_err(&cluster, &["tablestats", "dunlin", "none"]).contains("unknown table"));
    query(
        &cluster,
        "CREATE TABLE wide (p text, q int, c int, PRIMARY KEY ((p, q), c)) WITH conflicts = 'last_write_wins'",
    );
    for c in 0..5 {
        query(
            &cluster,
            &format!("INSERT INTO wide (p, q, c) VALUES ('p', {}, {c}) USING CONSISTENCY ALL", c % 2),
        );
    }
    cluster.nodetool_json(1, &["flush"]);
    let largest =
        &cluster.nodetool_json(1, &["tablestats", "dunlin", "wide"])["tables"][0]["largest_partitions"];
    assert!(
        largest[0]["key"] == "p:0" && largest[0]["records"] == 3 && largest[1]["key"] == "p:1",
        "{largest}"
    );
    requests_are_counted_until_the_table_is_dropped(&cluster);

    let hints = |cluster: &LocalCluster| cluster.nodetool_json(1, &["hints"])["targets"][0].clone();
    let keep_one = |cluster: &LocalCluster| {
        query(cluster, "INSERT INTO kv (key, value) VALUES ('k', 'w')");
        wait_until("a hint is stored", || hints(cluster)["count"] == 1);
    };
    cluster.kill(3);
    keep_one(&cluster);
    cluster.nodetool_json(1, &["hints", "truncate"]);
    assert_eq!(hints(&cluster)["count"], 0);
    keep_one(&cluster);
    cluster.nodetool_json(1, &["hints", "pause"]);
    cluster.restart(3);
    wait_until("node 1 sees node 3 up", || cluster.up(1) == 3);
    assert!(nodetool_err(&cluster, &["hints", "wait", "--timeout", "2"]).contains("1 of 1 hints"));
    assert!(nodetool_err(&cluster, &["hints", "wait", "--target", "typo"]).contains("no node has the name"));
    cluster.nodetool_json(1, &["hints", "resume"]);
    cluster.nodetool_json(1, &["hints", "wait", "--timeout", "60"]);
}

#[test]
fn subcommands_of_cassandra_do_what_they_say() {
    let dir = tempfile::tempdir().expect("a directory");
    let cluster = LocalCluster::start_with(dir.path(), 3, &[("DUNLIN_REPAIR__INTERVAL_S", "0")]);
    let words = |line: &'static str| line.split(' ').collect::<Vec<_>>();
    let json = |line| cluster.nodetool_json(1, &words(line));
    let error = |line| nodetool_err(&cluster, &words(line));
    let text = |line| String::from_utf8(cluster.nodetool(1, &words(line)).stdout).expect("text");

    assert_eq!(text("status").matches("100.0%").count(), 3);
    query(
        &cluster,
        "CREATE KEYSPACE one WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 1}",
    );
    assert!(error("flush one").contains("there are no tables in one"));
    let mut taken = json("snapshot -t some one dunlin")["tables"].as_array().expect("a list").clone();
    taken.sort_by_key(ToString::to_string);
    assert_eq!(taken, ["dunlin.blobs", "dunlin.counts", "dunlin.docs", "dunlin.kv"]);
    assert!(error("flush none").contains("unknown keyspace none"));
    assert!(error("repair system_auth").contains("stores no data"));
    query(&cluster, "CREATE TABLE one.t (k int PRIMARY KEY)");
    assert!(!text("status").contains("effective") && text("status dunlin").contains("Owns (effective)"));
    let node = &json("status one")["nodes"][0];
    assert_eq!(node["owns_effective"], node["owns"]);
    assert!(error("status none").contains("unknown keyspace"));
    assert!(text("describering dunlin").contains("end_token:9223372036854775807, endpoints:[127."));

    let ranges = |line| json(line)["ranges"].as_u64().expect("a count");
    assert_eq!(ranges("repair -local dunlin"), 2 * ranges("repair -hosts n2 dunlin"));
    assert!(ranges("repair -pr -full dunlin") < ranges("repair dunlin"));
    assert!(error("repair -dc none").contains("no member") && error("repair -hosts n1").contains("nothing"));
    assert!(error("repair --cancel").contains("no repair"));
    assert!(error("truncatehints 0f0e0d0c-0b0a-0908-0706-050403020100").contains("no node has"));

    assert_eq!(json("snapshot -t part one")["tables"], serde_json::json!(["one.t"]));
    json("snapshot -t both one dunlin");
    assert!(error("clearsnapshot -t both one").contains("dunlin."));
    assert_eq!(json("clearsnapshot -t part one")["snapshots_cleared"], 1);
    let tables = text("tablestats -H one dunlin");
    assert!(tables.contains("one.t") && tables.contains("dunlin.kv"), "{tables}");

    json("disableautocompaction dunlin kv");
    assert!(text("statusautocompaction").starts_with("partially running"));
    assert!(text("status").contains("automatic compaction is disabled"));
    for _ in 0..2 {
        query(&cluster, "INSERT INTO kv (key, value) VALUES ('k', 'v') USING CONSISTENCY ALL");
        json("flush dunlin kv");
    }
    json("garbagecollect dunlin kv");
    let last = &json("compactionhistory")[0];
    assert!(last["table"] == "dunlin.kv" && last["inputs"] == 2 && last["age_s"].is_u64(), "{last}");
    assert_eq!(text("enableautocompaction"), "running\n");

    json("setcompactionthroughput 128");
    assert_eq!(text("getcompactionthroughput"), "Current compaction throughput: 128 MiB/s\n");
    assert_eq!(json("setstreamthroughput 16")["value"], "2000000 B");
    assert_eq!(text("getstreamthroughput"), "Current stream throughput: 16 Mb/s\n");
    assert_eq!(json("setlogginglevel repair DEBUG")["level"], "info,dunlin_repair=debug");
    assert_eq!(json("setlogginglevel")["level"], "info");
}

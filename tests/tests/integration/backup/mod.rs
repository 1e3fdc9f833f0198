//! Disaster recovery drills from docs/operating/backups.md: a cluster is lost, and its rows are restored into
//! another one.

mod collections;
mod encryption;
mod load;
mod load_histories;
mod object_storage;
#[cfg(target_os = "linux")]
mod parallel;
mod partitions;

use dunlin_tests::binaries::binaries;
use dunlin_tests::cluster::{LocalCluster, RawTextConnection, scrape, wait_until};
use serde_json::{Value, json};
use std::path::Path;
use std::process::{Command, Output};

const KEYS: usize = 300;
const ARCHIVING: &[(&str, &str)] = &[("DUNLIN_STORAGE__ARCHIVE", "true")];
/// Environment for a cluster with another partitioner; backups must not depend on it.
const SIPHASH: &[(&str, &str)] = &[("DUNLIN_CLUSTER__PARTITIONER", "siphash")];

/// Runs `dunlin backup` with extra environment variables.
fn backup_with(environment: &[(&str, &str)], args: &[&str]) -> Output {
    let mut command = Command::new(&binaries().dunlin);
    command.arg("backup").args(args).envs(environment.iter().copied()).output().expect("dunlin runs")
}

fn backup(args: &[&str]) -> Output {
    backup_with(&[], args)
}

/// Asserts that a command succeeded and returns its standard output.
fn succeeded(args: &[&str], output: &Output) -> String {
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{args:?}: {stdout}{}", String::from_utf8_lossy(&output.stderr));
    stdout
}

/// Runs a `dunlin backup` subcommand, asserts success and returns its standard output.
fn backup_ok(args: &[&str]) -> String {
    succeeded(args, &backup(args))
}

/// Runs a `dunlin backup` subcommand, asserts exit status 1 and returns its standard error.
fn backup_err(args: &[&str]) -> String {
    let output = backup(args);
    assert_eq!(output.status.code(), Some(1), "{args:?}: {}", String::from_utf8_lossy(&output.stdout));
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// Asserts that a restore fails while one of its checkpoints is locked. Leaves the file, as a killed process does.
fn assert_locked_restore_is_refused(checkpoint: &Path, args: &[&str]) {
    let lock = std::fs::File::create(checkpoint.with_added_extension("lock")).expect("a file");
    lock.try_lock().expect("the lock");
    let output = backup_err(args);
    assert!(output.contains("another process is using the checkpoint"), "{output}");
    lock.unlock().expect("the lock is held");
}

fn run(connection: &mut RawTextConnection, statement: &str) -> String {
    let reply = connection.statement(statement).expect("a reply");
    assert!(!reply.contains("ERROR\t"), "{statement}: {reply}");
    reply
}

fn rows(connection: &mut RawTextConnection, table: &str) -> String {
    let reply = run(connection, &format!("SELECT * FROM {table} LIMIT 1000"));
    let mut rows: Vec<&str> = reply.lines().filter(|line| line.starts_with("ROW")).collect();
    rows.sort_unstable();
    rows.join("\n")
}

/// Fills the test tables with updated and deleted rows, multi-column rows, and a table whose name must be
/// quoted.
fn fill(connection: &mut RawTextConnection) {
    let replication = "{'class': 'SimpleStrategy', 'replication_factor': 2}";
    run(connection, &format!("CREATE KEYSPACE shop WITH replication = {replication}"));
    run(connection, "CREATE TABLE shop.orders (k text PRIMARY KEY, v text)");
    run(
        connection,
        "CREATE TABLE shop.people (id int PRIMARY KEY, name text, age int) WITH conflicts = 'last_write_wins'",
    );
    run(connection, "CREATE TABLE shop.\"Notes\" (k text PRIMARY KEY, v text)");
    run(connection, "INSERT INTO shop.\"Notes\" (k, v) VALUES ('k1', 'note')");
    for key in 0..KEYS {
        run(connection, &format!("INSERT INTO shop.orders (k, v) VALUES ('k{key}', 'v{key}')"));
        run(connection, &format!("INSERT INTO shop.people (id, name, age) VALUES ({key}, 'n{key}', {key})"));
    }
    for key in (0..KEYS).step_by(10) {
        run(connection, &format!("DELETE FROM shop.orders WHERE k = 'k{key}'"));
        run(connection, &format!("UPDATE shop.people SET age = 7 WHERE id = {key}"));
    }
}

/// Copies a directory recursively, as an operator would with `cp -r`.
fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).expect("a directory");
    for entry in std::fs::read_dir(from).expect("a directory").flatten() {
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        if from.is_dir() {
            copy(&from, &to);
        } else {
            std::fs::copy(&from, &to).expect("a copy");
        }
    }
}

/// Returns the snapshot creation time of each host in a backup.
fn snapshots_of(store: &str, name: &str) -> Value {
    let part = |record: std::fs::DirEntry| {
        let part = std::fs::read(record.path());
        let part: Value = serde_json::from_slice(&part.expect("a part")).expect("JSON");
        (part["of"]["host_id"].as_str().expect("an id").to_owned(), part["created_us"].clone())
    };
    let records = std::fs::read_dir(Path::new(store).join("backups").join(name)).expect("a directory");
    Value::Object(records.flatten().map(part).collect())
}

#[test]
fn time_of_a_complete_backup_is_a_metric_that_survives_a_restart() {
    let (dir, store) = (tempfile::tempdir().expect("a directory"), tempfile::tempdir().expect("a directory"));
    let store = store.path().to_str().expect("UTF-8");
    let mut cluster = LocalCluster::start(dir.path(), 2);
    let create = |cluster: &LocalCluster, node: u16| {
        backup_ok(&[
            "create",
            "night",
            "--to",
            store,
            "--host",
            &format!("127.0.0.1:{}", cluster.admin_port(node)),
        ])
    };
    let metric = |cluster: &LocalCluster, node: u16| -> f64 {
        let text = scrape(cluster, node);
        let value =
            text.lines().find_map(|line| line.strip_prefix("dunlin_backup_complete_timestamp_seconds "));
        value.expect("the metric").parse().expect("a number")
    };
    create(&cluster, 1);
    assert_eq!(metric(&cluster, 1) as u64, 0, "the backup is incomplete");
    create(&cluster, 2);
    let snapshots = snapshots_of(store, "night");
    let first_us = snapshots.as_object().expect("an object").values().filter_map(Value::as_u64).min();
    let taken_s = first_us.expect("a snapshot") / 1_000_000;
    assert_eq!(metric(&cluster, 2) as u64, taken_s);
    cluster.kill(2);
    cluster.restart(2);
    cluster.await_node(2);
    assert_eq!(metric(&cluster, 2) as u64, taken_s);
}

#[test]
#[allow(clippy::too_many_lines, reason = "one scenario, whose steps share their state")]
fn lost_cluster_is_restored_onto_a_different_number_of_nodes() {
    let dir = tempfile::tempdir().expect("a directory");
    let (store, copies) = (dir.path().join("store"), dir.path().join("copies"));
    std::fs::create_dir(&store).expect("a directory");
    let (store, copied) = (store.to_str().expect("UTF-8"), copies.to_str().expect("UTF-8"));
    let lost = LocalCluster::start(&dir.path().join("lost"), 3);
    let mut connection = RawTextConnection::open(lost.client(1)).expect("node 1 accepts");
    fill(&mut connection);
    let (orders, people) = (rows(&mut connection, "shop.orders"), rows(&mut connection, "shop.people"));
    assert_eq!((orders.lines().count(), people.lines().count()), (KEYS - KEYS / 10, KEYS));

    let taken = lost.nodetool_json(1, &["snapshot", "--cluster", "--tag", "monday"]);
    assert_eq!(taken["nodes"].as_array().map(Vec::len), Some(3), "{taken}");
    let again = lost.nodetool(2, &["snapshot", "--cluster", "--tag", "monday"]);
    assert_eq!(again.status.code(), Some(1), "an existing snapshot must not be replaced");
    for node in 1..=3 {
        copy(&lost.dir.join(format!("n{node}/data/snapshots")), &copies.join(format!("n{node}")));
        let host = format!("127.0.0.1:{}", lost.admin_port(node));
        let create = |name| backup_ok(&["create", name, "--to", store, "--host", &host]);
        let (first, again) = (create("monday"), create("monday"));
        assert!(!first.contains("of which 0 B") && again.contains("of which 0 B"), "{first}{again}");
        create("tuesday");
        let replaced = backup_err(&["create", "tuesday", "--to", store, "--host", &host]);
        assert!(replaced.contains("use a different name"), "{replaced}");
        if node == 1 {
            assert!(backup_err(&["restore", "monday", "--from", store]).contains("lacks n2, n3"));
        }
    }
    drop(lost);

    let fresh = LocalCluster::start_with(&dir.path().join("fresh"), 2, SIPHASH);
    let host = format!("127.0.0.1:{}", fresh.admin_port(2));
    let foreign = backup_err(&["create", "tuesday", "--to", store, "--host", &host]);
    assert!(
        foreign.contains("use a different name"),
        "nodes of both clusters have the same names: {foreign}"
    );
    backup_ok(&["verify", "monday", "--from", store]);
    assert!(backup_ok(&["prune", "--keep", "1", "--from", store]).contains("removed monday"));
    // In several passes.
    let restore = ["restore", "tuesday", "--from", store, "--host", &host];
    let output = backup_ok(&[&restore[..], &["--read-locally", "--sort-bytes", "5000"]].concat());
    assert!(output.contains(&format!("shop.people: {KEYS} keys")), "{output}");
    let mut connection = RawTextConnection::open(fresh.client(1)).expect("node 1 accepts");
    run(&mut connection, "CONSISTENCY ALL");
    assert_eq!(rows(&mut connection, "shop.orders"), orders);
    assert_eq!(rows(&mut connection, "shop.people"), people);
    assert!(rows(&mut connection, "shop.\"Notes\"").contains("k1\tnote"));

    // An interrupted restore resumes from its checkpoint, here the middle of the old ring or of the new one.
    fresh.nodetool_json(1, &["snapshot", "--tag", "now"]);
    let about = std::fs::read(fresh.dir.join("n1/data/snapshots/now/cluster.json")).expect("a file");
    let about: Value = serde_json::from_slice(&about).expect("JSON");
    let (cluster, id) = (about["cluster_id"].as_str().expect("an id"), &about["tables"]["shop.people"]["id"]);
    let checkpoint = Path::new(store).join(format!("restoring/{cluster}-tuesday-shop.people.json"));
    assert_locked_restore_is_refused(&checkpoint, &["restore", "tuesday", "--from", store, "--host", &host]);
    // If the backup's parts differ from those in the checkpoint, the restore starts over.
    let (half, parts) = (1_u64 << 63, snapshots_of(store, "tuesday"));
    let in_pass = json!({ "pass": 0, "from": 0, "to": half, "token": half });
    for (position, parts, option, expected) in [
        (json!({ "pass": 0, "from": half, "token": 0 }), parts.clone(), "--jobs=1", KEYS / 4..KEYS * 3 / 4),
        (in_pass.clone(), parts.clone(), "--read-locally", KEYS * 5 / 8..KEYS * 7 / 8),
        (in_pass, parts, "--jobs=1", KEYS..KEYS + 1),
        (json!({ "pass": 0, "from": half, "token": half }), json!({}), "--jobs=1", KEYS..KEYS + 1),
    ] {
        // No purge horizon is later than that start.
        let reached = json!({
            "id": id, "started_us": i64::MAX, "has_begun": true, "position": position, "done": false, "parts": parts
        });
        std::fs::write(&checkpoint, reached.to_string()).expect("a file");
        let output = backup_ok(&[&restore[..], &["--table", "shop.people", option]].concat());
        let rest: usize = output.split(' ').nth(1).and_then(|count| count.parse().ok()).expect("a count");
        assert!(expected.contains(&rest) && !checkpoint.exists(), "{output}");
    }

    // The old cluster's snapshot files are rejected when copied directly under a new node.
    copy(&copies.join("n1"), &fresh.dir.join("n1/data/snapshots"));
    let misplaced = fresh.nodetool(1, &["restore", "monday", "--table", "shop.orders"]);
    assert!(
        String::from_utf8_lossy(&misplaced.stderr).contains("belongs to another cluster"),
        "{misplaced:?}"
    );

    // A table that has rows is not overwritten unless requested; the old rows can be restored under another
    // name.
    run(&mut connection, "INSERT INTO shop.orders (k, v) VALUES ('k1', 'new')");
    let restore = ["restore", "monday", "--from", copied, "--host", &host, "--table", "shop.orders"];
    assert!(backup_err(&restore).contains("holds rows"));
    backup_ok(&[&restore[..], &["--as", "shop.before"]].concat());
    assert_eq!(rows(&mut connection, "shop.before"), orders);
    assert!(rows(&mut connection, "shop.orders").contains("k1\tnew"));

    // If one node's SSTables are corrupt, the other replicas' SSTables supply the rows.
    let hosts = std::fs::read_dir(Path::new(store).join("sstables")).expect("a directory");
    let corrupt = hosts.flatten().next().expect("a host").path();
    for file in std::fs::read_dir(&corrupt).expect("a directory").flatten() {
        let mut bytes = std::fs::read(file.path()).expect("a file");
        bytes[100] ^= 1;
        std::fs::write(file.path(), bytes).expect("a file");
    }
    assert!(backup_err(&["verify", "tuesday", "--from", store]).contains("corrupt"));
    let restore = ["restore", "tuesday", "--from", store, "--host", &host, "--table", "shop.orders"];
    let restore = [&restore[..], &["--as", "shop.rescued"]].concat();
    assert!(backup_err(&restore).contains("--partial restores the readable data"));
    backup_ok(&[&restore[..], &["--partial"]].concat());
    assert_eq!(rows(&mut connection, "shop.rescued"), orders);
}

#[test]
fn interrupted_backup_resumes_and_restores_from_read_only_storage() {
    let (dir, directory) =
        (tempfile::tempdir().expect("a directory"), tempfile::tempdir().expect("a directory"));
    let (cluster, store) = (LocalCluster::start(dir.path(), 2), directory.path().to_str().expect("UTF-8"));
    let mut connection = RawTextConnection::open(cluster.client(1)).expect("node 1 accepts");
    fill(&mut connection);
    let hosts = [1, 2].map(|node| format!("127.0.0.1:{}", cluster.admin_port(node)));
    let create = |name, node: usize| ["create", name, "--to", store, "--host", &hosts[node - 1]];
    backup_ok(&create("monday", 1));
    let entries =
        |dir: &Path| std::fs::read_dir(dir).expect("a directory").flatten().map(|entry| entry.path());
    let of_host = entries(&directory.path().join("sstables")).next().expect("a host");
    let file = entries(&of_host).next().expect("an SSTable");

    // Corrupt an SSTable and remove it as `verify` advises; then make the disk fail while it is uploaded
    // again.
    let bytes = std::fs::read(&file).expect("a file");
    std::fs::write(&file, vec![0; bytes.len()]).expect("a file");
    assert!(backup_err(&["verify", "monday", "--from", store]).contains("remove them"));
    std::fs::remove_file(&file).expect("the file is removed");
    assert!(backup_ok(&["list", "--from", store]).contains("is missing"));
    let aside = directory.path().join("aside");
    std::fs::rename(&of_host, &aside).expect("the directory is moved");
    std::os::unix::fs::symlink("nowhere", &of_host).expect("a dangling symlink");
    assert!(backup_err(&create("tuesday", 1)).contains("cannot copy"));
    assert!(backup_err(&create("wednesday", 1)).contains("nodetool clearsnapshot backup-tuesday"));
    std::fs::remove_file(&of_host).expect("the symlink is removed");
    std::fs::rename(&aside, &of_host).expect("the directory is moved back");
    std::fs::write(file.with_extension("sst.tmp"), &bytes[..bytes.len() / 2]).expect("half of a file");
    let output = backup_ok(&create("tuesday", 1));
    let sizes: Vec<&str> = output.split(", ").skip(1).collect();
    assert!(
        !sizes[1].contains(sizes[0]) && !output.contains("of which 0 B"),
        "only the missing files are uploaded: {output}"
    );
    backup_ok(&create("tuesday", 2));
    backup_ok(&["verify", "tuesday", "--from", store]);

    std::os::unix::fs::symlink("nowhere", directory.path().join("restoring"))
        .expect("a dangling symlink that blocks checkpoints");
    backup_ok(&[
        "restore",
        "tuesday",
        "--from",
        store,
        "--host",
        &hosts[0],
        "--table",
        "shop.orders",
        "--as",
        "shop.again",
    ]);
    assert_eq!(rows(&mut connection, "shop.again"), rows(&mut connection, "shop.orders"));
}

#[test]
fn stale_replica_in_a_backup_does_not_resurrect_deleted_rows() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = tempfile::tempdir().expect("a directory");
    let store = store.path().to_str().expect("UTF-8");
    let mut cluster = LocalCluster::start(dir.path(), 3);
    let mut connection = RawTextConnection::open(cluster.client(1)).expect("node 1 accepts");
    run(&mut connection, "CONSISTENCY ALL");
    run(&mut connection, "INSERT INTO kv (key, value) VALUES ('gone', 'v')");
    cluster.nodetool_json(2, &["snapshot", "--tag", "old"]);
    run(&mut connection, "DELETE FROM kv WHERE key = 'gone'");
    // Roll n2 back to before the delete, with no live peer to learn the tombstone from.
    for node in 1..=3 {
        cluster.kill(node);
    }
    let data = cluster.dir.join("n2/data");
    let back = ["restore", "old", "--data-dir", data.to_str().expect("UTF-8")];
    wait_until("the killed node's lock is free", || cluster.nodetool(2, &back).status.success());
    cluster.restart_under(2, "");
    wait_until("n2 responds on its admin port", || cluster.nodetool(2, &["info"]).status.success());
    let host = format!("127.0.0.1:{}", cluster.admin_port(2));
    let create = ["create", "monday", "--to", store, "--host", &host];
    let made = backup(&create);
    cluster.restart(1);
    cluster.restart(3);
    cluster.nodetool_json(2, &["wait", "synced", "--timeout", "60"]);
    cluster.await_node(2);

    // No part of the backup has the tombstone, just as if it had been purged.
    let restore =
        ["restore", "monday", "--from", store, "--host", &host, "--partial", "--table", "dunlin.kv"];
    backup_ok(&[&restore[..], &["--as", "dunlin.certain"]].concat());
    let mut connection = RawTextConnection::open(cluster.client(2)).expect("node 2 accepts");
    assert_eq!(rows(&mut connection, "certain"), "");
    backup_ok(&[&restore[..], &["--as", "dunlin.stale", "--include-stale"]].concat());
    assert!(rows(&mut connection, "stale").contains("gone"));

    assert!(String::from_utf8_lossy(&made.stderr).contains("wait synced") && !made.status.success());
    assert!(backup_ok(&["list", "--from", store]).contains("n2 was resynchronising dunlin."));
    backup_ok(&create);
    assert!(!backup_ok(&["list", "--from", store]).contains("may be stale"));
}

/// Waits until each of the first `nodes` nodes has archived all acknowledged writes, uploads the archives,
/// and returns a later timestamp.
fn archived(cluster: &LocalCluster, nodes: u16, store: &str) -> String {
    archived_with(&[], cluster, nodes, store)
}

fn archived_with(environment: &[(&str, &str)], cluster: &LocalCluster, nodes: u16, store: &str) -> String {
    let now = format!("{:020}", jiff::Timestamp::now().as_microsecond());
    for node in 1..=nodes {
        let data = cluster.dir.join(format!("n{node}/data"));
        // Wait for two chunks, because the first may have been started before `now`.
        wait_until("two more chunks", || {
            let names = std::fs::read_dir(data.join("archive")).expect("a directory").flatten();
            let names = names.map(|entry| entry.file_name().to_string_lossy().into_owned());
            names.filter(|name| name.ends_with(".chunk") && *name > now).count() >= 2
        });
        let archive = ["archive", "--once", "--to", store, "--data-dir", data.to_str().expect("UTF-8")];
        succeeded(&archive, &backup_with(environment, &archive));
    }
    // A restore rejects a point in time at which a node had stalled.
    let mut now = jiff::Timestamp::now();
    wait_until("every node has a recent chunk", || {
        let newest = (1..=nodes).map(|node| {
            let names =
                std::fs::read_dir(cluster.dir.join(format!("n{node}/data/archive"))).expect("a directory");
            names.flatten().filter_map(|entry| entry.path().file_stem()?.to_str()?.parse::<i64>().ok()).max()
        });
        let slowest = newest.min().flatten().expect("a chunk");
        now = jiff::Timestamp::now();
        now.as_microsecond() - slowest < 1_500_000
    });
    now.to_string()
}

#[test]
fn backup_rolls_forward_to_the_moment_before_a_mistake() {
    let (dir, directory) =
        (tempfile::tempdir().expect("a directory"), tempfile::tempdir().expect("a directory"));
    let store = directory.path().to_str().expect("UTF-8");
    let mut lost = LocalCluster::start_with(&dir.path().join("lost"), 3, ARCHIVING);
    let mut connection = RawTextConnection::open(lost.client(1)).expect("node 1 accepts");
    fill(&mut connection);
    let too_early = archived(&lost, 1, store);
    for node in 1..=3 {
        backup_ok(&[
            "create",
            "night",
            "--to",
            store,
            "--host",
            &format!("127.0.0.1:{}", lost.admin_port(node)),
        ]);
    }
    assert!(!backup_ok(&["verify", "night", "--from", store]).contains("n2: commit log up to"));
    for statement in [
        "DELETE FROM shop.orders WHERE k = 'k1'",
        "INSERT INTO shop.orders (k, v) VALUES ('k2', 'changed')",
        "UPDATE shop.people SET age = 99 WHERE id = 3",
        "TRUNCATE shop.\"Notes\"",
        "CREATE TABLE shop.later (k text PRIMARY KEY, v text)",
        "INSERT INTO shop.later (k, v) VALUES ('k', 'v')",
    ] {
        run(&mut connection, statement);
    }
    let tables = ["shop.orders", "shop.people", "shop.\"Notes\"", "shop.later"];
    let before = tables.map(|table| rows(&mut connection, table));
    lost.kill(2);
    lost.restart_under(2, "export DUNLIN_STORAGE__ARCHIVE=true");
    lost.await_node(2);
    wait_until("all are up", || (1..=3).all(|node| lost.up(node) == 3));
    let moment = archived(&lost, 3, store);
    run(&mut connection, "DELETE FROM shop.orders WHERE k = 'k2'");
    // Point-in-time restore goes by a write's arrival time, not by its client timestamp.
    run(&mut connection, "INSERT INTO shop.people (id, name) VALUES (1000, 'late') USING TIMESTAMP 1");
    run(&mut connection, "DROP TABLE shop.later");
    let last = rows(&mut connection, "shop.orders");
    let too_late = archived(&lost, 3, store);
    drop(lost);

    assert!(backup_ok(&["prune", "--keep", "1", "--from", store]).contains("removed 1 commit log files"));
    assert!(backup_ok(&["verify", "night", "--from", store]).contains("n2: commit log up to"));
    let fresh = LocalCluster::start(&dir.path().join("fresh"), 2);
    let host = format!("127.0.0.1:{}", fresh.admin_port(1));
    let restore = |until| ["restore", "night", "--from", store, "--host", &host, "--until", until];
    assert!(backup_err(&restore(&too_early)).contains("restore an earlier backup"));
    assert!(backup_err(&restore(&too_late)).contains("the commit log of n3 ends at"));
    backup_ok(&restore(&moment));
    // A rejected restore must leave nothing in `restoring/`, which is checked below.
    assert!(backup_err(&restore(&moment)).contains("already holds rows"));
    let mut connection = RawTextConnection::open(fresh.client(2)).expect("node 2 accepts");
    assert_eq!(tables.map(|table| rows(&mut connection, table)), before);

    // If part of one node's log is missing, the other replicas' logs supply the writes.
    let entries =
        |dir: &Path| std::fs::read_dir(dir).expect("a directory").flatten().map(|entry| entry.path());
    let of_host = entries(&directory.path().join("commitlog")).next().expect("a host");
    std::fs::remove_file(entries(&of_host).min().expect("a file")).expect("the file is removed");
    let beside = [&restore("latest")[..], &["--table", "shop.orders", "--as", "shop.last"]].concat();
    assert!(backup_err(&beside).contains("has a gap"));
    backup_ok(&[&beside[..], &["--partial"]].concat());
    assert_eq!(rows(&mut connection, "shop.last"), last);
    assert_eq!(entries(&directory.path().join("restoring")).count(), 0);
}

#[test]
fn roles_grants_and_empty_keyspaces_are_restored_and_existing_roles_are_kept() {
    let (dir, directory) =
        (tempfile::tempdir().expect("a directory"), tempfile::tempdir().expect("a directory"));
    let (store, secret) = (directory.path().to_str().expect("UTF-8"), dir.path().join("superuser"));
    std::fs::write(&secret, "the-secret-of-the-superuser").expect("a file");
    let secret = secret.to_str().expect("UTF-8");
    let settings = [("DUNLIN_CLIENT__SUPERUSER_FILE", secret), ("DUNLIN_ADMIN__TOKEN_FILE", secret)];
    let backup = |args: &[&str]| backup_with(&[("DUNLIN_ADMIN_TOKEN_FILE", secret)], args);
    let backup_ok = |args: &[&str]| succeeded(args, &backup(args));
    let login = |cluster: &LocalCluster, role: &str, password: &str| {
        let mut connection = RawTextConnection::open(cluster.client(1)).expect("node 1 accepts");
        run(&mut connection, &format!("LOGIN '{role}' '{password}'"));
        connection
    };
    let lost = LocalCluster::start_with(&dir.path().join("lost"), 1, &settings);
    let mut admin = login(&lost, "admin", "the-secret-of-the-superuser");
    for statement in [
        "INSERT INTO kv (key, value) VALUES ('a', 'b')",
        "CREATE KEYSPACE bare WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 1}",
        "CREATE ROLE shop WITH PASSWORD = 'the first password' AND LOGIN = true",
        "CREATE ROLE boss WITH SUPERUSER = true",
        "GRANT SELECT ON dunlin.kv TO shop",
        "GRANT CREATE ON KEYSPACE bare TO shop",
        "GRANT ALTER ON ALL KEYSPACES TO shop",
        "GRANT shop TO boss",
        "GRANT DROP ON ROLE boss TO shop",
    ] {
        run(&mut admin, statement);
    }
    let roles = |admin: &mut RawTextConnection| {
        ["LIST ROLES", "LIST ROLES OF boss", "LIST ALL PERMISSIONS"].map(|list| run(admin, list))
    };
    let before = roles(&mut admin);
    backup_ok(&["create", "night", "--to", store, "--host", &format!("127.0.0.1:{}", lost.admin_port(1))]);
    drop(lost);

    let fresh = LocalCluster::start_with(&dir.path().join("fresh"), 1, &settings);
    let mut admin = login(&fresh, "admin", "the-secret-of-the-superuser");
    let host = format!("127.0.0.1:{}", fresh.admin_port(1));
    let restore = ["restore", "night", "--from", store, "--host", &host, "--merge"];
    backup_ok(&[&restore[..], &["--without-roles"]].concat());
    assert!(!run(&mut admin, "LIST ROLES").contains("shop"));
    let first = backup(&restore);
    assert!(first.status.success() && String::from_utf8_lossy(&first.stderr).contains("brings back 2 roles"));
    assert_eq!(roles(&mut admin), before);
    assert!(rows(&mut login(&fresh, "shop", "the first password"), "dunlin.kv").contains("a\tb"));

    run(&mut admin, "ALTER ROLE shop WITH PASSWORD = 'the second password'");
    let again = backup(&restore);
    assert!(again.status.success() && String::from_utf8_lossy(&again.stderr).contains("role shop exists"));
    login(&fresh, "shop", "the second password");

    run(&mut admin, "DROP ROLE shop");
    let again = backup(&restore);
    assert!(
        again.status.success() && String::from_utf8_lossy(&again.stderr).contains("role shop was dropped")
    );
    assert!(!run(&mut admin, "LIST ROLES").contains("shop"));
    drop(fresh);

    let open = LocalCluster::start_with(&dir.path().join("open"), 1, &[]);
    let host = format!("127.0.0.1:{}", open.admin_port(1));
    let locked_out = backup(&["restore", "night", "--from", store, "--host", &host]);
    assert!(
        String::from_utf8_lossy(&locked_out.stderr).contains("admin.token_file")
            && !locked_out.status.success()
    );
    let exposed =
        backup(&["restore", "night", "--from", store, "--host", &host, "--merge", "--without-roles"]);
    assert!(String::from_utf8_lossy(&exposed.stderr).contains("required logins, but this one does not"));
}

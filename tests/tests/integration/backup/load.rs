//! `dunlin load`, which takes the path of a restore.

use super::{rows, run, succeeded};
use dunlin_tests::binaries::binaries;
use dunlin_tests::cluster::{LocalCluster, RawTextConnection};
use std::fs::File;
use std::io::Write as _;
use std::path::Path;
use std::process::Command;
use std::time::UNIX_EPOCH;

const COLUMNS: &str = "p, c, s, v, m, TTL(v)";
/// Has a repeated static list, nulls, a TTL, a repeated key, an invalid line, and a partition without rows.
const LINES: &str = "1,1,\"[1, 2]\",a,\"{'x': 1}\",\n1,2,\"[1, 2]\",b,,3600\n2,1,,z,,\n2,1,,last,,\n\
                     x,1,,,,\n3,,[7],,,\n";

/// Runs `dunlin`, and returns its exit status with its standard output and standard error.
fn dunlin(args: &[&str]) -> (Option<i32>, String) {
    let output = Command::new(&binaries().dunlin).args(args).output().expect("dunlin runs");
    (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

#[test]
fn second_load_is_refused_before_it_touches_the_rejects() {
    let dir = tempfile::tempdir().expect("a directory");
    let (file, rejects) = (dir.path().join("a.csv"), dir.path().join("bad.csv"));
    for path in [&file, &rejects] {
        std::fs::write(path, "1,a\n").expect("a file");
    }
    let lock = File::create(dir.path().join("a.csv.load.lock")).expect("a file");
    lock.try_lock().expect("the lock");
    let with = format!("rejects = '{}'", rejects.display());
    let (status, output) =
        dunlin(&["load", file.to_str().expect("UTF-8"), "--table", "dunlin.t", "--with", &with]);
    assert!(status == Some(1) && output.contains("another process is using the checkpoint"), "{output}");
    assert_eq!(std::fs::read_to_string(&rejects).expect("the file"), "1,a\n");
}

#[test]
fn load_gives_the_rows_of_copy_and_resumes_without_undoing_later_writes() {
    let dir = tempfile::tempdir().expect("a directory");
    let cluster = LocalCluster::start(&dir.path().join("cluster"), 3);
    let (client, admin) = (cluster.client(1).to_string(), format!("127.0.0.1:{}", cluster.admin_port(1)));
    let mut connection = RawTextConnection::open(cluster.client(2)).expect("node 2 accepts");
    run(&mut connection, "CONSISTENCY ALL");
    for (mode, is_compressed) in [("siblings", false), ("last_write_wins", true)] {
        let mut path = dir.path().join(format!("{mode}.csv"));
        std::fs::write(&path, LINES).expect("a file");
        if is_compressed {
            assert!(Command::new("gzip").arg(&path).status().expect("gzip runs").success());
            path.set_extension("csv.gz");
        }
        let file = path.to_str().expect("UTF-8");
        let [copied, loaded] = ["copied", "loaded"].map(|table| format!("dunlin.{table}_{mode}"));
        for table in [&copied, &loaded] {
            let columns = "p int, c int, s list<int> static, v text, m map<text, int>, PRIMARY KEY (p, c)";
            run(&mut connection, &format!("CREATE TABLE {table} ({columns}) WITH conflicts = '{mode}'"));
        }
        dunlin(&["shell", &client, "-e", &format!("COPY {copied} ({COLUMNS}) FROM '{file}'")]);
        let load = |more: &[&str]| {
            let common = ["load", file, "--table", &loaded, "--columns", COLUMNS, "--host", &admin];
            dunlin(&[&common[..], more].concat())
        };

        // This fails after the last batch, and so leaves its checkpoint.
        let (status, output) = load(&["--with", "rejects = '/dev/full'"]);
        assert!(status == Some(1) && output.contains("cannot write /dev/full"), "{output}");
        let expected = rows(&mut connection, &copied);
        assert_eq!(expected.lines().count(), 4, "{expected}");
        assert_eq!(rows(&mut connection, &loaded), expected);

        for table in [&copied, &loaded] {
            run(&mut connection, &format!("DELETE FROM {table} WHERE p = 1 AND c = 1"));
            run(&mut connection, &format!("UPDATE {table} SET v = 'new' WHERE p = 1 AND c = 2"));
        }
        let (_, output) = load(&["--with", "delimiter = ';'"]);
        assert!(output.contains("have changed since the load was interrupted"), "{output}");
        let (_, output) = dunlin(&["load", file, "--table", &copied, "--columns", COLUMNS, "--host", &admin]);
        assert!(output.contains(&format!("an unfinished load into {loaded}")), "{output}");
        // One pass for each line.
        let (status, output) = load(&["--sort-bytes", "1"]);
        assert!(output.contains("resuming the load"), "{output}");
        assert!(
            status == Some(1) && output.contains("line 5: p") && output.contains("1 rejected"),
            "{output}"
        );
        assert_eq!(rows(&mut connection, &loaded), rows(&mut connection, &copied));
        let (_, output) = load(&[]);
        assert!(output.contains("already holds rows"), "{output}");
    }
}

#[test]
fn load_replaces_a_restored_load_and_keeps_other_columns_when_it_resumes() {
    let dir = tempfile::tempdir().expect("a directory");
    let cluster = LocalCluster::start(&dir.path().join("cluster"), 1);
    let mut connection = RawTextConnection::open(cluster.client(1)).expect("node 1 accepts");
    let (path, admin) = (dir.path().join("rows.csv"), format!("127.0.0.1:{}", cluster.admin_port(1)));
    let common = ["load", path.to_str().expect("UTF-8"), "--table", "dunlin.t", "--header", "--host", &admin];
    let load = |lines: &str, more: &[&str]| {
        std::fs::write(&path, lines).expect("a file");
        dunlin(&[&common[..], &["--merge"], more].concat())
    };
    let nodetool = |args: &[&str]| succeeded(args, &cluster.nodetool(1, args));

    run(&mut connection, "CREATE TABLE dunlin.t (k int PRIMARY KEY, a text, b text)");
    load("k,a,b\n1,mon,mon\n2,mon,mon\n", &[]);
    nodetool(&["snapshot", "--tag", "mon"]);
    run(&mut connection, "TRUNCATE dunlin.t");
    nodetool(&["restore", "mon", "--table", "dunlin.t"]);
    load("k,a,b\n1,tue,tue\n", &[]);
    assert_eq!(rows(&mut connection, "dunlin.t"), "ROW\t1\ttue\ttue\nROW\t2\tmon\tmon");

    // The first attempt fails after its last batch. The second has no --merge.
    run(&mut connection, "UPDATE dunlin.t SET a = 'client' WHERE k = 2");
    load("k,a\n1,wed\n2,wed\nx,rejected\n", &["--with", "rejects = '/dev/full'"]);
    let (_, output) = dunlin(&common);
    assert!(output.contains("resuming the load"), "{output}");
    assert_eq!(rows(&mut connection, "dunlin.t"), "ROW\t1\twed\ttue\nROW\t2\tclient\tmon\nROW\t2\twed\tmon");
}

#[test]
fn resumed_load_does_not_undo_a_later_load() {
    let dir = tempfile::tempdir().expect("a directory");
    let cluster = LocalCluster::start(&dir.path().join("cluster"), 1);
    let admin = format!("127.0.0.1:{}", cluster.admin_port(1));
    let mut connection = RawTextConnection::open(cluster.client(1)).expect("node 1 accepts");

    for (table, mode, later_lines, outcome, row) in [
        ("dunlin.latest", "last_write_wins", "k,a\n1,new\n", "1 key, 1 rejected", "ROW\t1\tnew\told"),
        ("dunlin.partly", "siblings", "k,a\n1,new\n", "1 key, 1 rejected", "ROW\t1\tnew\told"),
        ("dunlin.wholly", "siblings", "k,a,b\n1,new,new\n", "loads that began later", "ROW\t1\tnew\tnew"),
    ] {
        let columns = "k int PRIMARY KEY, a text, b text";
        run(&mut connection, &format!("CREATE TABLE {table} ({columns}) WITH conflicts = '{mode}'"));
        let [first, later] = ["first", "later"].map(|name| dir.path().join(format!("{table}-{name}.csv")));
        std::fs::write(&first, "k,a,b\n1,old,old\nx,rejected,rejected\n").expect("a file");
        std::fs::write(&later, later_lines).expect("a file");
        let load = |path: &Path, more: &[&str]| {
            let file = path.to_str().expect("UTF-8");
            let common = ["load", file, "--table", table, "--header", "--merge", "--host", &admin];
            dunlin(&[&common[..], more].concat())
        };

        // This fails after its last batch, and so leaves its checkpoint.
        load(&first, &["--with", "rejects = '/dev/full'"]);
        assert_eq!(rows(&mut connection, table), "ROW\t1\told\told");
        let (status, output) = load(&later, &[]);
        assert_eq!(status, Some(0), "{output}");

        let (_, output) = load(&first, &[]);
        assert!(output.contains("resuming the load") && output.contains(outcome), "{output}");
        assert_eq!(rows(&mut connection, table), row, "{table}");
    }
}

#[test]
fn large_load_needs_the_token_and_goes_to_several_nodes() {
    let dir = tempfile::tempdir().expect("a directory");
    let (token, path) = (dir.path().join("token"), dir.path().join("large.csv"));
    std::fs::write(&token, "the-token-of-the-admin-port").expect("a file");
    // Two batches.
    let lines: Vec<_> = (0..140).map(|key| format!("{key},{}\n", "v".repeat(256 << 10))).collect();
    std::fs::write(&path, lines.concat()).expect("a file");
    let (token, file) = (token.to_str().expect("UTF-8"), path.to_str().expect("UTF-8"));
    let cluster =
        LocalCluster::start_with(&dir.path().join("cluster"), 2, &[("DUNLIN_ADMIN__TOKEN_FILE", token)]);
    let mut connection = RawTextConnection::open(cluster.client(1)).expect("node 1 accepts");
    run(&mut connection, "CREATE TABLE dunlin.large (k int PRIMARY KEY, v text)");
    let admin = format!("127.0.0.1:{}", cluster.admin_port(1));
    let load = ["load", file, "--table", "dunlin.large", "--host", &admin];

    let (status, output) = dunlin(&load);
    assert!(status == Some(1) && output.contains("missing admin token"), "{output}");
    let (status, output) = dunlin(&[&load[..], &["--token-file", token]].concat());
    assert!(status == Some(0) && output.contains("140 keys") && !output.contains("gets batches"), "{output}");
    let count = run(&mut connection, "SELECT COUNT(*) FROM dunlin.large USING CONSISTENCY ALL");
    assert!(count.contains("ROW\t140\n"), "{count}");
}

#[test]
fn load_notices_a_growing_file_another_file_and_another_cluster() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = |name: &str| dir.path().join(name).to_str().expect("UTF-8").to_owned();
    let clusters = ["first", "second"].map(|name| LocalCluster::start(&dir.path().join(name), 1));
    for cluster in &clusters {
        let mut connection = RawTextConnection::open(cluster.client(1)).expect("node 1 accepts");
        run(&mut connection, "CREATE TABLE dunlin.t (k int PRIMARY KEY, v text)");
    }
    let admins = clusters.each_ref().map(|cluster| format!("127.0.0.1:{}", cluster.admin_port(1)));
    let load = |file: &str, admin: &str, rejects: &str| {
        let (file, checkpoint, with) = (path(file), path("checkpoint"), format!("rejects = '{rejects}'"));
        dunlin(&[
            "load",
            &file,
            "--table",
            "dunlin.t",
            "--host",
            admin,
            "--checkpoint",
            &checkpoint,
            "--with",
            &with,
        ])
        .1
    };
    let write = |name: &str, key: u8| {
        std::fs::write(path(name), format!("{key},a\nx,{}\n", "v".repeat(2 << 20))).expect("a file");
        let file = File::options().append(true).open(path(name)).expect("the file");
        file.set_modified(UNIX_EPOCH).expect("a time");
        file
    };
    let (mut first, _second) = (write("a.csv", 1), write("b.csv", 2));

    let output = load("a.csv", &admins[0], "/dev/full");
    assert!(output.contains("cannot write /dev/full"), "{output}");
    let output = load("b.csv", &admins[0], "/dev/null");
    assert!(output.contains("have changed since the load was interrupted"), "{output}");
    let output = load("a.csv", &admins[1], "/dev/null");
    assert!(output.contains("into another cluster"), "{output}");

    // The rejected line does not fit into the pipe, so the load cannot end before that is read. The other end of the
    // pipe opens after the load has noted the file's size.
    let pipe = path("pipe");
    assert!(Command::new("mkfifo").arg(&pipe).status().expect("mkfifo runs").success());
    let source = pipe.clone();
    let writer = std::thread::spawn(move || {
        let mut rejects = File::open(source).expect("the pipe");
        first.write_all(b"3,c\n").expect("a line");
        std::io::copy(&mut rejects, &mut std::io::sink()).expect("the rejected line");
    });
    let output = load("a.csv", &admins[0], &pipe);
    assert!(output.contains("changed while it was loaded"), "{output}");
    writer.join().expect("no panic");
}

#[test]
fn load_reads_the_layouts_of_copy_and_keeps_each_ttl() {
    const ARRAY: &str = r#"[{"k": 1, "a": "z"}, {"k": 1, "a": "y"}, {"k": "x"}]"#;
    const SHEET: &str = "Title;;\rK ;B;A;TTL(a);l;TTL(l);m;TTL(m);u;TTL(u)\r;;;\r\
        2.0;25 Mar 2024;x;1900;[9, 1, 5];[1900, null, 2900];{-1: 1, 2: 1};[2900, 1900];{g: 1, h: 2};[null, 1900, 3900]\r";
    const EXPIRIES: &str = "[1, null, 2]\t[2, 1]\t[null, 1, 3]";
    let dir = tempfile::tempdir().expect("a directory");
    let cluster = LocalCluster::start(&dir.path().join("cluster"), 1);
    let (client, admin) = (cluster.client(1).to_string(), format!("127.0.0.1:{}", cluster.admin_port(1)));
    let shell = |statement: &str| dunlin(&["shell", &client, "--format", "tsv", "-e", statement]).1;
    let load = |table: &str, name: &str, text: &str| {
        let path = dir.path().join(name);
        std::fs::write(&path, text).expect("a file");
        dunlin(&["load", path.to_str().expect("UTF-8"), "--table", table, "--merge", "--host", &admin])
    };
    shell("CREATE TYPE fields (f int, g int, h int)");
    for mode in ["siblings", "last_write_wins"] {
        let columns = "k int PRIMARY KEY, a text, b date, l list<int>, m map<int, int>, u fields";
        shell(&format!("CREATE TABLE {mode} ({columns}) WITH conflicts = '{mode}'"));
        // All objects are on one line, and still the last of a key wins.
        let (status, output) = load(mode, "t.json", ARRAY);
        assert!(status == Some(1) && output.contains("object 3: k"), "{output}");
        let (status, output) = load(mode, "t.csv", SHEET);
        assert_eq!(status, Some(0), "{output}");

        let found = shell(&format!("SELECT k, a, b, l, TTL(a) / 1000, TTL(b) FROM {mode} WHERE k IN (1, 2)"));
        assert_eq!(found, "1\ty\t\\N\t\\N\t\\N\t\\N\n2\tx\t2024-03-25\t[9, 1, 5]\t1\t\\N\n");
        let found = shell(&format!("SELECT TTL(l), TTL(m), TTL(u) FROM {mode} WHERE k = 2"));
        let thousands = found.split_inclusive([',', ']']).map(|part| match part.len().checked_sub(4) {
            Some(at) if !part.contains("null") => format!("{}{}", &part[..at], &part[at + 3..]),
            _ => part.to_owned(),
        });
        assert_eq!(String::from_iter(thousands).trim_end(), EXPIRIES, "{found}");
    }
}

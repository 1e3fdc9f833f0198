//! Every backup subcommand with an encrypted store.

use super::{ARCHIVING, backup, backup_err, backup_ok, rows, run, succeeded};
use dunlin_tests::cluster::{LocalCluster, RawTextConnection, wait_until};
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

fn files(dir: &Path) -> Vec<PathBuf> {
    let paths = std::fs::read_dir(dir).expect("a directory").map(|entry| entry.expect("an entry").path());
    paths.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}

fn reveals_secret(dir: &Path) -> bool {
    let read = |path: &PathBuf| std::fs::read(path).unwrap_or_default();
    files(dir).iter().any(|path| read(path).windows(6).any(|bytes| bytes == b"secret"))
}

#[test]
fn encrypted_backup_reveals_nothing_and_is_restored_with_its_key() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = |name: &str| dir.path().join(name).to_str().expect("UTF-8").to_owned();
    let (store, key, wrong, data) = (path("store"), path("key"), path("wrong"), path("cluster/n1/data"));
    std::fs::create_dir(&store).expect("a directory");
    std::fs::write(&key, "AGE-SECRET-KEY-139L55ZV9C20RNGMMPUVEPSPFQHC3V6RDD0L48DZT4HSNP3WWDVAQZ7JMJK\n")
        .expect("a file");
    std::fs::write(&wrong, "AGE-SECRET-KEY-1DHHUV0XFT7Z94CWE9A9APMNCV0SQ07CQS6Q7L65UME5XRUL0DZXS85C0XK")
        .expect("a file");
    std::fs::set_permissions(&key, Permissions::from_mode(0o600)).expect("a file");
    std::fs::set_permissions(&wrong, Permissions::from_mode(0o644)).expect("a file");
    let with_key = |args: &[&str]| backup_ok(&[args, &["--key-file", key.as_str()]].concat());
    let cluster = LocalCluster::start_with(&dir.path().join("cluster"), 1, ARCHIVING);
    let host = format!("127.0.0.1:{}", cluster.admin_port(1));
    let mut connection = RawTextConnection::open(cluster.client(1)).expect("node 1 accepts");
    run(&mut connection, "CREATE TABLE t (k text PRIMARY KEY, secret text) WITH compression = 'none'");
    run(&mut connection, "INSERT INTO t (k, secret) VALUES ('secret key', 'secret value')");
    with_key(&["create", "first", "--to", &store, "--host", &host]);
    assert!(with_key(&["create", "second", "--to", &store, "--host", &host]).contains("0 B were sent"));
    run(&mut connection, "INSERT INTO t (k, secret) VALUES ('later', 'secret too')");
    let archive = Path::new(&data).join("archive");
    // The second chunk from now was begun after the write.
    let chunks = || files(&archive).iter().filter(|path| !path.to_string_lossy().ends_with("tmp")).count();
    let before = chunks();
    wait_until("the write is archived", || chunks() >= before + 2);
    with_key(&["archive", "--once", "--to", &store, "--data-dir", &data]);
    assert!(reveals_secret(&Path::new(&data).join("tables")) && !reveals_secret(Path::new(&store)));

    assert!(backup_err(&["list", "--from", &store]).contains("--key-file"));
    let error = backup_err(&["prune", "--keep", "1", "--from", &store, "--key-file", &wrong]);
    assert!(error.contains("wrong key") && error.contains("chmod 600"), "{error}");
    assert!(with_key(&["prune", "--keep", "1", "--from", &store]).contains("removed first"));
    assert!(with_key(&["list", "--from", &store]).starts_with("second"));
    assert!(with_key(&["verify", "second", "--from", &store]).contains("is valid"));
    let table = ["--table", "dunlin.t", "--as", "dunlin.restored"];
    let restore = |host: &str| {
        let restore = ["restore", "second", "--from", &store, "--host", host, "--until", "latest"];
        let args = [&restore[..], &table, &["--key-file", &key]].concat();
        let output = backup(&args);
        succeeded(&args, &output);
        String::from_utf8_lossy(&output.stderr).into_owned()
    };
    // The key is never sent, so only a node that has it reads the backup.
    let warnings = restore(&host);
    assert!(warnings.contains("n1 cannot read the backup") && warnings.contains("KEY_FILE"), "{warnings}");
    let expected = rows(&mut connection, "t");
    assert_eq!(rows(&mut connection, "restored"), expected);
    let other = LocalCluster::start_with(&dir.path().join("other"), 1, &[("DUNLIN_BACKUP_KEY_FILE", &key)]);
    let warnings = restore(&format!("127.0.0.1:{}", other.admin_port(1)));
    assert!(!warnings.contains("cannot read"), "{warnings}");
    let mut connection = RawTextConnection::open(other.client(1)).expect("node 1 accepts");
    assert_eq!(rows(&mut connection, "restored"), expected);

    let sstable = files(&Path::new(&store).join("sstables")).pop().expect("an SSTable");
    let mut bytes = std::fs::read(&sstable).expect("a file");
    *bytes.last_mut().expect("a byte") ^= 1;
    std::fs::write(&sstable, bytes).expect("a file");
    let error = backup_err(&["verify", "second", "--from", &store, "--key-file", &key]);
    assert!(error.contains(".sst") && error.contains("decryption failed"), "{error}");
}

//! The backup drill on two S3 servers: MinIO over TLS, and Garage, which ignores conditional writes.

use super::{ARCHIVING, archived_with, backup_with, fill, rows, run, succeeded};
use dunlin_tests::cluster::{LocalCluster, RawTextConnection, wait_until};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};

/// Listen addresses of the servers; no other test uses these ports.
const MINIO: &str = "127.0.0.1:19732";
const GARAGE: &str = "127.0.0.1:19733";
const GARAGE_RPC: &str = "127.0.0.1:19734";
/// Credentials of the form that Garage requires.
const KEY: &str = "GK000000000000000000000001";
const SECRET: &str = "0000000000000000000000000000000000000000000000000000000000000002";
const STORE: &str = "s3://backups/clusters/shop";

/// An S3 server process that is killed on drop.
struct S3Server(Child);

impl S3Server {
    /// Starts a server and waits until it listens. Returns `None` if it is not installed, unless
    /// `DUNLIN_REQUIRE_S3` is set.
    fn start(command: &mut Command, address: &str) -> Option<S3Server> {
        let Ok(child) = command.stdout(Stdio::null()).spawn() else {
            let name = command.get_program().display();
            assert!(std::env::var_os("DUNLIN_REQUIRE_S3").is_none(), "DUNLIN_REQUIRE_S3 needs `{name}`");
            eprintln!("SKIPPED: no object storage server is installed (command `{name}`)");
            return None;
        };
        let server = S3Server(child);
        wait_until("the object storage listens", || TcpStream::connect(address).is_ok());
        Some(server)
    }
}

impl Drop for S3Server {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn backups_work_on_minio() {
    let dir = tempfile::tempdir().expect("a directory");
    std::fs::create_dir_all(dir.path().join("s3/backups")).expect("a directory, which is a bucket");
    let certificates = dir.path().join("certificates");
    dunlin_transport::certs::init_ca(&certificates).expect("a CA");
    let files = dunlin_transport::certs::issue(&certificates, "s3", &["127.0.0.1".to_owned()])
        .expect("a certificate");
    for (file, name) in [(files.cert, "public.crt"), (files.key, "private.key")] {
        std::fs::rename(file, certificates.join(name)).expect("a file");
    }
    let mut minio = Command::new("minio");
    minio.args(["server", "--quiet", "--address", MINIO, "--certs-dir"]).arg(&certificates);
    minio.arg(dir.path().join("s3")).envs([("MINIO_ROOT_USER", KEY), ("MINIO_ROOT_PASSWORD", SECRET)]);
    let Some(_server) = S3Server::start(&mut minio, MINIO) else { return };
    let ca_file = certificates.join("ca.crt");
    drill(dir.path(), &format!("https://{MINIO}"), ("SSL_CERT_FILE", ca_file.to_str().expect("UTF-8")));
}

#[test]
fn backups_work_on_garage() {
    let dir = tempfile::tempdir().expect("a directory");
    let configuration = format!(
        "metadata_dir = 'meta'\ndata_dir = 'data'\nreplication_factor = 1\nrpc_secret = '{SECRET}'\n\
         rpc_bind_addr = '{GARAGE_RPC}'\nrpc_public_addr = '{GARAGE_RPC}'\n\
         [s3_api]\ns3_region = 'us-east-1'\napi_bind_addr = '{GARAGE}'\n"
    );
    std::fs::write(dir.path().join("garage.toml"), configuration).expect("a file");
    let garage = |args: &str| {
        let mut command = Command::new("garage");
        command
            .current_dir(dir.path())
            .env("RUST_LOG", "error")
            .args(["-c", "garage.toml"])
            .args(args.split(' '));
        command
    };
    let Some(_server) = S3Server::start(&mut garage("server"), GARAGE) else { return };
    let administer = |args: &str| succeeded(&[args], &garage(args).output().expect("garage runs"));
    wait_until("Garage accepts commands", || {
        garage("status").output().is_ok_and(|output| output.status.success())
    });
    let node = administer("node id --quiet");
    administer(&format!("layout assign --zone here --capacity 1G {}", &node[..16]));
    administer("layout apply --version 1");
    administer(&format!("key import --yes {KEY} {SECRET}"));
    administer("bucket create backups");
    administer(&format!("bucket allow --read --write backups --key {KEY}"));
    drill(dir.path(), &format!("http://{GARAGE}"), ("AWS_ALLOW_HTTP", "true"));
}

/// Backs up two nodes while `prune` runs, archives their commit logs, and restores with and without the logs.
fn drill(dir: &Path, endpoint: &str, trust: (&str, &str)) {
    let environment =
        [("AWS_ACCESS_KEY_ID", KEY), ("AWS_SECRET_ACCESS_KEY", SECRET), ("AWS_ENDPOINT", endpoint), trust];
    let done = |args: &[&str]| succeeded(args, &backup_with(&environment, args));
    let cluster = LocalCluster::start_with(&dir.join("cluster"), 2, &[ARCHIVING, &environment].concat());
    let hosts = [1, 2].map(|node| format!("127.0.0.1:{}", cluster.admin_port(node)));
    let mut connection = RawTextConnection::open(cluster.client(1)).expect("node 1 accepts");
    fill(&mut connection);
    let prune = ["prune", "--keep", "1", "--from", STORE];
    for name in ["monday", "tuesday"] {
        run(&mut connection, &format!("INSERT INTO shop.orders (k, v) VALUES ('{name}', 'v')"));
        std::thread::scope(|scope| {
            for host in &hosts {
                scope.spawn(move || done(&["create", name, "--to", STORE, "--host", host]));
            }
            done(&prune);
        });
    }
    let orders = rows(&mut connection, "shop.orders");
    run(&mut connection, "DELETE FROM shop.orders WHERE k = 'k1'");
    let later = rows(&mut connection, "shop.orders");
    archived_with(&environment, &cluster, 2, STORE);
    run(&mut connection, "TRUNCATE shop.orders");
    done(&prune);
    let listed = done(&["list", "--from", STORE]);
    assert!(listed.starts_with("tuesday") && listed.trim_end().ends_with("n1 n2"), "{listed}");
    done(&["verify", "tuesday", "--from", STORE]);
    let restore = ["restore", "tuesday", "--from", STORE, "--host", &hosts[1], "--table", "shop.orders"];
    let output = backup_with(&environment, &restore);
    succeeded(&restore, &output);
    assert!(!String::from_utf8_lossy(&output.stderr).contains("cannot read"), "{output:?}");
    assert_eq!(rows(&mut connection, "shop.orders"), orders);
    done(&[&restore[..], &["--as", "shop.later", "--until", "latest"]].concat());
    assert_eq!(rows(&mut connection, "shop.later"), later);
}

//! Test helper that runs a real node as a `dunlin server` process with its own files and ports.

// Not every test binary uses every helper.

use crate::scripted::command;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// Maximum time to wait for a node to serve requests.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);

/// A running `dunlin server` process. Dropping it closes its standard input, which stops the node.
pub struct ServerProcess {
    /// The node's client address.
    pub host: String,
    /// The node's directory; `certs` holds the CA and node certificates.
    pub dir: TempDir,
    child: Child,
}

impl ServerProcess {
    /// Starts a node with `client` added to its `[client]` section, and waits until its ports are open.
    pub fn start(client: &str) -> ServerProcess {
        let dir = tempfile::tempdir().unwrap();
        let config = configuration(dir.path(), client);
        let mut child = command(&["server", "--bootstrap", "--until-stdin-closes", "--config"])
            .arg(config)
            .stdin(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let mut log = BufReader::new(child.stderr.take().unwrap()).lines().map(Result::unwrap);
        let open =
            log.by_ref().find(|line| line.contains("ports are open")).expect("the node opens its ports");
        let host = open.split("client=").nth(1).unwrap().split(' ').next().unwrap().to_owned();
        // Keep draining the log, so that the node does not block on a full pipe.
        std::thread::spawn(move || log.for_each(drop));
        ServerProcess { host, dir, child }
    }

    /// Starts a node without TLS and waits until it serves reads.
    pub fn plain() -> ServerProcess {
        let node = ServerProcess::start("");
        let until = Instant::now() + STARTUP_TIMEOUT;
        while !crate::scripted::dunlin(&["get", "k", "--host", &node.host]).stderr.starts_with(b"no such key")
        {
            assert!(Instant::now() < until, "the node is not serving");
            std::thread::sleep(Duration::from_millis(20));
        }
        node
    }

    /// Sends SIGHUP to the node.
    pub fn hang_up(&self) {
        let pid = self.child.id().to_string();
        assert!(std::process::Command::new("kill").args(["-HUP", &pid]).status().unwrap().success());
    }

    /// Returns the path of a CA or node certificate file.
    pub fn certificate(&self, name: &str) -> String {
        self.dir.path().join("certs").join(name).to_str().unwrap().to_owned()
    }
}

impl Drop for ServerProcess {
    fn drop(&mut self) {
        drop(self.child.stdin.take());
        let _ = self.child.wait();
    }
}

/// Writes a node's configuration and certificates and returns the configuration's path, without starting the
/// node.
pub fn configuration(dir: &Path, client: &str) -> PathBuf {
    let certs = dir.join("certs");
    dunlin_transport::certs::init_ca(&certs).unwrap();
    let files = dunlin_transport::certs::issue(&certs, "n1", &["127.0.0.1".to_owned()]).unwrap();
    let free = format!("127.0.0.1:{}", dunlin_testkit::reserve_ports(1));
    let text = format!(
        "[cluster]\nname = \"served\"\ndefault_replication_factor = 1\n[node]\nname = \"n1\"\ndata_dir = {:?}\n\
         [internode]\naddress = \"{free}\"\nca = {:?}\ncertificate = {:?}\nkey = {:?}\n\
         [client]\naddress = \"127.0.0.1:0\"\n{client}\n[admin]\naddress = \"127.0.0.1:0\"\nallow_open = true\n",
        dir.join("data"),
        files.ca,
        files.cert,
        files.key
    );
    let file = dir.join("n1.toml");
    std::fs::write(&file, text).unwrap();
    file
}

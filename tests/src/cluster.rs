//! Test harness for a real cluster: runs `dunlin local` with its node processes on loopback, and controls and
//! kills them from outside.

use crate::binaries::binaries;
use dunlin_testkit::{PortReservation, reserve_port_block};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

/// Timeout for any wait in these tests; generous because test machines are slow and shared.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// A running `dunlin local`. Dropping it stops every process and gives its ports to other tests. The nodes'
/// files name these ports, so a test that runs a node from them again must keep this value: see
/// [`LocalCluster::stop`] and [`LocalCluster::relaunch`].
pub struct LocalCluster {
    /// Starts the launcher.
    command: Command,
    launcher: Child,
    /// Client port of the first node; node i has base_port + 10 i.
    pub base_port: u16,
    /// Directory that contains the nodes' configuration and data.
    pub dir: PathBuf,
    /// Node processes that the test added, or restarted after killing them.
    restarted: Vec<Child>,
    /// Released on drop: all tests run in one process, and there are only 100 blocks.
    _ports: Option<PortReservation>,
}

impl LocalCluster {
    /// Starts `nodes` nodes under `dir` on free ports and waits for the launcher to print `ready`.
    pub fn start(dir: &Path, nodes: u16) -> LocalCluster {
        LocalCluster::start_with(dir, nodes, &[])
    }

    /// Like [`LocalCluster::start`], with extra environment variables for the nodes. Restarted nodes do not
    /// get them.
    pub fn start_with(dir: &Path, nodes: u16, environment: &[(&str, &str)]) -> LocalCluster {
        LocalCluster::start_on(dir, nodes, None, environment)
    }

    /// Like [`LocalCluster::start_with`], on the ports from `base_port` if it is given. Those are not reserved.
    pub fn start_on(
        dir: &Path,
        nodes: u16,
        base_port: Option<u16>,
        environment: &[(&str, &str)],
    ) -> LocalCluster {
        let (base_port, ports) = match base_port {
            Some(port) => (port, None),
            None => {
                let ports = reserve_port_block(10 * (nodes + 1));
                (ports.first, Some(ports))
            }
        };
        let mut command = Command::new(&binaries().dunlin);
        command
            .args(["local", "--nodes", &nodes.to_string(), "--base-port", &base_port.to_string(), "--dir"])
            .arg(dir)
            .envs(environment.iter().copied())
            .stdout(Stdio::piped())
            .stderr(Stdio::inherit());
        let launcher = command.spawn().expect("dunlin local starts");
        let (dir, restarted) = (dir.to_owned(), Vec::new());
        let mut cluster = LocalCluster { command, launcher, base_port, dir, restarted, _ports: ports };
        cluster.await_launcher();
        cluster
    }

    fn await_launcher(&mut self) {
        let mut lines = BufReader::new(self.launcher.stdout.take().expect("stdout is piped")).lines();
        let ready = lines.by_ref().map_while(Result::ok).any(|line| line.trim() == "ready");
        // Keep reading, or the launcher blocks on a full pipe.
        std::thread::Builder::new()
            .name("local-output".into())
            .spawn(move || lines.for_each(drop))
            .expect("a thread starts");
        if !ready {
            let status = self.launcher.wait();
            panic!("dunlin local exited before it was ready: {status:?}");
        }
    }

    /// Stops every process, and keeps the ports reserved.
    pub fn stop(&mut self) {
        for mut child in self.restarted.drain(..) {
            let _ = child.kill();
            let _ = child.wait();
        }
        // The id of a launcher that has been waited for may belong to another process by now.
        if matches!(self.launcher.try_wait(), Ok(None)) {
            send_signal(self.launcher.id(), "TERM");
        }
        let deadline = Instant::now() + Duration::from_secs(15);
        while Instant::now() < deadline {
            if matches!(self.launcher.try_wait(), Ok(Some(_))) {
                return;
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        let _ = self.launcher.kill();
        let _ = self.launcher.wait();
    }

    /// Stops every process, and starts the cluster again with the same directory, ports and environment.
    pub fn relaunch(&mut self) {
        self.stop();
        self.launcher = self.command.spawn().expect("dunlin local starts");
        self.await_launcher();
    }

    /// Returns the client address of node `i`, counted from 1.
    pub fn client(&self, i: u16) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], self.base_port + 10 * (i - 1)))
    }

    /// Returns the address of node `i` for HTTP clients.
    pub fn http(&self, i: u16) -> SocketAddr {
        SocketAddr::new(self.client(i).ip(), self.client(i).port() + 4)
    }

    /// Returns the admin port of node `i`.
    pub fn admin_port(&self, i: u16) -> u16 {
        self.base_port + 10 * (i - 1) + 2
    }

    /// Returns the process id of node `i`.
    pub fn pid(&self, i: u16) -> u32 {
        pid_of(&self.config(i)).unwrap_or_else(|| panic!("node {i} is not running"))
    }

    /// Sends a signal to node `i`; `name` omits the `SIG` prefix.
    pub fn signal(&self, i: u16, name: &str) {
        assert!(send_signal(self.pid(i), name), "cannot send SIG{name} to node {i}");
    }

    /// Kills node `i` with SIGKILL and waits until it has exited.
    pub fn kill(&mut self, i: u16) {
        self.kill_with(i, "KILL");
    }

    /// Sends a terminating signal to node `i` and waits until it has exited.
    pub fn kill_with(&mut self, i: u16, signal: &str) {
        let (config, threads) = (self.config(i), format!("/proc/{}/task", self.pid(i)));
        self.signal(i, signal);
        wait_until("the killed node has exited", || {
            for child in &mut self.restarted {
                let _ = child.try_wait();
            }
            // The command line disappears with the main thread, but the files stay locked until the last one exits.
            pid_of(&config).is_none() && std::fs::read_dir(&threads).map_or(0, Iterator::count) <= 1
        });
    }

    /// Restarts node `i` as a user would (`dunlin server --config DIR/ni/dunlin.toml`) and waits until it
    /// serves.
    pub fn restart(&mut self, i: u16) {
        self.restart_under(i, "");
        self.await_node(i);
    }

    /// Restarts node `i` without waiting, after running the shell commands in `limits`, for example to set
    /// resource limits.
    pub fn restart_under(&mut self, i: u16, limits: &str) {
        let log = std::fs::File::options()
            .append(true)
            .create(true)
            .open(self.dir.join(format!("n{i}-restarted.log")))
            .expect("a log file");
        let child = Command::new("sh")
            .args(["-c", &format!("{limits}\nexec \"$0\" \"$@\"")])
            .arg(&binaries().dunlin)
            .args(["server", "--config"])
            .arg(self.config(i))
            .stderr(log)
            .stdout(Stdio::null())
            .spawn()
            .expect("dunlin server starts");
        self.restarted.push(child);
    }

    /// Configures a new node `i` like node 1, starts it and waits until it serves. Ports are reserved for one node
    /// after those that the cluster started with.
    pub fn add_node(&mut self, i: u16) {
        let mut issue = Command::new(&binaries().dunlin);
        issue
            .args(["certs", "issue", &format!("n{i}"), "--san", "127.0.0.1", "--dir"])
            .arg(self.dir.join("certs"));
        let issued = issue.output().expect("dunlin certs runs");
        assert!(issued.status.success(), "{issued:?}");
        let settings = |node| {
            let port = self.client(node).port();
            let addresses = (port..port + 3).map(|port| format!("address = \"127.0.0.1:{port}\""));
            let names = [format!("\"n{node}\""), format!("/n{node}/"), format!("/n{node}.")];
            addresses
                .chain(names)
                .chain([format!("cql_port = {}", port + 3), format!("http_port = {}", port + 4)])
        };
        let first = std::fs::read_to_string(self.config(1)).expect("node 1 has a configuration");
        let config =
            settings(1).zip(settings(i)).fold(first, |config, (old, new)| config.replace(&old, &new));
        std::fs::create_dir_all(self.dir.join(format!("n{i}/data"))).expect("the directory is writable");
        std::fs::write(self.config(i), config).expect("the directory is writable");
        self.restart(i);
    }

    /// Waits until node `i` serves.
    pub fn await_node(&self, i: u16) {
        let addr = self.client(i);
        wait_until("the restarted node responds", || {
            statement(addr, "SELECT * FROM system.local").is_ok_and(|r| r.contains("END"))
        });
    }

    /// Returns the log output of node `i` since the test first restarted it.
    pub fn log_of_restarted(&self, i: u16) -> String {
        std::fs::read_to_string(self.dir.join(format!("n{i}-restarted.log"))).expect("a log file")
    }

    fn config(&self, i: u16) -> PathBuf {
        self.dir.join(format!("n{i}")).join("dunlin.toml")
    }

    /// Runs nodetool against node `i`.
    pub fn nodetool(&self, i: u16, args: &[&str]) -> Output {
        Command::new(&binaries().nodetool)
            .args(["--host", "127.0.0.1", "--port", &self.admin_port(i).to_string()])
            .args(args)
            .output()
            .expect("nodetool runs")
    }

    /// Runs nodetool against node `i` with `--format json`, asserts success and returns the parsed output.
    pub fn nodetool_json(&self, i: u16, args: &[&str]) -> serde_json::Value {
        let mut all = vec!["--format", "json"];
        all.extend_from_slice(args);
        let output = self.nodetool(i, &all);
        assert!(
            output.status.success(),
            "nodetool {args:?}: {}{}",
            String::from_utf8_lossy(&output.stdout),
            String::from_utf8_lossy(&output.stderr)
        );
        serde_json::from_slice(&output.stdout).expect("nodetool prints JSON")
    }

    /// Returns the number of nodes that node `i` considers up.
    pub fn up(&self, i: u16) -> usize {
        let status = self.nodetool_json(i, &["status"]);
        status["nodes"].as_array().expect("nodes").iter().filter(|n| n["up"] == true).count()
    }
}

impl Drop for LocalCluster {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Polls until the condition is true; panics with `what` after [`TIMEOUT`].
pub fn wait_until(what: &str, mut holds: impl FnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !holds() {
        assert!(Instant::now() < deadline, "timed out waiting until: {what}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// Fetches `/metrics` from a node and returns the response body.
pub fn scrape(cluster: &LocalCluster, node: u16) -> String {
    let address = format!("127.0.0.1:{}", cluster.admin_port(node));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let request = async {
        let mut connection = dunlin_admin::http::HttpConnection::open(&address).await?;
        connection.get(&address, "/metrics").await
    };
    let (_, body) = runtime.block_on(request).expect("the node responds");
    String::from_utf8_lossy(&body).into_owned()
}

/// Sends one statement on a new connection, as `nc` would, and returns the whole reply.
///
/// # Errors
///
/// Fails if the connection fails, times out or closes before the reply is complete.
pub fn statement(addr: SocketAddr, text: &str) -> std::io::Result<String> {
    RawTextConnection::open(addr)?.statement(text)
}

/// A blocking, unencrypted text protocol connection for tests.
pub struct RawTextConnection {
    stream: TcpStream,
    unread: Vec<u8>,
}

impl RawTextConnection {
    /// Connects to a client port.
    ///
    /// # Errors
    ///
    /// Fails if the connection cannot be established within 5 seconds.
    pub fn open(addr: SocketAddr) -> std::io::Result<RawTextConnection> {
        let stream = TcpStream::connect_timeout(&addr, Duration::from_secs(5))?;
        stream.set_read_timeout(Some(Duration::from_secs(30)))?;
        stream.set_nodelay(true)?;
        Ok(RawTextConnection { stream, unread: Vec::new() })
    }

    /// Sends a statement, appending its `;`, and reads the whole reply.
    ///
    /// # Errors
    ///
    /// Fails if the connection fails, times out or closes before the reply is complete.
    pub fn statement(&mut self, text: &str) -> std::io::Result<String> {
        self.stream.write_all(format!("{text};\n").as_bytes())?;
        self.reply()
    }

    /// Reads one reply, up to and including its `OK`, `END` or `ERROR` line.
    ///
    /// # Errors
    ///
    /// Fails if the connection fails, times out or closes before the reply is complete.
    pub fn reply(&mut self) -> std::io::Result<String> {
        let mut reply = String::new();
        loop {
            while let Some(end) = self.unread.iter().position(|b| *b == b'\n') {
                let line: Vec<u8> = self.unread.drain(..=end).collect();
                let line = String::from_utf8_lossy(&line).into_owned();
                let tag = line.split(['\t', '\n']).next().unwrap_or_default().to_owned();
                reply.push_str(&line);
                if ["OK", "END", "ERROR"].contains(&tag.as_str()) {
                    return Ok(reply);
                }
            }
            let mut chunk = [0; 64 << 10];
            let read = self.stream.read(&mut chunk)?;
            if read == 0 {
                return Err(std::io::Error::new(
                    std::io::ErrorKind::UnexpectedEof,
                    format!("closed after {reply:?}"),
                ));
            }
            self.unread.extend_from_slice(&chunk[..read]);
        }
    }
}

/// Sends a signal and returns whether that succeeded. Uses the shell's `kill`, because a minimal system has no other.
fn send_signal(pid: u32, name: &str) -> bool {
    let sent = Command::new("sh").args(["-c", &format!("kill -s {name} {pid}")]).status();
    sent.is_ok_and(|status| status.success())
}

/// Finds the server process whose command line contains this configuration file.
fn pid_of(config: &Path) -> Option<u32> {
    let config = format!(" {}", config.display());
    let line = processes().into_iter().find(|line| line.contains(" server ") && line.contains(&config))?;
    line.split_whitespace().next()?.parse().ok()
}

/// Returns a line for each process, with its id and its arguments.
fn processes() -> Vec<String> {
    // A minimal Linux has no `ps`, and macOS has no /proc.
    let Ok(entries) = std::fs::read_dir("/proc") else {
        let listed =
            Command::new("ps").args(["-A", "-ww", "-o", "pid=", "-o", "args="]).output().expect("ps runs");
        return String::from_utf8_lossy(&listed.stdout).lines().map(str::to_owned).collect();
    };

    let describe = |entry: std::fs::DirEntry| {
        let arguments = std::fs::read_to_string(entry.path().join("cmdline")).ok()?;
        Some(format!("{} {}", entry.file_name().display(), arguments.replace('\0', " ")))
    };
    entries.flatten().filter_map(describe).collect()
}

//! Runs Apache Cassandra from its Maven artifact, with the settings in `xtask/cassandra`. Needs Linux and Java 17,
//! or Java 8 for the older releases that `dunlin migrate` reads.
//!
//! Nodes are numbered from 1. Node N listens on the default ports of the loopback address 127.x.y.N.

use crate::build::target_dir;
use crate::process::{Background, RunCommand, command, free_subnet, require, wait_until};
use anyhow::{Context, Result, ensure};
use std::collections::BTreeMap;
use std::fs;
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;

/// The version of Cassandra.
pub const VERSION: &str = "5.0.9";
/// Earlier versions from which a migration is tested.
pub const OLDER_VERSIONS: [&str; 2] = ["4.1.10", "3.11.19"];

/// Options of a node's JVM. The last two skip waits that a new cluster on one machine does not need.
/// Compiler threads never exit, so that their CPU time can be measured; Java 8 does not know that option.
const JVM_OPTIONS: &str = "-XX:+UseG1GC -XX:MaxGCPauseMillis=300 -XX:+IgnoreUnrecognizedVMOptions \
    -XX:+UseTransparentHugePages -XX:+PerfDisableSharedMem \
    -XX:-UseDynamicNumberOfCompilerThreads -Djdk.attach.allowAttachSelf=true \
    -Dio.netty.tryReflectionSetAccessible=true -Djava.net.preferIPv4Stack=true -Dcassandra-foreground=yes \
    -Dcassandra.storagedir=. -Dcassandra.triggers_dir=. -Dcassandra.consistent.rangemovement=false \
    -Dcassandra.skip_wait_for_gossip_to_settle=0 -Dcassandra.superuser_setup_delay_ms=0";

/// The settings for [`CassandraSettings::has_long_timeouts`].
const LONG_TIMEOUTS: &str = "\
read_request_timeout: 30s
range_request_timeout: 30s
write_request_timeout: 30s
counter_write_request_timeout: 30s
native_transport_timeout: 30s
";

/// The packages whose internals Cassandra uses, by module.
const OPENED_PACKAGES: [(&str, &str); 5] = [
    (
        "java.base",
        "java.io java.lang java.lang.module java.lang.reflect java.math java.net java.nio java.util \
         java.util.concurrent java.util.concurrent.atomic jdk.internal.loader jdk.internal.math \
         jdk.internal.misc jdk.internal.module jdk.internal.ref jdk.internal.reflect \
         jdk.internal.util.jar sun.nio.ch",
    ),
    ("java.management.rmi", "com.sun.jmx.remote.internal.rmi"),
    ("java.rmi", "sun.rmi.registry sun.rmi.server"),
    ("java.sql", "java.sql"),
    ("jdk.management", "com.sun.management.internal"),
];

/// The settings that differ between clusters.
#[derive(Clone, Copy)]
pub struct CassandraSettings {
    /// Size of each node's heap.
    pub heap_gib: u32,
    /// Whether the commit log is synced before each acknowledgement, instead of every ten seconds.
    pub is_durable: bool,
    /// Whether requests time out after 30 s, instead of Cassandra's defaults. Nodes that share a few cores are slow
    /// until their code is compiled.
    pub has_long_timeouts: bool,
    /// Whether the commit log uses direct I/O where it can, as Cassandra 5 recommends, instead of the default memory map.
    pub has_direct_log: bool,
}

impl Default for CassandraSettings {
    fn default() -> CassandraSettings {
        CassandraSettings { heap_gib: 2, is_durable: false, has_long_timeouts: true, has_direct_log: true }
    }
}

/// A running cluster. Dropping it kills all nodes and keeps their files.
pub struct CassandraCluster {
    /// Directory of the nodes' files.
    pub dir: PathBuf,
    version: &'static str,
    settings: CassandraSettings,
    /// The first three bytes of the nodes' addresses.
    subnet: String,
    /// The running nodes, each with its JMX port.
    nodes: BTreeMap<usize, (Background, u16)>,
}

impl CassandraCluster {
    /// Starts a new cluster in a subdirectory of `work`, and returns when it is ready.
    pub fn start(work: &Path, size: usize) -> Result<CassandraCluster> {
        CassandraCluster::start_with(work, size, CassandraSettings::default())
    }

    /// Starts one node of [`VERSION`] or of one of the [`OLDER_VERSIONS`].
    pub fn start_version(work: &Path, version: &'static str) -> Result<CassandraCluster> {
        CassandraCluster::launch(work, 1, version, CassandraSettings::default())
    }

    /// Starts a new cluster with these settings. The nodes start one after another.
    pub fn start_with(work: &Path, size: usize, settings: CassandraSettings) -> Result<CassandraCluster> {
        CassandraCluster::launch(work, size, VERSION, settings)
    }

    fn launch(
        work: &Path,
        size: usize,
        version: &'static str,
        settings: CassandraSettings,
    ) -> Result<CassandraCluster> {
        install_version(version)?;
        let dir = tempfile::Builder::new().prefix("cassandra.").tempdir_in(work)?.keep().canonicalize()?;
        let mut cluster =
            CassandraCluster { dir, version, settings, subnet: free_subnet()?, nodes: BTreeMap::new() };
        for node in 1..=size {
            eprintln!("starting Cassandra node {node} of {size}");
            cluster.configure(node)?;
            cluster.start_node(node)?;
        }
        for node in 1..=size {
            wait_until("Cassandra's nodes see each other", || {
                let log = fs::read_to_string(cluster.node_dir(node).join("log"))?;
                let is_up = |peer| log.contains(&format!("/{}:7000 is now UP", cluster.ip(peer)));
                Ok((1..=size).all(|peer| peer == node || is_up(peer)))
            })?;
        }
        Ok(cluster)
    }

    /// Returns a node's IP address.
    pub fn ip(&self, node: usize) -> String {
        format!("{}.{node}", self.subnet)
    }

    /// Returns the process ids of the running nodes.
    pub fn pids(&self) -> Vec<u32> {
        self.nodes.values().map(|(process, _)| process.0.id()).collect()
    }

    /// Runs Cassandra's `nodetool` on a node, and returns its output.
    pub fn nodetool(&self, node: usize, args: &str) -> Result<String> {
        let (_, port) = self.nodes.get(&node).context("the node is not running")?;
        let tool = "-Xmx256m -XX:TieredStopAtLevel=1 org.apache.cassandra.tools.NodeTool";
        self.jvm(node).args(format!("{tool} -p {port} {args}").split_whitespace()).read()
    }

    /// Sends SIGTERM to a node and waits until it has exited.
    pub fn stop_node(&mut self, node: usize) {
        self.nodes.remove(&node);
    }

    /// Starts a stopped node, and waits until it accepts clients.
    pub fn start_node(&mut self, node: usize) -> Result<()> {
        let mut jars = fs::read_dir(libraries(self.version))?.flatten();
        let agent = jars.find(|jar| jar.file_name().to_string_lossy().starts_with("jamm-"));
        let agent = agent
            .with_context(|| format!("{} is incomplete: remove it", libraries(self.version).display()))?;
        let (heap, port) = (self.settings.heap_gib, TcpListener::bind("127.0.0.1:0")?.local_addr()?.port());
        let options = format!("{JVM_OPTIONS} -Xms{heap}G -Xmx{heap}G -Dcassandra.jmx.local.port={port}");
        let mut jvm = self.jvm(node);
        jvm.arg(format!("-javaagent:{}", agent.path().display())).args(options.split_whitespace());
        let log = self.node_dir(node).join("log");
        let mut process = Background::spawn(jvm.arg("org.apache.cassandra.service.CassandraDaemon"), &log)?;
        wait_until("Cassandra accepts clients", || {
            ensure!(process.is_running(), "Cassandra has exited; see {}", log.display());
            Ok(TcpStream::connect((self.ip(node), 9042)).is_ok())
        })?;
        self.nodes.insert(node, (process, port));
        Ok(())
    }

    fn node_dir(&self, node: usize) -> PathBuf {
        self.dir.join(format!("n{node}"))
    }

    fn configure(&self, node: usize) -> Result<()> {
        let (dir, ip, seed) = (self.node_dir(node), self.ip(node), self.ip(1));
        // A write keeps its thread while it waits for the sync, so the number of threads limits how many share one.
        let sync = if self.settings.is_durable {
            "batch\nconcurrent_writes: 128\nconcurrent_counter_writes: 128"
        } else {
            "periodic\ncommitlog_sync_period: 10s"
        };
        let timeouts = if self.settings.has_long_timeouts { LONG_TIMEOUTS } else { "" };
        let access = if self.settings.has_direct_log { "auto" } else { "legacy" };
        let settings = match self.version {
            VERSION => {
                format!(
                    "{}{timeouts}commitlog_sync: {sync}\ncommitlog_disk_access_mode: {access}",
                    include_str!("../cassandra/cassandra.yaml")
                )
            }
            _ => include_str!("../cassandra/cassandra-before-5.yaml").to_owned(),
        };
        let config = format!(
            "{settings}\nlisten_address: {ip}\nrpc_address: {ip}\nseed_provider:\n\
             - class_name: org.apache.cassandra.locator.SimpleSeedProvider\n  parameters: [seeds: {seed}]\n"
        );
        fs::create_dir(&dir)?;
        fs::write(dir.join("cassandra.yaml"), config)?;
        Ok(fs::write(dir.join("logback.xml"), include_str!("../cassandra/logback.xml"))?)
    }

    /// Creates a `java` command whose class path has a node's configuration and the libraries.
    fn jvm(&self, node: usize) -> Command {
        let mut jvm = java(self.version);
        for (module, packages) in OPENED_PACKAGES.into_iter().filter(|_| self.version == VERSION) {
            jvm.args(packages.split(' ').map(|name| format!("--add-opens={module}/{name}=ALL-UNNAMED")));
        }
        jvm.arg("-cp")
            .arg(format!(".:{}/*", libraries(self.version).display()))
            .current_dir(self.node_dir(node));
        jvm
    }
}

impl Drop for CassandraCluster {
    fn drop(&mut self) {
        for (process, _) in self.nodes.values_mut() {
            // An error means that the process has exited.
            let _ = process.0.kill();
        }
    }
}

fn java(version: &str) -> Command {
    let named = |variable| std::env::var_os(variable).map(PathBuf::from);
    let home = match version {
        VERSION => named("JAVA17_HOME").or_else(debian_java_17),
        _ => named("JAVA8_HOME"),
    };
    command(home.map_or_else(|| "java".into(), |home| home.join("bin/java")), "")
}

/// Returns the directory of Debian's Java 17, which need not be the `java` on the PATH.
fn debian_java_17() -> Option<PathBuf> {
    let mut homes = fs::read_dir("/usr/lib/jvm").ok()?.flatten();
    homes.find(|home| home.file_name().to_string_lossy().starts_with("java-17-")).map(|home| home.path())
}

fn libraries(version: &str) -> PathBuf {
    target_dir().join(format!("cassandra-{version}"))
}

/// Checks the version of Java, and downloads Cassandra into the target directory unless it is there.
pub fn install() -> Result<()> {
    install_version(VERSION)
}

fn install_version(version: &str) -> Result<()> {
    let (number, message) = match version {
        VERSION => ("\"17", "Java 17: install Debian's openjdk-17-jre-headless, or set JAVA17_HOME"),
        _ => ("\"1.8", "Java 8 (conda-forge package openjdk=8): put its directory in JAVA8_HOME"),
    };
    let found = java(version).arg("-version").output().map(|output| output.stderr).unwrap_or_default();
    ensure!(String::from_utf8_lossy(&found).contains(number), "Cassandra {version} needs {message}");
    let libraries = libraries(version);
    if libraries.exists() {
        return Ok(());
    }
    require(&[("mvn", "Maven 3.10")])?;
    eprintln!("downloading Cassandra {version} into {}", libraries.display());
    let download = target_dir().join(format!("cassandra-{version}-partial"));
    fs::create_dir_all(&download)?;
    fs::write(download.join("pom.xml"), include_str!("../cassandra/pom.xml"))?;
    let profile = if version.starts_with("3.") { " -Pthrift" } else { "" };
    let goal = format!(
        "-q -B dependency:copy-dependencies -DoutputDirectory=. -Dcassandra.version={version}{profile}"
    );
    command("mvn", &goal).current_dir(&download).read()?;
    Ok(fs::rename(download, libraries)?)
}

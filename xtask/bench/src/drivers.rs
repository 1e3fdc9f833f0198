//! Costs that are specific to Cassandra's drivers and tools.

use crate::cluster::BenchCluster;
use crate::data::write_csv;
use crate::system::resident_mib;
use anyhow::{Result, ensure};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use xtask::build;
use xtask::process::{RunCommand, command, timed};

/// A STARTUP request of version 4 of the native protocol.
const STARTUP: &[u8] = b"\x04\x00\x00\x00\x01\x00\x00\x00\x16\x00\x01\x00\x0bCQL_VERSION\x00\x053.0.0";
const READY_OPCODE: u8 = 2;

/// Measure the memory of idle connections, COPY FROM in cqlsh and in Dunlin's shell, and a driver's token-aware routing
///
/// Installs cqlsh and the Python driver into a temporary directory.
#[derive(clap::Args)]
pub struct DriversBench {
    /// Number of idle connections
    #[arg(long, default_value_t = 10_000)]
    idle: u32,
    /// Number of rows for COPY FROM
    #[arg(long, default_value_t = 100_000)]
    rows: usize,
    /// Number of times each shell runs COPY FROM
    #[arg(long, default_value_t = 3)]
    runs: u32,
}

impl DriversBench {
    /// Runs the benchmark.
    pub(crate) fn run(&self, work: &Path) -> Result<()> {
        let (bin, tools) = (build::release()?, work.join("venv/bin"));
        command("python3", "-m venv").arg(work.join("venv")).run()?;
        command(tools.join("pip"), "install cqlsh==6.2.2 cassandra-driver==3.30.1").read()?;
        setrlimit(
            Resource::Nofile,
            Rlimit { current: getrlimit(Resource::Nofile).maximum, ..getrlimit(Resource::Nofile) },
        )?;
        // Each part gets a new cluster; a used node would reuse freed memory for the connections.
        self.idle_connections(&BenchCluster::start(&bin, work, 3)?)?;
        self.copy(&BenchCluster::start(&bin, work, 3)?, &tools.join("cqlsh"), &work.join("rows.csv"))?;
        for partitioner in ["siphash", "murmur3"] {
            let cluster =
                BenchCluster::start_with_env(&bin, work, 6, &[("DUNLIN_CLUSTER__PARTITIONER", partitioner)])?;
            println!("6 nodes, 3 replicas, {partitioner}:");
            command(tools.join("python"), "-m tests.clients.routing cassandra-driver 3")
                .env("DUNLIN_NODES", cluster.ip(1))
                .env("DUNLIN_PARTITIONER", partitioner)
                .run()?;
        }
        Ok(())
    }

    fn idle_connections(&self, cluster: &BenchCluster) -> Result<()> {
        let node = cluster.pids()[0];
        let before = resident_mib(node)?;
        let connect = |_| {
            let mut connection = TcpStream::connect((cluster.ip(1), 9042))?;
            let mut header = [0; 9];
            connection.write_all(STARTUP)?;
            connection.read_exact(&mut header)?;
            ensure!(header[4] == READY_OPCODE, "the response to STARTUP is not READY");
            Ok(connection)
        };
        let _connections = (0..self.idle).map(connect).collect::<Result<Vec<_>>>()?;
        let bytes = (resident_mib(node)? - before) * f64::from(1 << 20) / f64::from(self.idle);
        println!("{} idle connections to one node: {bytes:.0} bytes of memory each", self.idle);
        Ok(())
    }

    fn copy(&self, cluster: &BenchCluster, cqlsh: &Path, csv: &Path) -> Result<()> {
        write_csv(csv, 0..self.rows, 20)?;
        for run in 1..=self.runs {
            for shell in ["cqlsh", "dunlin"] {
                let table = format!("dunlin.{shell}{run}");
                let columns = "(k text PRIMARY KEY, v text) WITH conflicts = 'last_write_wins'";
                cluster.execute(&format!("CREATE TABLE {table} {columns}"))?;
                let copy = format!("CONSISTENCY QUORUM; COPY {table} (k, v) FROM '{}'", csv.display());
                let seconds = timed(|| match shell {
                    "cqlsh" => command(cqlsh, &cluster.ip(1)).args(["-e", &copy]).read(),
                    _ => cluster.execute(&copy),
                })?;
                cluster.dunlin(1, &format!("verify --table {table}")).arg(csv).read()?;
                println!("COPY FROM of {} rows with {shell}: {seconds:.1} s", self.rows);
            }
        }
        Ok(())
    }
}

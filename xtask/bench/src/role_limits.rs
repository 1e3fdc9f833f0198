//! An application's latency beside a batch job, without and with limits on the job's role.

use crate::cluster::BenchCluster;
use crate::load::{LoadResult, RunningLoad, generator, unix_ms};
use crate::stats::{Measurements, table_header};
use anyhow::Result;
use std::fs;
use std::path::Path;
use std::process::Command;
use xtask::build;
use xtask::process::{RunCommand, sleep};

/// The password of the superuser and of both roles.
const PASSWORD: &str = "the-password-of-the-benchmark";

/// Measure an application's p99 alone, beside a batch job, and beside the same job with limits on its role
///
/// The application reads and writes at a fixed rate. The job runs in a closed loop, so it sends another request as soon
/// as one is rejected. The cases alternate, and each is compared with the application alone in the same round.
#[derive(clap::Args)]
pub struct RoleLimitsBench {
    /// Duration of each measurement
    #[arg(long, default_value_t = 3.0)]
    seconds: f64,
    /// Number of rounds; medians are reported
    #[arg(long, default_value_t = 3)]
    rounds: u32,
    /// Requests per second of the application
    #[arg(long, default_value_t = 1000)]
    rate: u32,
    /// The limited job's requests per second on each node
    #[arg(long, default_value_t = 200)]
    limit: u32,
}

/// One kind of batch job, and the measurements beside it.
struct JobCase {
    name: String,
    /// The job's workload in `dunlin bench`.
    mix: &'static str,
    /// The options of the job's role.
    limits: String,
    p99_ms: Measurements,
    job_rate: Measurements,
}

impl RoleLimitsBench {
    /// Runs the benchmark.
    pub(crate) fn run(&self, work: &Path) -> Result<()> {
        let file = work.canonicalize()?.join("superuser");
        fs::write(&file, PASSWORD)?;
        let env = [
            ("DUNLIN_CLIENT__SUPERUSER_FILE", &*file.to_string_lossy()),
            ("DUNLIN_ADMIN__ALLOW_OPEN", "true"),
        ];
        let cluster = BenchCluster::start_with_env(&build::release()?, work, 3, &env)?;
        for role in ["application", "job"] {
            execute(&cluster, &format!("CREATE TABLE dunlin.{role} (key text PRIMARY KEY, value text)"))?;
            execute(&cluster, &format!("CREATE ROLE {role} WITH PASSWORD = '{PASSWORD}' AND LOGIN = true"))?;
            execute(&cluster, &format!("GRANT ALL ON dunlin.{role} TO {role}"))?;
        }
        let options = format!("--mix a --clients 12 --pipeline 64 --rate {}", self.rate);
        let application = || {
            let mut load = load(&cluster, "application", &format!("{options} --seconds {}", self.seconds));
            LoadResult::measure(&mut load)?.latency_ms("served", "p99")
        };
        let (mut alone, mut cases) = (Measurements::default(), self.cases());
        for _ in 0..self.rounds {
            alone.push(application()?);
            for case in &mut cases {
                // The job fills its table before the limits apply.
                execute(&cluster, "ALTER ROLE job WITH OPTIONS = {}")?;
                let options = format!("--mix {} --clients 48 --pipeline 16 --seconds 86400", case.mix);
                let mut job = RunningLoad::start(&mut load(&cluster, "job", &options))?;
                execute(&cluster, &format!("ALTER ROLE job WITH OPTIONS = {{{}}}", case.limits))?;
                sleep(0.5);
                let start = unix_ms();
                case.p99_ms.push(application()?);
                case.job_rate.push(job.since(start)?.median_rate);
            }
        }
        println!(
            "{}",
            table_header("batch job | application's p99 (ms) | ratio to alone | job's statements/s")
        );
        println!("| none | {:.2} | | |", alone.median());
        for JobCase { name, p99_ms, job_rate, .. } in &cases {
            println!(
                "| {name} | {:.2} | {} | {:.0} |",
                p99_ms.median(),
                p99_ms.ratio_to(&alone),
                job_rate.median()
            );
        }
        Ok(())
    }

    fn cases(&self) -> Vec<JobCase> {
        let limits = format!("'requests_per_second': {}, 'concurrent_scans': 1", self.limit);
        let mut cases = Vec::new();
        for (job, mix) in [("writes", "put"), ("scans", "e")] {
            for (kind, limits) in [("unlimited", String::new()), ("limited", limits.clone())] {
                let (p99_ms, job_rate) = Default::default();
                cases.push(JobCase { name: format!("{job}, {kind}"), mix, limits, p99_ms, job_rate });
            }
        }
        cases
    }
}

fn log_in(mut command: Command, role: &str) -> Command {
    command.envs([("DUNLIN_USER", role), ("DUNLIN_PASSWORD", PASSWORD)]);
    command
}

/// Executes a statement as the superuser.
fn execute(cluster: &BenchCluster, statement: &str) -> Result<()> {
    log_in(cluster.shell(), "admin").args(["-e", statement]).read().map(drop)
}

/// Creates a load generator that runs as `role`, on the table of the same name.
fn load(cluster: &BenchCluster, role: &str, options: &str) -> Command {
    let options = format!("{options} --table dunlin.{role} --keys 2000 --keep");
    log_in(generator(&cluster.bin, &cluster.hosts(3), &options), role)
}

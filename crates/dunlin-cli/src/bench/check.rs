//! `dunlin bench --check`: runs a workload and checks its history for consistency violations.

use super::progress::with_progress;
use super::table::{REPLICAS, nodes_per_data_centre};
use crate::args::{BenchArgs, BenchConflictMode, Format};
use dunlin_check::oracle::TableMode;
use dunlin_check::real::{CheckOptions, CheckRun, ClusterUnderTest};
use dunlin_terminal::{ignore_broken_pipe, outln};
use dunlin_types::time::{Nanos, SECOND};
use std::process::ExitCode;

/// Maximum time to wait for faulted nodes to recover.
const RECOVERY_TIMEOUT: Nanos = 120 * SECOND;

/// Runs the checked workload and prints the report. Returns a failure status if a guarantee was violated.
///
/// # Errors
///
/// Fails if the cluster is unreachable or the check cannot be completed.
pub async fn run(args: &BenchArgs) -> anyhow::Result<ExitCode> {
    let settings = args.settings()?;
    let (hosts, connector) = (settings.hosts(), settings.connector());
    let members: usize =
        nodes_per_data_centre(&mut connector.connect(&hosts[0]).await?).await?.values().sum();
    let options = CheckOptions {
        seed: args.seed,
        mode: match args.conflicts {
            BenchConflictMode::Siblings => TableMode::Siblings,
            BenchConflictMode::LastWriteWins => TableMode::LastWriteWins,
        },
        replicas: members.clamp(1, REPLICAS),
        disks_lost: 0,
        older_builds: false,
        serial: None,
        clients: args.clients,
        duration: args.seconds.as_nanos().try_into()?,
        recovery_timeout: RECOVERY_TIMEOUT,
    };
    let run = CheckRun::create(ClusterUnderTest::new(&hosts, connector)?, options).await?;
    let (text, notes) = (|| (format!("checking in {}", run.table()), None), Default::default());
    let report = with_progress(args.format, text, run.run_and_check(&notes, args.history.as_deref())).await?;
    match args.format {
        Format::Text => ignore_broken_pipe(outln!("{report}"))?,
        Format::Json => ignore_broken_pipe(outln!("{:#}", serde_json::json!(report)))?,
    }
    Ok(if report.passed() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

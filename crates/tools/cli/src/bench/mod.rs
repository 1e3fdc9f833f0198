//! `dunlin bench`: a closed-loop or open-loop load generator with latency histograms.
//!
//! [`table`] creates, fills and cleans up the benchmark table; [`plan`] builds the statements; [`load`] runs the
//! measured workload, and [`stats`] collects and prints its results. [`check`] verifies responses instead of timing them.

mod args;
mod load;
mod plan;
mod stats;
mod table;

pub use args::BenchArgs;

use crate::progress::with_progress;
use crate::settings::Settings;
use crate::signals::{STOP_SIGNALS, Signals};
use anyhow::Context;
use dunlin_check::real::{CheckOptions, CheckRun, ClusterUnderTest};
use dunlin_terminal::{Format, errln, outln};
use dunlin_types::time::{Nanos, SECOND};
use plan::BenchPlan;
use std::process::ExitCode;
use std::sync::Arc;
use table::{REPLICAS, nodes_per_data_centre};

/// Measures each workload mix in turn and then cleans up. Returns a failure status if nothing succeeded, any
/// request or the cleanup failed, or the run was interrupted.
///
/// # Errors
///
/// Fails if the settings are invalid, the cluster is unreachable, or the benchmark table cannot be prepared.
pub async fn run(args: BenchArgs) -> anyhow::Result<ExitCode> {
    if args.check {
        return check(&args).await;
    }

    let mut stop = Signals::new(STOP_SIGNALS)?;
    let plan = Arc::new(BenchPlan::new(args)?);
    let measured = tokio::select! {
        biased;
        () = stop.next() => None,
        measured = measure_all(&plan) => Some(measured),
    };

    if measured.is_none() {
        errln!("interrupted; cleaning up (interrupt again to skip the cleanup)");
    }
    let cleaned = tokio::select! {
        biased;
        () = stop.next() => Err(anyhow::anyhow!("interrupted")),
        cleaned = table::clean(&plan) => cleaned,
    };
    if let Err(error) = &cleaned {
        errln!("{}: {}", table::describe_remaining(&plan), dunlin_terminal::explain(error));
    }

    Ok(match measured.transpose()? {
        Some(true) if cleaned.is_ok() => ExitCode::SUCCESS,
        _ => ExitCode::FAILURE,
    })
}

/// Prepares the table, then measures and reports every mix. Returns whether all mixes succeeded.
async fn measure_all(plan: &Arc<BenchPlan>) -> anyhow::Result<bool> {
    table::prepare(plan).await?;
    if plan.args.mix.iter().any(|mix| mix.read_fraction() > 0.0) {
        table::write_all(plan).await.context("cannot preload the keys for the read workload")?;
    }
    let mut good = true;
    let mut all = Vec::new();
    for &mix in &plan.args.mix {
        let outcome = load::measure(plan, mix).await?;
        good &= outcome.is_success(plan.args.rate.is_some());
        match plan.args.format {
            Format::Text => stats::print_text(plan, &outcome)?,
            Format::Json => all.push(stats::mix_json(&outcome)),
        }
    }
    if plan.args.format == Format::Json {
        outln!("{:#}", stats::summary_json(plan, &all))?;
    }
    Ok(good)
}

/// Maximum time to wait for faulted nodes to recover.
const RECOVERY_TIMEOUT: Nanos = 120 * SECOND;

/// Runs the checked workload and prints the report. Returns a failure status if a guarantee was violated.
///
/// # Errors
///
/// Fails if the cluster is unreachable or the check cannot be completed.
async fn check(args: &BenchArgs) -> anyhow::Result<ExitCode> {
    let Settings { hosts, connector, .. } = args.settings()?;
    let members: usize =
        nodes_per_data_centre(&mut connector.connect(&hosts[0]).await?).await?.values().sum();
    let options = CheckOptions {
        seed: args.seed,
        mode: args.conflicts,
        replicas: members.clamp(1, REPLICAS),
        disks_lost: 0,
        clients: args.clients,
        duration: args.seconds.as_nanos().try_into()?,
        recovery_timeout: RECOVERY_TIMEOUT,
    };
    let run = CheckRun::create(ClusterUnderTest::new(&hosts, connector)?, options).await?;
    let text = || (format!("checking in {}", run.table), None);
    let report = with_progress(args.progress(), text, run.run_and_check(args.history.as_deref())).await?;
    match args.format {
        Format::Text => outln!("{report}")?,
        Format::Json => outln!("{:#}", serde_json::json!(report))?,
    }
    Ok(if report.passed() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

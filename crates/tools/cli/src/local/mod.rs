//! `dunlin local`: runs a cluster of real node processes on loopback addresses, and controls it.
//!
//! The [`launcher`] runs for as long as the cluster. Its [`supervisor`] owns a [`process`] for each node, with the
//! addresses and files that [`plan`] assigns. The nodes never outlive the launcher: each holds one end of a pipe and
//! drains when it closes. A command reaches the launcher through [`control`], and then waits for [`convergence`].

mod args;
mod control;
mod convergence;
mod launcher;
mod listing;
mod plan;
mod ports;
mod process;
mod supervisor;

pub use args::{DIR_VARIABLE, LocalArgs, OPEN_VARIABLE};
pub use listing::ClusterListing;
pub use process::dunlin_command;

use anyhow::{bail, ensure};
use args::{LaunchArgs, LocalCommand};
use control::LauncherRequest;
use convergence::Convergence;
use dunlin_terminal::{Format, or_variable, outln, variable};
use listing::LocalNodeState;
use std::path::Path;
use std::process::ExitCode;

/// Runs a cluster, or a command for one that is running.
///
/// # Errors
///
/// Fails if the cluster fails, or the command is rejected or does not take effect in time.
pub async fn run(args: LocalArgs) -> anyhow::Result<ExitCode> {
    let LocalArgs { command, mut launch, dir, format } = args;
    let dir = or_variable(dir, DIR_VARIABLE)?.unwrap_or_else(|| "dunlin-data".into());
    let Some(command) = command else {
        if !launch.open && launch.first_ip.is_none() && !launch.temporary {
            launch.open = variable(OPEN_VARIABLE)?.unwrap_or(false);
        }
        return launcher::run(&launch, &dir, format).await;
    };
    ensure!(
        launch == LaunchArgs::default(),
        "only --dir and --format can precede a command for a running cluster"
    );

    execute(&command, &dir, format).await?;

    let cluster: ClusterListing = control::call(&dir, LauncherRequest::List).await?;
    match (format, command) {
        (Format::Json, _) => outln!("{}", serde_json::to_string(&cluster)?)?,
        (Format::Text, LocalCommand::Status | LocalCommand::Add { .. }) => outln!("{}", cluster.table())?,
        (Format::Text, _) => {}
    }
    Ok(ExitCode::SUCCESS)
}

/// Sends a command to the launcher, and waits for its effect.
async fn execute(command: &LocalCommand, dir: &Path, format: Format) -> anyhow::Result<()> {
    let started: Vec<String> = control::call(dir, LauncherRequest::Apply(command.clone())).await?;

    let not_serving = match command {
        LocalCommand::Status => return Ok(()),
        LocalCommand::Stop { no_wait: true, .. } => {
            convergence::wait(format, async || check_stopped(dir).await).await?
        }
        _ => {
            let check = async || control::call(dir, LauncherRequest::Check(started.clone())).await;
            convergence::wait(format, check).await?
        }
    };

    if let LocalCommand::Add { .. } = command
        && let Some(name) = started.iter().find(|name| not_serving.contains(name))
    {
        bail!("{name} is running, but cannot join yet: `dunlin nodetool status` gives the reason");
    }
    Ok(())
}

/// Checks only that the processes of the stopped nodes have exited.
async fn check_stopped(dir: &Path) -> anyhow::Result<Convergence> {
    let cluster: ClusterListing = control::call(dir, LauncherRequest::List).await?;
    let Some(node) = cluster.nodes.iter().find(|node| node.state == LocalNodeState::Stopping) else {
        return Ok(Convergence::Reached { not_serving: Default::default() });
    };
    let reason = format!("waiting for {} to stop", node.name);
    Ok(Convergence::Pending { details: reason.clone(), reason, streamed_bytes: 0 })
}

//! `dunlin tour`: shows the mechanisms of Dynamo on a temporary cluster, and checks that each one happens.
//!
//! The tour has no access to the nodes that a user lacks: its [`console`] runs the commands that it prints. The steps
//! are in [`availability`], [`versions`] and [`durability`], and each continues from the state that the last one left.

mod availability;
mod console;
mod durability;
mod versions;

use crate::signals::{STOP_SIGNALS, Signals};
use anyhow::{Context, anyhow};
use clap::Args;
use console::{TourConsole, say};
use dunlin_terminal::{errln, outln_or_stop};
use futures::FutureExt;
use std::process::ExitCode;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Child;

#[derive(Args, Debug)]
#[command(
    after_help = "It takes about a minute, and leaves nothing behind. Exit status 1 if a step does not have the \
    outcome that it describes."
)]
pub struct TourArgs {
    /// Wait for Enter before each step
    #[arg(long)]
    pause: bool,
}

/// Runs the tour, and then stops and deletes its cluster.
///
/// # Errors
///
/// Fails if the cluster does not start, an outcome does not occur, or the tour is interrupted.
pub async fn run(args: TourArgs) -> anyhow::Result<ExitCode> {
    let mut signals = Signals::new(STOP_SIGNALS)?;
    say(
        "This tour runs the commands below on a temporary cluster of three nodes, and checks each outcome. To repeat \
         them, start a new cluster without scheduled repair, which would otherwise hide some steps:",
    )?;
    outln_or_stop!("    {}=0 dunlin local", console::REPAIR_INTERVAL)?;
    outln_or_stop!("    N3=127.0.0.3    # in a second terminal: the address of n3\n")?;

    let mut launcher = console::start_launcher()?;
    let result = tokio::select! {
        biased;
        () = signals.next() => Err(anyhow!("the tour was interrupted")),
        result = show_steps(&args, &mut launcher) => result,
    };

    // This closes the launcher's standard input, so that it stops the nodes and deletes their directory.
    launcher.wait().await?;
    result.map(|()| ExitCode::SUCCESS)
}

async fn show_steps(args: &TourArgs, launcher: &mut Child) -> anyhow::Result<()> {
    let console = &TourConsole::attach(launcher).await?;
    say(&format!("While the tour runs, its status page is at http://{}/", console.cluster.nodes[0].admin))?;

    let steps = [
        ("A key on the ring", availability::ring(console).boxed_local()),
        ("Gossip and the failure detector", availability::failure_detector(console).boxed_local()),
        ("ONE, QUORUM and ALL", availability::consistency_levels(console).boxed_local()),
        ("Hinted handoff", availability::hinted_handoff(console).boxed_local()),
        ("A partition and two vector clocks", versions::partition(console).boxed_local()),
        ("Merging siblings", versions::merge(console).boxed_local()),
        ("A cart that merges by itself", versions::document(console).boxed_local()),
        ("Read repair", durability::read_repair(console).boxed_local()),
        ("Repair with Merkle trees", durability::merkle_repair(console).boxed_local()),
        ("Recovery from the commit log", durability::commit_log(console).boxed_local()),
        ("A node joins", durability::join(console).boxed_local()),
    ];
    let count = steps.len();
    let mut input = BufReader::new(tokio::io::stdin()).lines();

    for (number, (title, step)) in (1..).zip(steps) {
        if args.pause {
            errln!("Press Enter to continue.");
            input.next_line().await?;
        }
        let heading = format!("{number}. {title}");
        outln_or_stop!("{heading}\n{}\n", "=".repeat(heading.len()))?;

        let outcome = step.await.with_context(|| format!("step {number} of the tour failed"))?;
        say(&format!("Checked: {outcome}"))?;
    }
    say(&format!("All {count} steps had their outcomes. `dunlin local` starts a cluster of your own."))
}

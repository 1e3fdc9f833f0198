//! The `nodetool` command: inspects and manages a cluster through one node's admin HTTP API.
//!
//! [`args`] defines the subcommands, [`commands`] maps each to its [endpoint](dunlin_admin::endpoint), and
//! [`render`] formats the responses as text; `--format json` prints the node's response unchanged. The exit status is 0 on success,
//! 1 if the operation failed, and 2 for a usage error. It starts in milliseconds, using only one
//! current-thread runtime and one connection.

// A closed pipe or a full disk must not cause a panic: use `dunlin_terminal::outln!`.
#![deny(clippy::print_stdout, clippy::print_stderr)]

mod args;
mod change;
mod commands;
mod controls;
mod hints;
mod indexes;
mod offline;
mod render;
mod selftest;
mod session;
mod spelling;
mod tasks;
#[cfg(feature = "top")]
mod top;
mod wait;

use anyhow::{Context, bail};
use args::{NodetoolCli, NodetoolCommand};
use clap::CommandFactory;
use dunlin_terminal::{Format, ProgressReporter, printable, write_output};
use render::CommandReport;
use serde::Serialize;
use serde_json::Value;
use session::{Members, NodeSession};
use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::process::ExitCode;

/// Runs `nodetool` with a command line that starts with the program's name, and returns the exit status.
// Not generic, or each caller would compile all subcommands again.
pub fn main(arguments: Vec<OsString>) -> ExitCode {
    let cli = match spelling::parse(&arguments) {
        Ok(cli) => cli,
        Err(status) => return status,
    };
    let done = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("cannot start the async runtime")
        .and_then(|runtime| runtime.block_on(run(&cli)));
    dunlin_terminal::finish_as("nodetool", cli.format, done.map(|()| ExitCode::SUCCESS))
}

/// Returns whether `nodetool` has a subcommand of this name.
pub fn has_subcommand(name: &OsStr) -> bool {
    NodetoolCli::command().find_subcommand(name).is_some()
}

/// Executes the subcommand and prints its result.
async fn run(cli: &NodetoolCli) -> anyhow::Result<()> {
    use NodetoolCommand::{Clearsnapshot, Documentation, Indexes, Restore, Scrub, Top, Version, Wait};
    // These subcommands define their own --all.
    let clears_all = matches!(&cli.subcommand, Clearsnapshot { tag: None, names, .. } if names.is_empty());
    if cli.all && !clears_all && !matches!(cli.subcommand, Version { .. } | Indexes { .. }) {
        return run_on_all_nodes(cli).await;
    }

    let report = match &cli.subcommand {
        Restore { name, data_dir: Some(dir), .. } => CommandReport::of_fields(&offline::restore(dir, name)?),
        Scrub { data_dir: Some(dir), .. } => CommandReport::of_fields(&offline::scrub(dir)?),
        #[cfg(feature = "top")]
        Top { every } => return top::run(cli, *every).await,
        #[cfg(not(feature = "top"))]
        Top { .. } => {
            bail!("this binary was built without the top subcommand: build it with `--features top`")
        }
        Documentation(command) => return command.run(NodetoolCli::command()),
        command => {
            let progress = ProgressReporter::for_format(cli.format);
            let waits_for_node = matches!(command, Wait { goal: Some(_) });
            commands::execute(cli, NodeSession::connect(cli, waits_for_node, progress).await?).await?
        }
    };

    let CommandReport { json, text, failure } = report;
    match cli.format {
        Format::Text => write_output(text?.as_bytes())?,
        Format::Json => write_output(format!("{json:#}\n").as_bytes())?,
    }
    failure.map_or(Ok(()), Err)
}

/// One node's entry in the JSON output of `--all`.
#[derive(Serialize)]
struct NodeOutput<'a> {
    answer: Option<Value>,
    error: Option<String>,
    host_id: &'a str,
    name: &'a str,
}

/// Executes the subcommand on every node (`--all`) and prints each node's result.
async fn run_on_all_nodes(cli: &NodetoolCli) -> anyhow::Result<()> {
    if !commands::supports_all(&cli.subcommand) {
        bail!("{} does not support --all: run it on one node at a time with --host", cli.subcommand.name());
    }

    let members = Members::fetch(cli, cli.timeout).await?;
    let execute = async |admin, _| {
        commands::execute(cli, NodeSession { admin, progress: ProgressReporter::silent() }).await
    };

    let mut texts = Vec::new();
    let mut nodes = Vec::new();
    for (node, report) in members.each(cli, cli.timeout, execute).await {
        let failure = report.as_ref().map_or_else(Some, |report| report.failure.as_ref());
        let error = failure.map(dunlin_terminal::explain);
        let (answer, text) = match report {
            Ok(report) => (Some(report.json), report.text),
            Err(_) => (None, Ok(printable(error.as_deref().unwrap_or_default()) + "\n")),
        };
        texts.push(text.map(|text| format!("== {} ==\n{text}", printable(&node.name))));
        nodes.push(NodeOutput { answer, error, host_id: &node.host_id, name: &node.name });
    }

    let failed: Vec<_> = nodes.iter().filter(|node| node.error.is_some()).map(|node| node.name).collect();
    let output = match cli.format {
        Format::Text => texts.into_iter().collect::<anyhow::Result<Vec<_>>>()?.join("\n"),
        Format::Json => serde_json::to_string_pretty(&BTreeMap::from([("nodes", nodes)]))? + "\n",
    };
    write_output(output.as_bytes())?;
    if !failed.is_empty() {
        bail!("{} failed on {}", cli.subcommand.name(), failed.join(", "));
    }
    Ok(())
}

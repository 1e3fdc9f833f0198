//! `dunlin server` and `dunlin check-config`: run a node, or validate its configuration.

use crate::local::OPEN_VARIABLE;
use clap::Args;
use dunlin_cluster::JoinMode;
use dunlin_server::process::{ConfigReport, InputMode};
use dunlin_terminal::{errln, explain, outln, printable};
use std::num::NonZeroU16;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;

/// Runs a node until it is asked to shut down. A node failure is printed and reported as a failure status.
pub fn run(args: &ConfigArgs) -> ExitCode {
    let entry = match &args.replace {
        Some(dead) => JoinMode::Replace(dead.clone()),
        None if args.bootstrap => JoinMode::Bootstrap,
        None => JoinMode::Discover,
    };
    let input = match (args.local_node, args.until_stdin_closes) {
        (Some(nodes), _) => InputMode::Launcher { nodes },
        (None, true) => InputMode::UntilClosed,
        (None, false) => InputMode::Ignored,
    };

    match dunlin_server::process::serve(&args.config, input, entry, Arc::new(crate::backup::open_on_node)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            errln!("dunlin server: {}", explain(&error));
            if matches!(args.config.try_exists(), Ok(false)) {
                errln!("{}", without_configuration());
            }
            ExitCode::FAILURE
        }
    }
}

/// Returns the advice for someone who starts a server without a configuration file.
pub fn without_configuration() -> String {
    let command = match std::env::var_os(OPEN_VARIABLE) {
        Some(_) => "docker run -p 127.0.0.1:9040:9040 IMAGE local",
        None => "dunlin local",
    };
    format!(
        "a server needs a configuration file (--config FILE). To start a cluster that needs no files, run:\n  {command}"
    )
}

/// Validates a configuration file and, unless `--text-only` is given, the resources it refers to. Returns a
/// failure status if there are problems.
///
/// # Errors
///
/// Fails if standard output cannot be written.
pub fn check(args: &CheckConfigArgs) -> anyhow::Result<ExitCode> {
    let ConfigReport { problems, warnings, notes } =
        dunlin_server::process::check(&args.file, args.text_only);
    if problems.is_empty() {
        outln!("{} is valid", args.file.display())?;
    }
    for warning in &warnings {
        errln!("warning: {}", printable(warning));
    }
    for note in &notes {
        errln!("note: {}", printable(note));
    }
    for problem in &problems {
        // Parser errors span several lines, since they quote the surrounding text.
        for line in problem.lines() {
            errln!("{line}");
        }
    }
    Ok(if problems.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

#[derive(Args, Debug)]
#[command(after_help = "Example: dunlin server --config /etc/dunlin/dunlin.toml")]
pub struct ConfigArgs {
    /// The node's TOML configuration file; conf/dunlin.toml is the annotated reference
    #[arg(long, value_name = "FILE")]
    pub config: PathBuf,
    /// Also shut down when standard input closes, so that a node started through a pipe does not outlive its
    /// parent process
    #[arg(long)]
    pub until_stdin_closes: bool,
    /// Run as one of this many nodes of `dunlin local`, which controls it through standard input
    #[arg(long, hide = true, value_name = "NODES")]
    pub local_node: Option<NonZeroU16>,
    /// Bootstrap a new cluster on this node even if some seeds are unreachable. Use once, when the cluster
    /// does not exist yet; ignored if an existing cluster is known
    #[arg(long)]
    pub bootstrap: bool,
    /// Replace a permanently dead member, given by name or host id. For a node without data; ignored once
    /// this node is a member
    #[arg(long, value_name = "NODE", conflicts_with = "bootstrap")]
    pub replace: Option<String>,
}

#[derive(Args, Debug)]
#[command(
    after_help = "Examples:\n  dunlin check-config /etc/dunlin/dunlin.toml\n  dunlin check-config --text-only \
         dunlin.toml\nRuns the checks that a node runs at startup, with the same environment: unknown keys, \
         values, certificates and their validity dates,\nthe data directory, host names and ports. Changes \
         nothing. Exit status is 1 if there is an error; notes do not count as errors."
)]
pub struct CheckConfigArgs {
    /// The file to check
    pub file: PathBuf,
    /// Check only the file's contents, not the paths, hosts and ports it refers to. Use for a file meant for
    /// another machine
    #[arg(long)]
    pub text_only: bool,
}

//! Runs the differential fuzzer in `tests/differential`.

use crate::build;
use crate::process::{RunCommand, command, require};
use anyhow::Result;

/// Arguments of `cargo xtask differential`. The Python program parses them, and prints the help.
#[derive(clap::Args)]
#[command(disable_help_flag = true)]
pub struct DifferentialArgs {
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<String>,
}

/// Runs the fuzzer against the build with debug assertions.
pub(crate) fn run(DifferentialArgs { arguments }: &DifferentialArgs) -> Result<()> {
    require(&[("python3", "Python 3.14")])?;
    let mut fuzzer = command("python3", "-m tests.differential.run");
    if !arguments.is_empty() && !arguments.iter().any(|argument| argument == "--help" || argument == "-h") {
        fuzzer.env("DUNLIN_BIN_DIR", build::with_assertions()?);
    }
    fuzzer.args(arguments).run()
}

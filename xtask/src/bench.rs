//! Runs the benchmarks. They are a separate package in `bench/`, so that other tasks do not wait for their build.

use crate::build::cargo;
use anyhow::{Context, Result};
use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::process::Command;

/// Arguments of `cargo xtask bench`. The benchmarks' program parses them, and prints the help.
#[derive(clap::Args)]
#[command(disable_help_flag = true)]
pub struct BenchArgs {
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<OsString>,
}

/// Creates a command that builds the benchmarks' program and runs it with `args`.
pub(crate) fn command(args: &str) -> Command {
    cargo(&format!("run --quiet --locked --package xtask-bench -- {args}"))
}

/// Replaces this process by the benchmark. Returns only if that fails.
pub(crate) fn run(BenchArgs { arguments }: &BenchArgs) -> Result<()> {
    // The arguments may have paths that are relative to the caller's directory.
    let error = command("").args(arguments).current_dir(".").exec();
    Err(error).context("cannot run cargo")
}

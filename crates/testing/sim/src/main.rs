//! Entry point of `dunlin-sim`, which runs deterministic cluster simulations.

use clap::Parser;
use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> anyhow::Result<ExitCode> {
    dunlin_sim::cli::execute(dunlin_sim::cli::SimCli::parse())
}

//! The checks to run before every commit.

use crate::build::{TEST_FEATURES, cargo, optimised, target_dir};
use crate::process::{RunCommand, command, is_installed, require};
use crate::steps::StepFilter;
use anyhow::Result;

/// Runs the selected checks.
pub(crate) fn run(filter: &StepFilter) -> Result<()> {
    filter.run(&[
        ("format", &|| cargo("fmt --all -- --check").run()),
        ("lints", &|| cargo("clippy --workspace --all-targets --locked --quiet -- -D warnings").run()),
        ("python", &python),
        ("docs", &docs),
        ("dependencies", &dependencies),
        ("tests", &|| cargo("test --workspace --locked").run()),
        ("seeds", &seeds),
        ("long-simulations", &long_simulations),
    ])
}

/// Simulates 40 seeds derived from the commit, with the unoptimised build of the tests.
fn seeds() -> Result<()> {
    cargo(&format!("build --locked {TEST_FEATURES} --bin dunlin-sim")).run()?;
    let commit = command("git", "rev-parse HEAD").read()?;
    for tables in ["", "--tables paxos", "--tables watch", "--tables indexes"] {
        let sweep = format!("sweep --seeds 10 --from-commit {commit} {tables}");
        command(target_dir().join("debug/dunlin-sim"), &sweep).run()?;
    }
    Ok(())
}

/// Runs the simulations that are too long for an unoptimised build: planted bugs, and seeds that have failed.
fn long_simulations() -> Result<()> {
    optimised("test --workspace --locked --test simulations -- --ignored --skip nightly::").run()
}

/// Checks the format and the lints of the Python code.
fn python() -> Result<()> {
    require(&[("ruff", "run `. .ci/install`, or install the version in ruff.toml with pip")])?;
    command("ruff", "format --check").run()?;
    command("ruff", "check").run()
}

fn docs() -> Result<()> {
    cargo(&format!("doc {TEST_FEATURES} --lib --no-deps --locked --quiet"))
        .env("RUSTDOCFLAGS", "-D warnings -A rustdoc::private_intra_doc_links")
        .run()
}

fn dependencies() -> Result<()> {
    if !is_installed("cargo-deny") {
        println!("cargo-deny is not installed; the tidy test checks the same bans, versions and licences");
        return Ok(());
    }
    cargo("deny --offline check bans licenses sources").run()
}

//! The checks to run before every commit.

use crate::build::{TEST_FEATURES, cargo, optimised, prebuilt_or, target_dir};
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

/// Simulates 154 seeds derived from the commit, with the build of the tests.
fn seeds() -> Result<()> {
    let directory = prebuilt_or(|| {
        cargo(&format!("build --locked --profile test {TEST_FEATURES} --bin dunlin-sim")).run()?;
        Ok(target_dir().join("debug"))
    })?;

    // A seed with all kinds of tables takes six times as long as the others.
    let sweeps = [
        (10, ""),
        (24, "--tables paxos"),
        (24, "--tables watch"),
        (24, "--tables indexes"),
        (24, "--tables availability"),
        (24, "--tables topology"),
        (24, "--tables places"),
    ];
    let commit = command("git", "rev-parse HEAD").read()?;
    for (seeds, tables) in sweeps {
        let sweep = format!("sweep --seeds {seeds} --from-commit {commit} {tables}");
        command(directory.join("dunlin-sim"), &sweep).run()?;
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

/// Builds the API documentation, and fails on any warning.
fn docs() -> Result<()> {
    let sysroot = command("rustc", "--print sysroot").read()?;
    cargo(&format!("doc {TEST_FEATURES} --lib --no-deps --locked --quiet"))
        // With the two variables that `cargo clippy` sets in the step `lints`, no crate is checked again.
        .env("RUSTC_WORKSPACE_WRAPPER", format!("{sysroot}/bin/clippy-driver"))
        .env("CLIPPY_ARGS", "-D__CLIPPY_HACKERY__warnings__CLIPPY_HACKERY__")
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

//! The checks to run before every commit.

use crate::build::{TEST_FEATURES, cargo, optimised, prebuilt_or, target_dir};
use crate::lint;
use crate::process::{RunCommand, command, require};
use crate::steps::StepFilter;
use anyhow::Result;

/// Runs the selected checks.
pub(crate) fn run(filter: &StepFilter) -> Result<()> {
    filter.run(&[
        ("format", &|| cargo("fmt --all -- --check").run()),
        ("lints", &|| cargo("clippy --workspace --all-targets --locked --quiet -- -D warnings").run()),
        ("python", &lint::python),
        ("shell", &lint::shell),
        ("javascript", &lint::javascript),
        ("docs", &docs),
        ("dependencies", &dependencies),
        ("tests", &|| cargo("test --workspace --locked").run()),
        ("seeds", &seeds),
        ("long-simulations", &long_simulations),
    ])
}

/// Simulates 178 seeds derived from the commit, with the build of the tests.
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
        (24, "--tables merging"),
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

/// Checks what `deny.toml` says, except for advisories, which need the network and are a nightly step.
fn dependencies() -> Result<()> {
    require(&[("cargo-deny", lint::INSTALL)])?;
    cargo("deny --locked check bans licenses sources").run()
}

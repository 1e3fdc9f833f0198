//! The checks to run before every commit.

use crate::build::{TEST_FEATURES, cargo, optimised, target_dir};
use crate::process::{RunCommand, command, is_installed};
use crate::steps::StepFilter;
use anyhow::Result;

/// Runs the selected checks.
pub(crate) fn run(filter: &StepFilter) -> Result<()> {
    filter.run(&[
        ("format", &|| cargo("fmt --all -- --check").run()),
        ("lints", &|| cargo("clippy --workspace --all-targets --locked --quiet -- -D warnings").run()),
        ("docs", &docs),
        ("dependencies", &dependencies),
        ("tests", &|| cargo("test --workspace --locked").run()),
        ("simulation", &simulation),
    ])
}

/// Runs the simulations that are too long for an unoptimised build, and 100 seeds derived from the commit.
fn simulation() -> Result<()> {
    optimised("test --workspace --locked --test simulations -- --ignored --skip nightly::").run()?;
    optimised(&format!("build --locked {TEST_FEATURES} --bin dunlin-sim")).run()?;
    let commit = command("git", "rev-parse HEAD").read()?;
    command(target_dir().join("debug/dunlin-sim"), &format!("sweep --seeds 100 --from-commit {commit}")).run()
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

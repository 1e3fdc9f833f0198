//! Finds or builds the binaries that the tasks run.

use crate::process::{RunCommand, command, root};
use anyhow::{Context, Result};
use std::path::PathBuf;
use std::process::Command;

/// Cargo arguments that give dependencies the features they have under `cargo test --workspace`, so that they are not
/// compiled a second time. Selecting any example enables the dev-dependencies.
pub const TEST_FEATURES: &str = "--workspace --example rows";

/// Creates a cargo command.
pub fn cargo(args: &str) -> Command {
    command(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()), args)
}

/// Creates a cargo command for a build that is optimised and has debug assertions. It shares its dependencies, and
/// the crates that are always optimised, with the build of the tests.
pub fn optimised(args: &str) -> Command {
    let mut command = cargo(args);
    command.env("CARGO_PROFILE_DEV_OPT_LEVEL", "1");
    command
}

/// Returns cargo's target directory for the main workspace.
pub fn target_dir() -> PathBuf {
    root().join(std::env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into()))
}

/// Returns the compiler's host target, such as `x86_64-unknown-linux-gnu`.
pub fn host_target() -> Result<String> {
    command("rustc", "--print host-tuple").read()
}

/// Returns the caller's `RUSTFLAGS` followed by `flags`.
pub fn rustflags(flags: &str) -> String {
    format!("{} {flags}", std::env::var("RUSTFLAGS").unwrap_or_default())
}

/// Returns the directory in `DUNLIN_BIN_DIR` if that is set, and otherwise the result of `build`.
pub fn prebuilt_or(build: impl FnOnce() -> Result<PathBuf>) -> Result<PathBuf> {
    match std::env::var_os("DUNLIN_BIN_DIR").filter(|directory| !directory.is_empty()) {
        Some(directory) => std::fs::canonicalize(directory).context("cannot open DUNLIN_BIN_DIR"),
        None => build(),
    }
}

/// Returns the directory of release builds of `dunlin` and `nodetool`, or `DUNLIN_BIN_DIR`.
pub fn release() -> Result<PathBuf> {
    in_profile("release", "--bin dunlin --bin nodetool")
}

/// Returns the directory of a build with this cargo profile and these arguments, or `DUNLIN_BIN_DIR`.
pub fn in_profile(profile: &str, args: &str) -> Result<PathBuf> {
    prebuilt_or(|| {
        cargo(&format!("build --profile {profile} --locked {args}")).run()?;
        Ok(target_dir().join(profile))
    })
}

/// Returns the directory of [`optimised`] binaries, which have debug assertions, or `DUNLIN_BIN_DIR`.
pub fn with_assertions() -> Result<PathBuf> {
    prebuilt_or(|| {
        optimised(&format!(
            "build --locked --profile test {TEST_FEATURES} --bin dunlin --bin nodetool --bin dunlin-sim"
        ))
        .run()?;
        Ok(target_dir().join("debug"))
    })
}

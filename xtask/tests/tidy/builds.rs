//! Rules that let the README's commands and the full test suite reuse each other's builds.

use crate::fail_if_any;
use std::collections::BTreeSet;
use std::process::Command;

/// Dependencies that are slow to build, or have dependents that are.
const SHARED_WITH_START: &[&str] = &[
    "aws-lc-rs",
    "aws-lc-sys",
    "cc",
    "clap_builder",
    "futures-util",
    "jiff",
    "libc",
    "nix",
    "proc-macro2",
    "rustix",
    "rustls",
    "serde",
    "serde_json",
    "subtle",
    "syn",
    "zeroize",
    "zstd-sys",
];

/// The crates whose default features the README's test command omits.
const BUILT_TWICE: &[&str] = &["dunlin-backup", "dunlin-cli", "dunlin-nodetool", "dunlin-tests"];

/// Returns `NAME VERSION FEATURES` for each crate that `cargo tree` selects with these arguments.
fn features(selection: &[&str]) -> BTreeSet<String> {
    let mut tree = Command::new(env!("CARGO"));
    tree.args(["tree", "--locked", "--color=never", "--prefix=none", "--format={p} {f}"]).args(selection);
    let output = tree.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/..")).output().expect("cargo runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));

    String::from_utf8_lossy(&output.stdout).lines().map(|line| line.replace(" (*)", "")).collect()
}

/// Returns the crates with a checked name that have other features in this selection than in the full suite.
fn differences(selection: &[&str], is_checked: impl Fn(&str) -> bool) -> Vec<String> {
    let differing = &features(selection) - &features(&["--workspace"]);
    differing.into_iter().filter(|line| line.split(' ').next().is_some_and(&is_checked)).collect()
}

#[test]
fn tests_reuse_the_slow_dependencies_of_the_start_command() {
    let selection = ["--no-default-features", "--edges=no-dev"];
    let found = differences(&selection, |name| SHARED_WITH_START.contains(&name));
    fail_if_any("the tests enable more features of these crates: add them to dunlin-features", found);
}

#[test]
fn full_suite_reuses_the_build_of_the_core_tests() {
    let found = differences(&["--workspace", "--no-default-features"], |name| !BUILT_TWICE.contains(&name));
    fail_if_any("the full suite enables more features of these crates: add them to dunlin-features", found);
}

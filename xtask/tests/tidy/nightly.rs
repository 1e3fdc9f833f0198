//! The rule that the nightly workflow runs what `cargo xtask nightly` does.

use crate::fail_if_any;
use std::process::Command;

const WORKFLOW: &str = include_str!("../../../.github/workflows/nightly.yaml");

#[test]
fn nightly_workflow_runs_every_step_but_the_migration() {
    let list = ["nightly", "--list", "--skip", "migration"];
    let output = Command::new(env!("CARGO_BIN_EXE_xtask")).args(list).output().expect("xtask runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));

    let matrix = WORKFLOW.lines().find_map(|line| line.trim().strip_prefix("steps: [")).expect("a matrix");
    let scheduled: Vec<&str> = matrix.split([',', ' ', '"', ']']).collect();
    let steps = String::from_utf8_lossy(&output.stdout);
    let missing = steps.lines().filter(|step| !scheduled.contains(step)).map(str::to_owned).collect();
    fail_if_any("add these steps to the matrix of .github/workflows/nightly.yaml", missing);
}

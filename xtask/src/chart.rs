//! Runs the tests of the Helm chart, which are in `tests/helm`.

use crate::build;
use crate::process::{RunCommand, command, require, root};
use anyhow::{Result, ensure};

/// Python with the packages that the tests import, as `.ci/install` creates it.
const PYTHON: &str = "target/tools/python/bin/python";

/// Checks that the tools which all parts of the tests need are installed.
pub(crate) fn require_tools() -> Result<()> {
    require(&[("helm", "run `. .ci/install`"), ("kubeconform", "run `. .ci/install`")])?;
    ensure!(root().join(PYTHON).is_file(), "not installed: {PYTHON} (run `. .ci/install`)");
    Ok(())
}

/// Runs the given parts of the tests, separated by spaces.
pub(crate) fn test(parts: &str) -> Result<()> {
    require_tools()?;
    let mut script = command(root().join(PYTHON), &format!("tests/helm/run.py {parts}"));
    script.env("DUNLIN_BIN_DIR", build::with_assertions()?).run()
}

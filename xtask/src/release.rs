//! The earlier builds from which the upgrade tests start: their commits, and their binaries.

use crate::build;
use crate::process::{RunCommand, command, in_temp_dir};
use anyhow::{Context, Result, ensure};
use std::fs;
use std::path::PathBuf;

const TAG: &str = "v0.2.0";
/// The commit of the previous release. It stands in for the tag in a clone without it.
const RELEASE_COMMIT: &str = "db8f8f8738a873058ca2a45dd435a806e8f78cc0";
/// A development build whose data has format 1, which only `dunlin migrate` can move.
pub(crate) const FORMAT_1_COMMIT: &str = "11b5f385b4d0cbb1d7a0d05f6536f7f28e307a4e";
/// Git's pattern for all golden files.
const GOLDEN_FILES: &str = ":(glob)**/tests/golden/**";

/// Returns the commit with the release's tag. If there is none, returns [`RELEASE_COMMIT`].
pub(crate) fn commit() -> Result<String> {
    let resolve = |name| command("git", &format!("rev-parse --verify {name}^{{commit}}")).read();
    resolve(TAG).or_else(|_| resolve(RELEASE_COMMIT)).with_context(|| {
        format!("{TAG} is not in this checkout: run `git fetch --unshallow --tags`, or use --release-dir")
    })
}

/// Fails if a golden file of the commit has since been changed or deleted.
pub(crate) fn check_golden_files(commit: &str) -> Result<()> {
    let args = format!("diff --name-only --no-renames --diff-filter=MD {commit} -- {GOLDEN_FILES}");
    let changed = command("git", &args).read()?;
    ensure!(changed.is_empty(), "golden files of {TAG} have changed (docs/operating/upgrade.md):\n{changed}");
    Ok(())
}

/// Returns a directory with the commit's `dunlin` and `nodetool`. They are built once, and kept in `target/releases`.
pub(crate) fn binaries(commit: &str) -> Result<PathBuf> {
    let directory = build::target_dir().join("releases").join(commit);
    if directory.exists() {
        return Ok(directory);
    }
    println!("building commit {commit}");
    in_temp_dir(|work| {
        command("git", "archive --output").arg(work.join("source.tar")).arg(commit).run()?;
        command("tar", "-xf source.tar").current_dir(work).run()?;
        build::optimised("build --locked --bin dunlin --bin nodetool --target-dir target")
            .current_dir(work)
            .run()?;
        // An interrupted copy must not count as a build.
        let unfinished = directory.with_extension("tmp");
        fs::create_dir_all(&unfinished)?;
        for name in ["dunlin", "nodetool"] {
            fs::copy(work.join("target/debug").join(name), unfinished.join(name))?;
        }
        Ok(fs::rename(unfinished, &directory)?)
    })?;
    Ok(directory)
}

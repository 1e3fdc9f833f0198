//! The checks of Python, shell and JavaScript.

use crate::process::{RunCommand, command, require, root};
use anyhow::{Context, Result, ensure};
use std::fs;
use std::path::Path;

/// The source of the tools of `cargo xtask check`.
pub(crate) const INSTALL: &str = "run `. .ci/install check`";

/// The list of the files that shellcheck, mypy and tsc leave out.
const UNCHECKED: &str = "xtask/unchecked.txt";

/// Checks the format and lints of all Python code, and the types of that outside `tests/`.
pub(crate) fn python() -> Result<()> {
    require(&[("ruff", INSTALL), ("mypy", INSTALL)])?;
    command("ruff", "format --check").run()?;
    command("ruff", "check").run()?;

    // Checked code may use unchecked code, and libraries that are not installed.
    let imports = "--follow-imports silent --allow-untyped-calls --ignore-missing-imports";
    let options =
        format!("--strict {imports} --python-version 3.14 --explicit-package-bases --cache-dir target/mypy");
    check_files("mypy", &options, |file| has_extension(file, &["py"]) && !file.starts_with("tests"))
}

/// Checks the shell scripts.
pub(crate) fn shell() -> Result<()> {
    require(&[("shellcheck", INSTALL)])?;
    check_files("shellcheck", "--external-sources", is_shell_script)
}

/// Checks the types of the JavaScript code, which it declares in JSDoc comments.
pub(crate) fn javascript() -> Result<()> {
    require(&[("tsc", INSTALL)])?;
    let node = "--module nodenext --types node --typeRoots target/tools/node_modules/@types";
    let options = format!("--allowJs --checkJs --noEmit --strict --skipLibCheck {node}");
    check_files("tsc", &options, |file| has_extension(file, &["js", "mjs", "cjs"]))
}

/// Runs a program on the selected files that Git does not ignore, except for those in [`UNCHECKED`].
fn check_files(program: &str, options: &str, selects: impl Fn(&Path) -> bool) -> Result<()> {
    let list = fs::read_to_string(root().join(UNCHECKED)).context(UNCHECKED)?;
    let unchecked: Vec<&str> = list.lines().filter(|line| !line.starts_with('#')).collect();
    for file in &unchecked {
        ensure!(root().join(file).is_file(), "{UNCHECKED} lists {file}, which does not exist");
    }

    let all = command("git", "ls-files -z --cached --others --exclude-standard").read()?;
    let checked = all.split('\0').filter(|file| !unchecked.contains(file)).map(Path::new);
    let files: Vec<&Path> = checked.filter(|file| root().join(file).is_file() && selects(file)).collect();
    if files.is_empty() {
        println!("{program} has no file to check");
        return Ok(());
    }
    command(program, options).args(files).run()
}

fn has_extension(file: &Path, extensions: &[&str]) -> bool {
    file.extension().is_some_and(|found| extensions.iter().any(|extension| found == *extension))
}

fn is_shell_script(file: &Path) -> bool {
    if file.extension().is_some() {
        return has_extension(file, &["sh", "bash"]);
    }
    let text = fs::read_to_string(root().join(file)).unwrap_or_default();
    text.lines().next().is_some_and(names_a_shell)
}

/// Returns whether the first line of a file makes it a shell script. One that is only sourced has a directive.
fn names_a_shell(line: &str) -> bool {
    let is_shell = |word| matches!(word, "sh" | "bash");
    line.starts_with("# shellcheck shell=")
        || (line.starts_with("#!") && line.split(['/', ' ']).any(is_shell))
}

#[cfg(test)]
mod tests {
    use super::names_a_shell;

    #[test]
    fn first_line_identifies_a_shell_script() {
        for line in ["#!/bin/sh -e", "#!/usr/bin/env bash", "# shellcheck shell=bash"] {
            assert!(names_a_shell(line), "{line}");
        }
        for line in ["#!/usr/bin/env python3", "run it with bash", ""] {
            assert!(!names_a_shell(line), "{line}");
        }
    }
}

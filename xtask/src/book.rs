//! Builds the documentation with mdbook.

use crate::process::{RunCommand, command, require};
use anyhow::Result;

/// Builds the book in `target/book`.
pub(crate) fn build() -> Result<()> {
    require(&[("mdbook", "cargo install mdbook"), ("python3", "Python 3.14")])?;
    command("mdbook", "build").run()?;
    // Pages link to these files.
    command("cp", "-r conf target/book/").run()
}

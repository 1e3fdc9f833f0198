//! Versions of messages and files: they are what the golden files say, and those of other builds are rejected
//! (docs/upgrade.md).

mod disk;
mod specimen;
mod wire;

use std::path::{Path, PathBuf};

fn golden(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("golden").join(name)
}

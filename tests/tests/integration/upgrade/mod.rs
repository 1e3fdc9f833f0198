//! Compatibility with the releases (docs/operating/upgrade.md): messages and files are what the golden files say, and those of
//! unknown formats are rejected.

mod disk;
mod sample;
mod specimen;
mod values;
mod wire;

use std::path::{Path, PathBuf};

fn golden(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("golden").join(name)
}

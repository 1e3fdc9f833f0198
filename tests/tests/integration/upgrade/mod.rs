//! Upgrade compatibility: messages and files from other builds must stay readable, checked against golden
//! messages and data directories (docs/upgrade.md).

mod disk;
mod specimen;
mod wire;

use std::path::{Path, PathBuf};

/// Environment variable that allows missing golden files to be written. Existing ones are never overwritten.
const WRITE: &str = "DUNLIN_WRITE_GOLDEN";

fn golden(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("golden").join(name)
}

fn is_to_be_written(file: &Path) -> bool {
    assert!(file.exists() || std::env::var_os(WRITE).is_some(), "{WRITE}=1 writes {}", file.display());
    !file.exists()
}

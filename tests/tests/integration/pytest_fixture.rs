//! The pytest fixture in the book. The tests of `dunlin-cli` run the one in Rust.

use dunlin_tests::binaries::binaries;
use dunlin_tests::tools::tool_available;
use std::process::Command;

#[test]
fn documented_test_passes() {
    if !tool_available("pytest --version") {
        return;
    }
    let page = include_str!("../../../docs/using/testing.md");
    let code = page.split("```").find_map(|block| block.strip_prefix("python\n")).unwrap();
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("test_cart.py"), code).unwrap();

    let bin_dir = binaries().dunlin.parent().unwrap().display().to_string();
    let path = format!("{bin_dir}:{}", std::env::var("PATH").unwrap());
    let output = Command::new("pytest").current_dir(&dir).env("PATH", path).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
}

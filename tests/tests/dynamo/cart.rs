//! The Rust client's `cart` example. `tests/tests/integration/http_carts.rs` tests the carts in other languages.

use dunlin_tests::binaries::binaries;
use dunlin_tests::cluster::LocalCluster;
use std::process::Command;

#[test]
fn four_racing_writers_keep_every_item() {
    let dir = tempfile::tempdir().expect("a directory");
    let cluster = LocalCluster::start(dir.path(), 3);
    let output = Command::new(&binaries().cart).arg(cluster.client(1).to_string()).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stdout), "kept 200 of 200 items\n", "{output:?}");
}

//! Runs two of this package's tests per core instead of one, because they mostly wait for other processes.
//!
//! `cargo test` passes the variable to the test binary. Its option `--test-threads` takes precedence.

fn main() {
    println!("cargo::rerun-if-env-changed=RUST_TEST_THREADS");
    if std::env::var_os("RUST_TEST_THREADS").is_none() {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        println!("cargo::rustc-env=RUST_TEST_THREADS={}", 2 * cores);
    }
}

//! The storage engine compared with other engines; the program is in `bench/`.

use anyhow::Result;
use std::path::PathBuf;
use xtask::build::cargo;
use xtask::process::{RunCommand, absolute, command, root};

/// The same for all engines; RocksDB selects its checksum instructions by these.
const CPU_FLAGS: &str = "-C target-cpu=x86-64-v3 -C target-feature=+pclmulqdq";

/// Compare the storage engine with RocksDB, fjall and LMDB (about an hour); results go to bench/target/results.jsonl
///
/// The first run builds RocksDB, which takes 10 to 40 minutes and needs clang and libclang, unless ROCKSDB_LIB_DIR and
/// ROCKSDB_INCLUDE_DIR name an installed library of the same version. Run as root on an idle machine: durable workloads
/// use the FIFO scheduling class, and the larger-than-memory workload uses a control group.
#[derive(clap::Args)]
pub struct EnginesBench {
    /// Directory for the engines' data [default: bench/target/data]
    #[arg(long, value_parser = absolute)]
    dir: Option<PathBuf>,
    /// Arguments for `enginebench run`, such as --quick, --only read,scan, --engines dunlin-bare,rocksdb or --page FILE
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    args: Vec<String>,
}

impl EnginesBench {
    /// Builds and runs `enginebench`.
    pub(crate) fn run(&self) -> Result<()> {
        let target = root().join("bench/target");
        let rpath =
            std::env::var("ROCKSDB_LIB_DIR").map(|directory| format!("-C link-arg=-Wl,-rpath,{directory}"));
        cargo("build --release --locked --manifest-path bench/Cargo.toml --target-dir bench/target")
            .env("RUSTFLAGS", format!("{CPU_FLAGS} {}", rpath.unwrap_or_default()))
            .run()?;
        let data = self.dir.clone().unwrap_or_else(|| target.join("data"));
        std::fs::create_dir_all(&data)?;
        let mut bench =
            command(target.join("release/enginebench"), "run --json bench/target/results.jsonl --dir");
        bench.arg(data).args(&self.args).run()
    }
}

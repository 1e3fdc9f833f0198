//! Benchmarks Dunlin's storage engine against RocksDB, fjall and LMDB. All run the same workloads through one
//! trait, each in its own process, with the engines interleaved. See `docs/evidence/benchmarks.md`.

mod data;
mod machine;
mod measure;
mod plan;
mod report;
mod run;
mod store;
mod work;

use anyhow::{Result, bail};
use clap::{Args, Parser, Subcommand};
use std::io::Write;
use std::path::{Path, PathBuf};
use store::Engine;

/// The same allocator for all stores, except that RocksDB's C++ code uses the system allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[derive(Parser)]
#[command(about = "Benchmarks Dunlin's storage engine against other engines.")]
struct EngineBenchCli {
    #[command(subcommand)]
    command: EngineBenchCommand,
}

#[derive(Subcommand)]
#[allow(clippy::large_enum_variant, reason = "constructed only once")]
enum EngineBenchCommand {
    /// Runs the benchmarks and prints the results table.
    Run(RunArgs),
    /// Prints the results table from the JSON lines of an earlier run.
    Report {
        json: PathBuf,
        /// Also writes the table into this Markdown file, between its marker comments.
        #[arg(long)]
        page: Option<PathBuf>,
    },
    /// Lists the workloads.
    List,
    /// Runs one workload on one engine; used internally by `run`.
    #[command(hide = true)]
    Child { spec: String },
}

#[derive(Args)]
struct RunArgs {
    /// Smoke test: 200,000 keys, one repeat and one second of reads.
    #[arg(long)]
    quick: bool,
    #[arg(long, value_delimiter = ',', default_values = ["dunlin-bare", "dunlin-replica", "rocksdb", "rocksdb-direct", "fjall", "lmdb"])]
    engines: Vec<Engine>,
    /// Workloads to run; all by default.
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    /// Value sizes in bytes.
    #[arg(long, value_delimiter = ',', default_values_t = [100, 1024])]
    values: Vec<usize>,
    /// Number of keys in a data set. [default: 2,000,000; half as many for 1 KiB values]
    #[arg(long)]
    keys: Option<u64>,
    #[arg(long)]
    repeats: Option<u32>,
    /// Duration in seconds of the timed read and durable write workloads.
    #[arg(long)]
    seconds: Option<f64>,
    /// Number of threads, overriding each workload's default.
    #[arg(long)]
    threads: Option<usize>,
    /// Directory for data sets, which are deleted once they are no longer needed.
    #[arg(long, default_value = "enginebench-data")]
    dir: PathBuf,
    /// File to which the results are appended as JSON lines. [default: in the data directory]
    #[arg(long)]
    json: Option<PathBuf>,
    /// Block cache size in MiB.
    #[arg(long, default_value_t = 1024)]
    cache: u64,
    /// Memtable size in MiB.
    #[arg(long, default_value_t = 64)]
    memtable: u64,
    /// Memory limit in MiB, including the page cache, for the larger-than-memory workloads.
    #[arg(long, default_value_t = 256)]
    memory_max: u64,
    /// Writes the results table into this Markdown file, between its marker comments.
    #[arg(long)]
    page: Option<PathBuf>,
    /// Directory for `perf record` profiles of all child processes.
    #[arg(long)]
    perf: Option<PathBuf>,
}

fn main() -> Result<()> {
    match EngineBenchCli::parse().command {
        EngineBenchCommand::Run(args) => measure(args),
        EngineBenchCommand::Report { json, page } => {
            let text = std::fs::read_to_string(&json)?;
            let lines: Vec<report::ResultLine> =
                text.lines().map(serde_json::from_str).collect::<Result<_, _>>()?;
            let dir = json_dir(&json);
            publish(&lines, &dir, page)
        }
        EngineBenchCommand::List => {
            for w in plan::WORKLOADS {
                println!("{:<12} {:>4} B, threads: {}", w.id, w.value, w.threads);
            }
            Ok(())
        }
        EngineBenchCommand::Child { spec } => {
            let outcome = work::run(&serde_json::from_str(&spec)?)?;
            let mut out = std::io::stdout();
            writeln!(out, "{}", serde_json::to_string(&outcome)?)?;
            Ok(out.flush()?)
        }
    }
}

fn measure(args: RunArgs) -> Result<()> {
    if let Some(id) = args.only.iter().find(|id| !plan::WORKLOADS.iter().any(|w| w.id == id.as_str())) {
        bail!("unknown workload {id:?}; run `list` to see the available ones");
    }
    let keys = args.keys.unwrap_or(if args.quick { 200_000 } else { 2_000_000 });
    let plan = run::RunPlan {
        engines: args.engines,
        only: args.only,
        values: args.values,
        keys,
        cold_keys: keys,
        repeats: args.repeats.unwrap_or(if args.quick { 1 } else { 3 }),
        seconds: args.seconds.unwrap_or(if args.quick { 1.0 } else { 3.0 }),
        threads: args.threads,
        json: args.json.unwrap_or_else(|| args.dir.join("results.jsonl")),
        dir: args.dir,
        cache_bytes: args.cache << 20,
        memtable_bytes: args.memtable << 20,
        memory_max: args.memory_max << 20,
        perf: args.perf,
    };
    let lines = run::run(&plan)?;
    publish(&lines, &plan.dir, args.page)?;
    let failed = lines.iter().filter(|l| l.error.is_some()).count();
    if failed > 0 {
        bail!("{failed} measurements failed");
    }
    Ok(())
}

fn json_dir(json: &Path) -> PathBuf {
    json.parent().map_or_else(PathBuf::new, Path::to_owned)
}

fn publish(lines: &[report::ResultLine], dir: &Path, page: Option<PathBuf>) -> Result<()> {
    let table = format!("{}\n\n{}", machine::describe(dir), report::table(lines));
    println!("{table}");
    match page {
        Some(page) => report::write_page(&page, &table),
        None => Ok(()),
    }
}

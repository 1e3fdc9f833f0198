//! Runs the fuzz targets under libFuzzer.

use crate::build::{cargo, host_target};
use crate::process::{RunCommand, command, require, root};
use anyhow::{Result, ensure};
use std::fs::{self, File};
use std::num::NonZero;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

/// The compiler flags of cargo-fuzz without a sanitizer, which work with a stable toolchain.
const COVERAGE_FLAGS: &str = "-Cpasses=sancov-module -Cllvm-args=-sanitizer-coverage-level=4 \
    -Cllvm-args=-sanitizer-coverage-inline-8bit-counters -Cllvm-args=-sanitizer-coverage-pc-table \
    -Cllvm-args=-sanitizer-coverage-trace-compares -Cdebug-assertions";

/// Options of `cargo xtask fuzz`.
#[derive(clap::Args)]
pub struct FuzzArgs {
    /// Targets to run [default: all in tests/fuzz/fuzz_targets]
    targets: Vec<String>,
    /// Duration per target
    #[arg(long, default_value_t = 300)]
    seconds: u64,
    /// End a target early after this number of inputs
    #[arg(long)]
    runs: Option<u32>,
    /// Number of targets that run at a time [default: the number of cores]
    #[arg(long)]
    jobs: Option<NonZero<usize>>,
    /// Add a minimal set of the inputs that reach new code to tests/fuzz/corpus
    #[arg(long)]
    keep: bool,
}

/// Builds and runs the targets, and prints a table. Fails at the end if any target failed.
pub(crate) fn run(args: &FuzzArgs) -> Result<()> {
    require(&[("c++", "a C++ compiler, such as the Debian package g++")])?;
    let (fuzz, host) = (root().join("tests/fuzz"), host_target()?);
    let targets = if args.targets.is_empty() { all_targets(&fuzz)? } else { args.targets.clone() };
    // Fuzz the versions of the dependencies that the product has.
    fs::copy(root().join("Cargo.lock"), fuzz.join("Cargo.lock"))?;
    cargo(&format!("build --release --target-dir target --target {host}"))
        .args(targets.iter().map(|target| format!("--bin={target}")))
        .env("RUSTFLAGS", COVERAGE_FLAGS)
        .current_dir(&fuzz)
        .run()?;
    println!("| target | inputs | edges reached | seconds | result |\n|---|---|---|---|---|");
    let next = AtomicUsize::new(0);
    let work = || -> Result<Vec<&str>> {
        let mut failed = Vec::new();
        while let Some(target) = targets.get(next.fetch_add(1, Ordering::Relaxed)) {
            if !run_target(args, &fuzz, &host, target)? {
                failed.push(target.as_str());
            }
        }
        Ok(failed)
    };
    let jobs = args.jobs.or_else(|| std::thread::available_parallelism().ok()).map_or(1, NonZero::get);
    let failed = std::thread::scope(|scope| {
        let workers: Vec<_> = (0..jobs).map(|_| scope.spawn(work)).collect();
        workers
            .into_iter()
            .map(|worker| worker.join().expect("a worker does not panic"))
            .collect::<Result<Vec<_>>>()
    });
    let failed = failed?.concat();
    ensure!(failed.is_empty(), "failed targets: {}", failed.join(", "));
    Ok(())
}

/// Runs one target, prints its row of the table, and returns whether it passed.
fn run_target(args: &FuzzArgs, fuzz: &Path, host: &str, target: &str) -> Result<bool> {
    let fuzzer = |options: &str| {
        let mut fuzzer = command(fuzz.join(format!("target/{host}/release/{target}")), options);
        fuzzer.current_dir(fuzz);
        fuzzer
    };
    let (found, corpus) = (format!("target/found/{target}"), format!("corpus/{target}"));
    for directory in [&found, &corpus, "artifacts"] {
        fs::create_dir_all(fuzz.join(directory))?;
    }
    let (log, start) = (fuzz.join(format!("target/{target}.log")), Instant::now());
    let limits =
        format!("-runs={} -max_total_time={} -timeout=60", args.runs.map_or(-1, i64::from), args.seconds);
    let result = fuzzer(&format!("{limits} -artifact_prefix=artifacts/{target}- {found} {corpus}"))
        .stderr(File::create(&log)?)
        .run();
    let outcome = if result.is_ok() { "passed".to_owned() } else { format!("FAILED: {}", log.display()) };
    let (inputs, edges) = last_progress(&String::from_utf8_lossy(&fs::read(&log)?)).unwrap_or_default();
    println!("| {target} | {inputs} | {edges} | {} | {outcome} |", start.elapsed().as_secs());
    if args.keep {
        fuzzer(&format!("-set_cover_merge=1 -use_counters=0 {corpus} {found}")).read()?;
    }
    Ok(result.is_ok())
}

fn all_targets(fuzz: &Path) -> Result<Vec<String>> {
    let files = fuzz.join("fuzz_targets").read_dir()?.flatten();
    let mut targets: Vec<_> =
        files.filter_map(|file| Some(file.file_name().to_str()?.strip_suffix(".rs")?.to_owned())).collect();
    targets.sort();
    Ok(targets)
}

/// Returns the numbers of inputs and of covered edges from libFuzzer's last progress line.
fn last_progress(log: &str) -> Option<(u64, u64)> {
    let number = |text: &str| text.split_whitespace().next()?.parse().ok();
    log.lines()
        .rev()
        .find_map(|line| Some((number(line.strip_prefix('#')?)?, number(line.split_once("cov:")?.1)?)))
}

#[cfg(test)]
mod tests {
    #[test]
    fn progress_comes_from_the_last_line_with_coverage() {
        let log = "#2\tINITED cov: 5 ft: 6\n#900\tDONE   cov: 77 ft: 80\n###### dictionary\nDone";
        assert_eq!(super::last_progress(log), Some((900, 77)));
    }
}

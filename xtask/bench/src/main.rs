//! Benchmarks, one module each. Unless noted, they run three local nodes at QUORUM with 100-byte values.

#![allow(clippy::disallowed_methods, reason = "benchmarks use real processes, files and time")]

mod away;
mod cassandra;
mod cgroup;
mod changes;
mod chart;
mod cluster;
mod cold;
mod collisions;
mod compare;
mod cost;
mod data;
mod data_centers;
mod database;
mod dense;
mod drivers;
mod engines;
mod failures;
mod frames;
mod hostile;
mod http;
mod link;
mod load;
mod moving;
mod native_load;
mod operations;
mod overload;
mod profile;
mod report;
mod restart;
mod role_limits;
mod series;
mod size;
mod stages;
mod stats;
mod steps;
mod system;
mod training;
mod watch;
mod watcher;

use anyhow::Result;
use clap::Parser;
use std::path::PathBuf;
use std::process::ExitCode;
use xtask::process::{absolute, in_temp_dir};

/// Run a benchmark and print its results as Markdown
#[derive(Parser)]
#[command(name = "cargo xtask bench", bin_name = "cargo xtask bench")]
enum Benchmark {
    Report(report::ReportBench),
    Cassandra(cassandra::CassandraBench),
    Compare(compare::CompareBench),
    Http(http::HttpBench),
    Cold(cold::ColdBench),
    Dense(dense::DenseBench),
    Collisions(collisions::CollisionsBench),
    Restart(restart::RestartBench),
    Watch(watch::WatchBench),
    Overload(overload::OverloadBench),
    RoleLimits(role_limits::RoleLimitsBench),
    Failures(failures::FailuresBench),
    Away(away::AwayBench),
    Changes(changes::ChangesBench),
    Grow(moving::GrowBench),
    Join(moving::JoinBench),
    Wan(moving::WanBench),
    Series(series::SeriesBench),
    Operations(operations::OperationsBench),
    Size(size::SizeBench),
    Drivers(drivers::DriversBench),
    Engines(engines::EnginesBench),
    Steps(steps::StepsBench),
    Hostile(hostile::HostileBench),
    Cost(cost::CostBench),
    Profile(profile::ProfileBench),
    /// Run the training of `cargo xtask dist` on the instrumented binaries in a directory
    #[command(hide = true)]
    Train {
        #[arg(value_parser = absolute)]
        bin: PathBuf,
    },
}

fn main() -> ExitCode {
    match run(&Benchmark::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// Runs a benchmark in a temporary directory.
fn run(benchmark: &Benchmark) -> Result<()> {
    println!("{}\n", system::description());
    in_temp_dir(|work| match benchmark {
        Benchmark::Report(bench) => bench.run(work),
        Benchmark::Cassandra(bench) => bench.run(work),
        Benchmark::Compare(bench) => bench.run(work),
        Benchmark::Http(bench) => bench.run(work),
        Benchmark::Cold(bench) => bench.run(work),
        Benchmark::Dense(bench) => bench.run(work),
        Benchmark::Collisions(bench) => bench.run(work),
        Benchmark::Restart(bench) => bench.run(work),
        Benchmark::Watch(bench) => bench.run(work),
        Benchmark::Overload(bench) => bench.run(work),
        Benchmark::RoleLimits(bench) => bench.run(work),
        Benchmark::Failures(bench) => bench.run(work),
        Benchmark::Away(bench) => bench.run(work),
        Benchmark::Changes(bench) => bench.run(work),
        Benchmark::Grow(bench) => bench.run(work),
        Benchmark::Join(bench) => bench.run(work),
        Benchmark::Wan(bench) => bench.run(work),
        Benchmark::Series(bench) => bench.run(work),
        Benchmark::Operations(bench) => bench.run(work),
        Benchmark::Size(bench) => bench.run(work),
        Benchmark::Drivers(bench) => bench.run(work),
        Benchmark::Engines(bench) => bench.run(),
        Benchmark::Steps(bench) => bench.run(work),
        Benchmark::Hostile(bench) => bench.run(work),
        Benchmark::Cost(bench) => bench.run(work),
        Benchmark::Profile(bench) => bench.run(work),
        Benchmark::Train { bin } => training::run(bin, work),
    })
}

#[cfg(test)]
mod tests {
    use super::Benchmark;
    use clap::{CommandFactory, Subcommand};

    #[test]
    fn command_line_definition_is_consistent() {
        Benchmark::command().debug_assert();
    }

    #[test]
    fn every_documented_benchmark_exists() {
        let page = include_str!("../../../docs/evidence/benchmarks.md");
        let (_, table) =
            page.split_once("| name | measures |\n").expect("the page has a table of benchmarks");
        let cells = table.lines().map_while(|line| line.split('|').nth(1));
        let names: Vec<_> = cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)).collect();

        assert!(names.contains(&"compare"), "the table was not parsed: {names:?}");
        for name in names {
            assert!(Benchmark::has_subcommand(name), "there is no benchmark {name}");
        }
    }
}

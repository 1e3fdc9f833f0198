//! Benchmarks, one module each. Unless noted, they run three local nodes at QUORUM with 100-byte values.

#![allow(clippy::disallowed_methods, reason = "benchmarks use real processes, files and time")]

mod cassandra;
mod cgroup;
mod chart;
mod cluster;
mod compare;
mod comparison;
mod connection;
mod cost;
mod data;
mod data_centers;
mod database;
mod failures;
mod features;
mod frames;
mod generator;
mod hostile;
mod link;
mod load;
mod native_load;
mod overview;
mod profile;
mod report;
mod size;
mod stages;
mod stats;
mod stores;
mod system;
mod training;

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
    Stores(stores::StoresBench),
    Features(features::FeaturesBench),
    Failures(failures::FailuresBench),
    Size(size::SizeBench),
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
    println!("Machine: {}.\n", system::machine());
    in_temp_dir(|work| match benchmark {
        Benchmark::Report(bench) => bench.run(work),
        Benchmark::Cassandra(bench) => bench.run(work)?.map_or(Ok(()), overview::update),
        Benchmark::Compare(bench) => bench.run(work),
        Benchmark::Stores(bench) => bench.run(work)?.map_or(Ok(()), overview::update),
        Benchmark::Features(bench) => bench.run(work),
        Benchmark::Failures(bench) => bench.run(work),
        Benchmark::Size(bench) => bench.run(work),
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
        let rows = include_str!("../README.md").lines().filter_map(|line| line.strip_prefix("| `"));
        let names: Vec<_> = rows.filter_map(|row| row.split('`').next()).collect();

        assert!(names.contains(&"compare"), "the table was not parsed: {names:?}");
        for name in names {
            assert!(Benchmark::has_subcommand(name), "there is no benchmark {name}");
        }
    }
}

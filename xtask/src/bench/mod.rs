//! Benchmarks, one module each. Unless noted, they run three local nodes at QUORUM with 100-byte values.

mod allocations;
mod away;
mod callgrind;
pub(crate) mod cassandra;
mod changes;
mod chart;
mod cluster;
mod cold;
mod collisions;
mod compare;
pub(crate) mod data;
mod drivers;
mod engines;
mod failures;
pub(crate) mod hostile;
mod instructions;
mod larger;
mod moving;
mod native;
mod operations;
mod overload;
mod report;
mod restart;
mod role_limits;
mod scaling;
mod series;
pub(crate) mod size;
mod stages;
pub(crate) mod stats;
mod steps;
mod syscalls;
mod system;
mod watch;
mod watcher;

use crate::process::in_temp_dir;
use anyhow::Result;

/// The benchmarks. Each is described by the documentation of its options.
#[derive(clap::Subcommand)]
pub enum Benchmark {
    Report(report::ReportBench),
    Cassandra(cassandra::CassandraBench),
    Compare(compare::CompareBench),
    Larger(larger::LargerBench),
    Cluster(cluster::ClusterBench),
    Scaling(scaling::ScalingBench),
    Cold(cold::ColdBench),
    Collisions(collisions::CollisionsBench),
    Restart(restart::RestartBench),
    Watch(watch::WatchBench),
    Overload(overload::OverloadBench),
    RoleLimits(role_limits::RoleLimitsBench),
    Failures(failures::FailuresBench),
    Away(away::AwayBench),
    Changes(changes::ChangesBench),
    Grow(moving::GrowBench),
    Wan(moving::WanBench),
    Series(series::SeriesBench),
    Operations(operations::OperationsBench),
    Size(size::SizeBench),
    Native(native::NativeBench),
    Drivers(drivers::DriversBench),
    Engines(engines::EnginesBench),
    Steps(steps::StepsBench),
    Hostile(hostile::HostileBench),
    Stages(stages::StagesBench),
    Instructions(instructions::InstructionsBench),
    Allocations(allocations::AllocationsBench),
    Syscalls(syscalls::SyscallsBench),
}

/// Runs a benchmark in a temporary directory.
pub(crate) fn run(benchmark: &Benchmark) -> Result<()> {
    println!("{}\n", system::description());
    in_temp_dir(|work| match benchmark {
        Benchmark::Report(bench) => bench.run(work),
        Benchmark::Cassandra(bench) => bench.run(work),
        Benchmark::Compare(bench) => bench.run(work),
        Benchmark::Larger(bench) => bench.run(work),
        Benchmark::Cluster(bench) => bench.run(work),
        Benchmark::Scaling(bench) => bench.run(work),
        Benchmark::Cold(bench) => bench.run(work),
        Benchmark::Collisions(bench) => bench.run(work),
        Benchmark::Restart(bench) => bench.run(work),
        Benchmark::Watch(bench) => bench.run(work),
        Benchmark::Overload(bench) => bench.run(work),
        Benchmark::RoleLimits(bench) => bench.run(work),
        Benchmark::Failures(bench) => bench.run(work),
        Benchmark::Away(bench) => bench.run(work),
        Benchmark::Changes(bench) => bench.run(work),
        Benchmark::Grow(bench) => bench.run(work),
        Benchmark::Wan(bench) => bench.run(work),
        Benchmark::Series(bench) => bench.run(work),
        Benchmark::Operations(bench) => bench.run(work),
        Benchmark::Size(bench) => bench.run(work),
        Benchmark::Native(bench) => bench.run(work),
        Benchmark::Drivers(bench) => bench.run(work),
        Benchmark::Engines(bench) => bench.run(),
        Benchmark::Steps(bench) => bench.run(work),
        Benchmark::Hostile(bench) => bench.run(work),
        Benchmark::Stages(bench) => bench.run(work),
        Benchmark::Instructions(bench) => bench.run(work),
        Benchmark::Allocations(bench) => bench.run(work),
        Benchmark::Syscalls(bench) => bench.run(work),
    })
}

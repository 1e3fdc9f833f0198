//! Tests of the simulator. The library has no unit tests, which would compile it a second time.
//!
//! `cargo test` ignores those of many runs. `cargo xtask check` runs them on an optimised build, for every change.

mod absent;
mod availability;
mod causal_cells;
mod clocks;
mod collections;
mod conditions;
mod contexts;
mod counted_hints;
mod deadlock;
mod determinism;
mod disk;
mod expiry;
mod horizons;
mod large;
mod lone;
mod merging;
mod oracles;
mod partitions;
mod paxos;
mod planted;
mod renewal;
mod replace;
mod rollback;
mod saved_runs;
mod script;
mod seeds;
mod topology;
mod truncate;
mod warnings;

/// The allocator of the binary. With 200 nodes, that of glibc takes much of the time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

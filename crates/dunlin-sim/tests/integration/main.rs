//! Tests that run simulated clusters.

mod clocks;
mod collections;
mod conditions;
mod determinism;
mod partitions;
mod planted;
mod replace;
mod rollback;
mod seeds;
mod topology;

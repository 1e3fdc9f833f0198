//! The code that the development tasks share with the benchmarks in `bench/`.

#![allow(clippy::disallowed_methods, reason = "the tasks use real processes, files and time")]

pub mod build;
pub mod cassandra;
pub mod process;

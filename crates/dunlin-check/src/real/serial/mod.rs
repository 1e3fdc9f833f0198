//! The register, lock and counter workloads, which run beside the plain reads and writes.

mod client;
mod statement;
mod summary;

pub(super) use client::run_serial_clients;
pub(super) use statement::create_tables;
pub use summary::SerialSummary;

//! Metrics, log output and the monitoring of large sibling sets.

pub(crate) mod keys;
pub(crate) mod log;
pub mod metrics;
pub(crate) mod process_metrics;
pub(crate) mod siblings;

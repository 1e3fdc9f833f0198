//! Log output and the metrics of the process.

pub(crate) mod log;
pub(crate) mod process_metrics;

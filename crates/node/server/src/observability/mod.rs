//! Log output, the files of the audit log, and the metrics of the process.

pub(crate) mod audit;
pub(crate) mod log;
pub(crate) mod process_metrics;

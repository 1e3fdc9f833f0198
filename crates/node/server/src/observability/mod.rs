//! Log output, the files of the audit log, the metrics of the process, and checks that run in the background.

pub(crate) mod audit;
pub(crate) mod log;
pub(crate) mod process_metrics;
pub(crate) mod sibling_counts;
pub(crate) mod udp_buffers;

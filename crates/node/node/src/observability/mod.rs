//! Metrics, the text form of keys, and the monitoring of large sibling sets.

pub mod keys;
pub mod metrics;
pub mod siblings;

//! Versions that the node reports to drivers.

/// Release version reported to drivers. They look at the first two numbers: 4.0 implies server-side
/// `DESCRIBE`.
pub(super) const RELEASE_VERSION: &str =
    concat!("4.0.0-dunlin-", env!("CARGO_PKG_VERSION_MAJOR"), ".", env!("CARGO_PKG_VERSION_MINOR"));
/// CQL version reported to drivers.
pub(super) const CQL_VERSION: &str = "3.4.5";

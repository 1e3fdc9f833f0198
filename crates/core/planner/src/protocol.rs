//! The protocols in which a statement can arrive.

/// Wire protocol of a client. Native protocol clients were written for Cassandra, so they get Cassandra's
/// defaults.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClientProtocol {
    /// The text protocol: ring tokens start at 0, plain new tables keep siblings, and reads return all siblings.
    Text,
    /// Cassandra's native protocol: ring tokens start at -2^63, new tables are `last_write_wins`, and reads
    /// that do not select the causal context return one row per key.
    Native,
}

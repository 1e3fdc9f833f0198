//! Node configuration: its keys, their defaults and their validation.
//!
//! `conf/dunlin.toml` documents every key, and a test checks that its values equal the defaults defined here.

mod level;
mod memory;
mod sections;
mod size;
mod validate;

pub use level::parse_log_levels;
pub use memory::{MEMORY_MIN, MemoryShares};
pub use sections::{
    AdminSection, AuditSection, ClientSection, ClusterSection, GossipSection, InternodeSection,
    LimitsSection, LogFormat, LogSection, MetricsSection, NodeSection, RepairSection, ReplicationSection,
    StorageSection, TracingSection,
};
pub use size::Size;
pub use validate::is_loopback;

use serde::{Deserialize, Serialize};
use std::fmt::Display;

/// Complete configuration of a node.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Settings that all nodes of a cluster must share.
    pub cluster: ClusterSection,
    /// Name, location and data directory of this node.
    pub node: NodeSection,
    /// Internode transport settings.
    pub internode: InternodeSection,
    /// Client port settings.
    pub client: ClientSection,
    /// Admin HTTP settings.
    pub admin: AdminSection,
    /// Settings of the port for metrics and health probes.
    pub metrics: MetricsSection,
    /// Storage engine settings.
    pub storage: StorageSection,
    /// Request timeouts and hinted handoff.
    pub replication: ReplicationSection,
    /// Anti-entropy repair settings.
    pub repair: RepairSection,
    /// Membership and failure detection.
    pub gossip: GossipSection,
    /// Limits on connections, sizes and concurrency.
    pub limits: LimitsSection,
    /// Request tracing settings.
    pub tracing: TracingSection,
    /// The audit log and the slow query log.
    pub audit: AuditSection,
    /// Log level, format and destination.
    pub log: LogSection,
}

/// A configuration error, with a message meant for the operator.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ConfigError(pub String);

impl ConfigError {
    /// Returns the error `PLACE: REASON`. The place is a key, a file or an environment variable.
    pub fn at(place: impl Display, reason: impl Display) -> ConfigError {
        ConfigError(format!("{place}: {reason}"))
    }
}

/// Returns the closest known name by edit distance, for "did you mean" suggestions.
pub fn nearest<'a>(name: &str, known: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let near = known.map(|k| (strsim::damerau_levenshtein(name, k), k)).min()?;
    (near.0 <= name.len().max(3) / 2).then_some(near.1)
}

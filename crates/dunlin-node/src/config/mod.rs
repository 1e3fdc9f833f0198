//! Node configuration: its keys, their defaults and their validation.
//!
//! `conf/dunlin.toml` documents every key, and a test checks that its values equal the defaults defined here.

mod error;
mod level;
mod sections;
mod size;
mod validate;

pub use error::{ConfigError, nearest};
pub use level::parse_log_levels;
pub use sections::{
    AdminSection, ClientSection, ClusterSection, GossipSection, InternodeSection, LimitsSection, LogFormat,
    LogSection, NodeSection, RepairSection, ReplicationSection, StorageSection, TracingSection,
};
pub use size::Size;

use serde::{Deserialize, Serialize};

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
    /// Log level, format and destination.
    pub log: LogSection,
}

//! Keys of the values that each node gossips about itself, and their size limits.

/// Gossip key for the node name, which is the SAN of its certificate. Text.
pub const NAME: &str = "name";
/// Gossip key for the internode address, as `address:port`. Read by gossip itself.
pub const INTERNODE: &str = "internode";
/// Gossip key for the internode port of each of the node's workers, starting with the port of [`INTERNODE`], as
/// space-separated decimals.
pub const WORKER_PORTS: &str = "worker_ports";
/// Gossip key for the node's gossip interval in milliseconds, as decimal text. Read by gossip itself.
pub const INTERVAL: &str = "gossip_interval_ms";
/// Gossip key for the client address, as `address:port`.
pub const CLIENT: &str = "client";
/// Gossip key for the address that Cassandra drivers connect to, if enabled, as `address:port`.
pub const CQL: &str = "cql";
/// Gossip key for the admin API address, as `address:port`.
pub const ADMIN: &str = "admin";
/// Gossip key for the node's data centre name. Text.
pub const DATA_CENTER: &str = "data_center";
/// Gossip key for the node's rack name. Text.
pub const RACK: &str = "rack";
/// Gossip key for the node's weight in the ring, as decimal text.
pub const WEIGHT: &str = "weight";
/// Gossip key for the node's status. Text. Gossip itself interprets only [`STATUS_SHUTDOWN`]; the server
/// defines the other values.
pub const STATUS: &str = "status";
/// Gossip key for the reasons why the node is not serving: space-separated names, most severe first. Empty if
/// it is serving.
pub const NOT_READY_REASONS: &str = "obstacles";
/// Gossip key that is non-empty while the node serves with a ring and schema that too few members have confirmed.
pub const LONE: &str = "lone";
/// Gossip key for the size of the node's data in bytes, as decimal text.
pub const LOAD: &str = "load";
/// Gossip key for the hash of the node's chain. Peers with a different hash fetch it.
pub const CHAIN_DIGEST: &str = "chain_digest";
/// Gossip key for the version of the node's schema.
pub const SCHEMA_DIGEST: &str = "schema_digest";
/// Gossip key for the checksum of the node's schema. Peers with the same version and another checksum merge their schemas.
pub const SCHEMA_CHECKSUM: &str = "schema_checksum";
/// Gossip key for the node's software version. Text.
pub const VERSION: &str = "version";
/// Gossip key for the newest internode protocol revision that the node supports, as decimal text.
pub const REVISION: &str = "revision";
/// Gossip key for the newest internode protocol revision that the node knows all members to have reached, as decimal text.
pub const REVISION_IN_USE: &str = "revision_in_use";
/// Gossip key for the number of hints that the node stores for other nodes, as decimal text.
pub const HINTS: &str = "hints";
/// Gossip key for the node's report on its counted hints: the time before which it has none, the number of resets of the
/// purge horizons, the number of those hints, and the time of its last restore, as space-separated decimals.
/// Absent if no keyspace was ever sloppy.
pub const HANDED_OFF: &str = "handed_off";
/// Gossip key for the number of tables that delay writes, or recently did, because flushes or compactions
/// are behind. Decimal text.
pub const BACKLOG: &str = "backlog";
/// Gossip key for the first few tables of which the node has corrupt SSTables, as text for operators. Absent or empty if
/// there are none.
pub const CORRUPT: &str = "corrupt";
/// Gossip key that is present if the node has `client.superuser_file`, and therefore keeps logins turned on.
pub const SUPERUSER_FILE: &str = "superuser_file";

/// Gossip key for streaming progress during a topology change: ranges to fetch, ranges copied, ranges done,
/// bytes received and elapsed milliseconds, as space-separated decimals. Empty if no topology change is in
/// progress.
pub const COPYING: &str = "copying";

/// Gossip key for the node's part in topology changes: the epoch of the ring that it has saved, the layout version for
/// which it has streamed, whether it is failing to, and the epochs up to which it has made up for missed gains and missed
/// handovers, as space-separated decimals.
pub const PROGRESS: &str = "ring_progress";

/// Gossip key that is non-empty while the node refetches lost data from other replicas. The value is
/// `pending` if the loss affects only ranges that the node is gaining in a topology change. With any other
/// value, the node does not count as a complete source for other replicas.
pub const RESYNCING: &str = "resyncing";

/// Gossip key for the peers from which the node receives no direct messages; see [`crate::UnreachablePeer`].
/// Written and read by gossip itself.
pub const UNREACHABLE: &str = "unheard";

/// Value of [`STATUS`] that announces a shutdown. Peers mark the node down immediately, until its next start.
pub const STATUS_SHUTDOWN: &str = "SHUTDOWN";

/// Maximum length of a gossip key, in bytes.
pub const KEY_BYTES_MAX: usize = 64;
/// Maximum size of a gossip value, in bytes.
pub const VALUE_BYTES_MAX: usize = 4096;
/// Maximum number of gossip values per node.
pub const VALUES_MAX: usize = 64;
/// Maximum number of nodes tracked by gossip or listed in one message.
pub const NODES_MAX: usize = 4096;
/// Maximum length of the cluster name, in bytes.
pub const CLUSTER_NAME_BYTES_MAX: usize = 256;

//! Configuration sections and their defaults.

use super::Size;
use dunlin_cluster::LoneStart;
use dunlin_query::tracking::audit::AuditCategory::{self, Admin, Login, Rejected, Role, Schema};
use dunlin_ring::Partitioner;
use dunlin_types::limits;
use serde::{Deserialize, Serialize};
use std::num::NonZero;
use std::path::PathBuf;

/// Declares sections of the configuration. Each key is followed by the value that it has if it is left out.
macro_rules! sections {
    ($(
        $(#[$doc:meta])*
        pub struct $section:ident { $($(#[$key_doc:meta])* pub $key:ident: $ty:ty = $default:expr,)* }
    )*) => {$(
        $(#[$doc])*
        #[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
        #[serde(default, deny_unknown_fields)]
        pub struct $section { $($(#[$key_doc])* pub $key: $ty,)* }

        impl Default for $section {
            fn default() -> Self {
                $section { $($key: $default,)* }
            }
        }
    )*};
}

sections! {
    /// `[cluster]`: settings that all nodes of a cluster must share.
    pub struct ClusterSection {
        /// Cluster name. Nodes configured with a different name are rejected.
        pub name: String = "dunlin".into(),
        /// Internode addresses (`host:port`) that a node contacts to find the cluster. If no seed belongs to a
        /// cluster, one of them bootstraps it. If empty, this node bootstraps a cluster of its own.
        pub seeds: Vec<String> = Vec::new(),
        /// Replication factor of the keyspace `dunlin`, which the bootstrap node creates.
        pub default_replication_factor: u32 = 3,
        /// Number of vnodes in the ring, a power of two; fixed at cluster bootstrap.
        pub vnodes: u32 = 256,
        /// Hash function that maps keys to tokens; fixed at cluster bootstrap.
        pub partitioner: Partitioner = Partitioner::default(),
    }

    /// `[node]`: name, location and data directory of this node.
    pub struct NodeSection {
        /// Node name; must match the name in the node's certificate.
        pub name: String = "n1".into(),
        /// Path of the data directory.
        pub data_dir: PathBuf = "dunlin-data".into(),
        /// Rack of the node. Replicas of a key are placed on different racks if there are enough.
        pub rack: String = "r1".into(),
        /// Data centre of the node. If empty, a member keeps its data centre, and a new node is in `datacenter1`.
        pub data_center: String = String::new(),
        /// Weight of the node: its share of the ring relative to the other nodes.
        pub weight: u32 = 100,
        /// Number of workers, the threads that serve requests: 1 to 32, or 0 for three quarters of the cores that
        /// the process may use.
        pub workers: usize = 0,
        /// Memory that the node may use, from which [its limits follow](super::Config::memory_shares). The server replaces
        /// 0 by the limit of its control group, or half of the machine's memory if that is less.
        pub memory: Size = Size(0),
        /// Whether Linux may back the node's memory with transparent huge pages, which trades memory for speed.
        pub huge_pages: bool = false,
        /// Whether the node serves if it reaches too few members after a start.
        pub lone_start: LoneStart = LoneStart::Auto,
        /// Longest downtime in seconds, by its own clock, after which such a node uses that clock.
        pub lone_downtime_max_s: u64 = 86_400,
    }

    /// `[internode]`: QUIC with mutual TLS between nodes.
    pub struct InternodeSection {
        /// UDP address to listen on.
        pub address: String = "127.0.0.1:7000".into(),
        /// Address that other nodes use to reach this node; if empty, `address`.
        pub advertise: String = String::new(),
        /// UDP port of worker 1; further workers use the following ports, and worker 0 uses `address`. If 0, it
        /// is derived from the advertised port: 11000 for port 7000.
        pub worker_port: u16 = 0,
        /// Path of the cluster's CA certificate (PEM).
        pub ca: PathBuf = "certs/ca.crt".into(),
        /// Path of this node's certificate (PEM).
        pub certificate: PathBuf = "certs/n1.crt".into(),
        /// Path of this node's private key (PEM).
        pub key: PathBuf = "certs/n1.key".into(),
    }

    /// `[client]`: client ports for the text protocol, HTTP and the CQL native protocol.
    pub struct ClientSection {
        /// TCP address to listen on.
        pub address: String = "127.0.0.1:9041".into(),
        /// Address that clients use to reach this node; if empty, `address`.
        pub advertise: String = String::new(),
        /// Port of the CQL native protocol (v3 to v5) for Cassandra drivers and tools, on the host of `address`;
        /// 0 disables it.
        pub cql_port: u16 = 9042,
        /// Port of the HTTP interface, on the host of `address`; 0 disables it.
        pub http_port: u16 = 9040,
        /// Origins whose web pages may use the HTTP interface, such as `https://shop.example`.
        pub http_origins: Vec<String> = Vec::new(),
        /// Enables TLS on all client ports.
        pub tls: bool = false,
        /// Path of the certificate for the client ports (PEM); if empty, that of `[internode]`.
        pub certificate: PathBuf = PathBuf::new(),
        /// Path of the private key for the client ports (PEM); if empty, that of `[internode]`.
        pub key: PathBuf = PathBuf::new(),
        /// Path of the CA certificates (PEM) that issue client certificates; if empty, none is requested. A client
        /// with such a certificate is logged in as the role in its common name.
        pub ca: PathBuf = PathBuf::new(),
        /// Rejects connections without a client certificate.
        pub require_certificate: bool = false,
        /// Accepts TLS 1.2 on the client ports, in addition to TLS 1.3.
        pub allow_tls_1_2: bool = false,
        /// Allows unencrypted connections on an address other than loopback.
        pub allow_plaintext: bool = false,
        /// Allows clients without a login on an address other than loopback.
        pub allow_anonymous: bool = false,
        /// File containing the password of the superuser `admin`. If set on any node, clients must log in on all.
        pub superuser_file: PathBuf = PathBuf::new(),
        /// Seconds allowed for receiving a complete statement before the connection is closed.
        pub receive_timeout_s: u64 = 600,
        /// Seconds without a statement after which a connection is closed; 0 disables the timeout.
        pub idle_timeout_s: u64 = 28_800,
    }

    /// `[admin]`: the HTTP port for the admin API, metrics and health probes.
    pub struct AdminSection {
        /// TCP address to listen on.
        pub address: String = "127.0.0.1:7199".into(),
        /// Enables TLS, with the certificate of the client ports.
        pub tls: bool = false,
        /// Host names accepted in the `Host` header, here and on `client.http_port`, in addition to the node's own names.
        pub names: Vec<String> = Vec::new(),
        /// File containing the admin token that changes and sensitive reads must present. Required if clients must
        /// log in, unless `allow_open` is set.
        pub token_file: PathBuf = PathBuf::new(),
        /// Allows a wildcard address, and all requests of all callers, without a token.
        pub allow_open: bool = false,
        /// Allows a token without TLS on a non-loopback address.
        pub allow_plaintext: bool = false,
    }

    /// `[metrics]`: an HTTP port that serves only metrics and health probes.
    pub struct MetricsSection {
        /// TCP address to listen on; if empty, the port is not opened.
        pub address: String = String::new(),
    }

    /// `[storage]`: storage engine settings.
    pub struct StorageSection {
        /// Size at which a table's memtable is flushed to an SSTable; 0 derives it from `node.memory`.
        pub memtable_size: Size = Size(0),
        /// Total size of all memtables at which writes are rejected; 0 derives it from `node.memory`.
        pub memtables_size_max: Size = Size(0),
        /// Size of a commit log segment.
        pub log_segment_size: Size = Size::mib(64),
        /// Maximum size of the commit log; tables are flushed to keep it below this size.
        pub log_size_max: Size = Size::mib(512),
        /// Capacity of the cache of decompressed blocks, indexes and Bloom filters; 0 derives it from `node.memory`.
        pub block_cache_size: Size = Size(0),
        /// Maximum number of descriptors that stay open for SSTables. The server replaces 0 by an eighth of the process's
        /// limit, at most 16,384.
        pub open_files_max: u64 = 0,
        /// Makes block cache misses bypass the operating system's page cache while the SSTables are larger than
        /// the block cache.
        pub direct_reads: bool = false,
        /// Maximum number of threads that read SSTables from disk; they start on demand, and exit when idle.
        pub read_threads: usize = 64,
        /// Number of compaction threads.
        pub compaction_threads: usize = 1,
        /// Maximum combined write rate of all compaction threads, in bytes per second; 0 means unlimited.
        pub compaction_bytes_per_second: Size = Size::mib(64),
        /// Takes a snapshot of a table before it is dropped or truncated.
        pub auto_snapshot: bool = true,
        /// Seconds after which an automatic snapshot is deleted.
        pub auto_snapshot_keep_s: u64 = 604_800,
        /// Copies the commit log to `archive/` in the data directory, from where `dunlin backup archive` collects
        /// it.
        pub archive: bool = false,
        /// Maximum size of `archive/`; beyond it, the oldest data is dropped.
        pub archive_size_max: Size = Size::mib(4096),
    }

    /// `[replication]`: request timeouts and hinted handoff.
    pub struct ReplicationSection {
        /// Timeout of a read that does not specify one, in milliseconds.
        pub read_timeout_ms: u64 = 5_000,
        /// Timeout of a write that does not specify one, in milliseconds.
        pub write_timeout_ms: u64 = 5_000,
        /// Minimum hedge delay in milliseconds, after which a request also tries another replica. A table's
        /// `speculative_retry` may make a read try sooner.
        pub speculative_after_ms: u64 = 50,
        /// Hint window in seconds: no new hints are stored for a node whose oldest hint is older than this.
        pub hints_window_s: u64 = 10_800,
        /// Maximum total size of the hints stored for one node.
        pub hints_target_size_max: Size = Size::mib(1024),
        /// Maximum rate at which this node receives hints from all senders together, in bytes per second. Reduced
        /// under client load.
        pub hints_rate: Size = Size::mib(16),
    }

    /// `[repair]`: anti-entropy repair settings.
    pub struct RepairSection {
        /// Seconds in which each vnode is repaired about once against every other replica; 0 repairs only on
        /// demand.
        pub interval_s: u64 = 600,
        /// Seconds that a tombstone is kept in addition to the table's `gc_grace_seconds`. It allows for messages
        /// in flight and clock error. Below 240, the node warns, and shortens long timeouts to half of it.
        pub purge_margin_s: u64 = 240,
        /// Seconds of uptime for which nothing is deleted by age on account of a forward step of the cluster's time; at
        /// least 300 with the default margin.
        pub clock_step_hold_s: u64 = 24 * 3600,
        /// Seconds within which all data is read again and compared with its Merkle trees; 0 disables this.
        pub verify_interval_s: u64 = 7 * 24 * 3600,
        /// Maximum rate at which this node sends and receives the data of a topology change, in bytes per second; 0
        /// is no fixed limit. Reduced under client load.
        pub stream_rate: Size = Size(0),
        /// Rate below which client load does not reduce that, in bytes per second. Less than 4 MiB has no effect.
        pub stream_rate_min: Size = Size::mib(4),
    }

    /// `[gossip]`: membership and failure detection. All nodes should use the same values.
    pub struct GossipSection {
        /// Milliseconds between gossip rounds.
        pub interval_ms: u64 = 200,
        /// Suspicion level (phi) at which the failure detector marks a silent node down.
        pub phi_threshold: f64 = 8.0,
    }

    /// `[limits]`: limits on connections, sizes and concurrency.
    pub struct LimitsSection {
        /// Maximum number of client connections.
        pub connections: usize = limits::CONNECTIONS_MAX,
        /// Maximum number of pipelined statements read from one connection before the first has a response.
        pub pipeline: usize = limits::PIPELINE_MAX,
        /// Maximum size of a statement.
        pub statement_size_max: Size = Size(limits::STATEMENT_BYTES_MAX as u64),
        /// Maximum size of a value.
        pub value_size_max: Size = Size(limits::VALUE_BYTES_MAX as u64),
        /// Maximum number of concurrent requests from other nodes; further requests are rejected as overloaded.
        pub internode_requests: usize = 16_384,
        /// Maximum number of statements executed concurrently, over all clients.
        pub statements: usize = 8192,
        /// Mean latency, in milliseconds, above which the statement concurrency limit is reduced.
        pub latency_target_ms: u64 = 100,
        /// Maximum milliseconds that a statement waits in the admission queue.
        pub queue_wait_ms: u64 = 250,
        /// Maximum number of `WATCH` statements in progress.
        pub watch_polls: usize = 4096,
        /// Maximum number of concurrent admin requests.
        pub admin_requests: usize = 32,
    }

    /// `[tracing]`: export of request traces to OpenTelemetry.
    pub struct TracingSection {
        /// `host:port` of a collector that accepts OTLP over plain HTTP; if empty, no traces are sent.
        pub otlp_address: String = String::new(),
        /// Fraction of statements that are traced and exported, from 0 to 1.
        pub probability: f64 = 0.001,
    }

    /// `[audit]`: the audit log and the slow query log.
    pub struct AuditSection {
        /// Kinds of events to record: `login`, `role`, `schema`, `admin`, `rejected`, `read` and `write`.
        pub categories: Vec<AuditCategory> = vec![Login, Role, Schema, Admin, Rejected],
        /// Keyspaces whose reads and writes are recorded; if empty, all.
        pub keyspaces: Vec<String> = Vec::new(),
        /// Roles whose reads and writes are recorded; if empty, all.
        pub roles: Vec<String> = Vec::new(),
        /// Milliseconds from which a statement is written to the slow query log; 0 disables that log.
        pub slow_query_ms: u64 = 500,
        /// Directory of this node's files; if empty, `audit/` in the data directory.
        pub dir: PathBuf = PathBuf::new(),
        /// Size at which a stream continues in a new file.
        pub file_size: Size = Size::mib(16),
        /// Number of files that are kept of each stream.
        pub files: usize = 4,
    }

    /// `[log]`: log level, format and destination.
    pub struct LogSection {
        /// Log level: `off`, `error`, `warn`, `info`, `debug` or `trace`, optionally followed by per-target
        /// levels, as in `info,dunlin_gossip=debug`.
        pub level: String = "info".into(),
        /// Log format: `text` or `json`.
        pub format: LogFormat = LogFormat::Text,
        /// File to which log lines are appended; if empty, standard error.
        pub file: PathBuf = PathBuf::new(),
    }
}

/// Output format of log lines.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// Human-readable text.
    Text,
    /// One JSON object per line.
    Json,
}

/// Maximum number of workers of a node.
pub(super) const WORKERS_MAX: u16 = 32;
/// First worker port of a node whose main port is the default, [`MAIN_PORT`].
const FIRST_PORT: u16 = 11_000;
const MAIN_PORT: u16 = 7000;
/// Number of default port ranges. It is prime, so that main ports that differ by 1, 10, 100 or 1,000 get
/// different ranges. All of them lie below the ports that the kernel assigns.
const RANGES: u16 = 127;

impl ClientSection {
    /// Returns whether `superuser_file` is set.
    pub fn has_superuser(&self) -> bool {
        !self.superuser_file.as_os_str().is_empty()
    }
}

impl NodeSection {
    /// Returns the number of workers: `workers`, or if that is 0, three quarters of the cores that the process
    /// may use, given its CPU affinity and its container's CPU limit.
    pub fn worker_count(&self) -> usize {
        match self.workers {
            0 => workers_for(std::thread::available_parallelism().map_or(1, NonZero::get)),
            workers => workers,
        }
    }
}

fn workers_for(cores: usize) -> usize {
    (cores * 3 / 4).clamp(1, WORKERS_MAX.into())
}

impl InternodeSection {
    /// Returns the UDP ports of all workers but the first, of a node that has `workers`. They are 0, which
    /// selects any free port, if the main port is 0 and `worker_port` is not set.
    pub fn worker_ports(&self, workers: usize) -> Vec<u16> {
        let advertised = if self.advertise.is_empty() { &self.address } else { &self.advertise };
        let first = match (self.worker_port, port_of(advertised)) {
            (0, 0) => return vec![0; workers.saturating_sub(1)],
            (0, main) => FIRST_PORT + WORKERS_MAX * ((main % RANGES + RANGES - MAIN_PORT % RANGES) % RANGES),
            (first, _) => first,
        };
        (first..=u16::MAX).take(workers.saturating_sub(1)).collect()
    }
}

/// Returns the port of a `host:port` address, or 0 if it has none.
pub(super) fn port_of(address: &str) -> u16 {
    address.rsplit_once(':').and_then(|(_, port)| port.parse().ok()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn default_is_three_quarters_of_the_cores() {
        assert_eq!([1, 2, 3, 4, 8, 16, 43, 256].map(workers_for), [1, 1, 2, 3, 6, 12, 32, 32]);
    }

    #[test]
    fn nodes_on_one_address_get_different_ports() {
        let at =
            |port: u16| InternodeSection { address: format!("n1:{port}"), ..InternodeSection::default() };
        assert_eq!(at(7000).worker_ports(3), [11_000, 11_001]);
        assert_eq!(at(0).worker_ports(3), [0, 0]);
        assert_eq!(InternodeSection { worker_port: 500, ..at(7000) }.worker_ports(3), [500, 501]);
        assert_eq!(InternodeSection { advertise: "[::1]:7001".into(), ..at(7000) }.worker_ports(2), [11_032]);
        for step in [1, 10, 100, 1000] {
            let ports: BTreeSet<u16> =
                (0..20).flat_map(|node| at(7000 + node * step).worker_ports(32)).collect();
            assert_eq!(ports.len(), 20 * 31, "main ports {step} apart");
        }
    }
}

//! Translates the configuration into the settings of the node's components.

#[cfg(feature = "testing")]
mod small;

use crate::config::{AuditSection, ClientSection, Config, ConfigError};
use dunlin_cluster::clocks::ClockSettings;
use dunlin_cluster::{JoinMode, MembershipSettings};
use dunlin_local_replica::ThreadOptions;
use dunlin_peers::config::{RepairConfig, ReplicationConfig};
use dunlin_query::ClientSettings;
use dunlin_query::limits::admission::AdmissionSettings;
use dunlin_query::limits::concurrency_limit::ConcurrencyLimitSettings;
use dunlin_query::tracking::audit::AuditFilter;
use dunlin_replication::hints::HintConfig;
use dunlin_ring::Member;
use dunlin_storage::EngineOptions;
use dunlin_storage::parallel::Threads;
use dunlin_types::HostId;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

/// Version of the software.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Highest default of `storage.open_files_max`.
pub const OPEN_FILES_MAX: u64 = 16_384;

/// Lower bound of the adaptive statement concurrency limit, however high the latency.
const STATEMENTS_MIN: usize = 64;
/// Approximate memory of a cached request id.
const REQUEST_ID_BYTES: usize = 184;

/// Execution mode of the store's blocking work.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StoreMode {
    /// Dedicated threads, with group commit.
    Threads,
    /// The runtime's blocking calls, on virtual time and with small sizes, for simulation.
    #[cfg(feature = "testing")]
    Inline,
}

/// Returns the storage engine's options.
pub fn engine(config: &Config, mode: StoreMode) -> EngineOptions {
    let archive_bytes_max = if config.storage.archive { config.storage.archive_size_max.0 } else { 0 };
    let shares = config.memory_shares();
    let open_files_max = Some(config.storage.open_files_max).filter(|max| *max > 0);
    match mode {
        StoreMode::Threads => EngineOptions {
            log_segment_bytes: config.storage.log_segment_size.0,
            log_bytes_max: config.storage.log_size_max.0,
            log_buffer_bytes: shares.log_buffer.to_usize(),
            // The notes of a write take up to twice the memory of its request id.
            notes_bytes_max: 2 * shares.request_ids.0,
            archive_bytes_max,
            memtable_bytes: shares.memtable.0,
            memtables_bytes_max: shares.memtables.0,
            block_cache_bytes: shares.block_cache.0,
            open_files_max: open_files_max.unwrap_or(OPEN_FILES_MAX),
            direct_reads: config.storage.direct_reads,
            parallel: Threads::available(),
            stopwatch: Some(crate::runtime::stopwatch),
            ..EngineOptions::default()
        },
        #[cfg(feature = "testing")]
        StoreMode::Inline => EngineOptions { archive_bytes_max, ..small::engine(config) },
    }
}

/// Returns the options of the store's threads.
pub fn threads(config: &Config) -> ThreadOptions {
    let storage = &config.storage;
    ThreadOptions {
        read_threads: storage.read_threads,
        undelivered_bytes: config.memory_shares().undelivered.to_usize(),
        compaction_threads: storage.compaction_threads,
        compaction_bytes_per_second: storage.compaction_bytes_per_second.0,
        flush_every_bytes: config.memory_shares().memtable.0 / 8,
        level0_max: EngineOptions::default().compaction.level0_max,
    }
}

/// Returns the settings of hinted handoff.
pub fn hints(config: &Config) -> HintConfig {
    let shares = config.memory_shares();
    HintConfig {
        window: Duration::from_secs(config.replication.hints_window_s).into(),
        target_bytes_max: config.replication.hints_target_size_max.0.into(),
        rate_bytes: config.replication.hints_rate.0.into(),
        pending_bytes_max: shares.pending_hints.0,
        index_bytes_max: shares.hint_index.to_usize(),
        batch_log_bytes_max: shares.batch_log.to_usize(),
        ..HintConfig::default()
    }
}

/// Returns the replication settings.
pub fn replication(config: &Config, mode: StoreMode) -> ReplicationConfig {
    let defaults = match mode {
        StoreMode::Threads => ReplicationConfig::default(),
        #[cfg(feature = "testing")]
        StoreMode::Inline => small::replication(),
    };
    ReplicationConfig {
        speculative_after: Duration::from_millis(config.replication.speculative_after_ms),
        record_memory_bytes: config.memory_shares().records.to_usize(),
        request_ids: config.memory_shares().request_ids.to_usize() / REQUEST_ID_BYTES,
        repair: RepairConfig {
            interval: Duration::from_secs(config.repair.interval_s).into(),
            verify_interval: Duration::from_secs(config.repair.verify_interval_s),
            stream_rate: config.repair.stream_rate.0.into(),
            stream_rate_min: config.repair.stream_rate_min.0.into(),
            ..defaults.repair
        },
        ..defaults
    }
}

/// Returns the settings of the confirmed and the steady time.
pub fn clocks(config: &Config) -> ClockSettings {
    ClockSettings {
        bounds: config.time_bounds(),
        step_hold: Duration::from_secs(config.repair.clock_step_hold_s),
        lone_downtime_max: Duration::from_secs(config.node.lone_downtime_max_s),
    }
}

/// Returns the limits and timeouts for the clients of a node with `workers`.
pub fn clients(config: &Config, workers: usize) -> ClientSettings {
    let ceiling = config.statements_max();
    let shares = config.memory_shares();
    ClientSettings {
        admission: AdmissionSettings {
            limit: ConcurrencyLimitSettings {
                floor: STATEMENTS_MIN.min(ceiling),
                ceiling,
                target: Duration::from_millis(config.limits.latency_target_ms),
            },
            queue: 2 * ceiling,
            wait: Duration::from_millis(config.limits.queue_wait_ms),
        },
        read_timeout: Duration::from_millis(config.replication.read_timeout_ms).into(),
        write_timeout: Duration::from_millis(config.replication.write_timeout_ms).into(),
        workers,
        connections: config.connections_max(),
        connection_bytes: config.connection_buffer_size(),
        statement_bytes: config.statement_size_max().to_usize(),
        value_bytes: config.limits.value_size_max.to_usize(),
        watch_polls: config.limits.watch_polls,
        receive_timeout: Duration::from_secs(config.client.receive_timeout_s),
        idle_timeout: Duration::from_secs(config.client.idle_timeout_s),
        pipeline: config.limits.pipeline,
        exports_traces: !config.tracing.otlp_address.is_empty(),
        trace_probability: config.tracing.probability.into(),
        audit: audit_filter(config),
        slow_query: Duration::from_millis(config.audit.slow_query_ms).into(),
        scan_timeout: Duration::from_secs(10),
        stall_timeout: Duration::from_secs(30),
        page_bytes: 4 << 20,
        unpaged_bytes: 64 << 20,
        pipeline_in_parallel: 128,
        input_bytes: shares.input.to_usize(),
        work_bytes: shares.work.to_usize(),
        unsent_bytes: shares.unsent.to_usize(),
    }
}

/// Returns the selection of the audit log's records.
pub fn audit_filter(config: &Config) -> AuditFilter {
    let AuditSection { categories, keyspaces, roles, .. } = config.audit.clone();
    AuditFilter { categories, keyspaces, roles }
}

/// Returns the settings of membership. `is_new` tells whether the cluster is being set up.
pub fn membership(config: &Config, entry: JoinMode, is_new: bool) -> MembershipSettings {
    MembershipSettings {
        cluster_name: config.cluster.name.clone(),
        vnodes: config.cluster.vnodes,
        partitioner: config.cluster.partitioner,
        join_mode: entry,
        is_new,
        default_replication_factor: config.cluster.default_replication_factor,
        requires_logins: config.client.has_superuser(),
        lone_start: config.node.lone_start,
        gossip_interval: Duration::from_millis(config.gossip.interval_ms),
        phi_threshold: config.gossip.phi_threshold,
        version: VERSION,
        revision: dunlin_peers::message::REVISION,
    }
}

/// A client port on the host of `client.address`, which can be disabled.
pub struct OptionalPort {
    /// Name of its setting.
    pub key: &'static str,
    /// Name of its clients in messages.
    pub clients: &'static str,
    port: u16,
    default: u16,
}

impl OptionalPort {
    /// Returns the port of the CQL native protocol.
    pub fn cql(config: &Config) -> OptionalPort {
        let default = ClientSection::default().cql_port;
        OptionalPort {
            key: "client.cql_port",
            clients: "Cassandra drivers",
            port: config.client.cql_port,
            default,
        }
    }

    /// Returns the port of the HTTP interface.
    pub fn http(config: &Config) -> OptionalPort {
        let default = ClientSection::default().http_port;
        OptionalPort {
            key: "client.http_port",
            clients: "HTTP clients",
            port: config.client.http_port,
            default,
        }
    }

    /// Returns the listen address, given that of the text protocol, or `None` if the port is disabled. If the text
    /// protocol takes any free port, so does this one.
    pub fn address(&self, client: SocketAddr) -> Option<SocketAddr> {
        (self.port > 0).then(|| SocketAddr::new(client.ip(), if client.port() == 0 { 0 } else { self.port }))
    }

    /// Returns whether the node may start although binding the port failed with `error`. This is so if the
    /// port is in use and is the default one, which several nodes on one address cannot share.
    pub fn may_skip(&self, error: &io::Error) -> bool {
        error.kind() == io::ErrorKind::AddrInUse && self.port == self.default
    }
}

/// Builds this node's entry in the cluster's member list from its configuration.
pub fn member(config: &Config, host: HostId, internode: SocketAddr) -> Result<Member, ConfigError> {
    let client = match config.client.advertise.as_str() {
        "" => reachable(literal("client.address", &config.client.address)?, internode),
        advertised => literal("client.advertise", advertised)?,
    };
    Ok(Member {
        host,
        name: config.node.name.clone(),
        rack: config.node.rack.clone(),
        data_center: config.node.data_center.clone(),
        weight: config.node.weight,
        internode,
        client,
        admin: reachable(literal("admin.address", &config.admin.address)?, internode),
    })
}

/// Replaces a wildcard listen address with the node's internode IP address, keeping the port.
fn reachable(listen: SocketAddr, internode: SocketAddr) -> SocketAddr {
    if listen.ip().is_unspecified() { SocketAddr::new(internode.ip(), listen.port()) } else { listen }
}

/// Parses an address of the configuration, whose host name has been resolved. `key` names it in the error.
pub fn literal(key: &str, address: &str) -> Result<SocketAddr, ConfigError> {
    address.parse().map_err(|_| ConfigError::at(key, format!("{address:?} is not an IP address with a port")))
}

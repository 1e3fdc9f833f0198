//! The configuration in the words of the parts.

use crate::client::ClientSettings;
use crate::client::admission::AdmissionSettings;
use crate::client::limit::LimitSettings;
use crate::config::{ClientSection, Config, ConfigError};
use crate::kept::Keep;
use crate::membership::{Entry, MembershipSettings};
use crate::store::{StoreMode, ThreadOptions};
use dunlin_replication::config::{RepairConfig, ReplicationConfig};
use dunlin_replication::hints::HintConfig;
use dunlin_ring::Member;
use dunlin_storage::EngineOptions;
use dunlin_storage::parallel::Threads;
use dunlin_types::HostId;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// Version of the software.
pub(crate) const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Statements that are worked on at once however slow they are.
const STATEMENTS_MIN: usize = 64;

/// Sizes of the engine; small ones inline, so that simulation meets every border.
pub(crate) fn engine(config: &Config, mode: StoreMode) -> EngineOptions {
    match mode {
        StoreMode::Inline => EngineOptions::small(),
        StoreMode::Threads => EngineOptions {
            log_segment_bytes: config.storage.log_segment_size.0,
            log_bytes_max: config.storage.log_size_max.0,
            archive_bytes_max: if config.storage.archive { config.storage.archive_size_max.0 } else { 0 },
            memtable_bytes: config.storage.memtable_size.0,
            memtables_bytes_max: config.storage.memtables_size_max.0,
            block_cache_bytes: config.storage.block_cache_size.0,
            direct_reads: config.storage.direct_reads,
            parallel: Arc::new(Threads::available()),
            ..EngineOptions::default()
        },
    }
}

/// Threads of the store.
pub(crate) fn threads(config: &Config) -> ThreadOptions {
    let storage = &config.storage;
    ThreadOptions {
        compaction_threads: storage.compaction_threads,
        compaction_bytes_per_second: storage.compaction_bytes_per_second.0,
        flush_every_bytes: storage.memtable_size.0 / 8,
        level0_max: EngineOptions::default().compaction.level0_max,
    }
}

pub(crate) fn hints(config: &Config) -> HintConfig {
    HintConfig {
        window: Duration::from_secs(config.replication.hints_window_s).into(),
        target_bytes_max: config.replication.hints_target_size_max.0.into(),
        rate_bytes: config.replication.hints_rate.0.into(),
        ..HintConfig::default()
    }
}

pub(crate) fn replication(config: &Config) -> ReplicationConfig {
    ReplicationConfig {
        speculative_after: Duration::from_millis(config.replication.speculative_after_ms),
        repair: RepairConfig {
            interval: Duration::from_secs(config.repair.interval_s).into(),
            purge_margin: Duration::from_secs(config.repair.purge_margin_s),
            ..RepairConfig::default()
        },
        ..ReplicationConfig::default()
    }
}

pub(crate) fn clients(config: &Config) -> ClientSettings {
    let ceiling = config.limits.statements;
    ClientSettings {
        admission: AdmissionSettings {
            limit: LimitSettings {
                floor: STATEMENTS_MIN.min(ceiling),
                ceiling,
                target: Duration::from_millis(config.limits.latency_target_ms),
            },
            queue: 2 * ceiling,
            wait: Duration::from_millis(config.limits.queue_wait_ms),
        },
        read_timeout: Duration::from_millis(config.replication.read_timeout_ms).into(),
        write_timeout: Duration::from_millis(config.replication.write_timeout_ms).into(),
        connections: config.limits.connections,
        statement_bytes: config.limits.statement_size_max.to_usize(),
        value_bytes: config.limits.value_size_max.to_usize(),
        receive_timeout: Duration::from_secs(config.client.receive_timeout_s),
        idle_timeout: Duration::from_secs(config.client.idle_timeout_s),
        pipeline: config.limits.pipeline,
        exports_traces: !config.tracing.otlp_address.is_empty(),
        trace_probability: config.tracing.probability.into(),
        ..ClientSettings::default()
    }
}

pub(crate) fn keep(config: &Config) -> Keep {
    let storage = &config.storage;
    Keep { rows: storage.auto_snapshot, most: Duration::from_secs(storage.auto_snapshot_keep_s) }
}

pub(crate) fn membership(config: &Config, entry: Entry, is_new: bool) -> MembershipSettings {
    MembershipSettings {
        cluster_name: config.cluster.name.clone(),
        vnodes: config.cluster.vnodes,
        partitioner: config.cluster.partitioner,
        entry,
        is_new,
        default_replication_factor: config.cluster.default_replication_factor,
        gossip_interval: Duration::from_millis(config.gossip.interval_ms),
        phi_threshold: config.gossip.phi_threshold,
        version: VERSION,
    }
}

/// Where the native protocol of CQL is heard, beside a client port at `client`; where that one is any free port, so is
/// this.
pub(crate) fn cql(config: &Config, client: SocketAddr) -> Option<SocketAddr> {
    let port = Some(config.client.cql_port).filter(|port| *port > 0)?;
    Some(SocketAddr::new(client.ip(), if client.port() == 0 { 0 } else { port }))
}

/// Whether a node starts although it cannot listen there: nobody has chosen the standard port, which several nodes on one
/// address cannot share.
pub(crate) fn may_lack_cql(config: &Config, error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::AddrInUse && config.client.cql_port == ClientSection::default().cql_port
}

/// This node as a member.
pub(crate) fn member(config: &Config, host: HostId, internode: SocketAddr) -> Result<Member, ConfigError> {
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

/// An address that listens everywhere is reached where other nodes reach this one.
fn reachable(listen: SocketAddr, internode: SocketAddr) -> SocketAddr {
    if listen.ip().is_unspecified() { SocketAddr::new(internode.ip(), listen.port()) } else { listen }
}

fn literal(key: &'static str, address: &str) -> Result<SocketAddr, ConfigError> {
    address
        .parse()
        .map_err(|_| ConfigError::Invalid { key, message: format!("{address:?} is not a literal address") })
}

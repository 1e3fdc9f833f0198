//! Client traffic endpoints: connections (`clientstats`), hot keys (`toppartitions`) and latencies
//! (`proxyhistograms`, `tablehistograms`), and the statistics of `WATCH` and of Paxos (`paxosstats`).

use super::status::named_table;
use super::work::{self, age_s};
use crate::admin::AdminError;
use dunlin_admin::{
    ClientGroup, ClientStatsResponse, PartitionCount, PaxosStatsResponse, Percentiles, ProxyHistograms,
    StalledPartition, TableHistograms, TableParams, TopParams, TopPartitions,
};
use dunlin_cas::PaxosStats;
use dunlin_node::Node;
use dunlin_node::observability::keys::partition_text;
use dunlin_node::observability::metrics::SampleWriter;
use dunlin_peers::load::hot_keys::{Frequency, KeyAccess, RequestSampler, SampledKey};
use dunlin_peers::load::latencies::LatencyBuckets;
use dunlin_peers::node::unfinished_registers::StalledRegister;
use dunlin_query::tracking::connected::{ClientDetails, OpenConnection};
use dunlin_storage::{Engine, EngineError, ReadMode};
use dunlin_types::record::Origin;
use dunlin_types::record::row::Row;
use dunlin_types::{Record, RecordValue, TableId, Token, TokenRange};
use dunlin_watch::{WatchResetReason, WatchStats};
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

/// Default number of keys listed by `toppartitions`.
const TOP: usize = 10;
/// Number of ring segments from which `tablehistograms` samples rows. Tokens are hashes, so any segment gives
/// a fair sample.
const SAMPLE_SEGMENTS: u64 = 16;
/// Maximum number of rows sampled per segment.
const SEGMENT_ROWS_MAX: usize = 64;
/// Maximum number of bytes sampled per segment.
const SEGMENT_BYTES_MAX: u64 = 4 << 20;

/// Handles `clientstats`: open connections, grouped by client.
pub(super) fn clients(node: &Node) -> ClientStatsResponse {
    let non_empty = |text: String| Some(text).filter(|text| !text.is_empty());
    let mut groups = BTreeMap::new();
    for OpenConnection { peer, protocol, is_tls, client } in node.main().clients.connected.connections() {
        let ClientDetails { user, driver, version, .. } = client.details.lock().clone();
        let key = (peer.ip(), protocol, is_tls, user.clone(), driver.clone(), version.clone());
        let group = groups.entry(key).or_insert_with(|| ClientGroup {
            address: peer.ip().to_string(),
            protocol: protocol.to_owned(),
            ssl: is_tls,
            user: non_empty(user),
            driver_name: non_empty(driver),
            driver_version: non_empty(version),
            connections: 0,
            requests: 0,
        });
        group.connections += 1;
        group.requests += client.statements();
    }

    let clients: Vec<ClientGroup> = groups.into_values().collect();
    ClientStatsResponse {
        connections: clients.iter().map(|kind| kind.connections).sum(),
        clients,
        watch_polls_waiting: polls_waiting(node),
        watch_resets: watch_resets(node).map(|(reason, count)| (reason.to_owned(), count)).collect(),
    }
}

/// Handles `toppartitions`: the keys most often read and written recently on this node.
pub(super) fn top_partitions(node: &Node, params: &TopParams) -> Result<TopPartitions, AdminError> {
    let (reads, over_s) = most_frequent(node, params, KeyAccess::Read)?;
    let (writes, _) = most_frequent(node, params, KeyAccess::Write)?;
    Ok(TopPartitions { over_s, reads, writes })
}

/// Returns the partitions with the most requests of one kind, and the sampled period in seconds.
fn most_frequent(
    node: &Node,
    params: &TopParams,
    access: KeyAccess,
) -> Result<(Vec<PartitionCount>, u64), AdminError> {
    let tables = work::tables(node, &params.scope)?;
    let view = node.view();
    let partition = |((table, key), found): (SampledKey, Frequency)| {
        let def = view.schema.table_by_id(table)?;
        let key = match access {
            // A read names its partition by the prefix of its storage keys.
            KeyAccess::Read => partition_text(def, def.partition_of(key.as_bytes()))?,
            KeyAccess::Write | KeyAccess::Contended => partition_text(def, key.as_bytes())?,
        };
        let table = format!("{}.{}", def.keyspace, def.name);
        Some(PartitionCount { table, key, count: found.count, error: found.error })
    };
    let (keys, over) = RequestSampler::keys(&samplers(node), access, node.runtime.mono());
    let wanted = keys.into_iter().filter(|((table, _), _)| tables.contains(table));
    Ok((
        wanted.filter_map(partition).take(params.top.unwrap_or(TOP)).collect(),
        over.min(node.uptime()).as_secs(),
    ))
}

/// Returns the request sampler of each worker.
fn samplers(node: &Node) -> Vec<&RequestSampler> {
    node.workers.iter().map(|worker| &worker.coordinator.core().foreground.sampler).collect()
}

/// Handles `proxyhistograms`: latencies of the statements that this node received recently.
pub(super) fn proxy_histograms(node: &Node) -> ProxyHistograms {
    let (recent, over) = node.metrics.recent_latencies(node.runtime.mono());
    let all = |operations: &[&str]| {
        let mut all = LatencyBuckets::default();
        for found in operations.iter().filter_map(|name| recent.get(*name)) {
            all.join(found);
        }
        percentiles(&all)
    };
    let ever = node.metrics.latencies();
    let total = |operations: &[&str]| {
        operations.iter().filter_map(|name| ever.get(*name)).map(LatencyBuckets::count).sum()
    };
    ProxyHistograms {
        over_s: over.as_secs(),
        read_us: all(&["get", "slice", "get_many"]),
        write_us: all(&["put", "delete", "batch"]),
        range_us: all(&["scan"]),
        cas_read_us: all(&["serial_read"]),
        cas_write_us: all(&["cas", "counter"]),
        reads_total: total(&["get", "slice", "get_many", "scan", "serial_read"]),
        writes_total: total(&["put", "delete", "batch", "cas", "counter"]),
    }
}

fn percentiles(latencies: &LatencyBuckets) -> Percentiles {
    Percentiles::new(latencies.count(), |share| latencies.quantile_us(share))
}

/// Handles `tablehistograms`: a table's read and write latencies, and the distribution of its rows' sizes on
/// this node.
pub(super) async fn table_histograms(
    node: &Arc<Node>,
    params: &TableParams,
) -> Result<TableHistograms, AdminError> {
    let def = named_table(node, &params.keyspace, &params.table)?;
    let table = def.id;
    let sample = work::off_worker(node, move |node| {
        RowSample::of(node.store.engine(), table).map_err(|e| AdminError::Failed(e.to_string()))
    });
    let RowSample { sstables, bytes, cells } = sample.await?;

    let samplers = samplers(node);
    let times = |access| {
        let mut all = LatencyBuckets::default();
        for sampler in &samplers {
            all.join(&sampler.latencies(def.id, access, node.runtime.mono()));
        }
        percentiles(&all)
    };

    Ok(TableHistograms {
        table: format!("{}.{}", def.keyspace, def.name),
        read_us: times(KeyAccess::Read),
        write_us: times(KeyAccess::Write),
        sstables: percentiles_of(sstables),
        row_bytes: percentiles_of(bytes),
        cells: percentiles_of(cells),
    })
}

/// Measurements of a sample of a table's rows.
#[derive(Default)]
struct RowSample {
    sstables: Vec<u64>,
    bytes: Vec<u64>,
    cells: Vec<u64>,
}

impl RowSample {
    fn of(engine: &Engine, table: TableId) -> Result<RowSample, EngineError> {
        let mut rows = RowSample::default();
        let stretch = u64::MAX / SAMPLE_SEGMENTS;
        for first in (0..SAMPLE_SEGMENTS).map(|place| place * stretch) {
            let range = TokenRange { first: Token(first), last: Token(first + (stretch - 1)) };
            let mut tokens = Vec::with_capacity(SEGMENT_ROWS_MAX);
            let mut seen = 0;
            engine.examine(
                table,
                range,
                None,
                SEGMENT_ROWS_MAX,
                ReadMode::Background,
                |token, key, record| {
                    let Some(record) = record else { return ControlFlow::Continue(()) };
                    let bytes = (key.len() + record.len()) as u64;
                    tokens.push(token);
                    rows.bytes.push(bytes);
                    rows.cells.push(cells(record));
                    seen += bytes;
                    if tokens.len() >= SEGMENT_ROWS_MAX || seen >= SEGMENT_BYTES_MAX {
                        ControlFlow::Break(())
                    } else {
                        ControlFlow::Continue(())
                    }
                },
            )?;

            for token in tokens {
                rows.sstables.push(engine.sstables_to_read(table, token)? as u64);
            }
        }
        Ok(rows)
    }
}

/// Counts the cells with a value in an encoded record, summed over its siblings.
fn cells(record: &[u8]) -> u64 {
    let of =
        |origin: Origin, value: &RecordValue| Row::decode(origin, value).map_or(0, |row| row.value_count());
    let cells = match Record::decode_slice(record) {
        Ok(Record::Siblings(set)) => set.stored_rows().map(|row| of(Origin::Client, row)).sum(),
        Ok(Record::Latest(latest)) => of(latest.origin, &latest.value),
        Ok(Record::RangeTombstones(_) | Record::Bundle(_) | Record::Paxos(_)) => 0,
        // Not expected: the engine has already validated the record.
        Err(_) => 0,
    };
    cells as u64
}

#[expect(clippy::cast_possible_truncation, reason = "the result is an index")]
fn percentiles_of(mut values: Vec<u64>) -> Percentiles {
    values.sort_unstable();
    let at = |share: f64| (values.len().saturating_sub(1) as f64 * share).round() as usize;
    Percentiles::new(values.len() as u64, |share| values.get(at(share)).copied())
}

fn watch_total(node: &Node, counter: impl Fn(&WatchStats) -> &AtomicU64) -> u64 {
    node.total(|worker| counter(&worker.clients.watch.stats))
}

/// Returns the number of statements that are waiting for a change.
fn polls_waiting(node: &Node) -> u64 {
    watch_total(node, |stats| &stats.polls_waiting)
}

/// Returns the name of each reason for a reset, with its count.
fn watch_resets(node: &Node) -> impl Iterator<Item = (&'static str, u64)> {
    let reasons = WatchResetReason::ALL.into_iter().enumerate();
    reasons.map(|(at, reason)| (reason.name(), watch_total(node, |stats| &stats.resets[at])))
}

/// Writes the metrics of `WATCH`.
pub(super) fn watch_samples(node: &Node, out: &mut SampleWriter<'_>) {
    for (reason, count) in watch_resets(node) {
        let help = "Times that a watcher had to start again with all rows";
        out.with("reason", reason).counter("watch_resets", help, count);
    }
    out.gauge("watch_polls_waiting", "WATCH statements that are waiting for a change", polls_waiting(node));
    let help = "Rows that WATCH returned, including deleted ones";
    out.counter("watch_rows_delivered", help, watch_total(node, |stats| &stats.rows_delivered));
    let help = "Changes that WATCH skipped because it had delivered them from another replica";
    out.counter("watch_duplicates_skipped", help, watch_total(node, |stats| &stats.duplicates_skipped));
    let help = "Changes that WATCH had to repair because no quorum had the same record";
    out.counter("watch_quorum_reads", help, watch_total(node, |stats| &stats.quorum_reads));
}

/// Maximum number of stalled partitions that are listed.
const STALLED_MAX: usize = 10;

/// The metric name, description and field of each Paxos counter.
const PAXOS_COUNTERS: [(&str, &str, fn(&PaxosStats) -> &AtomicU64); 11] = [
    ("paxos_applied", "Conditional statements and counter updates that were applied", |s| &s.applied),
    ("paxos_not_applied", "Conditional statements whose condition did not hold", |s| &s.not_applied),
    (
        "paxos_unknown_outcomes",
        "Conditional statements and counter updates that failed with applied=maybe",
        |s| &s.unknown_outcomes,
    ),
    ("paxos_serial_reads", "Reads at SERIAL or LOCAL_SERIAL", |s| &s.serial_reads),
    ("paxos_quick_reads", "Serial reads that needed no proposer", |s| &s.quick_reads),
    ("paxos_failovers", "Requests resent to another proposer", |s| &s.failovers),
    ("paxos_rounds", "Prepare and Accept rounds of this node's proposers", |s| &s.rounds),
    ("paxos_preemptions", "Ballots that were preempted by another proposer", |s| &s.preemptions),
    ("paxos_contended", "Requests that waited for others on their partition", |s| &s.contended),
    ("paxos_duplicates", "Retries that got the result of an earlier attempt", |s| &s.duplicates),
    ("paxos_recoveries", "Ballots that found unfinished changes of an earlier one", |s| &s.recoveries),
];

/// Returns the sum of a Paxos counter over all workers.
fn paxos_total(node: &Node, counter: fn(&PaxosStats) -> &AtomicU64) -> u64 {
    node.total(|worker| counter(&worker.clients.proposer.stats))
}

/// Writes the Paxos metrics.
pub(super) fn paxos_samples(node: &Node, out: &mut SampleWriter<'_>) {
    for (name, help, counter) in PAXOS_COUNTERS {
        out.counter(name, help, paxos_total(node, counter));
    }
    let help = "Partitions with unfinished Paxos changes, including those of running statements";
    out.gauge("paxos_unfinished", help, node.coordinator().core().node.unfinished.count());
}

/// Handles `paxosstats`.
pub(super) fn paxos_stats(node: &Node, params: &TopParams) -> Result<PaxosStatsResponse, AdminError> {
    let view = node.view();
    let unfinished = &node.coordinator().core().node.unfinished;
    let describe = |StalledRegister { table, partition, oldest_change }| {
        Some(StalledPartition {
            table: view.name_of_table(table),
            key: partition_text(view.schema.table_by_id(table)?, partition.as_bytes())?,
            age_s: age_s(node, oldest_change),
        })
    };
    let (contended, over_s) = most_frequent(node, params, KeyAccess::Contended)?;
    let counts = PAXOS_COUNTERS
        .map(|(name, _, counter)| (name.trim_start_matches("paxos_").to_owned(), paxos_total(node, counter)));
    Ok(PaxosStatsResponse {
        counts: counts.into(),
        contended,
        over_s,
        unfinished: unfinished.count() as u64,
        stalled: unfinished.stalled(STALLED_MAX).into_iter().filter_map(describe).collect(),
    })
}

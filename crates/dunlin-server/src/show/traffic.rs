//! Who the clients are, what they ask for most, and how long it takes: `clientstats`, `toppartitions`, `proxyhistograms`,
//! `tablehistograms`.

use super::status::named_table;
use super::work;
use crate::admin::{AdminError, Params};
use crate::node::Node;
use dunlin_admin::{
    ClientStats, Clients, Partition, Percentiles, ProxyHistograms, TableHistograms, TopPartitions,
};
use dunlin_cql::value::key_cell;
use dunlin_replication::latencies::Latencies;
use dunlin_replication::samples::{Asked, Frequency, Place};
use dunlin_storage::{Engine, EngineError};
use dunlin_types::row::Row;
use dunlin_types::{HostId, Record, TableId, Token, TokenRange, Value};
use parking_lot::Mutex;
use std::ops::ControlFlow;
use std::sync::Arc;

/// Keys shown where nobody says how many.
const TOP: usize = 10;
/// Rows looked at: so many from each of so many places of the ring. Tokens are hashes, so any stretch is a fair sample.
const PLACES: u64 = 16;
const ROWS: usize = 64;
/// A place is left early after this many bytes.
const PLACE_BYTES: u64 = 4 << 20;

/// Open connections, by whose they are.
pub(super) fn clients(node: &Node) -> ClientStats {
    let said = |word: String| Some(word).filter(|word| !word.is_empty());
    let clients = node.clients.connected.kinds().into_iter().map(|(kind, (connections, requests))| Clients {
        address: kind.address.to_string(),
        protocol: kind.protocol.to_owned(),
        ssl: kind.is_tls,
        user: said(kind.said.user),
        driver_name: said(kind.said.driver),
        driver_version: said(kind.said.version),
        connections,
        requests,
    });
    let clients: Vec<Clients> = clients.collect();
    ClientStats { connections: clients.iter().map(|kind| kind.connections).sum(), clients }
}

/// Keys that were read and written most lately at this node, of the tables that `keyspace=` and `table=` name; `top=` says
/// how many.
pub(super) fn top_partitions(node: &Node, params: &Params) -> Result<TopPartitions, AdminError> {
    let tables = work::tables(node, params)?;
    let top = match params.get("top") {
        None => TOP,
        Some(top) => top.parse().map_err(|_| AdminError::Wrong(format!("top={top} is not a number")))?,
    };
    let view = node.view();
    let partition = |((table, key), found): (Place, Frequency)| {
        let def = view.schema.table_by_id(table)?;
        let key = key_cell(def.key_type, key.bytes()).to_text()?.to_string();
        let table = format!("{}.{}", def.keyspace, def.name);
        Some(Partition { table, key, count: found.count, error: found.error })
    };
    let samples = &node.coordinator().core().foreground.samples;
    let now = node.runtime.mono();
    let of = |asked: Asked| {
        let (keys, over) = samples.keys(asked, now);
        let wanted = keys.into_iter().filter(|((table, _), _)| tables.contains(table));
        (wanted.filter_map(partition).take(top).collect(), over.min(node.uptime()).as_secs())
    };
    let ((reads, over_s), (writes, _)) = (of(Asked::Read), of(Asked::Write));
    Ok(TopPartitions { over_s, reads, writes })
}

/// Latencies of statements that came to this node lately.
pub(super) fn proxy_histograms(node: &Node) -> ProxyHistograms {
    let (lately, over) = node.metrics.lately(node.runtime.mono());
    let all = |operations: &[&str]| {
        let mut all = Latencies::default();
        operations.iter().filter_map(|name| lately.get(*name)).for_each(|found| all.join(found));
        percentiles(&all)
    };
    let ever = node.metrics.latencies();
    let total = |operations: &[&str]| {
        operations.iter().filter_map(|name| ever.get(*name)).map(Latencies::count).sum()
    };
    ProxyHistograms {
        over_s: over.as_secs(),
        read_us: all(&["get", "get_many"]),
        write_us: all(&["put", "delete", "batch"]),
        range_us: all(&["scan"]),
        reads_total: total(&["get", "get_many", "scan"]),
        writes_total: total(&["put", "delete", "batch"]),
    }
}

fn percentiles(latencies: &Latencies) -> Percentiles {
    Percentiles::new(latencies.count(), |share| latencies.quantile_us(share))
}

/// How reads and writes of a table do, and what rows of it are like on this node.
pub(super) async fn table_histograms(node: &Node, params: &Params) -> Result<TableHistograms, AdminError> {
    let def = named_table(node, params)?;
    let rows = Arc::new(Mutex::new(Rows::default()));
    let (found, table, is_row) = (rows.clone(), def.id, def.row.is_some());
    let look = move |engine: &Engine| {
        *found.lock() = Rows::of(engine, table, is_row)?;
        Ok(())
    };
    node.store.run(Box::new(look)).await.map_err(work::failed)?;
    let Rows { sstables, bytes, cells } = std::mem::take(&mut *rows.lock());
    let samples = &node.coordinator().core().foreground.samples;
    let times = |asked| percentiles(&samples.latencies(def.id, asked, node.runtime.mono()));
    Ok(TableHistograms {
        table: format!("{}.{}", def.keyspace, def.name),
        read_us: times(Asked::Read),
        write_us: times(Asked::Write),
        sstables: spread(sstables),
        row_bytes: spread(bytes),
        cells: spread(cells),
    })
}

/// Some rows of a table.
#[derive(Default)]
struct Rows {
    sstables: Vec<u64>,
    bytes: Vec<u64>,
    cells: Vec<u64>,
}

impl Rows {
    fn of(engine: &Engine, table: TableId, is_row: bool) -> Result<Rows, EngineError> {
        let mut rows = Rows::default();
        let stretch = u64::MAX / PLACES;
        for first in (0..PLACES).map(|place| place * stretch) {
            let range = TokenRange { first: Token(first), last: Token(first + (stretch - 1)) };
            let (mut tokens, mut seen) = (Vec::with_capacity(ROWS), 0);
            engine.visit(table, range, None, ROWS, |token, key, record| {
                let bytes = (key.len() + record.len()) as u64;
                tokens.push(token);
                rows.bytes.push(bytes);
                rows.cells.push(cells(record, is_row));
                seen += bytes;
                match tokens.len() >= ROWS || seen >= PLACE_BYTES {
                    true => ControlFlow::Break(()),
                    false => ControlFlow::Continue(()),
                }
            })?;
            for token in tokens {
                rows.sstables.push(engine.sstables_read(table, token)? as u64);
            }
        }
        Ok(rows)
    }
}

/// Cells with a value, those of all siblings.
fn cells(record: &[u8], is_row: bool) -> u64 {
    let of = |host: HostId, value: &Value| match is_row {
        true => Row::open(host, value).map_or(0, |row| row.length()),
        false => usize::from(value.data.is_some()),
    };
    let cells = match Record::decode_slice(record) {
        Ok(Record::Siblings(set)) => set.values().iter().map(|(dot, value)| of(dot.actor.host, value)).sum(),
        Ok(Record::Latest(latest)) => of(latest.host, &latest.value),
        // The engine has checked it.
        Err(_) => 0,
    };
    cells as u64
}

fn spread(mut values: Vec<u64>) -> Percentiles {
    values.sort_unstable();
    let at = |share: f64| (values.len().saturating_sub(1) as f64 * share).round() as usize;
    Percentiles::new(values.len() as u64, |share| values.get(at(share)).copied())
}

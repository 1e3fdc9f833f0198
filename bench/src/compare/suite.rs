//! The sets of workloads that can be compared.

use super::workload::Load::{Counters, LargeValues, Native, Scan, Text};
use super::workload::Workload;

const SIBLINGS: &str = "siblings";
const LAST_WRITE_WINS: &str = "last_write_wins";
pub(super) const CONFLICT_MODES: [&str; 2] = [LAST_WRITE_WINS, SIBLINGS];

/// A set of workloads, and the size of the cluster on which they run.
#[derive(Clone, Copy, PartialEq, clap::ValueEnum)]
pub(super) enum Suite {
    /// Puts and gets in both protocols and conflict modes, and the bytes on disk per row
    Requests,
    /// The ratio of siblings to last_write_wins, for puts, gets and half of each
    Modes,
    /// The ratio of the native protocol to the text protocol
    Protocols,
    /// Puts and gets of 1 MB
    LargeValues,
    /// Pipelined requests to one node, for use with --workers
    Scaling,
    /// Puts, gets and increments of a token-aware driver, which pipelines 96 requests
    Driver,
    /// The same at fixed rates, for their latencies
    Latency,
    /// One client scans a table with one row on 12 nodes
    SmallScan,
    /// One client reads all rows in pages of 5,000, or counts them, on 6 nodes
    FullScan,
}

impl Suite {
    pub(super) fn nodes(self) -> usize {
        match self {
            Suite::Scaling => 1,
            Suite::Requests
            | Suite::Modes
            | Suite::Protocols
            | Suite::LargeValues
            | Suite::Driver
            | Suite::Latency => 3,
            Suite::FullScan => 6,
            Suite::SmallScan => 12,
        }
    }

    /// Returns whether every second workload is to be compared with the one before it.
    pub(super) fn has_pairs(self) -> bool {
        matches!(self, Suite::Modes | Suite::Protocols)
    }

    /// Returns the workloads, for a full scan of `rows` and for nodes with up to `workers`.
    pub(super) fn workloads(self, rows: u64, workers: u32) -> Vec<Workload> {
        let put_and_get =
            |clients, load, options| ["put", "get"].map(|name| Workload::new(name, clients, load, options));
        let scans = |selector, check: &str| {
            [&format!("{check} --one"), check].map(|options| Workload::new(selector, 1, Scan, options))
        };

        match self {
            Suite::Requests => requests(),
            Suite::Modes => modes(),
            Suite::Protocols => protocols(),
            Suite::LargeValues => put_and_get(6, LargeValues, "").into(),
            // Enough requests in flight on each worker to fill the time of an fsync.
            Suite::Scaling => put_and_get(16 * workers, Text(SIBLINGS), "--pipeline 32").into(),
            Suite::Driver => driver().into(),
            Suite::Latency => {
                let [put, get, increment] = driver();
                vec![put.at_rate(4000), get.at_rate(8000), increment.at_rate(500)]
            }
            Suite::SmallScan => scans("*", "--rows 1").into(),
            Suite::FullScan => {
                let reads = scans("*", &format!("--rows {rows}"));
                reads.into_iter().chain(scans("count(*)", &format!("--count {rows}"))).collect()
            }
        }
    }
}

fn requests() -> Vec<Workload> {
    let mut workloads = Vec::new();
    for operation in ["put", "get"] {
        workloads.extend([
            Workload::new(operation, 1, Text(SIBLINGS), ""),
            Workload::new(operation, 64, Text(SIBLINGS), ""),
            Workload::new(operation, 64, Text(LAST_WRITE_WINS), ""),
            Workload::new(operation, 256, Text(SIBLINGS), ""),
            Workload::new(operation, 50, Text(SIBLINGS), "--pipeline 16"),
            Workload::new(operation, 96, Native(SIBLINGS), ""),
            Workload::new(operation, 96, Native(LAST_WRITE_WINS), ""),
        ]);
    }

    workloads.extend([
        Workload::new("put", 64, Text(SIBLINGS), "--durability buffered"),
        Workload::new("get", 64, Text(SIBLINGS), "--consistency ONE"),
        Workload::new("context", 64, Text(SIBLINGS), ""),
        Workload::new("context", 50, Text(SIBLINGS), "--pipeline 16"),
    ]);
    workloads
}

fn driver() -> [Workload; 3] {
    let key_values = Native(LAST_WRITE_WINS);
    [("put", key_values), ("get", key_values), ("increment", Counters)]
        .map(|(operation, load)| Workload::new(operation, 96, load, ""))
}

fn modes() -> Vec<Workload> {
    let mut workloads = Vec::new();
    for clients in [64, 256] {
        for operation in ["put", "get", "a"] {
            workloads.extend(CONFLICT_MODES.map(|mode| Workload::new(operation, clients, Text(mode), "")));
        }
    }
    workloads
}

fn protocols() -> Vec<Workload> {
    let mut workloads = Vec::new();
    for (connections, pipeline) in [(64_u32, 1), (8, 16)] {
        let text = format!("--pipeline {pipeline}");
        // The driver's connections are counted per node.
        let native = format!("--connections {}", connections.div_ceil(3));

        for operation in ["put", "get"] {
            workloads.push(Workload::new(operation, connections, Text(LAST_WRITE_WINS), &text));
            workloads.push(Workload::new(
                operation,
                connections * pipeline,
                Native(LAST_WRITE_WINS),
                &native,
            ));
        }
    }
    workloads
}

//! Compaction of a time series whose rows expire.

use crate::cluster::BenchCluster;
use crate::native_load::NativeLoad;
use crate::stats::table_header;
use anyhow::Result;
use std::path::Path;
use std::time::Instant;
use xtask::build;
use xtask::process::{RunCommand, sleep};

/// Number of windows for which a row lives.
const WINDOWS: u32 = 20;
/// Number of rows that are written and flushed each second.
const ROWS: u32 = 2000;

/// Compare time windows with tiered compaction on a time series with a TTL of 20 windows: bytes written, and disk used
///
/// Each strategy has a node of its own. The run lasts three times the TTL, and its second half is measured.
#[derive(clap::Args)]
pub struct SeriesBench {
    /// Length of a window in seconds
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u32).range(1..=600))]
    window: u32,
}

/// The node of one strategy.
struct SeriesNode {
    cluster: BenchCluster,
    load: NativeLoad,
    /// After each second: the bytes that were flushed, those that compactions wrote, and those on disk.
    samples: Vec<[f64; 3]>,
}

impl SeriesBench {
    /// Runs the benchmark.
    pub(crate) fn run(&self, work: &Path) -> Result<()> {
        let ttl = WINDOWS * self.window;
        let windows = format!(
            "{{'class': 'TimeWindowCompactionStrategy', 'compaction_window_unit': 'SECONDS', \
             'compaction_window_size': {}}}",
            self.window
        );
        let mut nodes = [SeriesNode::start(work, "'tiered'", ttl)?, SeriesNode::start(work, &windows, ttl)?];
        let start = Instant::now();
        for second in 0..3 * ttl {
            sleep((f64::from(second) - start.elapsed().as_secs_f64()).max(0.0));
            nodes.iter_mut().try_for_each(|node| node.write_second(second))?;
        }
        let [tiered, windows] = nodes.map(|node| node.results(ttl));
        println!("{}", table_header("compaction | bytes written for each byte flushed | disk ÷ live data"));
        for (name, (written, disk)) in [("tiered", tiered), ("time windows", windows)] {
            println!("| {name} | {written:.2} | {disk:.2} |");
        }
        println!("| time windows ÷ tiered | {:.2} | {:.2} |", windows.0 / tiered.0, windows.1 / tiered.1);
        Ok(())
    }
}

impl SeriesNode {
    fn start(work: &Path, compaction: &str, ttl: u32) -> Result<SeriesNode> {
        let settings = [("DUNLIN_REPAIR__INTERVAL_S", "1"), ("DUNLIN_REPAIR__PURGE_MARGIN_S", "1")];
        let cluster = BenchCluster::start_with_env(&build::release()?, work, 1, &settings)?;
        cluster.execute(&format!(
            "CREATE TABLE series (k bigint, t bigint, v blob, PRIMARY KEY (k, t)) WITH compaction = {compaction} \
             AND conflicts = 'last_write_wins' AND default_time_to_live = {ttl} AND gc_grace_seconds = 0"
        ))?;
        Ok(SeriesNode { load: NativeLoad::new(cluster.ip(1))?, cluster, samples: Vec::new() })
    }

    fn write_second(&mut self, second: u32) -> Result<()> {
        let first = second * ROWS;
        let options =
            format!("--first {first} --values {ROWS} --modulo k=100 --blob-bytes 200 --batch 10 --clients 4");
        self.load.run(&options, "INSERT INTO dunlin.series (k, t, v) VALUES (?, ?, ?)")?;
        self.cluster.nodetool(1, "flush").read()?;
        let [flushed, compacted, stored] =
            ["flush_written_bytes", "compaction_written_bytes", "sstable_bytes"]
                .map(|name| self.cluster.metric(1, &format!("dunlin_{name}")));
        self.samples.push([flushed?, compacted?, stored?]);
        Ok(())
    }

    /// Returns the bytes written for each byte flushed, and the mean size on disk divided by the flushes of one TTL.
    fn results(&self, ttl: u32) -> (f64, f64) {
        let samples = &self.samples[self.samples.len() / 2..];
        let (first, last, count) = (samples[0], samples[samples.len() - 1], samples.len() as f64);
        let (flushed, compacted) = (last[0] - first[0], last[1] - first[1]);
        let stored = samples.iter().map(|sample| sample[2]).sum::<f64>() / count;
        ((flushed + compacted) / flushed, stored / (flushed / (count - 1.0) * f64::from(ttl)))
    }
}

//! The operation of a cluster whose data is much larger than its memory.

mod client;
mod nodes;
mod recorder;
mod report;
mod rows;
mod scenario;

use anyhow::{Context, Result, ensure};
use recorder::{GIB, PhaseRecorder, disk_space};
use rows::ExpectedRows;
use scenario::SizeScenario;
use serde_json::{Value, json};
use std::fs;
use std::path::{Path, PathBuf};
use xtask::build;
use xtask::process::{absolute, in_temp_dir_of};

/// Number of rows at full size.
const ROWS: f64 = 100e6;
/// Least size of the SSTables of all nodes together at full size, in bytes.
const SSTABLE_BYTES: f64 = 15.0 * GIB;
/// Approximate size of a stored row without its value, in bytes.
const ROW_OVERHEAD_BYTES: usize = 12;
/// Default size of a value: a little more than [`SSTABLE_BYTES`] needs.
const VALUE_BYTES: u16 = 43;
/// Default number of requests per second.
const RATE: u16 = 200;
/// Smallest fraction. With fewer rows, the load would overwrite most of those that repair is to find.
const FRACTION_MIN: f64 = 0.01;

/// Load 100 million rows into three nodes of 2 GiB each, operate them under load, and verify every row (needs root)
///
/// A node is killed and restarted, another is replaced, and replicas that differ are repaired. The cluster is then
/// backed up, and restored onto a new one. Fails on a wrong row, a node that exits or is killed for lack of memory,
/// or a failed command. Failed requests of the load are only counted.
#[derive(clap::Args)]
pub struct SizeBench {
    /// Share of the full size, which is 100 million rows and 15 GiB of SSTables; at least 0.01
    #[arg(long, default_value_t = 1.0)]
    fraction: f64,
    /// Size of each value
    #[arg(long, default_value_t = VALUE_BYTES, value_parser = clap::value_parser!(u16).range(16..))]
    value_bytes: u16,
    /// Requests per second of the load
    #[arg(long, default_value_t = RATE, value_parser = clap::value_parser!(u16).range(1..))]
    rate: u16,
    /// Directory for all files [default: the temporary directory]
    #[arg(long, value_parser = absolute)]
    dir: Option<PathBuf>,
    /// Directory for the backup, on another file system
    #[arg(long, value_name = "DIR", value_parser = absolute)]
    backup_dir: Option<PathBuf>,
    /// Save the results as JSON
    #[arg(long, value_name = "FILE")]
    save: Option<PathBuf>,
    /// Run nothing, and compare the saved results of a smaller and a larger run
    #[arg(long, num_args = 2, value_names = ["SMALLER", "LARGER"], exclusive = true)]
    compare: Vec<PathBuf>,
}

impl SizeBench {
    /// Runs the benchmark.
    pub(crate) fn run(&self, work: &Path) -> Result<()> {
        if let [smaller, larger] = &self.compare[..] {
            println!("{}", report::comparison(&read_results(smaller)?, &read_results(larger)?)?);
            return Ok(());
        }
        ensure!(self.fraction >= FRACTION_MIN, "--fraction must be at least {FRACTION_MIN}");
        let bin = build::release()?;
        match &self.dir {
            Some(dir) => in_temp_dir_of(dir, |work| self.measure(&bin, work)),
            None => self.measure(&bin, work),
        }
    }

    /// Runs all phases with the binaries in `bin`. Prints and saves those that were completed, also after a failure.
    fn measure(&self, bin: &Path, work: &Path) -> Result<()> {
        let count = (ROWS * self.fraction).round() as u64;
        self.check_disk_space(work, count)?;
        let recorder = PhaseRecorder::new(work, self.rate.into())?;
        let rows = ExpectedRows::new("size", count, self.value_bytes.into())?;
        let outcome = in_temp_dir_of(self.backup_dir.as_deref().unwrap_or(work), |backups| {
            let sstable_bytes_min = SSTABLE_BYTES * self.fraction;
            SizeScenario { bin, work, backups, recorder: &recorder, rows: &rows, sstable_bytes_min }.run()
        });
        let results = json!({"rows": count, "phases": recorder.phases()});
        println!("{}", report::table(&results));
        if let Some(file) = &self.save {
            fs::write(file, format!("{results:#}\n"))
                .with_context(|| format!("cannot write {}", file.display()))?;
        }
        println!("\n{}", outcome?);
        Ok(())
    }

    /// Fails if the run would fill the file system so far that nodes reject writes.
    fn check_disk_space(&self, work: &Path, rows: u64) -> Result<()> {
        let data = 3.0 * rows as f64 * (usize::from(self.value_bytes) + ROW_OVERHEAD_BYTES) as f64;
        // The peak is the data and its backup, or else the data, the file that is loaded and its sorted copy.
        let copies = if self.backup_dir.is_none() { 2.0 } else { 1.7 };
        let (free, total) = disk_space(work)?;
        let needed = copies * data + GIB + (total / 20.0).min(4.0 * GIB);
        ensure!(
            free >= needed,
            "{} has {:.1} GiB free, but the run needs {:.1} GiB, including the margin that \
             nodes do not use: free some space, or use --dir, --backup-dir or --fraction",
            work.display(),
            free / GIB,
            needed / GIB
        );
        Ok(())
    }
}

fn read_results(file: &Path) -> Result<Value> {
    let read = || -> Result<Value> { Ok(serde_json::from_slice(&fs::read(file)?)?) };
    read().with_context(|| format!("cannot read the results in {}", file.display()))
}

//! COPY FROM: one file reader feeding several senders. All rows of a key go to the same sender, so that a
//! repeated key is written in file order rather than as concurrent values.

use super::layout::{FileLayout, read_layout};
use super::mapping::Mapping;
use super::progress::CopyProgress;
use super::records::{FileRecord, RecordReader};
use super::repeats::RepeatPolicy;
use super::resume::{InputPrefix, ResumePoint};
use super::rows::{AcceptedRecord, PendingRow, RowBuilder};
use super::sender::{COUNTER_WINDOW, RowSender};
use super::statement::CopyStatement;
use super::tally::CounterTally;
use crate::progress::with_progress;
use anyhow::{Context, ensure};
use dunlin_client::{FailoverConnection, TableSchema};
use dunlin_terminal::{ProgressReporter, errln, printable};
use dunlin_types::display::listed;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use std::cell::Cell;
use std::io::IsTerminal as _;
use std::sync::Arc;
use std::time::Instant;
use tokio::io::AsyncRead;
use tokio::sync::{Semaphore, mpsc};

/// Number of concurrent sender connections.
const SENDERS: usize = 4;
/// Memory budget in bytes for rows that are read but not yet acknowledged, across all connections.
const MEMORY_BYTES: u32 = 12 << 20;
/// Minimum size charged to the memory budget per row, which also limits the number of buffered rows.
const ROW_BYTES_MIN: u32 = 1 << 10;
/// The same for an increment. Few are read ahead, because a load that is stopped finishes them all.
const INCREMENT_BYTES_MIN: u32 = MEMORY_BYTES / (2 * SENDERS * COUNTER_WINDOW) as u32;

/// Loads all rows of `records` into the table. `copy_progress` records how far the load got, even if this
/// future is dropped. A load of counters also returns `Ok` once its [`CounterTally`] has stopped it.
///
/// # Errors
///
/// Fails if the columns do not match the table, the input or rejects file has an I/O error, or the cluster
/// fails permanently or stalls. Rejected rows are not errors.
pub async fn load<R: AsyncRead + Unpin>(
    mut cluster: FailoverConnection,
    schema: TableSchema,
    copy: &CopyStatement,
    records: &mut RecordReader<R>,
    copy_progress: &CopyProgress,
) -> anyhow::Result<()> {
    let name = copy.file.as_ref().map_or_else(|| "STDIN".to_owned(), |path| path.display().to_string());
    let mapping = read_mapping(copy, &schema, records, copy_progress).await.with_context(|| name.clone())?;
    let mut rows = RowBuilder::new(mapping, copy_progress.keeps_rows());
    let unfinished = if schema.has_counters() {
        let policy = RepeatPolicy::of(&mut cluster, &schema).await?;
        let point = match &copy.resume {
            Some(path) => ResumePoint::open(path, &schema.name, policy)?,
            None => ResumePoint::new(&schema.name, policy),
        };
        start_tally(copy, point, records, &mut rows, copy_progress).await.with_context(|| name.clone())?
    } else {
        ensure!(
            copy.resume.is_none(),
            "only a load of counters is resumed: omit resume, and load all rows again"
        );
        Vec::new()
    };

    let mut queues = Vec::new();
    let mut senders = Vec::new();
    for number in 0..SENDERS {
        let (queue, receiver) = mpsc::unbounded_channel();
        queues.push(queue);
        senders
            .push(RowSender::new(number, cluster.fork(number), receiver, copy_progress).run().boxed_local());
    }

    let position = Cell::new(0);
    let reading = read(records, rows, unfinished, queues, copy_progress, &position);
    let reading = async { reading.await.with_context(|| name.clone()) }.boxed_local();
    let work = async {
        let mut tasks = FuturesUnordered::from_iter(senders.into_iter().chain([reading]));
        let mut outcome = Ok(());
        while let Some(done) = tasks.next().await {
            match (done, copy_progress.tally.get()) {
                (Ok(()), _) => {}
                (Err(error), None) => return Err(error),
                // The other tasks finish their rows, whose outcome would otherwise be unknown.
                (Err(error), Some(tally)) => {
                    tally.stop();
                    outcome = outcome.and(Err(error));
                }
            }
        }
        outcome
    };

    let metadata = copy.file.as_ref().and_then(|path| path.metadata().ok());
    let bytes = metadata.filter(|file| file.is_file() && file.len() > 0).map(|file| file.len());
    let started = Instant::now();
    let text =
        || (describe_progress(copy_progress, started), bytes.map(|all| position.get() as f64 / all as f64));
    // No progress is drawn over rows that are typed at a terminal.
    let is_typed = copy.file.is_none() && std::io::stdin().is_terminal();
    with_progress(if is_typed { ProgressReporter::silent() } else { ProgressReporter::start() }, text, work)
        .await
}

/// Determines the file's layout, tells the user what was assumed, and returns its columns.
///
/// # Errors
///
/// Fails if the file cannot be read, or does not fit the table.
pub async fn read_mapping<R: AsyncRead + Unpin>(
    copy: &CopyStatement,
    schema: &TableSchema,
    records: &mut RecordReader<R>,
    copy_progress: &CopyProgress,
) -> anyhow::Result<Mapping> {
    let FileLayout { mapping, last_skipped, note } = read_layout(copy, schema, records).await?;
    if let Some(note) = note {
        errln!("note: {}", printable(&note));
    }
    let lacking = listed(mapping.columns_lacking_ttl());
    if !lacking.is_empty() {
        errln!("note: a TTL applies only to its own column, so the table's default applies to {lacking}");
    }
    copy_progress.skip_to(records.unit(), last_skipped);
    Ok(mapping)
}

/// Begins the account of a load of counters at `point`. It skips the records before that, and returns the unfinished
/// rows among them.
async fn start_tally<R: AsyncRead + Unpin>(
    copy: &CopyStatement,
    point: ResumePoint,
    records: &mut RecordReader<R>,
    rows: &mut RowBuilder,
    copy_progress: &CopyProgress,
) -> anyhow::Result<Vec<PendingRow>> {
    rows.first_increment = point.first_request;
    let (mut read, mut unfinished) = (InputPrefix::default(), Vec::new());
    while read.records < point.read.records
        && let Some(record) = records.next().await?
    {
        read.push(&record);
        // Finished rows are converted too, because they decide whether a static value is added again.
        let accepted = record.cells.and_then(|cells| rows.push(record.line, &record.raw, &cells));
        if point.unfinished.contains_key(&record.line) {
            unfinished.push(accepted.with_context(|| format!("{} {}", records.unit(), record.line)));
        }
    }
    ensure!(
        read == point.read,
        "its first {} rows are not those that the interrupted load has read: resume with the same rows and options",
        point.read.records
    );
    let unfinished = unfinished.into_iter().collect::<anyhow::Result<Vec<_>>>()?;

    if let Some(path) = &copy.resume {
        std::fs::remove_file(path).with_context(|| format!("cannot remove {}", path.display()))?;
    }
    copy_progress.tally.get_or_init(|| CounterTally::new(point, records.next_line()));
    Ok(unfinished.into_iter().flat_map(|accepted| accepted.ready).flatten().collect())
}

/// Returns the next record to load, or `None` at the end of the input and once a load of counters is stopped.
async fn next_record<R: AsyncRead + Unpin>(
    records: &mut RecordReader<R>,
    copy_progress: &CopyProgress,
) -> std::io::Result<Option<FileRecord>> {
    let Some(tally) = copy_progress.tally.get() else { return records.next().await };
    let Some(record) = tally.unless_stopped(records.next()).await.transpose()? else { return Ok(None) };
    if let Some(record) = &record {
        tally.begin(record);
    }
    // The last line need not end with a line break.
    tally.next_line.set(record.as_ref().map(|record| records.next_line().max(record.line + 1)));
    Ok(record)
}

async fn read<R: AsyncRead + Unpin>(
    records: &mut RecordReader<R>,
    mut rows: RowBuilder,
    unfinished: Vec<PendingRow>,
    queues: Vec<mpsc::UnboundedSender<PendingRow>>,
    copy_progress: &CopyProgress,
    position: &Cell<u64>,
) -> anyhow::Result<()> {
    let memory = Arc::new(Semaphore::new(MEMORY_BYTES as usize));
    let least = if copy_progress.tally.get().is_some() { INCREMENT_BYTES_MIN } else { ROW_BYTES_MIN };
    let dispatch = async |mut row: PendingRow| {
        // Cap the charge at the whole budget, or an oversized row would wait forever.
        let bytes = u32::try_from(row.bytes()).unwrap_or(u32::MAX).clamp(least, MEMORY_BYTES);
        row.memory = memory.clone().acquire_many_owned(bytes).await.ok();
        // A closed queue means that the sender failed; it reports its own error.
        let _ = queues[row.key_hash as usize % SENDERS].send(row);
    };

    for row in unfinished {
        dispatch(row).await;
    }
    while let Some(FileRecord { line, raw, cells }) = next_record(records, copy_progress).await? {
        position.set(records.file_position());
        match cells.and_then(|cells| rows.push(line, &raw, &cells)) {
            Ok(AcceptedRecord { writes, ready }) => {
                // A line that is written by two statements is done only when both are.
                for _ in 0..writes.max(1) {
                    copy_progress.begin(line);
                }
                if writes == 0 {
                    copy_progress.done(line, 1);
                }
                drop(raw);
                for row in ready.into_iter().flatten() {
                    dispatch(row).await;
                }
            }
            Err(reason) => copy_progress.reject(line, &reason.to_string(), &raw)?,
        }
    }

    for row in rows.finish().into_iter().flatten() {
        dispatch(row).await;
    }
    Ok(())
}

/// Returns the progress line of a load that began at `started`.
fn describe_progress(copy_progress: &CopyProgress, started: Instant) -> String {
    let rows = copy_progress.rows.get();
    let rate = rows as f64 / started.elapsed().as_secs_f64().max(0.001);
    let rejected = match copy_progress.rejected() {
        0 => String::new(),
        n => format!(", {n} rejected"),
    };
    format!("{rows} rows loaded, {rate:.0}/s{rejected}{}", copy_progress.stall_summary())
}

//! COPY FROM: one file reader feeding several senders. All rows of a key go to the same sender, so that a
//! repeated key is written in file order rather than as concurrent values.

use super::layout::{FileLayout, read_layout};
use super::mapping::Mapping;
use super::progress::CopyProgress;
use super::records::{FileRecord, RecordReader};
use super::rows::{AcceptedRecord, PendingRow, RowBuilder};
use super::sender::RowSender;
use super::statement::CopyStatement;
use crate::progress::with_progress;
use anyhow::Context;
use dunlin_client::{FailoverConnection, TableSchema};
use dunlin_terminal::{ProgressReporter, errln, printable};
use dunlin_types::display::listed;
use futures::future::try_join_all;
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

/// Loads all rows of `records` into the table. `copy_progress` records how far the load got, even if this
/// future is dropped.
///
/// # Errors
///
/// Fails if the columns do not match the table, the input or rejects file has an I/O error, or the cluster
/// fails permanently or stalls. Rejected rows are not errors.
pub async fn load<R: AsyncRead + Unpin>(
    cluster: FailoverConnection,
    schema: TableSchema,
    copy: &CopyStatement,
    records: &mut RecordReader<R>,
    copy_progress: &CopyProgress,
) -> anyhow::Result<()> {
    let name = copy.file.as_ref().map_or_else(|| "STDIN".to_owned(), |path| path.display().to_string());
    let mapping = read_mapping(copy, &schema, records, copy_progress).await.with_context(|| name.clone())?;
    let rows = RowBuilder::new(mapping, copy_progress.keeps_rows());

    let mut queues = Vec::new();
    let mut senders = Vec::new();
    for number in 0..SENDERS {
        let (queue, receiver) = mpsc::unbounded_channel();
        queues.push(queue);
        let may_resend = !schema.has_available_counters();
        senders.push(RowSender::new(number, cluster.fork(number), receiver, may_resend, copy_progress).run());
    }

    let position = Cell::new(0);
    let work = async {
        let reading = read(records, rows, queues, copy_progress, &position);
        let reading = async { reading.await.with_context(|| name.clone()) };
        futures::try_join!(reading, try_join_all(senders)).map(|_| ())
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

async fn read<R: AsyncRead + Unpin>(
    records: &mut RecordReader<R>,
    mut rows: RowBuilder,
    queues: Vec<mpsc::UnboundedSender<PendingRow>>,
    copy_progress: &CopyProgress,
    position: &Cell<u64>,
) -> anyhow::Result<()> {
    let memory = Arc::new(Semaphore::new(MEMORY_BYTES as usize));
    let dispatch = async |mut row: PendingRow| {
        // Cap the charge at the whole budget, or an oversized row would wait forever.
        let bytes = u32::try_from(row.bytes()).unwrap_or(u32::MAX).clamp(ROW_BYTES_MIN, MEMORY_BYTES);
        row.memory = memory.clone().acquire_many_owned(bytes).await.ok();
        // A closed queue means that the sender failed; it reports its own error.
        let _ = queues[row.key_hash as usize % SENDERS].send(row);
    };

    while let Some(FileRecord { line, raw, cells }) = records.next().await? {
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

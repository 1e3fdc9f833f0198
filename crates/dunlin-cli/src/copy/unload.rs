//! COPY TO: exports a table page by page into a file that appears only once it is complete.

use super::dialect::cell_for_cqlsh;
use super::mapping::{Mapping, listed};
use super::progress::{CopyProgress, STALL_TIMEOUT};
use super::statement::{CopyColumn, CopyStatement};
use crate::atomic_file::AtomicFile;
use anyhow::{Context, bail};
use dunlin_client::{ClientError, ColumnSchema, FailoverConnection, SharedText, StatementReply, TableSchema};
use dunlin_terminal::{BufferedStdout, ProgressReporter};
use dunlin_types::Backoff;
use std::fs::{File, OpenOptions};
use std::io::{BufWriter, Write as _};
use std::path::Path;
use std::time::{Duration, Instant};

const BACKOFF: Backoff = Backoff { initial: Duration::from_millis(50), max: Duration::from_secs(1) };

/// Exports all rows of the table, counting them in `copy_progress`.
///
/// # Errors
///
/// Fails if the column list is invalid, the output cannot be written, a page cannot be read, or a key has
/// siblings and there is no context column.
pub async fn unload(
    mut failover: FailoverConnection,
    schema: TableSchema,
    copy: &CopyStatement,
    copy_progress: &CopyProgress,
) -> anyhow::Result<()> {
    let mapping = Mapping::new(&schema, &copy.columns)?;
    let mut out = CopyOutput::open(copy.file.as_deref())?;
    let mut bytes = Vec::new();
    if copy.header {
        let names: Vec<String> = mapping.fields.iter().map(CopyColumn::heading).collect();
        copy.dialect.write_row(&mut bytes, names.iter().map(|name| Some(name.as_str())));
    }
    let select = format!("SELECT {} FROM {}", listed(&mapping.fields), schema.name);
    // Siblings that differ in none of the exported columns are harmless duplicates.
    let context_needed =
        schema.context_column().filter(|_| mapping.context.is_none() && !mapping.regulars.columns.is_empty());
    let mut last_key: Vec<SharedText> = Vec::new();
    let mut page: Option<String> = None;
    let started = Instant::now();
    let mut progress = ProgressReporter::start();
    loop {
        let using = page.as_ref().map(|token| format!(" USING PAGE '{token}'")).unwrap_or_default();
        let mut reply =
            execute_with_retry(&mut failover, &format!("{select}{using}"), copy_progress, &mut progress)
                .await?;
        for row in &mut reply.rows {
            if let Some(column) = context_needed {
                let key: Vec<_> =
                    mapping.key.iter().filter_map(|(index, _)| row.get(*index)?.clone()).collect();
                if key == last_key {
                    bail!(siblings_error(&listed(key), &mapping, column, &out));
                }
                last_key = key;
            }
            export_cells(&mapping, row)?;
            copy.dialect.write_row(&mut bytes, row.iter().map(Option::as_deref));
            if bytes.len() >= 1 << 20 {
                out.write(&bytes)?;
                bytes.clear();
            }
        }
        out.write(&bytes)?;
        bytes.clear();
        copy_progress.rows.set(copy_progress.rows.get() + reply.rows.len() as u64);
        let next = reply.field("page").map(str::to_owned);
        if next.is_some() && next == page {
            bail!("paging does not advance: the node returned the same page token again");
        }
        page = next;
        let rows = copy_progress.rows.get();
        let rate = rows as f64 / started.elapsed().as_secs_f64().max(0.001);
        progress.show(&format!("{rows} rows written, {rate:.0}/s"), None);
        if page.is_none() {
            break;
        }
    }
    out.finish()
}

/// Rewrites the cells of a reply's row for the file. Fails on a TTL that COPY FROM could not restore.
fn export_cells(mapping: &Mapping, row: &mut [Option<SharedText>]) -> anyhow::Result<()> {
    let Mapping { key, statics, regulars, fields, .. } = mapping;
    for (index, column) in key.iter().chain(&statics.columns).chain(&regulars.columns) {
        if let Some(Some(cell)) = row.get_mut(*index) {
            *cell = cell_for_cqlsh(&column.ty, cell);
        }
    }
    for index in statics.ttl.into_iter().chain(regulars.ttl) {
        if matches!(row.get(index), Some(Some(ttl)) if ttl.starts_with('[')) {
            bail!("{} has a value for each element: list the TTL of another column", fields[index]);
        }
    }
    Ok(())
}

fn siblings_error(key: &str, mapping: &Mapping, column: &ColumnSchema, out: &CopyOutput) -> String {
    let table = &mapping.schema.name;
    let fields = listed(&mapping.fields);
    let effect = if matches!(out, CopyOutput::File(_)) { ": no file was written" } else { "" };
    format!(
        "key {key:?} has several concurrent values, which these columns cannot represent{effect}. Use \
         COPY {table} ({fields}, CONTEXT({column})) TO ... to add a column from which COPY FROM restores \
         them, or resolve them to one value first"
    )
}

/// Executes a statement, retrying transient failures and failing over between nodes for up to
/// `STALL_TIMEOUT`.
async fn execute_with_retry(
    failover: &mut FailoverConnection,
    statement: &str,
    copy_progress: &CopyProgress,
    progress: &mut ProgressReporter,
) -> anyhow::Result<StatementReply> {
    let mut retries = 0;
    loop {
        let failed = match async { failover.connect().await?.execute(statement).await }.await {
            Ok(reply) => {
                copy_progress.clear_stall(0);
                return Ok(reply);
            }
            Err(error) => error,
        };
        let again = match &failed {
            ClientError::Failed(failure) => failure.is_temporary(),
            ClientError::Connect { .. } | ClientError::Broken { .. } | ClientError::Handshake { .. } => true,
            _ => false,
        };
        copy_progress.record_stall(0, failed.to_string());
        if !again || copy_progress.stalled_for(0) > STALL_TIMEOUT {
            return Err(failed.into());
        }
        if !matches!(failed, ClientError::Failed(_)) {
            failover.fail_over();
        }
        progress.show(
            &format!("{} rows written{}", copy_progress.rows.get(), copy_progress.stall_summary()),
            None,
        );
        tokio::time::sleep(BACKOFF.delay(retries)).await;
        retries += 1;
    }
}

/// Destination of the rows of a COPY TO.
enum CopyOutput {
    Standard(BufferedStdout),
    /// A pipe, device or other non-regular file, written to directly.
    Stream(BufWriter<File>),
    File(AtomicFile),
}

impl CopyOutput {
    fn open(path: Option<&Path>) -> anyhow::Result<CopyOutput> {
        let Some(path) = path else { return Ok(CopyOutput::Standard(BufferedStdout::new())) };
        let cannot = || cannot_write(path);
        // Resolve symbolic links, so that the link is kept and its target is replaced.
        let wanted = std::fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
        match std::fs::metadata(&wanted) {
            Ok(found) if found.is_dir() => bail!("{}: it is a directory", cannot()),
            Ok(found) if !found.is_file() => {
                let file = OpenOptions::new().write(true).open(&wanted).with_context(cannot)?;
                return Ok(CopyOutput::Stream(BufWriter::new(file)));
            }
            // Replacing the file requires permission to write it.
            Ok(_) => drop(OpenOptions::new().write(true).open(&wanted).with_context(cannot)?),
            Err(_) => {}
        }
        Ok(CopyOutput::File(AtomicFile::create(wanted).with_context(cannot)?))
    }

    fn write(&mut self, bytes: &[u8]) -> anyhow::Result<()> {
        match self {
            CopyOutput::Standard(out) => Ok(out.write(bytes)?),
            CopyOutput::Stream(file) => file.write_all(bytes).context("cannot write"),
            CopyOutput::File(file) => file.write_all(bytes).with_context(|| cannot_write(&file.path)),
        }
    }

    /// Flushes the output and, for a regular file, moves it into place.
    fn finish(self) -> anyhow::Result<()> {
        match self {
            CopyOutput::Standard(mut out) => Ok(out.flush()?),
            CopyOutput::Stream(mut file) => file.flush().context("cannot write"),
            CopyOutput::File(mut file) => file.commit().with_context(|| cannot_write(&file.path)),
        }
    }
}

fn cannot_write(path: &Path) -> String {
    format!("cannot write {}", path.display())
}

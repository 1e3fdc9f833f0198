//! COPY TO: exports a table page by page into a file that COPY FROM reads back as it was.

use super::layout::read_layout;
use super::losses::{ExportLosses, ExportedRow};
use super::mapping::Mapping;
use super::output::CopyOutput;
use super::progress::{CopyProgress, STALL_TIMEOUT};
use super::records::{HEAD_BYTES, HEAD_RECORDS, RecordReader};
use super::statement::{CopyColumn, CopyStatement};
use anyhow::{anyhow, bail};
use dunlin_client::{ClientError, ColumnType, FailoverConnection, StatementReply, TableSchema};
use dunlin_terminal::{ProgressReporter, errln};
use dunlin_types::Backoff;
use dunlin_types::display::listed;
use std::time::{Duration, Instant};

const BACKOFF: Backoff = Backoff { initial: Duration::from_millis(50), max: Duration::from_secs(1) };

/// Exports all rows of the table, counting them in `copy_progress`. `default_ttl_s` is the table's, if it has one.
///
/// # Errors
///
/// Fails if the column list is invalid, the output cannot be written, a page cannot be read, or a key has
/// siblings and there is no context column.
pub async fn unload(
    mut failover: FailoverConnection,
    schema: TableSchema,
    default_ttl_s: Option<i128>,
    copy: &CopyStatement,
    copy_progress: &CopyProgress,
) -> anyhow::Result<()> {
    let mapping = Mapping::new(&schema, &copy.columns)?;
    let mut out = ExportWriter::open(copy, &mapping)?;
    let mut losses = ExportLosses::new(&mapping, default_ttl_s, copy);
    let selectors = mapping.fields.iter().chain(&losses.probes).map(|field| mapping.selector(field));
    let select = format!("SELECT {} FROM {}", listed(selectors), schema.name);

    let mut previous = ExportedRow::new();
    let mut page: Option<String> = None;
    let started = Instant::now();
    let mut progress = ProgressReporter::start();
    loop {
        let using = page.as_ref().map(|token| format!(" USING PAGE '{token}'")).unwrap_or_default();
        let reply =
            execute_with_retry(&mut failover, &format!("{select}{using}"), copy_progress, &mut progress)
                .await?;

        let next = reply.field("page").map(str::to_owned);
        for row in reply.rows {
            let is_new = losses.admit(&row, &previous).map_err(|conflict| {
                let effect = if out.output.is_atomic() { ": no file was written" } else { "" };
                let form = losses.form_with_contexts();
                anyhow!(
                    "{conflict}{effect}. Use {form} to add the contexts from which COPY FROM restores them, or \
                     resolve them to one value first"
                )
            })?;
            if is_new {
                out.push(&row);
                copy_progress.rows.set(copy_progress.rows.get() + 1);
            }
            if out.bytes.len() >= HEAD_BYTES {
                out.flush().await?;
            }
            previous = row;
        }
        if out.has_begun || copy_progress.rows.get() >= HEAD_RECORDS as u64 || next.is_none() {
            out.flush().await?;
        }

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
    drop(progress);
    out.output.finish()?;
    for warning in losses.warnings() {
        errln!("warning: {warning}");
    }
    Ok(())
}

/// Writes the rows of an export, and before them what makes the file readable.
struct ExportWriter<'c> {
    copy: &'c CopyStatement,
    schema: &'c TableSchema,
    columns: Vec<(String, ColumnType)>,
    /// The line that names the columns.
    header: Vec<u8>,
    output: CopyOutput,
    /// Rows that are not written yet.
    bytes: Vec<u8>,
    has_begun: bool,
}

impl<'c> ExportWriter<'c> {
    fn open(copy: &'c CopyStatement, mapping: &'c Mapping) -> anyhow::Result<ExportWriter<'c>> {
        let columns = exported_columns(mapping);
        let texts = Vec::from_iter(columns.iter().map(|_| (String::new(), ColumnType::Text)));
        let names = Vec::from_iter(columns.iter().map(|(name, _)| Some(name.as_str().into())));
        let mut header = Vec::new();
        copy.format.write_row(&mut header, &texts, &names);
        let output = CopyOutput::open(copy.file.as_deref())?;
        Ok(ExportWriter {
            copy,
            schema: &mapping.schema,
            columns,
            header,
            output,
            bytes: Vec::new(),
            has_begun: false,
        })
    }

    /// Buffers a row. One that equals the header gets quotes, by which COPY FROM tells them apart.
    fn push(&mut self, row: &ExportedRow) {
        let (format, start) = (&self.copy.format, self.bytes.len());
        format.write_row(&mut self.bytes, &self.columns, row);
        if self.bytes[start..] == self.header && self.copy.header != Some(false) && !format.is_json {
            format.dialect.quote_first_cell(&mut self.bytes, start);
        }
    }

    /// Writes the buffered rows. The first time, they must include all that determine the layout of a file.
    async fn flush(&mut self) -> anyhow::Result<()> {
        let format = &self.copy.format;
        if !std::mem::replace(&mut self.has_begun, true) && !format.is_json {
            if format.is_spreadsheet {
                // Without a byte order mark, Excel assumes a code page.
                self.output.write("\u{feff}".as_bytes())?;
            }
            if self.needs_header().await {
                self.output.write(&self.header)?;
            }
        }
        self.output.write(&self.bytes)?;
        self.bytes.clear();
        Ok(())
    }

    /// Returns whether a header is asked for, or whether COPY FROM would misread the first rows without one, as when one of
    /// them equals the names of the columns.
    async fn needs_header(&self) -> bool {
        if let Some(header) = self.copy.header {
            return header;
        }
        let mut records = RecordReader::new(&self.bytes[..], &self.copy.format);
        let is_plain = read_layout(self.copy, self.schema, &mut records)
            .await
            .is_ok_and(|layout| layout.last_skipped == 0);
        if !is_plain {
            errln!(
                "note: a header is written, because the first rows could be misread without one; header = false omits it"
            );
        }
        !is_plain
    }
}

/// Returns the name and the type of each column of the file.
fn exported_columns(mapping: &Mapping) -> Vec<(String, ColumnType)> {
    let type_of = |field: &CopyColumn| match field {
        CopyColumn::Column(name) => mapping
            .schema
            .columns
            .iter()
            .find(|column| *column.name == **name)
            .map(|column| column.ty.clone()),
        CopyColumn::Ttl(_) => Some(ColumnType::Int),
        CopyColumn::Context(_) => None,
    };
    mapping.fields.iter().map(|field| (field.heading(), type_of(field).unwrap_or(ColumnType::Text))).collect()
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
        if !again || copy_progress.record_stall(0, failed.to_string()) > STALL_TIMEOUT {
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

//! COPY TO: exports a table page by page into a file that appears only once it is complete.

use super::format::is_gzip;
use super::mapping::Mapping;
use super::progress::{CopyProgress, STALL_TIMEOUT};
use super::statement::{CopyColumn, CopyStatement};
use anyhow::{Context, bail};
use dunlin_client::{
    ClientError, ColumnSchema, ColumnType, FailoverConnection, SharedText, StatementReply, TableSchema,
};
use dunlin_terminal::{AtomicFile, ProgressReporter, write_or_stop};
use dunlin_types::Backoff;
use dunlin_types::display::listed;
use flate2::write::GzEncoder;
use std::fs::{File, OpenOptions};
use std::io::Write as _;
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

    let columns = exported_columns(&mapping);
    if copy.header {
        copy.format.dialect.write_row(&mut bytes, columns.iter().map(|(name, _)| Some(name.as_str())), "");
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
        let reply =
            execute_with_retry(&mut failover, &format!("{select}{using}"), copy_progress, &mut progress)
                .await?;

        for row in &reply.rows {
            if let Some(column) = context_needed {
                let key: Vec<_> =
                    mapping.key.iter().filter_map(|(index, _)| row.get(*index)?.clone()).collect();
                if key == last_key {
                    bail!(siblings_error(&listed(key), &mapping, column, &out.destination));
                }
                last_key = key;
            }
            check_ttls(&mapping, row)?;
            copy.format.write_row(&mut bytes, &columns, row);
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

/// Fails on a TTL that COPY FROM could not restore.
fn check_ttls(mapping: &Mapping, row: &[Option<SharedText>]) -> anyhow::Result<()> {
    let Mapping { statics, regulars, fields, .. } = mapping;
    for index in statics.ttl.into_iter().chain(regulars.ttl) {
        if matches!(row.get(index), Some(Some(ttl)) if ttl.starts_with('[')) {
            bail!("{} has a value for each element: list the TTL of another column", fields[index]);
        }
    }
    Ok(())
}

fn siblings_error(key: &str, mapping: &Mapping, column: &ColumnSchema, out: &CopyDestination) -> String {
    let table = &mapping.schema.name;
    let fields = listed(&mapping.fields);
    let effect = if matches!(out, CopyDestination::File(_)) { ": no file was written" } else { "" };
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

/// The output of a COPY TO, which is compressed if the file's name says so.
struct CopyOutput {
    destination: CopyDestination,
    gzip: Option<GzEncoder<Vec<u8>>>,
}

impl CopyOutput {
    fn open(path: Option<&Path>) -> anyhow::Result<CopyOutput> {
        let gzip =
            path.is_some_and(is_gzip).then(|| GzEncoder::new(Vec::new(), flate2::Compression::default()));
        Ok(CopyOutput { destination: CopyDestination::open(path)?, gzip })
    }

    fn write(&mut self, bytes: &[u8]) -> anyhow::Result<()> {
        let Some(gzip) = &mut self.gzip else { return self.destination.write(bytes) };
        gzip.write_all(bytes)?;
        self.destination.write(&std::mem::take(gzip.get_mut()))
    }

    /// Ends the output and, for a regular file, moves it into place.
    fn finish(mut self) -> anyhow::Result<()> {
        if let Some(gzip) = self.gzip {
            self.destination.write(&gzip.finish()?)?;
        }
        let CopyDestination::File(mut file) = self.destination else { return Ok(()) };
        file.commit().with_context(|| cannot_write(&file.path))
    }
}

/// Destination of the rows of a COPY TO.
enum CopyDestination {
    Standard,
    /// A pipe, device or other non-regular file, written to directly.
    Stream(File),
    File(AtomicFile),
}

impl CopyDestination {
    fn open(path: Option<&Path>) -> anyhow::Result<CopyDestination> {
        let Some(path) = path else { return Ok(CopyDestination::Standard) };
        let cannot = || cannot_write(path);
        // Resolve symbolic links, so that the link is kept and its target is replaced.
        let wanted = std::fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
        match std::fs::metadata(&wanted) {
            Ok(found) if found.is_dir() => bail!("{}: it is a directory", cannot()),
            Ok(found) if !found.is_file() => {
                let file = OpenOptions::new().write(true).open(&wanted).with_context(cannot)?;
                return Ok(CopyDestination::Stream(file));
            }
            // Replacing the file requires permission to write it.
            Ok(_) => drop(OpenOptions::new().write(true).open(&wanted).with_context(cannot)?),
            Err(_) => {}
        }
        Ok(CopyDestination::File(AtomicFile::create(wanted).with_context(cannot)?))
    }

    fn write(&mut self, bytes: &[u8]) -> anyhow::Result<()> {
        match self {
            CopyDestination::Standard => Ok(write_or_stop(bytes)?),
            CopyDestination::Stream(file) => file.write_all(bytes).context("cannot write"),
            CopyDestination::File(file) => file.write_all(bytes).with_context(|| cannot_write(&file.path)),
        }
    }
}

fn cannot_write(path: &Path) -> String {
    format!("cannot write {}", path.display())
}

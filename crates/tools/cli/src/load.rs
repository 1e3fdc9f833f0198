//! `dunlin load`: turns a file of COPY into records, sorts them, and has their owners ingest them as SSTables.

use crate::copy::records::{FileRecord, RecordReader};
use crate::copy::{self, CheckedInput, CopyProgress, CopyStatement, EncodedLine, LineEncoder};
use crate::sort_directory::{SortArgs, SortDirectory};
use anyhow::{Context as _, bail, ensure};
use clap::Args;
use dunlin_admin::{LoadParams, parse_load_level};
use dunlin_backup::{AdminOptions, BulkLoader, LoadPosition};
use dunlin_client::{ColumnSchema, TableName, TableSchema};
use dunlin_query::load::record_in_pass;
use dunlin_terminal::{CheckpointFile, errln, outln, printable};
use dunlin_types::display::format_count;
use dunlin_types::schema::ColumnDef;
use dunlin_types::{Consistency, Micros, TableDef};
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use tokio::fs::File;
use tokio::task::JoinHandle;

/// Maximum number of lines that are encoded together.
const CHUNK_LINES: usize = 8192;
/// Size in bytes at which such a chunk ends.
const CHUNK_BYTES: u64 = 16 << 20;

#[derive(Args, Debug)]
#[command(after_help = "Example: dunlin load orders.csv --table shop.orders --header\n\
    To resume an interrupted load, run the same command again.")]
pub struct LoadArgs {
    /// The file, as for COPY FROM: CSV or JSON, plain or gzip
    file: PathBuf,
    /// The table, which must exist
    #[arg(long, value_name = "KEYSPACE.TABLE")]
    table: String,
    /// The file's columns, such as "id, name, TTL(name)" [default: the header, or all in the order of SELECT *]
    #[arg(long, value_name = "LIST")]
    columns: Option<String>,
    /// Require a header. A line that names the columns is recognised without this
    #[arg(long)]
    header: bool,
    /// Options of COPY FROM, such as "delimiter = ';' AND rejects = 'bad.csv'"
    #[arg(long, value_name = "OPTIONS")]
    with: Option<String>,
    /// Allow loading into a table that already holds rows, and do not check whether it has purged deletions since the
    /// load began
    #[arg(long)]
    merge: bool,
    /// Consistency level at which the rows are written. Every replica that is up gets them, and repair brings them to
    /// the others
    #[arg(long, value_name = "LEVEL", default_value = "QUORUM", value_parser = parse_load_level)]
    consistency: Consistency,
    /// File that records the progress until the load is complete [default: the file's name with .load appended]
    #[arg(long, value_name = "FILE")]
    checkpoint: Option<PathBuf>,
    #[command(flatten)]
    sort: SortArgs,
    #[command(flatten)]
    node: AdminOptions,
}

impl LoadArgs {
    /// Returns the COPY statement that reads the file in the same way.
    fn statement(&self) -> anyhow::Result<CopyStatement> {
        let columns = self.columns.as_ref().map(|list| format!("({list})")).unwrap_or_default();
        CopyStatement::reading(
            &self.file,
            &format!("{} {columns}", self.table),
            self.with.as_deref(),
            self.header,
        )
    }
}

/// The progress of a load, as stored in its checkpoint file.
#[derive(Serialize, Deserialize)]
struct LoadCheckpoint {
    /// Id of the cluster.
    cluster: String,
    /// The table, as `KEYSPACE.TABLE`.
    target: String,
    /// Id of the table. If that is truncated or re-created, the load starts again.
    table: String,
    /// Everything else that determines the records. Invariant V1: with other input, one dot would get two values.
    input: String,
    /// Write time of all rows, in microseconds since the Unix epoch.
    time_us: u64,
    /// Whether any attempt had `--merge`. Its rows may have replaced single cells, and a repetition must do the same.
    merge: bool,
    position: LoadPosition,
}

impl LoadCheckpoint {
    /// Returns the checkpoint that was `saved` at `path` if it belongs to the table, and otherwise that of a new load.
    fn resume_or_begin(
        path: &Path,
        saved: Option<LoadCheckpoint>,
        loader: &BulkLoader<'_>,
        input: String,
        merge: bool,
    ) -> anyhow::Result<LoadCheckpoint> {
        let name = path.display();
        let table = loader.table.id.to_string();
        let target = format!("{}.{}", loader.table.keyspace, loader.table.name);

        // Without its checkpoint, that load could only be repeated at a later time, over what clients wrote since.
        if let Some(other) = saved.as_ref().map(|saved| &saved.target).filter(|other| **other != target) {
            bail!("{name} belongs to an unfinished load into {other}: delete it, or use --checkpoint");
        }
        let cluster = loader.cluster_id().to_owned();
        ensure!(
            saved.as_ref().is_none_or(|saved| saved.cluster == cluster),
            "{name} belongs to an unfinished load into another cluster: check --host, delete it, or use --checkpoint"
        );

        // A resumed load keeps its first time, so that it does not replace what clients have written since.
        if let Some(saved) = saved.filter(|saved| saved.table == table) {
            ensure!(
                saved.input == input,
                "the file, its options or the table's columns have changed since the load was interrupted: delete \
                 {name}, and load the file again with --merge"
            );
            errln!("resuming the load in {name}");
            return Ok(LoadCheckpoint { merge: merge || saved.merge, ..saved });
        }

        ensure!(
            merge || !loader.holds_rows,
            "{target} already holds rows, so nothing was loaded: use --merge, or COPY in `dunlin shell`"
        );
        Ok(LoadCheckpoint {
            cluster,
            target,
            table,
            input,
            time_us: loader.time.0,
            merge,
            position: LoadPosition::default(),
        })
    }
}

/// Runs `dunlin load`. The exit status is 1 if a line was rejected.
///
/// # Errors
///
/// Fails if the file does not fit the table or changes, a file cannot be read or written, another load has the
/// checkpoint, or the cluster keeps rejecting rows.
pub async fn run(args: LoadArgs) -> anyhow::Result<ExitCode> {
    let statement = args.statement()?;
    let name = args.file.display().to_string();
    let cannot_read = || format!("cannot read {name}");
    let is_regular = std::fs::metadata(&args.file).with_context(cannot_read)?.is_file();
    ensure!(
        is_regular,
        "{name} is not a regular file, so its load could not resume: use COPY in `dunlin shell`"
    );
    let file = File::open(&args.file).await.with_context(cannot_read)?;
    let metadata = file.metadata().await.with_context(cannot_read)?;
    let watched = file.try_clone().await.with_context(cannot_read)?;
    let path = args.checkpoint.clone().unwrap_or_else(|| args.file.with_added_extension("load"));
    let (checkpoint_file, saved) = CheckpointFile::open(&path, "dunlin load")?;
    let contents = copy::checked_file(file, &args.file).await.with_context(|| name.clone())?;
    // All files of a pass are open at the same time.
    dunlin_server::process::raise_descriptors();
    let directory = SortDirectory::create(&args.sort)?;
    let table =
        format!("{}.{}", statement.table.keyspace.as_deref().unwrap_or("dunlin"), statement.table.table);
    let loader = BulkLoader::new(&args.node, &table, args.consistency, &directory.space).await?;

    let mut lines = RecordReader::new(contents, &statement.format);
    let rejects = CopyProgress::start(&statement)?;
    let mapping = copy::read_mapping(&statement, &schema_of(&loader.table), &mut lines, &rejects).await;
    let mapping = mapping.with_context(|| name.clone())?;
    let version = (metadata.len(), metadata.modified()?);
    let of_file = (args.file.file_name(), version, lines.format(), lines.lines(), &mapping.fields);
    let input = format!("{of_file:?} {:?} {}", loader.table.columns(), loader.table.default_time_to_live_s);
    let mut checkpoint = LoadCheckpoint::resume_or_begin(&path, saved, &loader, input, args.merge)?;
    let encoder = LineEncoder::new(mapping, &loader.keyspace, &loader.table, Micros(checkpoint.time_us))?;
    let started_us = (!checkpoint.merge).then_some(checkpoint.time_us);
    let request = LoadParams {
        table: table.clone(),
        of: None,
        was_empty: !checkpoint.merge && !loader.holds_rows,
        into: checkpoint.table.clone(),
        started_us,
        consistency: Some(args.consistency.to_string()),
    };

    let start = checkpoint.position;
    let mut save = |position: LoadPosition| {
        checkpoint.position = position;
        checkpoint_file.save(&checkpoint)
    };
    save(start)?;
    let sent =
        send_lines(&loader, &request, (&mut lines, &Arc::new(encoder), &rejects), start, &mut save).await;
    sent.with_context(|| format!("the load of {name} is incomplete: run the same command to resume it"))?;
    for line in rejects.report_rejects()? {
        errln!("{}", printable(&line));
    }
    let after = watched.metadata().await.with_context(cannot_read)?;
    ensure!(
        (after.len(), after.modified()?) == version,
        "{name} changed while it was loaded, so rows may be missing or cut short: when it is complete, delete {}, \
         and load it again with --merge",
        path.display()
    );
    std::fs::remove_file(&path).with_context(|| format!("cannot remove {}", path.display()))?;
    let keys = loader.keys_sent();
    let rejected = rejects.rejected();
    let summary = format!("{table}: {}", format_count(keys, "key"));
    if rejected == 0 {
        outln!("{summary}")?;
        return Ok(ExitCode::SUCCESS);
    }
    outln!("{summary}, {rejected} rejected")?;
    Ok(ExitCode::FAILURE)
}

/// Sorts and sends the lines from `start`. Earlier lines are encoded too, so that all rejected ones are reported.
async fn send_lines(
    loader: &BulkLoader<'_>,
    request: &LoadParams,
    (lines, encoder, rejects): (&mut RecordReader<CheckedInput>, &Arc<LineEncoder>, &CopyProgress),
    start: LoadPosition,
    save: &mut dyn FnMut(LoadPosition) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let mut pass = loader.begin_pass(start)?;
    let mut encoding = start_encoding(lines, encoder).await?;
    while let Some(current) = encoding {
        // The next chunk is encoded while this one is sorted.
        encoding = start_encoding(lines, encoder).await?;
        let (results, chunk) = current.await?;

        for (FileRecord { line, raw, .. }, encoded) in chunk.iter().zip(results) {
            if let Err(reason) = &encoded {
                rejects.reject(*line, &reason.to_string(), raw)?;
            }
            for (key, record) in encoded.iter().flatten().flatten() {
                while !pass.push(*line, key, &record_in_pass(record, pass.number())?)? {
                    let next = loader.send(pass, request, save).await?;
                    pass = loader.begin_pass(next.expect("a pass that rejects a record has an end"))?;
                }
            }
        }
    }

    loader.send(pass, request, save).await.map(drop)
}

/// The result of encoding each line of a chunk, and those lines.
type EncodedChunk = (Vec<anyhow::Result<EncodedLine>>, Vec<FileRecord>);

/// Reads a chunk of lines, and encodes it in the background. Returns `None` at the end of the file.
async fn start_encoding(
    lines: &mut RecordReader<CheckedInput>,
    encoder: &Arc<LineEncoder>,
) -> anyhow::Result<Option<JoinHandle<EncodedChunk>>> {
    let mut chunk = Vec::new();
    let end = lines.position() + CHUNK_BYTES;
    while chunk.len() < CHUNK_LINES
        && lines.position() < end
        && let Some(line) = lines.next().await?
    {
        chunk.push(line);
    }
    if chunk.is_empty() {
        return Ok(None);
    }
    let encoder = Arc::clone(encoder);
    Ok(Some(tokio::task::spawn_blocking(move || (encoder.encode_all(&chunk), chunk))))
}

fn schema_of(table: &TableDef) -> TableSchema {
    let column =
        |def: &ColumnDef| ColumnSchema { name: def.name.as_str().into(), ty: def.ty.clone(), kind: def.kind };
    let name = TableName { keyspace: Some(table.keyspace.clone()), table: table.name.clone() };
    TableSchema::new(name, table.columns().iter().map(column).collect(), table.conflicts)
}

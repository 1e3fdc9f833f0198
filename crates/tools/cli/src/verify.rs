//! `dunlin verify`: reads back every key of a file of COPY, one read per key, and compares the values.

use crate::copy::mapping::Mapping;
use crate::copy::records::RecordReader;
use crate::copy::values::{CellLiteral, ParsedRecord, RecordValues};
use crate::copy::{CopyProgress, CopyStatement, checked_file, read_mapping};
use crate::table_client::TargetArgs;
use anyhow::{Context, ensure};
use clap::Args;
use dunlin_client::{ColumnSchema, Connection, SharedText, StatementReply, TableName};
use dunlin_cql::text::cell_text::parse_cell;
use dunlin_planner::value::document;
use dunlin_terminal::{ProgressReporter, errln, outln, printable};
use dunlin_types::display::{format_count, listed};
use dunlin_types::limits::SIBLINGS_MAX;
use dunlin_types::schema::ColumnType;
use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;
use std::process::ExitCode;

/// Maximum number of reads in flight.
const WINDOW: usize = 256;
/// Maximum total size in bytes of the expected values of the reads in flight.
const WINDOW_BYTES: usize = 16 << 20;
/// Maximum number of mismatches printed; the rest are only counted.
const SHOWN_MAX: u64 = 10;
/// Maximum number of mismatches kept in memory so that a later row of the same key can clear them.
const DIFFERENCES_MAX: usize = 1 << 20;

/// The values that the file specifies for one key.
struct ExpectedValues {
    line: u64,
    key: String,
    /// Whether these are the static values of a partition.
    is_static: bool,
    /// Whether the key is that of a row in a compact table, and lacks its last clustering values.
    is_short: bool,
    /// The statement that reads the values.
    select: String,
    context: String,
    /// Each sibling's values as CQL literals, so that `1` and `01` compare as the same number.
    values: Vec<String>,
}

#[derive(Default)]
struct VerifyResults {
    checked: u64,
    unreadable: u64,
    /// Mismatches by key, with the line number; a later row of the same key may clear an entry.
    mismatches: BTreeMap<String, (u64, Mismatch)>,
    /// Number of mismatches beyond `DIFFERENCES_MAX`, which are only counted.
    untracked: u64,
}

enum Mismatch {
    Missing,
    Different(String),
    Siblings(usize),
}

/// Compares the file with the table. Returns a failure status if a key is missing, has different values or
/// siblings, or a row is malformed.
///
/// # Errors
///
/// Fails if the file or its header cannot be read, the table does not exist, or a request fails.
pub async fn run(args: VerifyArgs) -> anyhow::Result<ExitCode> {
    let name = args.file.display().to_string();
    let copy = CopyStatement::reading(
        &args.file,
        &args.target.table.to_string(),
        args.with.as_deref(),
        args.header,
    )?;
    ensure!(copy.rejects.is_none(), "verify writes no rejects file");

    let file = tokio::fs::File::open(&args.file).await.with_context(|| format!("cannot read {name}"))?;
    let bytes = file.metadata().await?.len();
    let input = checked_file(file, &args.file).await.with_context(|| name.clone())?;

    let mut connection = args.target.settings()?.connect(0).await?;
    let table = &args.target.table;
    let schema = connection.schema(table).await?.with_context(|| format!("table {table} does not exist"))?;

    let mut records = RecordReader::new(input, &copy.format);
    let mapping = read_mapping(&copy, &schema, &mut records, &CopyProgress::default()).await;
    let mapping = mapping.with_context(|| name.clone())?;

    let results = VerifyResults::default();
    let mut run = ReadPipeline { mapping, connection, waiting: VecDeque::new(), bytes: 0, results };
    let mut progress = ProgressReporter::start();
    // The most recent static values and row, of which more siblings may follow.
    let mut open: [Option<ExpectedValues>; 2] = [None, None];
    while let Some(record) = records.next().await.with_context(|| name.clone())? {
        let parsed = record.cells.and_then(|cells| ParsedRecord::new(&run.mapping, &cells));
        let ParsedRecord { statics, row } = match parsed {
            Ok(parsed) => parsed,
            Err(reason) => {
                run.results.unreadable += 1;
                if run.results.unreadable <= SHOWN_MAX {
                    outln!("{} {}: {}", records.unit(), record.line, printable(&reason.to_string()))?;
                }
                continue;
            }
        };

        for (open, values) in open.iter_mut().zip([statics, row]) {
            let Some(values) = values else { continue };
            let expected = ExpectedValues::new(&run.mapping, record.line, &values);
            if !open.as_mut().is_some_and(|open| open.absorb(&expected))
                && let Some(complete) = open.replace(expected)
            {
                run.queue_read(complete).await?;
            }
        }

        let share = (bytes > 0).then(|| records.file_position() as f64 / bytes as f64);
        progress.show(&format!("{} keys checked", run.results.checked), share);
    }

    for last in open.into_iter().flatten() {
        run.queue_read(last).await?;
    }
    run.finish().await?;
    drop(progress);
    report(&run.results, records.unit(), &schema.name)
}

impl ExpectedValues {
    fn new(mapping: &Mapping, line: u64, record: &RecordValues) -> ExpectedValues {
        let is_static = mapping.schema.is_static_key(record.key.len());
        // A row with a short key is the first of those that start with its key, and has null in the next column.
        let omitted = mapping.schema.primary_key().get(record.key.len()).filter(|_| !is_static);
        let limit = if omitted.is_some() { " LIMIT 1" } else { "" };
        // The partition key is selected too, because DISTINCT requires it and the file may have no values.
        let selected =
            listed(compared_columns(mapping, is_static).chain(mapping.schema.partition_key()).chain(omitted));
        let distinct = if is_static { "DISTINCT " } else { "" };
        let table = &mapping.schema.name;
        let condition = record.condition(mapping);
        ExpectedValues {
            line,
            key: listed(&record.key),
            is_static,
            is_short: omitted.is_some(),
            select: format!("SELECT {distinct}{selected} FROM {table} WHERE {condition}{limit} USING STRICT"),
            context: record.context.clone(),
            values: vec![listed(record.values.iter().map(|value| as_read(mapping, value)))],
        }
    }

    /// Adds the values of the next record if they are siblings of these, or repeat them. Returns whether they are.
    fn absorb(&mut self, next: &ExpectedValues) -> bool {
        if (&self.key, &self.context) != (&next.key, &next.context) {
            return false;
        }
        if self.values.contains(&next.values[0]) {
            return self.is_static || !self.context.is_empty();
        }
        let is_sibling = !self.context.is_empty() && self.values.len() < SIBLINGS_MAX;
        if is_sibling {
            self.values.extend_from_slice(&next.values);
        }
        is_sibling
    }
}

/// Returns a value of the file as a read gives it. A document loses its spaces, its nulls and the order of its names.
fn as_read(mapping: &Mapping, cell: &CellLiteral) -> String {
    let is_document = mapping.schema.has_documents && cell.ty == ColumnType::Text;
    match cell.value.as_deref().filter(|_| is_document).and_then(document::as_stored) {
        Some(json) => CellLiteral { ty: ColumnType::Text, value: Some(json) }.to_string(),
        None => cell.to_string(),
    }
}

/// Returns the file's static or regular columns.
fn compared_columns(mapping: &Mapping, is_static: bool) -> impl Iterator<Item = &ColumnSchema> {
    let group = if is_static { &mapping.statics } else { &mapping.regulars };
    group.schemas()
}

struct ReadPipeline {
    mapping: Mapping,
    connection: Connection,
    waiting: VecDeque<ExpectedValues>,
    /// Total size in bytes of the expected values of the reads in flight.
    bytes: usize,
    results: VerifyResults,
}

impl ReadPipeline {
    async fn queue_read(&mut self, expected: ExpectedValues) -> anyhow::Result<()> {
        self.connection.queue(&expected.select);
        self.bytes += expected.values.iter().map(String::len).sum::<usize>();
        self.waiting.push_back(expected);
        if self.waiting.len() >= WINDOW || self.bytes > WINDOW_BYTES {
            self.connection.flush().await?;
            while self.waiting.len() > WINDOW / 2 || self.bytes > WINDOW_BYTES {
                self.compare().await?;
            }
        }
        Ok(())
    }

    async fn finish(&mut self) -> anyhow::Result<()> {
        self.connection.flush().await?;
        while !self.waiting.is_empty() {
            self.compare().await?;
        }
        Ok(())
    }

    async fn compare(&mut self) -> anyhow::Result<()> {
        let Some(ExpectedValues { line, key, is_static, is_short, mut values, .. }) =
            self.waiting.pop_front()
        else {
            return Ok(());
        };
        let mut reply = self.connection.receive().await?.with_context(|| format!("cannot read key {key}"))?;
        reply.rows.retain(|row| !is_short || row.last() == Some(&None));

        self.bytes -= values.iter().map(String::len).sum::<usize>();
        values.sort_unstable();
        let mismatch = self.find_mismatch(&reply, is_static, &values);

        let results = &mut self.results;
        results.checked += 1;
        match mismatch {
            None => drop(results.mismatches.remove(&key)),
            Some(mismatch)
                if results.mismatches.len() < DIFFERENCES_MAX || results.mismatches.contains_key(&key) =>
            {
                results.mismatches.insert(key, (line, mismatch));
            }
            Some(_) => results.untracked += 1,
        }
        Ok(())
    }

    fn find_mismatch(
        &self,
        reply: &StatementReply,
        is_static: bool,
        expected: &[String],
    ) -> Option<Mismatch> {
        let values = |row: &Vec<Option<SharedText>>| {
            listed(compared_columns(&self.mapping, is_static).zip(row).map(|(column, cell)| {
                let value = cell.as_deref().map(|text| parse_cell(&column.ty, text)).transpose();
                value.map_or_else(
                    |_| listed(cell),
                    |value| CellLiteral { ty: column.ty.clone(), value }.to_string(),
                )
            }))
        };
        let mut found: Vec<String> = reply.rows.iter().map(values).collect();
        found.sort_unstable();
        found.dedup();
        match found.as_slice() {
            [] => Some(Mismatch::Missing),
            found if found == expected => None,
            [value] => Some(Mismatch::Different(value.clone())),
            many => Some(Mismatch::Siblings(many.len())),
        }
    }
}

fn report(results: &VerifyResults, unit: &str, table: &TableName) -> anyhow::Result<ExitCode> {
    let (mut missing, mut different, mut siblings) = (0, 0, 0);
    let mut lines: Vec<(u64, String)> = Vec::new();
    for (key, (line, mismatch)) in &results.mismatches {
        let description = match mismatch {
            Mismatch::Missing => {
                missing += 1;
                "is missing".to_owned()
            }
            Mismatch::Different(found) => {
                different += 1;
                format!("is {}", shorten(found))
            }
            Mismatch::Siblings(n) => {
                siblings += 1;
                format!("has {n} values, which do not match the file")
            }
        };
        lines.push((*line, format!("{unit} {line}: {} {description}", shorten(key))));
    }

    lines.sort_unstable();
    for (_, line) in lines.iter().take(SHOWN_MAX as usize) {
        outln!("{}", printable(line))?;
    }

    let mismatches = results.mismatches.len() as u64 + results.untracked;
    outln!(
        "checked: {}, mismatches: {mismatches} (missing {missing}, different {different}, with siblings {siblings}), unreadable rows: {}",
        results.checked,
        results.unreadable
    )?;
    if missing > 0 {
        errln!("table {table} lacks {} of the file", format_count(missing, "key"));
    }
    ensure!(results.checked > 0 || results.unreadable > 0, "the file has no rows, so nothing was verified");
    Ok(if mismatches + results.unreadable == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Truncates a long literal for display.
fn shorten(literal: &str) -> String {
    const SHOWN: usize = 60;
    match literal.char_indices().nth(SHOWN) {
        Some((end, _)) => format!("{}…", &literal[..end]),
        None => literal.to_owned(),
    }
}

#[derive(Args, Debug)]
#[command(
    after_help = "The file has the columns that its header names, or else those of SELECT *. Exits 1 if a key is missing or differs."
)]
pub struct VerifyArgs {
    /// The file, as for COPY FROM: CSV or JSON, plain or gzip
    pub file: PathBuf,
    /// Require a header. A line that names the columns is recognised without this
    #[arg(long)]
    pub header: bool,
    /// Options of COPY FROM, such as "delimiter = ';' AND null = 'NA'"
    #[arg(long, value_name = "OPTIONS")]
    pub with: Option<String>,
    #[command(flatten)]
    pub target: TargetArgs,
}

//! `dunlin scan`: lists the rows of a table or partition.

use crate::oneshot::{expiry_note, tsv_line, ttl_cell, values_of};
use crate::output::{document, members, object};
use crate::table_client::{TableClient, TargetArgs, print_warnings};
use anyhow::{Context as _, ensure};
use clap::Args;
use dunlin_client::call::ScanCall;
use dunlin_client::{ColumnType, ConflictMode, CqlRow, ScanRow, TableSchema};
use dunlin_cql::prefix_end;
use dunlin_terminal::{Format, errln, write_or_stop};
use std::ops::Bound;
use std::process::ExitCode;

/// Size in bytes at which `dunlin scan` prints the lines that it has collected.
const SCAN_BUFFER_BYTES: usize = 8 << 10;

/// Prints the rows of a table or partition page by page. `--limit` counts the siblings of a row as one.
///
/// # Errors
///
/// Fails if the settings are invalid, a page cannot be read, or the output cannot be written.
pub async fn run(args: ScanArgs) -> anyhow::Result<ExitCode> {
    let table = TableClient::open_with_discovery(&args.target).await?;
    let mut rows = args.call(&table)?.all_columns();
    if args.conflicts && args.partition.is_none() && args.prefix.is_none() {
        errln!("scanning the whole table {}; --partition reads only one partition", args.target.table);
    }

    let mut text = String::new();
    let limit = args.limit.unwrap_or(u64::MAX);
    let mut left = limit;
    let mut next = rows.next().await.transpose();
    while left > 0
        && let Ok(Some(first)) = next
    {
        // The siblings of a key are adjacent.
        let mut siblings = vec![first];
        next = loop {
            match rows.next().await.transpose() {
                Ok(Some(row)) if row.key.is_same_row(&siblings[0].key) => siblings.push(row),
                other => break other,
            }
        };

        if args.selects(&siblings) {
            text.extend(siblings.iter().map(|row| args.line(row, &table.schema)));
            left -= 1;
        }
        if text.len() >= SCAN_BUFFER_BYTES {
            write_or_stop(std::mem::take(&mut text).as_bytes())?;
        }
    }

    // The rows that were read before an error are printed too. An error beyond the limit does not matter.
    write_or_stop(text.as_bytes())?;
    print_warnings(rows.warnings(), rows.fallbacks());
    if left > 0 {
        next.map_err(|error| table.explain_error(error, false))?;
        if left == limit && args.format == Format::Text {
            let is_filtered = args.conflicts || args.partition.is_some() || args.prefix.is_some();
            errln!("no {}rows in table {}", if is_filtered { "matching " } else { "" }, table.schema.name);
        }
    }
    Ok(ExitCode::SUCCESS)
}

impl ScanArgs {
    /// Returns the read, with the restrictions that the cluster applies.
    fn call(&self, table: &TableClient) -> anyhow::Result<ScanCall> {
        let key = self.partition.as_deref().map(|text| table.parse_key(text)).transpose()?;
        let mut scan = match &key {
            Some(key) => table.client.slice(&self.target.table, key),
            None => table.client.scan(&self.target.table),
        };

        if let Some(prefix) = &self.prefix {
            let column = table.schema.primary_key().get(key.as_ref().map_or(0, |key| key.len()));
            let column =
                column.context("--partition gives the whole key, so no column is left for --prefix")?;
            let is_text = matches!(column.ty, ColumnType::Text | ColumnType::Ascii);
            ensure!(is_text, "--prefix needs text, but key column {column} is {}", column.ty);
            if key.is_some() || !prefix.is_empty() {
                let end = prefix_end(prefix).map_or(Bound::Unbounded, Bound::Excluded);
                scan = scan.range::<String>((Bound::Included(prefix.clone()), end));
            }
        }
        if self.conflicts {
            let keeps_siblings = table.schema.conflicts == ConflictMode::Siblings;
            ensure!(keeps_siblings, "table {} keeps no conflicts: its last write wins", table.schema.name);
            scan = scan.contexts();
        }
        if table.is_strict {
            scan = scan.strict();
        }
        if self.reverse {
            scan = scan.reversed();
        }
        if let Some(limit) = self.limit.filter(|_| !self.conflicts) {
            scan = scan.limit(limit);
        }
        Ok(scan)
    }

    /// Returns whether the siblings of a key, of which there is at least one, are to be printed.
    fn selects(&self, siblings: &[ScanRow<CqlRow>]) -> bool {
        !self.conflicts || siblings.len() > 1 || siblings[0].has_concurrent_deletion
    }

    fn line(&self, row: &ScanRow<CqlRow>, schema: &TableSchema) -> String {
        let key = (0..schema.primary_key().len()).map(|index| row.key.get(index));
        let values = key.chain(values_of(&row.value));
        match self.format {
            Format::Text if self.ttl => tsv_line(values.chain([ttl_cell(row.ttl).as_ref()])),
            Format::Text => format!("{}{}\n", tsv_line(values).trim_end_matches('\n'), expiry_note(row.ttl)),
            Format::Json => {
                // COPY has the same name for it, whereas a column may be called `ttl`.
                let name = format!("ttl({})", schema.columns[0].name);
                let ttl = row.ttl.map(|ttl| (name.as_str(), ttl.as_secs().to_string()));
                let cells = members(&schema.columns, values).map(|(name, value)| (name, value.to_string()));
                let mut cells = Vec::from_iter(cells);
                if let Some(((_, cell), json)) = cells.last_mut().zip(document(schema, &row.value)) {
                    *cell = json;
                }
                object(cells.into_iter().chain(ttl))
            }
        }
    }
}

#[derive(Args, Debug)]
#[command(
    after_help = "Example: dunlin scan --table shop.baskets --limit 100\n--timeout applies to each page.\n\
    With --format json, a row that expires has its remaining seconds in \"ttl(KEY)\", where KEY is the first key column."
)]
pub struct ScanArgs {
    /// Read only this partition: its key and any leading clustering values, separated by colons
    #[arg(long, value_name = "KEY", allow_hyphen_values = true)]
    pub partition: Option<String>,
    /// List only keys that start with this text. With --partition it applies to the next key column, and only those
    /// rows are read; otherwise the whole table is scanned, unless the key has an index
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    pub prefix: Option<String>,
    /// List only keys that have concurrent values (siblings), or a value and a concurrent deletion
    #[arg(long)]
    pub conflicts: bool,
    /// Read the partition in the reverse of its clustering order
    #[arg(long, requires = "partition")]
    pub reverse: bool,
    /// End each line with a tab and the seconds until the row expires, or \N if it does not
    #[arg(long, conflicts_with = "format")]
    pub ttl: bool,
    /// Stop after this many rows, each with all its siblings
    #[arg(long)]
    pub limit: Option<u64>,
    /// Output format; JSON has one object per line
    #[arg(long, value_enum, default_value_t = Format::Text)]
    pub format: Format,
    #[command(flatten)]
    pub target: TargetArgs,
}

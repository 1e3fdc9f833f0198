//! `dunlin get|put|delete|scan`: subcommands that perform a single key-value operation.

#![allow(clippy::disallowed_methods, reason = "CLI tool: reads files named by the user")]

use crate::args::{DeleteArgs, Format, GetArgs, PutArgs, ScanArgs};
use crate::output::{self, members, object};
use crate::table_client::TableClient;
use anyhow::{Context as _, ensure};
use dunlin_client::call::WriteKeyCall;
use dunlin_client::{ColumnSchema, ColumnType, Context, CqlKey, CqlRow, CqlValue, ScanRow, TableSchema};
use dunlin_terminal::{BufferedStdout, errln, outln, printable};
use dunlin_types::limits::VALUE_BYTES_MAX;
use serde_json::Value;
use std::io::{IsTerminal, Read};
use std::process::ExitCode;

impl TableClient {
    fn key_as_json(&self, key: &CqlKey) -> Value {
        as_json(self.schema.primary_key(), key.iter().map(Some))
    }

    async fn write(&self, write: WriteKeyCall<'_>, key: &CqlKey, format: Format) -> anyhow::Result<ExitCode> {
        let written =
            write.timeout(self.remaining()).await.map_err(|error| self.explain_error(error, true))?;
        if format == Format::Json {
            let context = written.context.as_ref().map(Context::as_str);
            print_json([
                ("key", self.key_as_json(key)),
                ("applied", true.into()),
                ("context", context.into()),
            ])?;
        }
        Ok(ExitCode::SUCCESS)
    }
}

fn print_json<const N: usize>(members: [(&str, Value); N]) -> anyhow::Result<()> {
    outln!("{}", object(members.into_iter()).trim_end())?;
    Ok(())
}

/// Reads a key and prints its value, one line per sibling. Returns a failure status if the key does not
/// exist.
///
/// # Errors
///
/// Fails if the settings or the key are invalid, or the read fails.
pub async fn get(args: GetArgs) -> anyhow::Result<ExitCode> {
    let table = TableClient::open(&args.target).await?;
    let key = table.parse_key(&args.key)?;
    let read = table.client.get(&args.target.table, &key).timeout(table.remaining()).all_columns();
    let found = read.await.map_err(|error| table.explain_error(error, false))?;
    let context = found.context.as_ref().map(Context::as_str);
    match args.format {
        Format::Json => {
            let columns = table.schema.value_columns();
            let values: Vec<_> = found.values.iter().map(|row| as_json(columns, values_of(row))).collect();
            print_json([
                ("key", table.key_as_json(&key)),
                ("values", values.into()),
                ("context", context.into()),
            ])?;
        }
        Format::Text => {
            for row in &found.values {
                outln!("{}", format_row(row))?;
            }
            if found.has_siblings() {
                errln!("{} concurrent values; to replace them all:", found.values.len());
                errln!("  dunlin put KEY VALUE --context {}", context.unwrap_or_default());
            }
            if found.is_absent() {
                errln!("no such key: {}", printable(&args.key));
            }
        }
    }
    Ok(if found.is_absent() { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

fn values_of(row: &CqlRow) -> impl Iterator<Item = Option<&CqlValue>> {
    row.cells().map(|(_, value)| value)
}

/// Converts the value of a single column to a JSON value, and those of several columns to an object.
fn as_json<'a>(columns: &'a [ColumnSchema], values: impl Iterator<Item = Option<&'a CqlValue>>) -> Value {
    let mut members = members(columns, values);
    if columns.len() == 1 { members.next().map(|(_, value)| value).into() } else { members.collect() }
}

fn tsv_line<'a>(values: impl Iterator<Item = Option<&'a CqlValue>>) -> String {
    output::tsv(&[values.map(|value| Some(value?.to_string().into())).collect()])
}

/// Formats several values as tab-separated cells. A single value is formatted as it is, except that control
/// characters are escaped if standard output is a terminal.
fn format_row(row: &CqlRow) -> String {
    let [Some(value)] = values_of(row).collect::<Vec<_>>()[..] else {
        return tsv_line(values_of(row)).trim_end_matches('\n').to_owned();
    };
    let text = value.to_string();
    if !std::io::stdout().is_terminal() {
        return text;
    }
    text.split('\n').map(printable).collect::<Vec<_>>().join("\n")
}

/// Writes a value given as an argument, in a file or on standard input.
///
/// # Errors
///
/// Fails if the value cannot be read, the key or value does not fit its column, or the write fails.
pub async fn put(args: PutArgs) -> anyhow::Result<ExitCode> {
    // Read the value before the deadline starts, so that time spent typing it does not count.
    let bytes = match args.value.as_str() {
        _ if args.verbatim => None,
        "-" => Some(read_value(std::io::stdin(), "standard input")?),
        value => match value.strip_prefix('@') {
            Some(path) => {
                let file = std::fs::File::open(path).with_context(|| format!("cannot open {path}"))?;
                Some(read_value(file, path)?)
            }
            None => None,
        },
    };
    let table = TableClient::open(&args.target).await?;
    let key = table.parse_key(&args.key)?;
    let ty = &table.schema.only_value_column()?.ty;
    let value = match (bytes, ty) {
        (None, _) => CqlValue::from_text(ty, &args.value)?,
        (Some(bytes), ColumnType::Text | ColumnType::Ascii | ColumnType::Blob) => bytes.into(),
        (Some(bytes), _) => CqlValue::from_text(ty, String::from_utf8_lossy(&bytes).trim())?,
    };
    let mut write = table.client.put(&args.target.table, &key, value);
    if let Some(context) = &args.context {
        write = write.context(Context::new(context));
    }
    if let Some(ttl) = args.ttl {
        write = write.ttl(ttl);
    }
    table.write(write, &key, args.format).await
}

/// Reads a value from `source`; fails if it exceeds the maximum value size of any node.
fn read_value(source: impl Read, name: &str) -> anyhow::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let limit = VALUE_BYTES_MAX as u64;
    source.take(limit + 1).read_to_end(&mut bytes).with_context(|| format!("cannot read {name}"))?;
    ensure!(bytes.len() as u64 <= limit, "{name} is longer than the maximum value size ({limit} bytes)");
    Ok(bytes)
}

/// Deletes a key.
///
/// # Errors
///
/// Fails if the settings or the key are invalid, or the delete fails.
pub async fn delete(args: DeleteArgs) -> anyhow::Result<ExitCode> {
    let table = TableClient::open(&args.target).await?;
    let key = table.parse_key(&args.key)?;
    let mut write = table.client.delete(&args.target.table, &key);
    if let Some(context) = &args.context {
        write = write.context(Context::new(context));
    }
    table.write(write, &key, args.format).await
}

/// Prints the rows of a table or partition page by page, up to `--limit`.
///
/// # Errors
///
/// Fails if the settings are invalid, a page cannot be read, or the output cannot be written.
pub async fn scan(args: ScanArgs) -> anyhow::Result<ExitCode> {
    let table = TableClient::open(&args.target).await?;
    let mut scan = match &args.partition {
        Some(prefix) => table.client.slice(&args.target.table, table.parse_key(prefix)?),
        None => table.client.scan(&args.target.table),
    };
    if args.reverse {
        scan = scan.reversed();
    }
    if let Some(limit) = args.limit {
        scan = scan.limit(limit);
    }
    let mut rows = scan.all_columns();
    let mut left = args.limit.unwrap_or(u64::MAX);
    let mut out = BufferedStdout::new();
    while left > 0
        && let Some(row) = rows.next().await
    {
        match row {
            Ok(row) => out.write(line(&row, &table.schema, args.format).as_bytes())?,
            Err(error) => {
                // Flush the rows that were read before the error.
                out.flush()?;
                return Err(table.explain_error(error, false));
            }
        }
        left -= 1;
    }
    out.flush()?;
    Ok(ExitCode::SUCCESS)
}

fn line(row: &ScanRow<CqlRow>, schema: &TableSchema, format: Format) -> String {
    let values = (0..schema.primary_key().len()).map(|index| row.key.get(index)).chain(values_of(&row.value));
    match format {
        Format::Text => tsv_line(values),
        Format::Json => object(members(&schema.columns, values)),
    }
}

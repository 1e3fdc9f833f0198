//! `dunlin get|put|delete|scan`: subcommands that perform a single key-value operation.

#![allow(clippy::disallowed_methods, reason = "CLI tool: reads files named by the user")]

use crate::args::{DeleteArgs, Format, GetArgs, PutArgs, ScanArgs, TargetArgs};
use crate::output::{self, CellType, object};
use crate::settings::Settings;
use anyhow::{Context as _, anyhow, ensure};
use dunlin_client::call::WriteKeyCall;
use dunlin_client::{Client, ClientError, ColumnType, Context, CqlValue, ScanRow, TableColumns};
use dunlin_terminal::{BufferedStdout, errln, outln, printable};
use dunlin_types::limits::VALUE_BYTES_MAX;
use std::io::{IsTerminal, Read};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Client, table schema and deadline of one key-value subcommand. The deadline also covers connecting and
/// fetching the schema.
struct TableClient {
    settings: Settings,
    client: Client,
    columns: Arc<TableColumns>,
    deadline: Instant,
}

impl TableClient {
    async fn open(target: &TargetArgs) -> anyhow::Result<TableClient> {
        let settings = target.settings()?;
        let deadline = Instant::now() + settings.timeout;
        let client = settings.client()?;
        let columns = client
            .columns(&target.table)
            .await
            .map_err(|error| explain_error(error, settings.timeout, false))?;
        Ok(TableClient { settings, client, columns, deadline })
    }

    /// Returns the time remaining until the subcommand's deadline, at least 1 ms.
    fn remaining(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now()).max(Duration::from_millis(1))
    }

    fn explain_error(&self, error: ClientError, is_write: bool) -> anyhow::Error {
        explain_error(error, self.settings.timeout, is_write)
    }

    fn key_as_json(&self, key: &str) -> serde_json::Value {
        CellType::of(self.columns.key_type.name()).value(key)
    }

    async fn write(&self, write: WriteKeyCall<'_>, key: &str, format: Format) -> anyhow::Result<ExitCode> {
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

/// Converts a client error to a user-facing error, adding the timeout that applied and whether a write may
/// have been applied.
fn explain_error(error: ClientError, timeout: Duration, is_write: bool) -> anyhow::Error {
    let timed_out = match &error {
        ClientError::NoResponse { source, .. } | ClientError::Connect { source, .. } => {
            source.kind() == std::io::ErrorKind::TimedOut
        }
        ClientError::Busy { .. } => true,
        _ => false,
    };
    let mut text = error.to_string();
    if timed_out {
        text.push_str(&format!(" (--timeout is {} s)", timeout.as_secs_f64()));
    }
    if is_write && error.maybe_applied() && !text.contains("may have been applied") {
        text.push_str("; the write may have been applied");
    }
    anyhow!(text)
}

fn print_json<const N: usize>(members: [(&str, serde_json::Value); N]) -> anyhow::Result<()> {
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
    let key = table.columns.key_from_text(&args.key)?;
    let read = table.client.get(&args.target.table, key).timeout(table.remaining());
    let found = read.await.map_err(|error| table.explain_error(error, false))?;
    let context = found.context.as_ref().map(Context::as_str);
    match args.format {
        Format::Json => {
            let of = CellType::of(table.columns.value_type.name());
            let values: Vec<_> = found.values.iter().map(|value| of.value(&value.to_string())).collect();
            print_json([
                ("key", table.key_as_json(&args.key)),
                ("values", values.into()),
                ("context", context.into()),
            ])?;
        }
        Format::Text => {
            for value in &found.values {
                outln!("{}", format_value(value))?;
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

/// Formats a value as text, escaping control characters if standard output is a terminal.
fn format_value(value: &CqlValue) -> String {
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
    let columns = &table.columns;
    let key = columns.key_from_text(&args.key)?;
    let value = match bytes {
        None => columns.value_from_text(&args.value)?,
        Some(bytes) => match columns.value_type {
            ColumnType::Text | ColumnType::Ascii | ColumnType::Blob => bytes.into(),
            _ => columns.value_from_text(String::from_utf8_lossy(&bytes).trim())?,
        },
    };
    let mut write = table.client.put(&args.target.table, key, value);
    if let Some(context) = &args.context {
        write = write.context(Context::new(context));
    }
    if let Some(ttl) = args.ttl {
        write = write.ttl(ttl);
    }
    table.write(write, &args.key, args.format).await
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
    let mut write = table.client.delete(&args.target.table, table.columns.key_from_text(&args.key)?);
    if let Some(context) = &args.context {
        write = write.context(Context::new(context));
    }
    table.write(write, &args.key, args.format).await
}

/// Prints the rows of a table page by page, up to `--limit`.
///
/// # Errors
///
/// Fails if the settings are invalid, a page cannot be read, or the output cannot be written.
pub async fn scan(args: ScanArgs) -> anyhow::Result<ExitCode> {
    let table = TableClient::open(&args.target).await?;
    let mut scan = table.client.scan(&args.target.table);
    if let Some(limit) = args.limit {
        scan = scan.limit(limit);
    }
    let mut rows = scan.rows();
    let mut left = args.limit.unwrap_or(u64::MAX);
    let mut out = BufferedStdout::new();
    while left > 0
        && let Some(row) = rows.next().await
    {
        match row {
            Ok(row) => out.write(line(&row, &table.columns, args.format).as_bytes())?,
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

fn line(row: &ScanRow, columns: &TableColumns, format: Format) -> String {
    let (key, value) = (row.key.to_string(), row.value.to_string());
    match format {
        Format::Text => output::tsv(&[vec![Some(key.into()), Some(value.into())]]),
        Format::Json => object(
            [
                (columns.key.as_str(), CellType::of(columns.key_type.name()).value(&key)),
                (columns.value.as_str(), CellType::of(columns.value_type.name()).value(&value)),
            ]
            .into_iter(),
        ),
    }
}

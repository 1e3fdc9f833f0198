//! `dunlin put|patch|delete|renew`: subcommands that write one key, and the formats that they share with `get` and `scan`.

use crate::document::{DOCUMENTS_TABLE, MemberArgs, default_for_member};
use crate::output::{self, members, object};
use crate::table_client::{TableClient, TargetArgs, print_warnings};
use anyhow::{Context as _, bail, ensure};
use clap::Args;
use dunlin_client::call::{ConditionalCall, ConditionalOutcome, WriteKeyCall};
use dunlin_client::{ClientError, ColumnSchema, ColumnType, Context, CqlKey, CqlRow, CqlValue, WriteReceipt};
use dunlin_cql::system::DEFAULT_BLOB_TABLE;
use dunlin_terminal::{Format, errln, outln};
use dunlin_types::limits::VALUE_BYTES_MAX;
use serde_json::Value;
use std::fmt::Display;
use std::io::{IsTerminal, Read};
use std::process::ExitCode;
use std::time::Duration;

/// Exit status of a write whose condition did not hold.
const NOT_APPLIED: u8 = 3;

impl TableClient {
    pub(crate) fn key_as_json(&self, key: &CqlKey) -> Value {
        as_json(self.schema.primary_key(), key.iter().map(Some))
    }

    async fn write(&self, write: WriteKeyCall<'_>, key: &CqlKey, format: Format) -> anyhow::Result<ExitCode> {
        let written = self.send(write).await.map_err(|error| self.explain_error(error, true))?;
        self.report(&written, key, format)
    }

    /// Sends a write within the subcommand's deadline.
    pub(crate) async fn send(&self, write: WriteKeyCall<'_>) -> Result<WriteReceipt, ClientError> {
        let write = if self.is_strict { write.strict() } else { write };
        write.timeout(self.remaining()).await
    }

    /// Prints the result of a write.
    pub(crate) fn report(
        &self,
        written: &WriteReceipt,
        key: &CqlKey,
        format: Format,
    ) -> anyhow::Result<ExitCode> {
        if format == Format::Json {
            let context = written.context.as_ref().map(Context::as_str);
            print_json([
                ("key", self.key_as_json(key)),
                ("applied", true.into()),
                ("context", context.into()),
            ])?;
        }
        print_warnings(&written.warnings, written.fallbacks);
        Ok(ExitCode::SUCCESS)
    }

    async fn write_if(
        &self,
        write: ConditionalCall<'_>,
        key: &CqlKey,
        format: Format,
    ) -> anyhow::Result<ExitCode> {
        let outcome =
            write.timeout(self.remaining()).await.map_err(|error| self.explain_error(error, true))?;
        let was_applied = outcome.was_applied();
        if format == Format::Json {
            print_json([
                ("key", self.key_as_json(key)),
                ("applied", was_applied.into()),
                ("context", Value::Null),
            ])?;
        } else if !was_applied {
            let is_missing =
                matches!(outcome, ConditionalOutcome::NotApplied { current } if current.is_empty());
            let reason = if is_missing { "there is no key" } else { "the condition does not hold for" };
            errln!("not written: {reason} {}", self.describe_key(key));
        }
        Ok(if was_applied { ExitCode::SUCCESS } else { ExitCode::from(NOT_APPLIED) })
    }
}

pub(crate) fn print_json<const N: usize>(members: [(&str, impl Display); N]) -> anyhow::Result<()> {
    outln!("{}", object(members.into_iter()).trim_end())?;
    Ok(())
}

pub(crate) fn values_of(row: &CqlRow) -> impl Iterator<Item = Option<&CqlValue>> {
    row.cells().map(|(_, value)| value)
}

/// Converts the value of a single column to a JSON value, and those of several columns to an object.
pub(crate) fn as_json<'a>(
    columns: &'a [ColumnSchema],
    values: impl Iterator<Item = Option<&'a CqlValue>>,
) -> Value {
    let mut members = members(columns, values);
    if columns.len() == 1 { members.next().map(|(_, value)| value).into() } else { members.collect() }
}

pub(crate) fn tsv_line<'a>(values: impl Iterator<Item = Option<&'a CqlValue>>) -> String {
    output::tsv(&[values.map(|value| Some(value?.to_string().into())).collect()])
}

/// Returns the seconds until each sibling expires, with null for one that never does.
pub(crate) fn ttls_as_json(ttls: &[Option<Duration>]) -> Value {
    ttls.iter().map(|ttl| ttl.map(|ttl| ttl.as_secs())).collect()
}

/// Returns the cell that `--ttl` adds to a line.
pub(crate) fn ttl_cell(ttl: Option<Duration>) -> Option<CqlValue> {
    ttl.map(|ttl| CqlValue::Bigint(ttl.as_secs().cast_signed()))
}

/// Returns the end of the line of a row that expires. It is empty except on a terminal: scripts rely on the cells.
pub(crate) fn expiry_note(ttl: Option<Duration>) -> String {
    let shown = ttl.filter(|_| std::io::stdout().is_terminal());
    shown.map(|ttl| format!("\t(expires in {} s)", ttl.as_secs())).unwrap_or_default()
}

/// Writes a value given as an argument, in a file or on standard input.
///
/// # Errors
///
/// Fails if the value cannot be read, the key or value does not fit its column, or the write fails.
pub async fn put(args: PutArgs) -> anyhow::Result<ExitCode> {
    // Read the value before the deadline starts, so that time spent typing it does not count.
    let bytes = args.file.then(|| read_file(&args.value)).transpose()?;

    let table = TableClient::open(&args.target).await?;
    let key = table.parse_key(&args.key)?;
    let schema = &table.schema;
    ensure!(
        !schema.has_counters(),
        "a counter cannot be set: use `dunlin increment`, after `dunlin delete` to start from 0"
    );
    ensure!(
        !schema.has_documents || args.if_value.is_none(),
        "--if-value does not apply to documents: use --if-context with the context of a `dunlin get --format json`"
    );
    let ColumnSchema { name, ty, .. } = table.schema.only_value_column()?;
    let value = match (bytes, ty) {
        (None, _) => CqlValue::from_text(ty, &args.value)?,
        (Some(bytes), ColumnType::Text | ColumnType::Ascii) if str::from_utf8(&bytes).is_err() => bail!(
            "expected text for column {name} of {}, but the value is not UTF-8: store binary data with --table {DEFAULT_BLOB_TABLE}",
            table.schema.name
        ),
        (Some(bytes), ColumnType::Text | ColumnType::Ascii | ColumnType::Blob) => bytes.into(),
        (Some(bytes), _) => CqlValue::from_text(ty, String::from_utf8_lossy(&bytes).trim())?,
    };

    let write = table.client.put(&args.target.table, &key, value);
    let write = with_options(write, &args.member, args.context.as_deref(), args.ttl);

    let conditional = match (&args.if_value, &args.if_context) {
        (Some(expected), _) => write.if_equal(name, CqlValue::from_text(ty, expected)?),
        (_, Some(context)) => write.if_context(Context::new(context)),
        _ if args.if_absent && schema.has_documents => write.if_not_exists(),
        // `IF NOT EXISTS` would fail on a row that has outlived its value, which `get` reports as missing.
        _ if args.if_absent => write.if_equal(name, CqlValue::Null),
        _ => return table.write(write, &key, args.format).await,
    };
    table.write_if(conditional, &key, args.format).await
}

/// Applies a JSON merge patch to a document.
///
/// # Errors
///
/// Fails if the patch cannot be read or is invalid, the table holds no documents, or the write fails.
pub async fn patch(args: PatchArgs) -> anyhow::Result<ExitCode> {
    let json = if args.file {
        String::from_utf8(read_file(&args.json)?).context("the patch is not UTF-8")?
    } else {
        args.json
    };

    let table = TableClient::open(&args.target).await?;
    let key = table.parse_key(&args.key)?;
    let write = table.client.patch(&args.target.table, &key, json);
    let write = with_options(write, &args.member, args.context.as_deref(), args.ttl);
    match &args.if_context {
        Some(context) => table.write_if(write.if_context(Context::new(context)), &key, args.format).await,
        None => table.write(write, &key, args.format).await,
    }
}

fn with_options<'a>(
    mut write: WriteKeyCall<'a>,
    member: &MemberArgs,
    context: Option<&str>,
    ttl: Option<Duration>,
) -> WriteKeyCall<'a> {
    if let Some(pointer) = &member.pointer {
        write = write.member(pointer);
    }
    if let Some(context) = context {
        write = write.context(Context::new(context));
    }
    if let Some(ttl) = ttl {
        write = write.ttl(ttl);
    }
    write
}

/// Reads a value from a file, or for `-` from standard input.
fn read_file(path: &str) -> anyhow::Result<Vec<u8>> {
    match path {
        "-" => read_value(std::io::stdin(), "standard input"),
        _ => read_value(std::fs::File::open(path).with_context(|| format!("cannot open {path}"))?, path),
    }
}

/// Reads a value from `source`; fails if it exceeds the maximum value size of any node.
fn read_value(source: impl Read, name: &str) -> anyhow::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let limit = VALUE_BYTES_MAX as u64;
    source.take(limit + 1).read_to_end(&mut bytes).with_context(|| format!("cannot read {name}"))?;
    ensure!(bytes.len() as u64 <= limit, "{name} is longer than the maximum value size ({limit} bytes)");
    Ok(bytes)
}

/// Deletes a key, and says so if there was nothing to delete.
///
/// # Errors
///
/// Fails if the settings or the key are invalid, or the delete fails.
pub async fn delete(args: DeleteArgs) -> anyhow::Result<ExitCode> {
    let table = TableClient::open(&args.target).await?;
    let key = table.parse_key(&args.key)?;
    let write = table.client.delete(&args.target.table, &key);
    let write = with_options(write, &args.member, args.context.as_deref(), None);
    if let Some(context) = &args.if_context {
        return table.write_if(write.if_context(Context::new(context)), &key, args.format).await;
    }

    // The reply to a deletion does not tell whether the key existed. The deletion is sent whatever this read gives: the
    // role may not read, or the level may miss the value.
    let is_missing = args.format == Format::Text
        && table.read(&key, &args.member, table.remaining() / 4).await.is_ok_and(|found| found.is_absent());
    let status = table.write(write, &key, args.format).await?;
    if is_missing {
        errln!("note: {}", table.describe_missing(&key, args.member.pointer.as_deref()));
    }
    Ok(status)
}

/// Sets the TTL of an existing key.
///
/// # Errors
///
/// Fails if the settings or the key are invalid, or the write fails.
pub async fn renew(args: RenewArgs) -> anyhow::Result<ExitCode> {
    let table = TableClient::open(&args.target).await?;
    let key = table.parse_key(&args.key)?;
    ensure!(!table.schema.has_counters(), "counters do not expire: remove one with `dunlin delete`");
    table.write_if(table.client.renew(&args.target.table, &key, args.ttl), &key, args.format).await
}

/// Parses a key. One that looks like an option is probably a mistyped one, unless it follows `--`.
pub(crate) fn key_argument(key: &str) -> Result<String, &'static str> {
    let is_escaped =
        std::env::args_os().skip_while(|argument| argument != "--").any(|argument| argument == key);
    if key.starts_with("--") && !is_escaped {
        return Err("there is no such option; if this is the key, put -- before it");
    }
    Ok(key.to_owned())
}

#[derive(Args, Debug)]
#[command(
    mut_arg("table", default_for_member),
    after_help = "Examples: dunlin put alice '3 apples' --consistency ALL\n          dunlin put photo --file photo.jpg --table blobs\n          date | dunlin put now --file -\n          dunlin put alice 2 --member /cart/milk\n\
    A value from a file or standard input is stored byte for byte; surrounding whitespace is trimmed unless the column is text or blob.\n\
    --format json gives {\"key\", \"applied\", \"context\"}; the context can be passed to the next write of this key."
)]
pub struct PutArgs {
    /// The key; for a primary key of several columns, their values separated by colons
    #[arg(allow_hyphen_values = true, value_parser = key_argument)]
    pub key: String,
    /// The value, which is stored literally
    #[arg(allow_hyphen_values = true)]
    pub value: String,
    /// Take VALUE for the name of a file that has the value; - is standard input
    // A flag, because an option with a value could be smuggled into one argument, as `--file=secret`.
    #[arg(long)]
    pub file: bool,
    /// Causal context from an earlier read or write; only the versions it covers are superseded
    #[arg(long)]
    pub context: Option<String>,
    /// Write only if the key does not exist, and otherwise exit with status 3; linearizable
    #[arg(long, conflicts_with_all = ["context", "if_value", "member"])]
    pub if_absent: bool,
    /// Write only if this is the key's only value, and otherwise exit with status 3; linearizable
    #[arg(long, value_name = "EXPECTED", allow_hyphen_values = true, conflicts_with = "context")]
    pub if_value: Option<String>,
    /// Write only if the key is unchanged since the `get` that gave this context, and otherwise exit with status 3;
    /// linearizable
    #[arg(long, value_name = "CONTEXT", conflicts_with_all = ["context", "if_absent", "if_value"])]
    pub if_context: Option<String>,
    #[command(flatten)]
    pub member: MemberArgs,
    /// Time to live in seconds; 0 disables expiry, overriding the table's default
    #[arg(long, value_name = "SECONDS", value_parser = parse_seconds)]
    pub ttl: Option<Duration>,
    /// Output format
    #[arg(long, value_enum, default_value_t = Format::Text)]
    pub format: Format,
    #[command(flatten)]
    pub target: TargetArgs,
}

#[derive(Args, Debug)]
#[command(
    mut_arg("table", |table| table.default_value(DOCUMENTS_TABLE)),
    after_help = "Examples: dunlin patch alice '{\"cart\": {\"milk\": 2, \"tea\": null}}'\n          dunlin get alice --table docs\n\
    Objects are merged, null removes a member, and anything else replaces it. Concurrent changes of different members all stay.\n\
    --format json gives {\"key\", \"applied\", \"context\"}."
)]
pub struct PatchArgs {
    /// The key; for a primary key of several columns, their values separated by colons
    #[arg(allow_hyphen_values = true, value_parser = key_argument)]
    pub key: String,
    /// The JSON merge patch (RFC 7396)
    #[arg(allow_negative_numbers = true)]
    pub json: String,
    /// Take JSON for the name of a file that has the patch; - is standard input
    #[arg(long)]
    pub file: bool,
    #[command(flatten)]
    pub member: MemberArgs,
    /// Causal context from an earlier read or write; only the versions it covers are superseded
    #[arg(long)]
    pub context: Option<String>,
    /// Write only if the document is unchanged since the `get` that gave this context, and otherwise exit with status 3;
    /// linearizable
    #[arg(long, value_name = "CONTEXT", conflicts_with = "context")]
    pub if_context: Option<String>,
    /// Time to live in seconds of the members that the patch writes; 0 disables expiry, overriding the table's default
    #[arg(long, value_name = "SECONDS", value_parser = parse_seconds)]
    pub ttl: Option<Duration>,
    /// Output format
    #[arg(long, value_enum, default_value_t = Format::Text)]
    pub format: Format,
    #[command(flatten)]
    pub target: TargetArgs,
}

#[derive(Args, Debug)]
#[command(
    mut_arg("table", default_for_member),
    after_help = "Examples: dunlin delete alice\n          dunlin delete alice --member /cart/tea\n--format json gives {\"key\", \"applied\", \"context\"}. Deleting a key that does not exist is not an error, but a note names the table."
)]
pub struct DeleteArgs {
    /// The key; for a primary key of several columns, their values separated by colons
    #[arg(allow_hyphen_values = true, value_parser = key_argument)]
    pub key: String,
    #[command(flatten)]
    pub member: MemberArgs,
    /// Causal context from an earlier read or write; only the versions it covers are deleted
    #[arg(long)]
    pub context: Option<String>,
    /// Delete only if the key is unchanged since the `get` that gave this context, and otherwise exit with status 3;
    /// linearizable
    #[arg(long, value_name = "CONTEXT", conflicts_with = "context")]
    pub if_context: Option<String>,
    /// Output format
    #[arg(long, value_enum, default_value_t = Format::Text)]
    pub format: Format,
    #[command(flatten)]
    pub target: TargetArgs,
}

#[derive(Args, Debug)]
#[command(
    after_help = "Example: dunlin renew session-7 --ttl 3600\nExit status 3 when there is no such key."
)]
pub struct RenewArgs {
    /// The key; for a primary key of several columns, their values separated by colons
    #[arg(allow_hyphen_values = true, value_parser = key_argument)]
    pub key: String,
    /// New time to live in seconds, counted from now; 0 disables expiry
    #[arg(long, value_name = "SECONDS", value_parser = parse_seconds)]
    pub ttl: Duration,
    /// Output format
    #[arg(long, value_enum, default_value_t = Format::Text)]
    pub format: Format,
    #[command(flatten)]
    pub target: TargetArgs,
}

fn parse_seconds(text: &str) -> anyhow::Result<Duration> {
    let seconds = text.parse().ok().with_context(|| format!("{text:?} is not a whole number of seconds"))?;
    Ok(Duration::from_secs(seconds))
}

//! `dunlin get`: reads keys. As with `grep`, exit status 1 means that something was not found, and 2 a failure.

use crate::document::{MemberArgs, default_for_member};
use crate::oneshot::{
    as_json, expiry_note, key_argument, print_json, tsv_line, ttl_cell, ttls_as_json, values_of,
};
use crate::output;
use crate::table_client::{TableClient, TargetArgs, print_warnings};
use anyhow::bail;
use clap::Args;
use dunlin_client::{Context, CqlKey, CqlRow, GetResult};
use dunlin_cql::system::{DEFAULT_KEYSPACE, DEFAULT_TABLE};
use dunlin_terminal::{Format, errln, outln, printable, write_or_stop};
use futures::stream::{self, StreamExt};
use serde_json::Value;
use std::process::ExitCode;
use std::time::Duration;

/// Exit status if a key does not exist.
const MISSING: u8 = 1;
/// Exit status of any failure.
pub const FAILED: u8 = 2;
/// Maximum number of reads in flight.
const CONCURRENT_READS_MAX: usize = 16;

/// Reads the keys independently, and prints their values in the order of the arguments.
///
/// # Errors
///
/// Fails if the settings or a key are invalid, a read fails, or the output cannot be written.
pub async fn run(args: GetArgs) -> anyhow::Result<ExitCode> {
    let table = TableClient::open(&args.target).await?;
    if args.raw {
        table.schema.only_value_column()?;
    }
    let keys = std::iter::once(&args.key).chain(&args.more_keys).map(|key| table.parse_key(key));
    let keys = keys.collect::<anyhow::Result<Vec<_>>>()?;

    let reads = stream::iter(&keys)
        .map(|key| table.read(key, &args.member, table.remaining()))
        .buffered(CONCURRENT_READS_MAX);
    let mut results = stream::iter(&keys).zip(reads);
    let mut status = ExitCode::SUCCESS;
    while let Some((key, found)) = results.next().await {
        let found = found.map_err(|error| table.explain_error(error, false))?;
        match args.format {
            Format::Json => print_object(&table, key, &found)?,
            Format::Text => args.print_text(&table, key, &found)?,
        }
        print_warnings(&found.warnings, found.fallbacks);
        if found.is_absent() {
            status = MISSING.into();
        }
    }
    Ok(status)
}

fn print_object(table: &TableClient, key: &CqlKey, found: &GetResult<CqlRow>) -> anyhow::Result<()> {
    let columns = table.schema.value_columns();
    let json = |row: &CqlRow| {
        output::document(&table.schema, row).unwrap_or_else(|| as_json(columns, values_of(row)).to_string())
    };
    print_json([
        ("key", table.key_as_json(key).to_string()),
        ("values", output::array(found.values.iter().map(json))),
        ("context", Value::from(found.context.as_ref().map(Context::as_str)).to_string()),
        ("ttls", ttls_as_json(&found.ttls).to_string()),
        ("concurrent_deletion", found.has_concurrent_deletion.to_string()),
    ])
}

impl GetArgs {
    /// Prints the values of a key, and on standard error whether it is missing or has a conflict.
    fn print_text(&self, table: &TableClient, key: &CqlKey, found: &GetResult<CqlRow>) -> anyhow::Result<()> {
        if self.raw {
            print_raw(&found.values)?;
        } else {
            for (row, ttl) in found.values.iter().zip(&found.ttls) {
                outln!("{}", self.line(key, row, *ttl))?;
            }
        }

        let name = printable(&key.to_string());
        let subject = if self.more_keys.is_empty() { String::new() } else { format!("{name}: ") };
        let context = found.context.as_ref().map_or("", Context::as_str);
        // Advice that omitted these would write to another table, or replace the whole document.
        let mut place = String::new();
        if self.target.table.table != DEFAULT_TABLE
            || self.target.table.keyspace.as_deref() != Some(DEFAULT_KEYSPACE)
        {
            place += &format!(" --table {}", self.target.table);
        }
        if self.member.pointer.is_some() {
            place += " --member POINTER";
        }
        if found.is_absent() {
            errln!("{}", table.describe_missing(key, self.member.pointer.as_deref()));
        }
        if found.has_siblings() {
            errln!("{subject}{} concurrent values; to replace them all:", found.values.len());
            errln!("  dunlin put KEY VALUE{place} --context {context}");
        }
        if found.has_concurrent_deletion {
            errln!(
                "{subject}also deleted concurrently; to resolve that, put or delete with --context {context}"
            );
        }
        Ok(())
    }

    /// Formats one sibling as tab-separated cells. A value that stands alone is not escaped, except for control
    /// characters on a terminal.
    fn line(&self, key: &CqlKey, row: &CqlRow, ttl: Option<Duration>) -> String {
        let (note, ttl) = (expiry_note(ttl.filter(|_| !self.ttl)), ttl_cell(ttl));
        let key = key.iter().filter(|_| !self.more_keys.is_empty()).map(Some);
        let cells: Vec<_> = key.chain(values_of(row)).chain(self.ttl.then_some(ttl.as_ref())).collect();
        let line = match cells[..] {
            [Some(value)] if self.more_keys.is_empty() => output::verbatim(&value.to_string()),
            _ => tsv_line(cells.into_iter()).trim_end_matches('\n').to_owned(),
        };
        line + &note
    }
}

/// Prints the only value of a key without any addition: the bytes of a text or blob, and the text of other types.
fn print_raw(siblings: &[CqlRow]) -> anyhow::Result<()> {
    if siblings.len() > 1 {
        bail!("the key has {} concurrent values: read them with --format json", siblings.len());
    }
    let Some(value) = siblings.iter().flat_map(values_of).flatten().next() else { return Ok(()) };
    match value.as_bytes() {
        Some(bytes) => write_or_stop(bytes)?,
        None => write_or_stop(value.to_string().as_bytes())?,
    }
    Ok(())
}

#[derive(Args, Debug)]
#[command(
    mut_arg("table", default_for_member),
    after_help = "Examples: dunlin get alice bob\n          dunlin get photo --table blobs --raw > photo.jpg\n          dunlin get alice --member /cart/milk\n          dunlin get -- --strange-key\n\
    Exit status 1 when a key does not exist, and 2 on any failure. Concurrent values are printed one per line.\n\
    --format json gives {\"key\", \"values\", \"context\", \"ttls\", \"concurrent_deletion\"} for each key. \
    An absent key has a context too: a write with it keeps concurrent writes as siblings."
)]
pub struct GetArgs {
    /// The key; for a primary key of several columns, their values separated by colons
    #[arg(allow_hyphen_values = true, value_parser = key_argument)]
    key: String,
    // A list that allowed hyphens would also take the options that follow it.
    /// Further keys; each line then starts with its key and a tab
    #[arg(value_name = "KEYS", allow_negative_numbers = true)]
    more_keys: Vec<String>,
    #[command(flatten)]
    member: MemberArgs,
    /// Print the value of one key byte for byte, without a line break; fails if it has concurrent values
    #[arg(long, conflicts_with_all = ["format", "more_keys", "ttl"])]
    raw: bool,
    /// End each line with a tab and the seconds until the row expires, or \N if it does not
    #[arg(long)]
    ttl: bool,
    /// Output format
    #[arg(long, value_enum, default_value_t = Format::Text)]
    pub format: Format,
    #[command(flatten)]
    target: TargetArgs,
}

//! `dunlin increment`: adds to a counter.

use crate::oneshot::key_argument;
use crate::table_client::{TableClient, TargetArgs};
use anyhow::{Context as _, anyhow, ensure};
use clap::Args;
use dunlin_client::RETRY_WINDOW;
use dunlin_terminal::Format;
use std::process::ExitCode;
use uuid::Uuid;

/// The default table of counters.
pub const COUNTERS_TABLE: &str = "dunlin.counts";

/// Adds to a counter. If the outcome is unknown, the error has the request id with which to repeat the command.
///
/// # Errors
///
/// Fails if the settings or the key are invalid, the table has no such counter, or the write fails.
pub async fn run(args: IncrementArgs) -> anyhow::Result<ExitCode> {
    let table = TableClient::open(&args.target).await?;
    let schema = &table.schema;
    ensure!(
        schema.has_counters(),
        "table {} has no counters: use a table such as {COUNTERS_TABLE}",
        schema.name
    );
    let key = table.parse_key(&args.key)?;
    let column = match &args.column {
        Some(name) => name.as_str(),
        None => &schema.only_value_column().context("name a counter with --column")?.name,
    };

    let id = args.request.unwrap_or_else(Uuid::now_v7);
    let write = table.client.increment(&args.target.table, &key, column, args.amount).request(id);
    let written = table.send(write).await.map_err(|error| {
        let is_unknown = error.maybe_applied();
        let error = table.explain_error(error, true);
        match (is_unknown, schema.has_available_counters()) {
            (false, _) => error,
            (true, true) => anyhow!("{error}; {}", repeat_advice(&format!("--request {id}"))),
            (true, false) => anyhow!(
                "{error}; within {} s, it is safe to repeat in the same data centre with --request {id}",
                RETRY_WINDOW.as_secs()
            ),
        }
    })?;
    table.report(&written, &key, args.format)
}

/// Says how to repeat an increment of a counter that needs no majority. `option` gives its request id.
pub fn repeat_advice(option: &str) -> String {
    format!(
        "once all replicas are reachable, repeat it with {option}: it then counts once, unless those that had it have crashed"
    )
}

#[derive(Args, Debug)]
#[command(
    mut_arg("table", |table| table.default_value(COUNTERS_TABLE)),
    after_help = "Examples: dunlin increment views\n          dunlin increment stock -3\n          dunlin get views --table counts\n\
    If it is unknown whether the increment has counted, the error gives the --request with which to repeat it.\n\
    --format json gives {\"key\", \"applied\", \"context\"}."
)]
pub struct IncrementArgs {
    /// The key; for a primary key of several columns, their values separated by colons
    #[arg(allow_hyphen_values = true, value_parser = key_argument)]
    key: String,
    /// The number to add, which may be negative
    #[arg(default_value_t = 1, allow_negative_numbers = true)]
    amount: i64,
    /// The counter, if the table has several
    #[arg(long, value_name = "NAME")]
    column: Option<String>,
    /// Request id, by which replicas recognise a repetition of this increment [default: a new one]
    #[arg(long, value_name = "UUID")]
    request: Option<Uuid>,
    /// Output format
    #[arg(long, value_enum, default_value_t = Format::Text)]
    pub format: Format,
    #[command(flatten)]
    target: TargetArgs,
}

//! The options and the client of a subcommand that works on one table.

use crate::document::MemberArgs;
use crate::settings::{ConnectArgs, Settings};
use anyhow::anyhow;
use clap::Args;
use dunlin_client::{Client, ClientError, CqlKey, CqlRow, CqlValue, GetResult, TableName, TableSchema};
use dunlin_cql::text::cell_text;
use dunlin_query::fallback_warning;
use dunlin_terminal::{errln, printable};
use dunlin_types::Consistency;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Client, table schema and deadline of one key-value subcommand. The deadline also covers connecting and
/// fetching the schema.
pub(crate) struct TableClient {
    timeout: Duration,
    pub client: Client,
    pub schema: Arc<TableSchema>,
    pub is_strict: bool,
    deadline: Instant,
}

impl TableClient {
    /// Opens a client for a single request, which goes only to the given hosts.
    pub(crate) async fn open(target: &TargetArgs) -> anyhow::Result<TableClient> {
        TableClient::connect(target, false).await
    }

    /// Opens a client for a series of requests, which continues on other nodes of the cluster if the given hosts fail.
    pub(crate) async fn open_with_discovery(target: &TargetArgs) -> anyhow::Result<TableClient> {
        TableClient::connect(target, true).await
    }

    async fn connect(target: &TargetArgs, discovery: bool) -> anyhow::Result<TableClient> {
        let settings = target.settings()?;
        let timeout = settings.timeout;
        let deadline = Instant::now() + timeout;
        let client = settings.client(discovery)?;
        let schema =
            client.schema(&target.table).await.map_err(|error| explain_error(error, timeout, false))?;
        Ok(TableClient { timeout, client, schema, is_strict: target.strict, deadline })
    }

    /// Returns the time remaining until the subcommand's deadline, at least 1 ms.
    pub(crate) fn remaining(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now()).max(Duration::from_millis(1))
    }

    pub(crate) fn explain_error(&self, error: ClientError, is_write: bool) -> anyhow::Error {
        explain_error(error, self.timeout, is_write)
    }

    /// Reads a key with its TTLs. A row can outlive its only value, and then counts as missing.
    pub(crate) async fn read(
        &self,
        key: &CqlKey,
        member: &MemberArgs,
        timeout: Duration,
    ) -> Result<GetResult<CqlRow>, ClientError> {
        let get = self.client.get(&self.schema.name, key).timeout(timeout);
        let get = if self.is_strict { get.strict() } else { get };
        let get = match &member.pointer {
            Some(pointer) => get.member(pointer),
            None => get,
        };
        let [column] = self.schema.value_columns() else { return get.all_columns().await };

        let GetResult { values, context, has_concurrent_deletion, ttls, fallbacks, warnings } = get.await?;
        let values = values.into_iter().map(|value| CqlRow::new().set(&column.name, value)).collect();
        Ok(GetResult { values, context, has_concurrent_deletion, ttls, fallbacks, warnings })
    }

    /// Names a key with its table. Subcommands have different default tables, so a key may be sought in the wrong one.
    pub(crate) fn describe_key(&self, key: &CqlKey) -> String {
        printable(&format!("{key} in table {}", self.schema.name))
    }

    /// Says that a key, or the member of its document at `pointer`, does not exist.
    pub(crate) fn describe_missing(&self, key: &CqlKey, pointer: Option<&str>) -> String {
        match pointer {
            Some(pointer) => format!("no member {} in {}", printable(pointer), self.describe_key(key)),
            None => format!("no such key: {}", self.describe_key(key)),
        }
    }

    /// Parses a key argument: the values of the primary key or of its first columns, separated by colons.
    pub(crate) fn parse_key(&self, text: &str) -> anyhow::Result<CqlKey> {
        let columns = self.schema.primary_key();
        let values = columns.iter().zip(cell_text::split_key(text, columns.len()));
        values.map(|(column, value)| Ok(CqlValue::from_text(&column.ty, &value)?)).collect()
    }
}

/// Prints the warnings of a reply to standard error, and one more if fallbacks answered.
pub(crate) fn print_warnings(warnings: &[String], fallbacks: u32) {
    for warning in warnings {
        errln!("warning: {}", printable(warning));
    }
    if fallbacks > 0 {
        errln!("warning: {}", fallback_warning(fallbacks));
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

/// Default request timeout of the client subcommands.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(10);

/// Table, consistency level and connection options of a key-value subcommand.
#[derive(Args, Debug, Clone)]
pub struct TargetArgs {
    /// Table, as table or keyspace.table
    #[arg(long, default_value = "dunlin.kv")]
    pub table: TableName,
    /// Consistency level: ONE, TWO, THREE, QUORUM, ALL, LOCAL_ONE, LOCAL_QUORUM, EACH_QUORUM, ANY [env: DUNLIN_CONSISTENCY] [default: QUORUM]
    #[arg(long, value_name = "LEVEL")]
    pub consistency: Option<Consistency>,
    /// In a keyspace with sloppy quorums, count only the replicas of a key for the level
    #[arg(long)]
    pub strict: bool,
    #[command(flatten)]
    pub connect: ConnectArgs,
}

impl TargetArgs {
    /// Resolves the client settings; options not given as flags come from the environment or the client
    /// configuration file.
    ///
    /// # Errors
    ///
    /// Fails if a setting is invalid or a file it refers to cannot be read.
    pub fn settings(&self) -> anyhow::Result<Settings> {
        Settings::resolve(&self.connect, self.consistency, TIMEOUT)
    }
}

//! Options of the backup operations, which are also the arguments of `dunlin backup`.

use clap::Args;
use dunlin_admin::{RESTORE_JOBS_MAX, parse_load_level};
use dunlin_admin_client::{AdminClient, AdminCredentials, admin_address};
use dunlin_types::Consistency;

/// Parses the value of `--until` into microseconds since the Unix epoch; `latest` gives `u64::MAX`.
fn parse_restore_time(text: &str) -> Result<u64, String> {
    if text == "latest" {
        return Ok(u64::MAX);
    }
    let time = text.parse::<jiff::Timestamp>().ok().and_then(|time| time.as_microsecond().try_into().ok());
    time.ok_or_else(|| {
        "expected `latest` or a timestamp with a time zone, such as 2026-12-24T18:30:05Z or \
         2026-12-24T19:30:05+01:00"
            .to_owned()
    })
}

/// Checks that the name of a table includes its keyspace.
fn parse_table(text: &str) -> Result<String, String> {
    let missing = || format!("the keyspace is missing: give KEYSPACE.TABLE, such as dunlin.{text}");
    text.contains('.').then(|| text.to_owned()).ok_or_else(missing)
}

/// Selects the data to restore and the checks to skip.
#[derive(Args, Debug)]
pub struct RestoreOptions {
    /// Name of the backup or snapshot
    pub name: String,
    /// The backup store written by `create`, or a directory with copies of the nodes' snapshots/ up to four
    /// levels deep
    #[arg(long, value_name = "DIR|URL")]
    pub from: String,
    /// Roll the backup forward by replaying archived commit logs, up to a time (2026-12-24T18:30:05Z) or to
    /// their end (latest)
    #[arg(long, value_name = "TIME|latest", value_parser = parse_restore_time)]
    pub until: Option<u64>,
    /// Restore only this table
    #[arg(long, value_name = "KEYSPACE.TABLE", value_parser = parse_table)]
    pub table: Option<String>,
    /// Restore the table under this name, for example to compare old rows with current ones
    #[arg(long = "as", value_name = "KEYSPACE.TABLE", requires = "table", value_parser = parse_table)]
    pub into: Option<String>,
    /// Allow restoring into tables that already hold rows; writes made after the backup are kept, but deleted
    /// rows come back if their tombstones were purged
    #[arg(long)]
    pub merge: bool,
    /// Do not restore roles and grants (by default they are restored unless --table is given)
    #[arg(long, conflicts_with = "table")]
    pub without_roles: bool,
    /// Restore even if the backup is incomplete, SSTables are corrupt, or commit logs have gaps; rows with no
    /// other replica in the backup are not restored
    #[arg(long)]
    pub partial: bool,
    /// Also restore the stale replicas that --partial skips: those of nodes that were resynchronising or
    /// whose snapshots are too old. Use when no other replica exists; rows deleted long before the backup may
    /// reappear
    #[arg(long, requires = "partial")]
    pub include_stale: bool,
    /// Consistency level at which the rows are written. Every replica that is up gets them, and repair brings them to
    /// the others
    #[arg(long, value_name = "LEVEL", default_value = "QUORUM", value_parser = parse_load_level)]
    pub consistency: Consistency,
    /// Number of slices of the backup that each node restores at once, from 1 to 8. Each takes a core
    #[arg(long, value_name = "N", default_value_t = 2, value_parser = clap::value_parser!(u8).range(1..=i64::from(RESTORE_JOBS_MAX)))]
    pub jobs: u8,
    /// Read and sort all rows on this machine, as the command does if no node can read the backup store
    #[arg(long, conflicts_with = "jobs")]
    pub read_locally: bool,
    #[allow(missing_docs, reason = "clap takes the help from the fields of the flattened type")]
    #[command(flatten)]
    pub node: AdminOptions,
}

/// Address and credentials of a node's admin API.
#[derive(Args, Clone, Debug)]
pub struct AdminOptions {
    /// Address of the node's admin API [default: 127.0.0.1:7199, or the variables DUNLIN_ADMIN_HOST and
    /// DUNLIN_ADMIN_PORT]
    #[arg(long, value_name = "HOST[:PORT]")]
    pub host: Option<String>,
    #[allow(missing_docs, reason = "clap takes the help from the fields of the flattened type")]
    #[command(flatten)]
    pub credentials: AdminCredentials,
}

impl AdminOptions {
    /// Connects to the node's admin API.
    pub(crate) async fn connect(&self) -> anyhow::Result<AdminClient> {
        let address = admin_address(self.host.as_deref(), None)?;
        AdminClient::connect(&address, None, &self.credentials).await
    }
}

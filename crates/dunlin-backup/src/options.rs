//! Options of the backup operations.

use dunlin_admin::client::{AdminAddress, AdminClient};
use std::path::PathBuf;

/// Address and credentials of a node's admin API. Missing values are taken from the environment.
#[derive(Clone, Debug, Default)]
pub struct AdminOptions {
    /// Address of the admin API, as `HOST` or `HOST:PORT`.
    pub host: Option<String>,
    /// File that contains the admin token.
    pub token_file: Option<PathBuf>,
}

impl AdminOptions {
    /// Connects to the node's admin API.
    pub(crate) async fn connect(&self) -> anyhow::Result<AdminClient> {
        let address = AdminAddress::from_options(self.host.as_deref(), None)?;
        AdminClient::connect(&address, None, self.token_file.clone()).await
    }
}

/// Selects the data to restore and the checks to skip.
#[derive(Clone, Debug, Default)]
pub struct RestoreOptions {
    /// Name of the backup.
    pub name: String,
    /// Replays archived commit logs up to this time, in microseconds since the Unix epoch; `u64::MAX` replays
    /// them to their end.
    pub until: Option<u64>,
    /// Restores only this table, given as `KEYSPACE.TABLE`.
    pub table: Option<String>,
    /// Restores `table` under this name, given as `KEYSPACE.TABLE`.
    pub into: Option<String>,
    /// Allows restoring into tables that already hold rows.
    pub merge: bool,
    /// Skips roles and grants.
    pub without_roles: bool,
    /// Restores what is readable even if the backup is incomplete or corrupt.
    pub partial: bool,
    /// Also restores stale replicas, which may bring back deleted rows.
    pub include_stale: bool,
}

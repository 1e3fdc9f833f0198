//! Arguments of `dunlin shell` and `dunlin verify`.

use super::TargetArgs;
use crate::settings::{ConnectArgs, Settings};
use clap::{Args, ValueEnum};
use dunlin_client::NodeAddress;
use std::path::PathBuf;
use std::time::Duration;

#[derive(Args, Debug)]
#[command(
    after_help = "The file has the columns of SELECT * or, with --header, those that its first row names. Exits 1 if a key is missing or differs."
)]
pub struct VerifyArgs {
    /// The CSV file
    pub file: PathBuf,
    /// The first row is a header
    #[arg(long)]
    pub header: bool,
    #[command(flatten)]
    pub target: TargetArgs,
}

#[derive(Args, Debug)]
#[command(
    after_help = "Examples:\n  dunlin shell\n  dunlin shell 10.0.0.5 -e \"SELECT * FROM kv WHERE key = 'alice'\"\n  dunlin shell -e \"COPY kv FROM 'rows.csv' WITH HEADER = true\"\n-e, -f and a pipe stop at the first statement that fails, with status 1; Ctrl-C stops them with status 130.\nHistory: ~/.dunlin_history, or $DUNLIN_HISTORY (empty: none)."
)]
pub struct ShellArgs {
    /// Node to connect to; same as --host
    #[arg(value_name = "HOST[:PORT]", conflicts_with = "host")]
    pub node: Option<NodeAddress>,
    /// Run these statements and exit
    #[arg(short = 'e', long, value_name = "STATEMENTS", allow_hyphen_values = true)]
    pub execute: Option<String>,
    /// Run the statements in this file and exit; - is standard input
    #[arg(short = 'f', long, value_name = "FILE", conflicts_with = "execute")]
    pub file: Option<PathBuf>,
    /// table, tsv (the default when the output is not a terminal) or json
    #[arg(long, value_enum)]
    pub format: Option<RowFormat>,
    #[command(flatten)]
    pub connect: ConnectArgs,
}

/// Default request timeout of the shell.
const TIMEOUT: Duration = Duration::from_secs(30);

impl ShellArgs {
    /// Resolves the client settings; options not given as flags come from the environment or the client
    /// configuration file.
    ///
    /// # Errors
    ///
    /// Fails if a setting is invalid or a file it refers to cannot be read.
    pub fn settings(&self) -> anyhow::Result<Settings> {
        let mut connect = self.connect.clone();
        connect.host.extend(self.node.clone());
        Settings::resolve(&connect, None, TIMEOUT)
    }
}

#[derive(ValueEnum, Debug, Clone, Copy, PartialEq, Eq)]
pub enum RowFormat {
    Table,
    Tsv,
    Json,
}

//! Arguments of `dunlin get`, `put`, `delete` and `scan`.

use super::{Format, TargetArgs};
use clap::Args;
use std::time::Duration;

#[derive(Args, Debug)]
#[command(
    after_help = "Examples: dunlin get alice\n          dunlin get -- --strange-key\nExit status 1 when there is no such key. Concurrent values are printed one per line.\n\
    --format json gives {\"key\", \"values\", \"context\"}. An absent key has a context too, for a first write conditional on the key still being absent."
)]
pub struct GetArgs {
    /// The key; for a primary key of several columns, their values separated by colons
    #[arg(allow_hyphen_values = true)]
    pub key: String,
    #[command(flatten)]
    pub target: TargetArgs,
    /// text or json
    #[arg(long, value_enum, default_value_t = Format::Text)]
    pub format: Format,
}

#[derive(Args, Debug)]
#[command(
    after_help = "Examples: dunlin put alice '3 apples' --consistency ALL\n          dunlin put photo @photo.jpg --table shop.photos\n          date | dunlin put now -\n\
    A value from a file or standard input is stored byte for byte; surrounding whitespace is trimmed unless the column is text or blob.\n\
    --format json gives {\"key\", \"applied\", \"context\"}; the context can be passed to the next write of this key."
)]
pub struct PutArgs {
    /// The key; for a primary key of several columns, their values separated by colons
    #[arg(allow_hyphen_values = true)]
    pub key: String,
    /// The value; - takes it from standard input, @FILE from a file
    #[arg(allow_hyphen_values = true)]
    pub value: String,
    /// Treat the value literally, even if it is - or starts with @
    #[arg(long)]
    pub verbatim: bool,
    /// Causal context from an earlier read or write; only the versions it covers are superseded
    #[arg(long)]
    pub context: Option<String>,
    /// Time to live in seconds; 0 disables expiry, overriding the table's default
    #[arg(long, value_name = "SECONDS", value_parser = parse_seconds)]
    pub ttl: Option<Duration>,
    #[command(flatten)]
    pub target: TargetArgs,
    /// text or json
    #[arg(long, value_enum, default_value_t = Format::Text)]
    pub format: Format,
}

#[derive(Args, Debug)]
#[command(
    after_help = "Example: dunlin delete alice\n--format json gives {\"key\", \"applied\", \"context\"}. Deleting a key that does not exist is not an error."
)]
pub struct DeleteArgs {
    /// The key; for a primary key of several columns, their values separated by colons
    #[arg(allow_hyphen_values = true)]
    pub key: String,
    /// Causal context from an earlier read or write; only the versions it covers are deleted
    #[arg(long)]
    pub context: Option<String>,
    #[command(flatten)]
    pub target: TargetArgs,
    /// text or json
    #[arg(long, value_enum, default_value_t = Format::Text)]
    pub format: Format,
}

#[derive(Args, Debug)]
#[command(
    after_help = "Example: dunlin scan --table shop.baskets --limit 100\n--timeout applies to each page."
)]
pub struct ScanArgs {
    #[command(flatten)]
    pub target: TargetArgs,
    /// Read only this partition: its key and any leading clustering values, separated by colons
    #[arg(long, value_name = "KEY", allow_hyphen_values = true)]
    pub partition: Option<String>,
    /// Read the partition in the reverse of its clustering order
    #[arg(long, requires = "partition")]
    pub reverse: bool,
    /// Stop after this many rows
    #[arg(long)]
    pub limit: Option<u64>,
    /// text or json (one object per line)
    #[arg(long, value_enum, default_value_t = Format::Text)]
    pub format: Format,
}

fn parse_seconds(text: &str) -> Result<Duration, String> {
    text.parse().map(Duration::from_secs).map_err(|_| format!("{text:?} is not a whole number of seconds"))
}

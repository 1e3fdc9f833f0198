//! `dunlin watch`: prints a table's changes as JSON lines.
//!
//! Each page is formatted and written ([`sink`]) before its token is saved in the checkpoint. The process
//! can therefore be killed at any moment, and needs no signal handler: the next run repeats the unsaved page.

mod sink;

use crate::document::pointer_argument;
use crate::settings::ConnectArgs;
use crate::table_client::{TableClient, TargetArgs};
use anyhow::{Context as _, ensure};
use clap::Args;
use dunlin_client::{ClientError, Consistency, ResumeToken, TableName, WatchStream, WatchUpdate};
use dunlin_terminal::{CheckpointFile, errln, write_or_stop};
use dunlin_types::Token;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::fs::File;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::str::FromStr;

/// The contents of a checkpoint.
#[derive(Serialize, Deserialize)]
struct SavedWatch {
    /// The table, and the options that select its rows.
    watch: String,
    token: String,
}

/// A checkpoint file that this process has locked.
struct WatchCheckpoint {
    file: CheckpointFile,
    scope: String,
    /// The token that the file holds, if any.
    token: Option<ResumeToken>,
}

impl WatchCheckpoint {
    /// Locks and reads the checkpoint of the rows that `scope` describes. Fails if it is that of other rows.
    fn open(path: &Path, scope: String) -> anyhow::Result<WatchCheckpoint> {
        let (file, saved) = CheckpointFile::open::<SavedWatch>(path, "dunlin watch")?;
        if let Some(SavedWatch { watch, .. }) = &saved {
            let name = path.display();
            ensure!(
                *watch == scope,
                "{name} belongs to a watch of {watch}, not of {scope}; use another file"
            );
        }
        Ok(WatchCheckpoint { file, scope, token: saved.map(|saved| ResumeToken::new(saved.token)) })
    }
}

/// Prints changes until the output is closed or, if requested, the watch has caught up.
///
/// # Errors
///
/// Fails if no node is reachable at the start, the checkpoint cannot be used, the watch fails permanently, or the
/// output cannot be written.
pub async fn run(args: WatchArgs) -> anyhow::Result<ExitCode> {
    let target = TargetArgs {
        strict: true,
        table: args.table.clone(),
        consistency: args.consistency,
        connect: args.connect.clone(),
    };
    let table = TableClient::open_with_discovery(&target).await?;

    let name = &table.schema.name;
    let watch = table.client.watch(name);
    let (watch, scope) = match (&args.partition, args.part) {
        (Some(key), _) => (watch.key(table.parse_key(key)?), format!("{name} --partition {key}")),
        (None, Some(part)) => (watch.tokens(part.tokens()), format!("{name} --part {part}")),
        (None, None) => (watch, name.to_string()),
    };

    let (watch, scope) = match &args.member {
        Some(pointer) => (watch.member(pointer), format!("{scope} --member {pointer}")),
        None => (watch, scope),
    };

    let checkpoint = args.checkpoint.as_deref().map(|path| WatchCheckpoint::open(path, scope)).transpose()?;
    let watch = match (checkpoint.as_ref().and_then(|saved| saved.token.as_ref()), &args.since) {
        (Some(token), _) => watch.since(token),
        (None, Some(since)) if since.eq_ignore_ascii_case("now") => watch.since_now(),
        (None, Some(token)) => watch.since(ResumeToken::new(token)),
        (None, None) => watch,
    };

    tokio::select! {
        biased;
        () = sink::closed() => {}
        done = follow(watch.stream(), checkpoint, &args) => done?,
    }
    Ok(ExitCode::SUCCESS)
}

async fn follow(
    mut updates: WatchStream,
    mut checkpoint: Option<WatchCheckpoint>,
    args: &WatchArgs,
) -> anyhow::Result<()> {
    let output_file = sink::open()?;
    let mut is_retrying = false;
    while let Some(update) = updates.next().await {
        let batch = match update.map_err(|error| explain(error, checkpoint.as_ref()))? {
            WatchUpdate::Batch(batch) => batch,
            WatchUpdate::Retrying(error) => {
                errln!("{error}; retrying");
                is_retrying = true;
                continue;
            }
        };
        if std::mem::take(&mut is_retrying) {
            errln!("the watch has resumed");
        }

        write_or_stop(sink::format_batch(&batch, args.print_tokens).as_bytes())?;

        // The output is synced before the token is saved, so that a crash may repeat changes but skips none.
        if let Some(WatchCheckpoint { file, scope, token }) = &mut checkpoint {
            output_file.iter().try_for_each(File::sync_data).context("cannot sync standard output")?;
            file.save(&SavedWatch { watch: scope.clone(), token: batch.token.to_string() })?;
            *token = Some(batch.token);
        }
        if batch.is_caught_up && args.until_caught_up {
            break;
        }
    }
    Ok(())
}

/// Adds advice to an error that the saved token may have caused.
fn explain(error: ClientError, checkpoint: Option<&WatchCheckpoint>) -> anyhow::Error {
    match (&error, checkpoint.filter(|checkpoint| checkpoint.token.is_some())) {
        (ClientError::Failed(failure), Some(WatchCheckpoint { file, .. })) if failure.is_invalid() => {
            anyhow::anyhow!("{error}\nto discard the saved position, delete {}", file.path.display())
        }
        _ => error.into(),
    }
}

#[derive(Args, Debug)]
#[command(after_help = "\
Examples: dunlin watch kv --since now
          dunlin watch shop.orders --checkpoint orders.checkpoint >> orders.jsonl
          dunlin watch shop.orders --part 2/4 --checkpoint 2.checkpoint >> 2.jsonl

The member \"change\" of each line says what to do with a copy of the rows:
  reset   remove all rows; those that exist follow
  row     replace the row \"key\" by \"values\", which has one object for each sibling
  delete  remove the row \"key\"
  clear   remove the rows of \"partition\" within the bounds \"from\" or \"after\", \"to\" or \"before\"
No line reports an expiry: \"ttls\" has the seconds until each sibling of a row expires, or null for never.
A line may be repeated, and if a row changes several times, the versions in between may be skipped.
Temporary errors are printed on standard error and retried on other nodes.")]
pub struct WatchArgs {
    /// Table, as table or keyspace.table
    pub table: TableName,
    /// Save the position in this file after printing, and resume from it if it exists
    #[arg(long, value_name = "FILE")]
    pub checkpoint: Option<PathBuf>,
    /// Where to start if no checkpoint exists: now, or a resume token [default: with all existing rows]
    #[arg(long, value_name = "now|TOKEN")]
    pub since: Option<String>,
    /// Follow only this partition or row: its key and any leading clustering values, separated by colons
    #[arg(long, value_name = "KEY", allow_hyphen_values = true)]
    pub partition: Option<String>,
    /// Print only this member of each document, such as /cart/milk; null if a document lacks it
    #[arg(long, value_name = "POINTER", value_parser = pointer_argument)]
    pub member: Option<String>,
    /// Follow only part I of N equal parts of the table, counting from 1
    #[arg(long, value_name = "I/N", conflicts_with = "partition")]
    pub part: Option<RingPart>,
    /// Exit once all changes so far have been printed
    #[arg(long)]
    pub until_caught_up: bool,
    /// End each page with a line "more" or "caught_up" that has the token for --since
    #[arg(long)]
    pub print_tokens: bool,
    /// A local level means LOCAL_QUORUM, and any other QUORUM [env: DUNLIN_CONSISTENCY] [default: QUORUM]
    #[arg(long, value_name = "LEVEL")]
    pub consistency: Option<Consistency>,
    #[command(flatten)]
    pub connect: ConnectArgs,
}

/// One of `count` equal ranges of the token ring. `number` is in `1..=count`.
#[derive(Debug, Clone, Copy)]
pub struct RingPart {
    number: u32,
    count: u32,
}

impl RingPart {
    /// Returns the part's tokens. Saved checkpoints depend on these bounds, so they must not change.
    pub fn tokens(self) -> RangeInclusive<i64> {
        let width = u64::MAX / u64::from(self.count);
        let number = u64::from(self.number);
        let last = if self.number == self.count { u64::MAX } else { width * number - 1 };
        Token(width * (number - 1)).signed()..=Token(last).signed()
    }
}

impl FromStr for RingPart {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<RingPart, Self::Err> {
        match text.split_once('/').map(|(number, count)| (number.parse(), count.parse())) {
            Some((Ok(number), Ok(count))) if (1..=count).contains(&number) => Ok(RingPart { number, count }),
            _ => Err("expected I/N with I from 1 to N, such as 2/4"),
        }
    }
}

impl fmt::Display for RingPart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.number, self.count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_cover_the_ring_without_overlap() {
        for count in [1, 2, 3, 7, 1000] {
            let mut next = Some(i64::MIN);
            for tokens in (1..=count).map(|number| RingPart { number, count }.tokens()) {
                assert_eq!(Some(*tokens.start()), next);
                next = tokens.end().checked_add(1);
            }
            assert_eq!(next, None);
        }
    }
}

//! `dunlin watch`: prints a table's changes as JSON lines.
//!
//! Each page is formatted ([`lines`]) and written ([`sink`]) before its token is saved ([`checkpoint`]). The process
//! can therefore be killed at any moment, and needs no signal handler: the next run repeats the unsaved page.

mod checkpoint;
mod lines;
mod sink;

use crate::args::{TargetArgs, WatchArgs};
use crate::table_client::TableClient;
use checkpoint::WatchCheckpoint;
use dunlin_client::{ClientError, ResumeToken, WatchStream, WatchUpdate};
use dunlin_terminal::errln;
use sink::ChangeSink;
use std::process::ExitCode;

/// Prints changes until the output is closed or, if requested, the watch has caught up.
///
/// # Errors
///
/// Fails if no node is reachable at the start, the checkpoint cannot be used, the watch fails permanently, or the
/// output cannot be written.
pub async fn run(args: WatchArgs) -> anyhow::Result<ExitCode> {
    let target = TargetArgs {
        table: args.table.clone(),
        consistency: args.consistency,
        connect: args.connect.clone(),
    };
    let table = TableClient::open(&target).await?;
    let name = &table.schema.name;
    let watch = table.client.watch(name);
    let (watch, scope) = match (&args.partition, args.part) {
        (Some(key), _) => (watch.key(table.parse_key(key)?), format!("{name} --partition {key}")),
        (None, Some(part)) => (watch.tokens(part.tokens()), format!("{name} --part {part}")),
        (None, None) => (watch, name.to_string()),
    };
    let checkpoint = args.checkpoint.as_deref().map(|path| WatchCheckpoint::open(path, scope)).transpose()?;
    let watch = match (checkpoint.as_ref().and_then(WatchCheckpoint::token), &args.since) {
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
    let mut sink = ChangeSink::open()?;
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
        sink.write(&lines::format_batch(&batch, args.print_tokens))?;
        if let Some(checkpoint) = &mut checkpoint {
            sink.sync()?;
            checkpoint.save(batch.token)?;
        }
        if batch.is_caught_up && args.until_caught_up {
            break;
        }
    }
    Ok(())
}

/// Adds advice to an error that the saved token may have caused.
fn explain(error: ClientError, checkpoint: Option<&WatchCheckpoint>) -> anyhow::Error {
    match (&error, checkpoint.filter(|checkpoint| checkpoint.token().is_some())) {
        (ClientError::Failed(failure), Some(checkpoint)) if failure.is_invalid() => {
            anyhow::anyhow!("{error}\nto discard the saved position, delete {}", checkpoint.path().display())
        }
        _ => error.into(),
    }
}

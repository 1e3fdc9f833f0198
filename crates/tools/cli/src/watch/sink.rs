//! Standard output of `dunlin watch`: JSON lines, in a file that successive runs append to, or in a pipe.

use crate::oneshot::ttls_as_json;
use crate::output::{self, document, members, object};
use dunlin_client::{ChangeBatch, CqlKey, CqlRow, TableChange, TableSchema};
use dunlin_cql::text::watch::WatchChange;
use dunlin_terminal::write_or_stop;
use dunlin_types::schema::ColumnKind;
use rustix::event::{PollFd, PollFlags, poll};
use serde_json::Value;
use std::fmt::Display;
use std::fs::File;
use std::io;
use std::ops::Bound;
use std::os::fd::AsFd as _;
use std::os::unix::fs::FileExt as _;

/// Prepares standard output, and returns it if it is a regular file, which can be synced. If an earlier run left an
/// incomplete line in it, ends that line, which would otherwise make the next one unreadable too.
///
/// # Errors
///
/// Fails if standard output cannot be inspected or written.
pub fn open() -> anyhow::Result<Option<File>> {
    let file = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    let metadata = file.metadata()?;
    if metadata.is_file() && last_byte(metadata.len()).is_some_and(|byte| byte != b'\n') {
        write_or_stop(b"\n")?;
    }
    Ok(metadata.is_file().then_some(file))
}

/// Returns the last byte of standard output, a file of `length` bytes, if it can be reopened for reading.
fn last_byte(length: u64) -> Option<u8> {
    let mut byte = [0];
    File::open("/dev/stdout").ok()?.read_exact_at(&mut byte, length.checked_sub(1)?).ok()?;
    Some(byte[0])
}

/// Completes when standard output is a pipe whose reader has exited. A write would reveal that too, but on an idle
/// table there is none.
pub async fn closed() {
    let is_closed = tokio::task::spawn_blocking(|| {
        let out = io::stdout();
        // Errors are reported even if no event is requested.
        let mut polled = [PollFd::new(&out, PollFlags::empty())];
        poll(&mut polled, None).is_ok() && polled[0].revents().contains(PollFlags::ERR)
    });
    if !is_closed.await.unwrap_or(false) {
        std::future::pending().await
    }
}

/// Returns a line for each change of a batch of all columns and, if `with_token` is set, one for its token.
pub fn format_batch(batch: &ChangeBatch, with_token: bool) -> String {
    let mut text: String = batch.changes.iter().map(|change| format_change(change, &batch.schema)).collect();
    if with_token {
        let end = if batch.is_caught_up { WatchChange::CaughtUp } else { WatchChange::More };
        text += &line(end.name(), [("token", Value::from(batch.token.as_str()))]);
    }
    text
}

fn format_change(change: &TableChange, schema: &TableSchema) -> String {
    let key_object = |key: &CqlKey| members(schema.primary_key(), key.iter().map(Some)).collect::<Value>();

    match change {
        TableChange::Reset => line::<Value>("reset", []),
        TableChange::Delete { key } => line("delete", [("key", key_object(key))]),
        TableChange::Row { key, values, ttls } => {
            let columns = schema.value_columns();
            let (statics, regular) =
                columns.split_at(columns.partition_point(|column| column.kind == ColumnKind::Static));
            let columns = if schema.is_static_key(key.len()) { statics } else { regular };
            let cells = |row: &CqlRow| match document(schema, row) {
                Some(json) => format!(r#"{{"document":{json}}}"#),
                None => members(columns, row.cells().map(|(_, cell)| cell)).collect::<Value>().to_string(),
            };
            let values = output::array(values.iter().map(cells));
            let (key, ttls) = (key_object(key).to_string(), ttls_as_json(ttls).to_string());
            line("row", [("key", key), ("values", values), ("ttls", ttls)])
        }
        TableChange::Clear { partition, from, to } => {
            let clustering = &schema.primary_key()[schema.partition_key().len()..];
            let array = |key: &CqlKey| {
                members(clustering, key.iter().map(Some)).map(|(_, value)| value).collect::<Value>()
            };
            let bound = |bound: &Bound<CqlKey>, inclusive, exclusive| match bound {
                Bound::Included(key) => Some((inclusive, array(key))),
                Bound::Excluded(key) => Some((exclusive, array(key))),
                Bound::Unbounded => None,
            };
            let partition = Some(("partition", key_object(partition)));
            let all = [partition, bound(from, "from", "after"), bound(to, "to", "before")];
            line("clear", all.into_iter().flatten())
        }
    }
}

fn line<V: Display>(change: &str, rest: impl IntoIterator<Item = (&'static str, V)>) -> String {
    let rest = rest.into_iter().map(|(name, value)| (name, value.to_string()));
    object(std::iter::once(("change", Value::from(change).to_string())).chain(rest))
}

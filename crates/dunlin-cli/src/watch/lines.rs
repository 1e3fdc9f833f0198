//! Formats changes as JSON lines.

use crate::output::{members, object};
use dunlin_client::{ChangeBatch, CqlKey, CqlRow, TableChange, TableSchema};
use dunlin_cql::watch::WatchChange;
use dunlin_types::schema::ColumnKind;
use serde_json::Value;
use std::ops::Bound;

/// Returns a line for each change of a batch of all columns and, if `with_token` is set, one for its token.
pub fn format_batch(batch: &ChangeBatch, with_token: bool) -> String {
    let mut text: String = batch.changes.iter().map(|change| format_change(change, &batch.schema)).collect();
    if with_token {
        let end = if batch.is_caught_up { WatchChange::CaughtUp } else { WatchChange::More };
        text += &line(end.name(), [("token", batch.token.as_str().into())]);
    }
    text
}

fn format_change(change: &TableChange, schema: &TableSchema) -> String {
    let key_object = |key: &CqlKey| members(schema.primary_key(), key.iter().map(Some)).collect::<Value>();
    match change {
        TableChange::Reset => line("reset", []),
        TableChange::Delete { key } => line("delete", [("key", key_object(key))]),
        TableChange::Row { key, values } => {
            let columns = schema.value_columns();
            let (statics, regular) =
                columns.split_at(columns.partition_point(|column| column.kind == ColumnKind::Static));
            let columns = if key.len() < schema.primary_key().len() { statics } else { regular };
            let cells = |row: &CqlRow| members(columns, row.cells().map(|(_, cell)| cell)).collect::<Value>();
            line("row", [("key", key_object(key)), ("values", values.iter().map(cells).collect())])
        }
        TableChange::Clear { partition, from, to } => {
            let clustering = &schema.primary_key()[schema.partition_key().len()..];
            let array =
                |key: &CqlKey| members(clustering, key.iter().map(Some)).map(|(_, value)| value).collect();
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

fn line(change: &str, rest: impl IntoIterator<Item = (&'static str, Value)>) -> String {
    object(std::iter::once(("change", change.into())).chain(rest))
}

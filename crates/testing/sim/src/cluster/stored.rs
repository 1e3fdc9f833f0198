//! Direct reads of what nodes store.

use dunlin_node::Node;
use dunlin_peers::store::{ReplicaStore, StoreError};
use dunlin_storage::{Engine, ReadMode};
use dunlin_types::partition::key;
use dunlin_types::record::RangeTombstones;
use dunlin_types::{Hlc, Key, TableId, Token, TokenRange};
use std::collections::BTreeSet;

/// Returns the storage keys that any of the nodes has in a table, including those of range tombstones.
pub(super) async fn stored_keys(mut nodes: Vec<&Node>, table: TableId) -> Result<BTreeSet<Key>, StoreError> {
    let (mut keys, mut after) = (BTreeSet::new(), None);
    while let Some(node) = nodes.last() {
        let page = node.store.scan(table, TokenRange::ALL, after, 512, 1 << 20).await?;
        after = page.resume.or_else(|| page.entries.last().map(|last| (last.token, last.key.clone())));
        keys.extend(page.entries.into_iter().map(|entry| entry.key));
        if !page.more {
            nodes.pop();
            after = None;
        }
    }
    Ok(keys)
}

/// Returns the time of the latest range tombstone over a row, if there is one.
pub(super) fn range_deleted_at(engine: &Engine, table: TableId, token: Token, row: &Key) -> Option<Hlc> {
    let (tokens, (prefix, suffix)) = (TokenRange::single(token), key::split(row.as_bytes())?);
    let next = |after: &Key| {
        let page = engine.scan(table, tokens, Some((token, after)), 1, 1, ReadMode::Background);
        let entry = page.ok()?.0.entries.pop().filter(|entry| entry.key.as_bytes().starts_with(prefix))?;
        Some((entry.key, RangeTombstones::decode(entry.record.as_slice()).ok()?))
    };
    // Range tombstones are the first records of a partition, which may share its token with others.
    let periods = std::iter::successors(next(&Key::new(prefix.to_vec()).ok()?), |(key, _)| next(key));
    periods.filter_map(|(_, tombstones)| tombstones.deleted_at(suffix)).max()
}

//! Monitors keys with many or large siblings and reports them to operators until they are resolved.

use super::keys::storage_key_literals;
use dunlin_local_replica::{ReadPriority, StoreHandle};
use dunlin_peers::core::ReplicationCore;
use dunlin_peers::node::large_siblings::SiblingSetSize;
use dunlin_peers::view::View;
use dunlin_storage::{Engine, EngineError, ReadMode};
use dunlin_types::{Key, KeyAddress, KeyRef, Record, TableId};
use std::sync::Arc;

/// Maximum number of keys suspected of having large siblings that are read per periodic check.
const SUSPECTS_MAX: usize = 4;
/// Maximum number of characters of a key shown in messages.
const KEY_CHARS_MAX: usize = 100;

/// Logs the tables of the keys with many or large siblings found since the last call. Then reads and measures one key
/// reported earlier, to see if it is resolved, and the keys that the store flagged as large.
pub(crate) async fn check(core: &ReplicationCore, store: &StoreHandle) {
    let view = core.views.load();
    for (table, _, SiblingSetSize { siblings, bytes }) in core.node.large_siblings.take_unreported() {
        tracing::warn!(
            table = view.name_of_table(table),
            siblings,
            bytes,
            "key has many or large siblings: `nodetool status` names it; read it and write back a merged value with \
             the context"
        );
    }
    let mut keys = store.large_records().take(SUSPECTS_MAX);
    if let (Some((table, key)), Some(layout)) =
        (core.node.large_siblings.next_to_recheck(), view.newest_layout())
    {
        // If the table was dropped, the lookup finds nothing whatever the token.
        let token = view.table(table).map(|table| layout.token(&table.def, &key)).unwrap_or_default();
        let known = KeyAddress { table, token, key };
        keys.retain(|at| *at != known);
        keys.push(known);
    }
    for at in keys {
        measure(core, store, at).await;
    }
}

/// Reads a key on the read pool and records the size of its siblings.
async fn measure(core: &ReplicationCore, store: &StoreHandle, KeyAddress { table, token, key }: KeyAddress) {
    let large_siblings = Arc::clone(&core.node.large_siblings);
    let now = core.runtime.wall();
    let job = move |engine: &Engine, mode: ReadMode| {
        match engine.read(KeyRef::new(table, token, &key), mode) {
            Ok(found) => {
                let record = found.record.and_then(|record| Record::decode_slice(&record).ok());
                large_siblings.record(
                    table,
                    &key,
                    record.map(|record| SiblingSetSize::of(&record, now)).unwrap_or_default(),
                );
            }
            Err(EngineError::UnknownTable(_)) => {
                large_siblings.record(table, &key, SiblingSetSize::default())
            }
            // Corruption is reported by the read path.
            Err(_) => {}
        }
        Ok(())
    };
    let _ = store.reads().run(ReadPriority::Background, job).await;
}

/// Formats a key for messages as `keyspace.table 'key'`, truncating long keys.
pub fn name(view: &View, table: TableId, key: &Key) -> String {
    let Some(def) = view.schema.table_by_id(table) else { return format!("{table} {key:?}") };
    let text = storage_key_literals(def, key).unwrap_or_else(|| format!("{key:?}"));
    let printable = |c: char| if c.is_control() { ' ' } else { c };
    let mut shown: String = text.chars().take(KEY_CHARS_MAX).map(printable).collect();
    if shown.len() < text.len() {
        shown.push_str("...");
    }
    format!("{}.{} {shown}", def.keyspace, def.name)
}

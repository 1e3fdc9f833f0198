//! The parts of `system_schema` in which ScyllaDB differs from Cassandra.
//!
//! Tablets and the other settings in ScyllaDB's own schema tables only place data, so they are not read.

use dunlin_cql::text::cell_text::parse_cell;
use dunlin_types::schema::ColumnType;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Classes of compaction and compression, each with its equivalent in Cassandra.
const CLASSES: [(&str, &str); 3] = [
    ("IncrementalCompactionStrategy", "SizeTieredCompactionStrategy"),
    ("LZ4WithDictsCompressor", "LZ4Compressor"),
    ("ZstdWithDictsCompressor", "ZstdCompressor"),
];

/// Returns whether ScyllaDB maintains a table for another one: the log of its changes, or its Paxos state.
pub(crate) fn is_internal_table(name: &str, columns: &[&Value]) -> bool {
    let is_log = name.ends_with("_scylla_cdc_log")
        && columns.iter().any(|column| column["column_name"] == "cdc$stream_id");
    is_log || name.ends_with("$paxos")
}

/// Returns whether a view stores an index.
pub(crate) fn is_index_view(view: &Value, index: &Value) -> bool {
    view["view_name"].as_str().and_then(|name| name.strip_suffix("_index")) == index["index_name"].as_str()
        && view["base_table_name"] == index["table_name"]
}

/// Converts the options in a row of `system_schema.tables` to Cassandra's. Returns notes on its extensions.
pub(crate) fn convert_table(table: &mut Value) -> Vec<String> {
    for pointer in ["/compaction/class", "/compression/sstable_compression"] {
        let Some(class) = table.pointer_mut(pointer) else { continue };
        let name = class.as_str().and_then(|class| class.rsplit('.').next());
        if let Some((_, equivalent)) = CLASSES.iter().find(|(own, _)| name == Some(*own)) {
            *class = json!(equivalent);
        }
    }

    let mut notes = Vec::new();
    for (name, value) in table["extensions"].as_object().cloned().unwrap_or_default() {
        let settings = value.as_str().and_then(extension_settings);
        let setting = |key: &str| Some(settings.as_ref()?.get(key)?.as_str());
        match (name.as_str(), setting("mode")) {
            ("cdc", _) => table["cdc"] = json!(setting("enabled").is_none_or(|on| on == "true" || on == "1")),
            ("tombstone_gc", Some("disabled")) => table["gc_grace_seconds"] = json!(i32::MAX),
            // The tombstones of writes to both clusters must outlast the copy.
            ("tombstone_gc", Some("immediate")) => {
                notes.push(
                    "note: for tombstone_gc 'immediate', set gc_grace_seconds = 0 after the migration"
                        .to_owned(),
                );
            }
            // Dunlin always waits for both a repair and the grace period, and purges its Paxos state itself.
            ("tombstone_gc", Some("repair" | "timeout")) | ("paxos_grace_seconds", _) => {}
            _ if settings.as_ref().is_some_and(BTreeMap::is_empty) => {}
            _ => notes.push(format!("ignored: {name}, which Dunlin lacks")),
        }
    }
    notes
}

/// Decodes an extension that is a map: the number of entries, and then each key and value after its length. These
/// numbers have 32 bits and are little-endian.
fn extension_settings(hex: &str) -> Option<BTreeMap<String, String>> {
    let bytes = parse_cell(&ColumnType::Blob, hex).ok()?;
    let (count, mut rest) = bytes.split_first_chunk()?;
    let mut text = || {
        let (length, after) = rest.split_first_chunk()?;
        let (text, after) = after.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        rest = after;
        String::from_utf8(text.to_vec()).ok()
    };
    (0..u32::from_le_bytes(*count)).map(|_| text().zip(text())).collect()
}

/// Converts the options of an index to Cassandra's. A local index becomes an ordinary one, which also serves the
/// queries within a partition, and a vector index a storage-attached one.
pub(crate) fn convert_index(options: &mut BTreeMap<String, String>) {
    if let Some(target) = options.get_mut("target")
        && let Ok(local) = serde_json::from_str::<Value>(target)
        && let Some(column) = local["ck"][0].as_str().or(local["tc"].as_str())
    {
        column.clone_into(target);
    }
    if options.get("class_name").is_some_and(|class| class == "vector_index") {
        options.retain(|name, _| name == "target" || name == "similarity_function");
        options.insert("class_name".to_owned(), "sai".to_owned());
    }
}

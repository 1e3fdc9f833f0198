//! Cassandra's labels for the fields that its nodetool also shows. They apply only to text output; JSON keys
//! are unchanged.

use super::format::{UNITS, cell};
use serde_json::{Map, Value};

/// Pairs of a response's field name and its display label. A unit suffix is printed with the value.
pub type Labels = &'static [(&'static str, &'static str)];

pub const INFO: Labels =
    &[("host_id", "ID"), ("generation", "Generation No"), ("data_center", "Data Center")];
pub const TASKS: Labels = &[("task", "Pool Name"), ("running", "Active")];
pub const TABLES: Labels = &[
    ("sstables", "SSTable count"),
    ("sstable_bytes", "Space used (live)_bytes"),
    ("sstable_entries", "Number of rows (estimate)"),
    ("memtable_entries", "Memtable cell count"),
    ("memtable_bytes", "Memtable data size_bytes"),
    ("reads", "Read count"),
    ("writes", "Write count"),
    ("sstables_level0", "sorted runs in level 0"),
    ("sstables_corrupt", "Corrupt SSTables"),
];
pub const COMPACTIONS: Labels = &[("why", "Compaction type"), ("done_bytes", "Completed_bytes")];
pub const NETWORK: Labels =
    &[("calls_in_flight", "Pending"), ("calls", "Completed"), ("overloaded", "Dropped")];
pub const CLUSTER: Labels = &[("members", "Nodes")];

/// Replaces a response's field names with display labels.
pub(super) fn renamed(value: &Value, names: Labels) -> Value {
    let field = |(name, value): (&String, &Value)| {
        let label =
            names.iter().find(|(known, _)| known == name).map_or_else(|| spaced(name), |n| n.1.to_owned());
        match name.as_str() {
            // These keys are names from the cluster, and must not be relabelled.
            "keyspaces" | "schema_versions" => (label, value.clone()),
            // Tables have too many columns for one line each.
            "tables" if value.is_array() => (label, blocks(&renamed(value, names))),
            _ => (label, renamed(value, names)),
        }
    };
    match value {
        Value::Object(fields) => Value::Object(fields.iter().map(field).collect()),
        Value::Array(list) => list.iter().map(|value| renamed(value, names)).collect(),
        other => other.clone(),
    }
}

/// Converts a list of table statistics into an object keyed by table name.
fn blocks(tables: &Value) -> Value {
    let block = |table: &Value| {
        let mut fields = table.as_object()?.clone();
        Some((cell(&fields.remove("Table")?), Value::Object(fields)))
    };
    Value::Object(tables.as_array().into_iter().flatten().filter_map(block).collect::<Map<_, _>>())
}

/// Converts a field name to a label, such as `layout_version` to `Layout version`.
fn spaced(name: &str) -> String {
    let unit = UNITS.into_iter().find(|unit| name.ends_with(unit)).unwrap_or_default();
    capitalize(&name[..name.len() - unit.len()].replace('_', " ")) + unit
}

pub(super) fn capitalize(text: &str) -> String {
    let mut letters = text.chars();
    letters.next().into_iter().flat_map(char::to_uppercase).chain(letters).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::render::format::tree;
    use serde_json::json;

    #[test]
    fn text_output_uses_cassandra_labels() {
        let shown = |labels, response| tree(&renamed(&response, labels), 0);
        let info = json!({ "host_id": "0f", "load_bytes": 2048, "client_reads": 3 });
        assert_eq!(shown(INFO, info), "Client reads : 3\nID           : 0f\nLoad         : 2.0 KiB\n");
        let tables = json!({ "tables": [{ "table": "shop.open_orders", "sstable_bytes": 1024 }] });
        assert_eq!(shown(TABLES, tables), "Tables:\n  shop.open_orders:\n    Space used (live) : 1.0 KiB\n");
        assert_eq!(shown(CLUSTER, json!({ "keyspaces": { "my_shop": 3 } })), "Keyspaces:\n  my_shop : 3\n");
    }
}

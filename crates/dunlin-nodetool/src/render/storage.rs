//! Snapshots, and what `verify` and `scrub` found.

use super::{age, size, table};
use dunlin_admin::{ClusterSnapshot, NodeSnapshot, Scrubbed, Snapshot, Snapshots, Verified};
use dunlin_terminal::printable;
use serde_json::{Value, json};
use std::fmt::Write as _;

/// One line a snapshot.
pub fn snapshots(answer: &Snapshots) -> String {
    if answer.snapshots.is_empty() {
        return "There are no snapshots. `nodetool snapshot --name NAME` takes one.\n".to_owned();
    }
    let row = |s: &Snapshot| json!({ "Snapshot name": s.name, "Age": age(s.age_s), "Size on disk_bytes": s.size_bytes, "Files": s.files, "Tables": s.tables });
    let rows: Vec<Value> = answer.snapshots.iter().map(row).collect();
    format!("{}\nin {}\n", table(&rows, ""), printable(&answer.directory))
}

/// Every damaged place, or that there is none.
pub fn verified(Verified { tables_verified: tables, damaged_places, damage }: &Verified) -> String {
    if damage.is_empty() {
        return format!("{tables} tables verified, every SSTable is sound\n");
    }
    let mut out = String::new();
    for place in damage {
        let (table, file, what) = (printable(&place.table), printable(&place.file), printable(&place.what));
        let _ = write!(out, "{table}: {file} at byte {}: {what}", place.offset);
        if let (Some(first), Some(last)) = (&place.first_token, &place.last_token) {
            let _ = write!(out, " (tokens {} to {})", printable(first), printable(last));
        }
        out.push('\n');
    }
    let _ = writeln!(out, "{tables} tables verified, {damaged_places} damaged places");
    out
}

/// What was mended, and where the damaged files are.
pub fn scrubbed(Scrubbed { tables_checked: tables, scrubbed }: &Scrubbed) -> String {
    if scrubbed.is_empty() {
        return format!("{tables} tables checked, every SSTable is sound: nothing to do\n");
    }
    let rows: Vec<Value> = scrubbed.iter().map(|table| json!(table)).collect();
    let mut out = table(&rows, "") + "\n";
    out.push_str(
        "What was lost is fetched from the other replicas; `nodetool status` says when it is not back yet.\n",
    );
    out
}

/// A snapshot that was taken.
pub fn taken(Snapshot { name, files, size_bytes, .. }: &Snapshot) -> String {
    format!("snapshot {}: {files} SSTables, {}\n", printable(name), size(*size_bytes))
}

/// Of every node, what became of the cluster's snapshot.
pub fn taken_everywhere(ClusterSnapshot { name, nodes }: &ClusterSnapshot) -> String {
    let line = |node: &NodeSnapshot| match &node.error {
        None => format!("{}: taken\n", printable(&node.node)),
        Some(error) => format!("{}: {}\n", printable(&node.node), printable(error)),
    };
    format!("snapshot {}\n{}", printable(name), nodes.iter().map(line).collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_admin::DamagedPlace;

    #[test]
    fn snapshots_are_listed() {
        assert!(snapshots(&Snapshots::default()).starts_with("There are no snapshots"));
        let tables = vec!["a.b".to_owned(), "a.c".to_owned()];
        let one = Snapshot { name: "s".to_owned(), age_s: 120, files: 3, size_bytes: 2048, tables };
        let text = snapshots(&Snapshots { snapshots: vec![one], directory: "d/snapshots".to_owned() });
        for part in ["s", "2 min 0 s", "2.0 KiB", "a.b, a.c", "in d/snapshots\n"] {
            assert!(text.contains(part), "{part} in {text}");
        }
    }

    #[test]
    fn damage_is_named() {
        let sound = Verified { tables_verified: 2, ..Verified::default() };
        assert_eq!(verified(&sound), "2 tables verified, every SSTable is sound\n");
        let place = DamagedPlace {
            table: "ks.t".to_owned(),
            file: "tables/ks/t/1.sst".to_owned(),
            offset: 4096,
            what: "checksum".to_owned(),
            first_token: Some("1".to_owned()),
            last_token: Some("9".to_owned()),
        };
        assert_eq!(
            verified(&Verified { damaged_places: 1, damage: vec![place], ..sound }),
            "ks.t: tables/ks/t/1.sst at byte 4096: checksum (tokens 1 to 9)\n2 tables verified, 1 damaged places\n"
        );
        assert!(scrubbed(&Scrubbed::default()).contains("nothing to do"));
    }
}

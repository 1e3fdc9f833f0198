//! Output of the snapshot, `compactionhistory`, `verify` and `scrub` subcommands.

use super::format::{age, grid, size, table};
use dunlin_admin::{
    ClusterSnapshot, NodeSnapshot, PastCompaction, ScrubResult, SnapshotList, SnapshotSummary, VerifyResult,
};
use dunlin_terminal::printable;
use dunlin_types::display::format_count;
use std::fmt::Write as _;

/// Renders the snapshot list, one line per snapshot.
pub fn snapshots(response: &SnapshotList) -> String {
    if response.snapshots.is_empty() && response.unreadable.is_empty() {
        return "There are no snapshots. `nodetool snapshot -t NAME` takes one.\n".to_owned();
    }
    let row = |s: &SnapshotSummary| {
        let tables = if s.tables.is_empty() { "none".to_owned() } else { printable(&s.tables.join(", ")) };
        [printable(&s.name), age(s.age_s), s.files.to_string(), size(s.size_bytes), tables]
    };
    let advice = "unreadable: remove it with `nodetool clearsnapshot`";
    let unreadable = |name: &String| [name.as_str(), "-", "-", "-", advice].map(printable);
    let rows = response.snapshots.iter().map(row).chain(response.unreadable.iter().map(unreadable));
    let header = ["Snapshot name", "Age", "Files", "Size on disk", "Tables"];
    format!("{}in {}\n", grid(header, rows), printable(&response.directory))
}

/// Renders one line for each completed compaction.
pub fn history(all: &[PastCompaction]) -> String {
    let row = |past: &PastCompaction| {
        let when = past.age_s.map_or("-".to_owned(), |seconds| age(seconds) + " ago");
        let (read, written) = (size(past.in_bytes), size(past.out_bytes));
        [
            past.id.to_string(),
            printable(&past.table),
            when,
            past.inputs.to_string(),
            read,
            written,
            printable(&past.why),
        ]
    };
    grid(
        ["id", "table", "compacted_at", "sstables_in", "bytes_in", "bytes_out", "reason"],
        all.iter().map(row),
    )
}

/// Renders the result of `verify`: one line per corrupt location, followed by a summary.
pub fn verified(
    VerifyResult { tables_verified: tables, corrupt_locations, corruption }: &VerifyResult,
) -> String {
    let tables = format_count(*tables as u64, "table");
    if corruption.is_empty() {
        return format!("{tables} verified, all SSTables are intact\n");
    }
    let mut out = String::new();
    for location in corruption {
        let table = printable(&location.table);
        let file = printable(&location.file);
        let what = printable(&location.what);
        let _ = write!(out, "{table}: {file} at byte {}: {what}", location.offset);
        if let (Some(first), Some(last)) = (&location.first_token, &location.last_token) {
            let _ = write!(out, " (tokens {} to {})", printable(first), printable(last));
        }
        out.push('\n');
    }
    format!("{out}{tables} verified, {}\n", format_count(*corrupt_locations as u64, "corrupt location"))
}

/// Renders the result of `scrub`: the tables that were rewritten and the location of their corrupt files.
pub fn scrubbed(ScrubResult { tables_checked: tables, scrubbed }: &ScrubResult) -> String {
    if scrubbed.is_empty() {
        return format_count(*tables as u64, "table") + " checked, all SSTables are intact: nothing to do\n";
    }
    table(scrubbed, "")
        + "\nThe lost data is being fetched from the other replicas; `nodetool status` shows a warning until \
           that completes.\n"
}

/// Renders the summary of a newly taken snapshot.
pub fn taken(SnapshotSummary { name, files, size_bytes, .. }: &SnapshotSummary) -> String {
    let files = format_count(*files as u64, "SSTable");
    format!("snapshot {}: {files}, {}\n", printable(name), size(*size_bytes))
}

/// Renders each node's outcome of a cluster-wide snapshot.
pub fn cluster_snapshot(ClusterSnapshot { name, nodes }: &ClusterSnapshot) -> String {
    let line = |node: &NodeSnapshot| match &node.error {
        None => format!("{}: taken\n", printable(&node.node)),
        Some(error) => format!("{}: {}\n", printable(&node.node), printable(error)),
    };
    format!("snapshot {}\n{}", printable(name), nodes.iter().map(line).collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_admin::CorruptRegionInfo;

    #[test]
    fn snapshots_are_listed() {
        assert!(snapshots(&SnapshotList::default()).starts_with("There are no snapshots"));
        let tables = vec!["a.b".to_owned(), "a.c".to_owned()];
        let one = SnapshotSummary { name: "s".to_owned(), age_s: 120, files: 3, size_bytes: 2048, tables };
        let unreadable = vec!["bad".to_owned()];
        let text = snapshots(&SnapshotList {
            snapshots: vec![one],
            unreadable,
            directory: "d/snapshots".to_owned(),
        });
        for part in ["s", "2 min 0 s", "2.0 KiB", "a.b, a.c", "\nbad ", "unreadable", "in d/snapshots\n"] {
            assert!(text.contains(part), "{part} in {text}");
        }
    }

    #[test]
    fn verify_lists_corrupt_locations() {
        let sound = VerifyResult { tables_verified: 2, ..VerifyResult::default() };
        assert_eq!(verified(&sound), "2 tables verified, all SSTables are intact\n");
        let location = CorruptRegionInfo {
            table: "ks.t".to_owned(),
            file: "tables/ks/t/1.sst".to_owned(),
            offset: 4096,
            what: "checksum".to_owned(),
            first_token: Some("1".to_owned()),
            last_token: Some("9".to_owned()),
        };
        assert_eq!(
            verified(&VerifyResult { corrupt_locations: 1, corruption: vec![location], ..sound }),
            "ks.t: tables/ks/t/1.sst at byte 4096: checksum (tokens 1 to 9)\n2 tables verified, 1 corrupt location\n"
        );
        assert!(scrubbed(&ScrubResult::default()).contains("nothing to do"));
    }
}

//! Tests of which parts a backup accepts, and of when `create` fails even though its part was stored.

use super::*;
use crate::testkit::{TABLE_ID, add, part, store_on, truncated};
use dunlin_testkit::fs::MemFs;

const BOTH: [&str; 2] = ["n1", "n2"];

fn rejection(stored: &[BackupPart], part: &BackupPart) -> String {
    admit("night", &Assessment::from_parts(stored.to_vec()), part)
        .err()
        .map(|e| e.to_string())
        .unwrap_or_default()
}

/// Builds the backup part of a node that replaced n2 and took over its name.
fn successor() -> BackupPart {
    let mut part = part("n2b", &["n1", "n2b"], 9, &[]);
    part.of.node = "n2".to_owned();
    part.of.ownership = Some("other".to_owned());
    part
}

#[test]
fn complete_backup_accepts_only_its_own_snapshots() {
    let stored = BOTH.map(|node| part(node, &BOTH, 1, &[1]));
    assert_eq!(rejection(&stored, &stored[0]), "");
    for late in [part("n1", &BOTH, 2, &[1]), part("n3", &["n1", "n2", "n3", "n4"], 2, &[]), successor()] {
        assert!(rejection(&stored, &late).contains("is complete"), "{late:?}");
    }
}

#[test]
fn incomplete_backup_rejects_conflicting_or_superseding_parts() {
    let stored = [part("n2", &BOTH, 5000, &[1])];
    assert_eq!(rejection(&stored, &part("n1", &BOTH, 5001, &[1])), "");
    let mut outsider = part("n1", &BOTH, 5001, &[1]);
    outsider.of.cluster_id = None;
    let mut partial = part("n1", &BOTH, 5001, &[1]);
    partial.of.is_partial = true;
    for (part, expected) in [
        (part("n2", &BOTH, 5001, &[1]), "already has a snapshot of n2"),
        (part("n1", &BOTH, 1, &[1]), "3600 s apart"),
        (successor(), "the cluster layout changed"),
        (outsider, "not a member"),
        (partial, "only some tables"),
    ] {
        let rejection = rejection(&stored, &part);
        assert!(rejection.contains(expected), "{expected}: {rejection}");
    }
}

#[test]
fn a_node_whose_snapshot_missed_a_truncation_may_add_another() {
    let stored = [part("n1", &BOTH, 1, &[1]), truncated(part("n2", &BOTH, 2, &[1]))];
    assert!(
        report("night", &Assessment::from_parts(stored.to_vec()), &stored[1]).is_err(),
        "the last node reports it"
    );
    let again = truncated(part("n1", &BOTH, 3, &[1]));
    assert_eq!(rejection(&stored, &again), "");
    assert!(Assessment::from_parts([&stored[..], &[again]].concat()).is_complete());
}

#[test]
fn stale_part_fails_create_on_its_node_and_the_last_node() {
    let all = ["n1", "n2", "n3"];
    let mut parts = all.map(|node| part(node, &all, 1, &[1]));
    parts[0].of.tables_stale.push(TABLE_ID.to_owned());
    let fails = |n: usize| report("night", &Assessment::from_parts(parts[..=n].to_vec()), &parts[n]).is_err();
    assert_eq!([0, 1, 2].map(fails), [true, false, true]);
}

#[test]
fn concurrent_uploads_from_nodes_with_same_name_do_not_overwrite() {
    let store = store_on(MemFs::new());
    for part in [part("n2", &BOTH, 1, &[1]), successor()] {
        add(&store, "night", &part).unwrap();
    }
    let found = assess(&store, "night").unwrap();
    assert_eq!(found.parts.len(), 2);
    assert!(report("night", &found, &successor()).is_err());
}

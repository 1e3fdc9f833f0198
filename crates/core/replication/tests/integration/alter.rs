//! Writes to a key-value table while nodes differ in their schema.

use bytes::Bytes;
use dunlin_testcluster::wide_table::set_in;
use dunlin_testcluster::{EditWrite, RequestTestCluster, insert, key};
use dunlin_testkit::network::LinkState;
use dunlin_types::mutation::ChangeKind;
use dunlin_types::record::row::is_single_cell;
use dunlin_types::schema::{ColumnKind, ColumnType};
use dunlin_types::{Consistency, TableDef};

fn altered_except_on_first_node() -> RequestTestCluster {
    let mut cluster = RequestTestCluster::new(3, 3);
    let added = [("w".to_owned(), ColumnType::Text, ColumnKind::Regular)];
    let columns = cluster.siblings.columns.with_added(added).unwrap();
    cluster.publish_rows_table(TableDef { columns, ..TableDef::clone(&cluster.siblings) }, 1..3);
    cluster
}

#[test]
fn write_with_a_context_keeps_an_added_cell_that_its_coordinator_has_missed() {
    for (level, link, is_logged, expected) in [
        (Consistency::One, LinkState::Up, false, "bx"),
        (Consistency::One, LinkState::Up, true, "bx"),
        (Consistency::Quorum, LinkState::Up, false, "bx"),
        (Consistency::Quorum, LinkState::Slow(50), false, "bx"),
        // The write fails without the replicas that have the cell.
        (Consistency::One, LinkState::RequestLost, false, ""),
        (Consistency::One, LinkState::RequestLost, true, ""),
    ] {
        let cluster = altered_except_on_first_node();
        cluster.sim.run(async {
            cluster.mark_down(1, &[0]);
            let added = cluster.put(1, cluster.mutate("k", [set_in(Bytes::new(), 3, "x")])).await.unwrap();
            for node in 1..3 {
                cluster.link(node, link);
            }
            let write = cluster.write(&key("k"), "b", level).with_context(added.context);
            let is_applied = if is_logged {
                cluster.nodes[0].coordinator.put_logged(&[write]).await.is_ok()
            } else {
                cluster.put(0, write).await.is_ok()
            };
            let stored = cluster.stored_texts(0).join(",");
            assert_eq!(
                (is_applied, &*stored),
                (!expected.is_empty(), expected),
                "{level:?}, {link:?}, {is_logged}"
            );
        });
    }
}

#[test]
fn context_of_a_write_names_the_added_column_that_it_has_seen() {
    let cluster = altered_except_on_first_node();
    cluster.sim.run(async {
        cluster.put(1, cluster.mutate("k", [set_in(Bytes::new(), 3, "x")])).await.unwrap();
        cluster.pause(10).await;
        let write = cluster.write(&key("k"), "b", Consistency::All);
        assert_eq!(cluster.put(0, write).await.unwrap().context.unwrap().last_column(), 3);
    });
}

#[test]
fn row_that_is_deleted_and_written_again_loses_a_column_that_the_node_does_not_know() {
    let cluster = altered_except_on_first_node();
    cluster.sim.run(async {
        cluster.put(1, cluster.mutate("k", [set_in(Bytes::new(), 3, "x")])).await.unwrap();
        let mut write = cluster.write(&key("k"), "b", Consistency::All);
        write.mutation.changes.insert(0, ChangeKind::DeleteRow { row: Bytes::new() }.into());
        cluster.put(0, write).await.unwrap();
        assert_eq!(cluster.stored_texts(2), ["b"]);
    });
}

#[test]
fn replica_that_has_not_heard_of_an_added_column_keeps_its_cells() {
    // A long record is read without its values first.
    for (added, has_missed_it) in [("x".to_owned(), false), ("x".to_owned(), true), ("x".repeat(300), true)] {
        let cluster = altered_except_on_first_node();
        cluster.sim.run(async {
            let stored = |node: usize| cluster.stored_texts(node);
            cluster.put(0, cluster.write(&key("k"), "a", Consistency::All)).await.unwrap();
            cluster.mark_down(1, if has_missed_it { &[0] } else { &[] });
            cluster.put(1, cluster.mutate("k", [set_in(Bytes::new(), 3, &added)])).await.unwrap();
            assert_eq!(stored(1), [format!("a{added}")]);
            cluster.put(0, cluster.write(&key("k"), "b", Consistency::All)).await.unwrap();
            assert_eq!(stored(2), [format!("b{added}")]);
        });
    }
}

#[test]
fn only_a_single_cell_with_its_marker_has_the_short_form() {
    for has_siblings in [false, true] {
        let mut cluster = RequestTestCluster::new(1, 1);
        cluster.rows = if has_siblings { cluster.siblings.clone() } else { cluster.latest.clone() };
        let is_short_after = |change| {
            cluster.sim.run(cluster.put(0, cluster.mutate("k", [change]))).unwrap();
            let record = cluster.nodes[0].store.peek(&key("k")).unwrap();
            is_single_cell(record.visible(cluster.wall())[0].data.as_ref().unwrap())
        };
        assert!(is_short_after(insert("a".into()).into()));
        // With siblings, an update of every column sets the marker that it has seen.
        assert_eq!(is_short_after(set_in(Bytes::new(), 1, "b")), has_siblings);
        assert_eq!(cluster.stored_texts(0), ["b"]);
    }
}

//! Scripted tests of partial writes to a `siblings` table.

use crate::script::{Script, options, run};
use dunlin_peers::message::hints::Hint;
use dunlin_peers::message::{REVISION, REVISION_MIN};
use dunlin_peers::store::ReplicaStore;
use dunlin_sim::options::SimOptions;
use dunlin_sim::table_options::SimPlaces;
use dunlin_types::record::row::encode_cells;
use dunlin_types::{Actor, Dot, Generation, HostId, Record};

/// Replaces the table with one of the columns `v` and `w`, in which the row has `v`.
async fn create_row(script: &Script) {
    script.recreate_table("siblings").await;
    script.execute(0, "ALTER TABLE ks.t ADD w text").await;
    script.execute(0, "INSERT INTO ks.t (k, v, w) VALUES ('a', 'old', null) USING CONSISTENCY ALL").await;
}

async fn rows(script: &Script, machine: u32) -> Vec<String> {
    let reply = script.execute(machine, "SELECT v, w FROM ks.t WHERE k = 'a' USING CONSISTENCY ALL").await;
    reply.lines().filter_map(|line| Some(line.strip_prefix("ROW\t")?.to_owned())).collect()
}

fn context(reply: &str) -> String {
    reply.split_whitespace().find_map(|field| field.strip_prefix("context=")).expect("a context").to_owned()
}

#[test]
fn hint_of_a_partial_write_carries_no_deleted_cell_past_a_purge() {
    run(options(3), "'dc1': 3", |script| async move {
        create_row(&script).await;
        let (at, node) = (script.at(), script.node(0));
        let Ok(Some(Record::Siblings(mut stale))) = node.store.get(at.borrowed()).await else {
            panic!("no row")
        };
        script.execute(0, "DELETE FROM ks.t USING CONSISTENCY ALL WHERE k = 'a'").await;
        assert!(script.is_purged_within(at.table, 60).await);
        script.execute(0, "ALTER TABLE ks.t WITH gc_grace_seconds = 600").await;

        // The write has read the row from a replica that had yet to get the deletion.
        let table = node.view().schema.table("ks", "t").unwrap().clone();
        let now = script.now();
        let changes = encode_cells(now, None, &[(table.column("w").unwrap().id, Some("late".into()))]);
        let dot = Dot { actor: Actor { host: HostId([7; 16]), generation: Generation(1) }, counter: 1 };
        stale.change(&table, &stale.seen().clone(), (dot, &changes), (now, Default::default())).unwrap();
        stale.cover(dot.into());
        let marks = node.coordinator().core().node.time.marks();
        let hint = Hint { created: now, marks, at, record: Record::Siblings(stale), is_counted: false };
        assert!(node.hints.add(script.node(1).identity.host(), hint));

        script.until("the hint is delivered", || node.hints.count() == 0).await;
        assert_eq!(rows(&script, 0).await, ["\\N\tlate"]);
    });
}

/// Regression: the hint of a whole write removed the stamp of an unseen write, so replicas differed until a repair.
#[test]
fn hint_of_a_whole_write_keeps_the_stamp_that_its_owners_keep() {
    run(SimOptions { repair_interval_s: 0, ..options(3) }, "'dc1': 3", |script| async move {
        create_row(&script).await;
        script.execute(0, "ALTER TABLE ks.t ADD s set<int>").await;
        script.execute(0, "ALTER TABLE ks.t WITH gc_grace_seconds = 60").await;
        let read = context(&script.execute(0, "UPDATE ks.t SET v = 'read' WHERE k = 'a'").await);
        script.execute(0, "UPDATE ks.t USING CONSISTENCY ALL SET s = s - {1} WHERE k = 'a'").await;
        script.sleep(31).await;

        script.cluster.crash(2, true);
        let whole = "INSERT INTO ks.t (k, v, w, s) VALUES ('a', 'new', null, null)";
        script.execute(0, &format!("{whole} USING CONTEXT '{read}'")).await;
        let (at, node) = (script.at(), script.node(0));
        let written = node.store.get(at.borrowed()).await.unwrap();
        assert!(matches!(&written, Some(Record::Siblings(set)) if set.values().len() == 2), "{written:?}");

        script.until("the hint is stored", || node.hints.count() > 0).await;
        script.start(2).await;
        script.until("the hint is delivered", || node.hints.count() == 0).await;
        assert_eq!(script.node(2).store.get(at.borrowed()).await.unwrap(), written);
    });
}

#[test]
fn client_that_writes_beside_an_unseen_cell_removes_its_own_elements_with_a_short_context() {
    run(SimOptions { repair_interval_s: 0, ..options(3) }, "'dc1': 3", |script| async move {
        create_row(&script).await;
        script.execute(0, "ALTER TABLE ks.t ADD s set<int>").await;
        let mut token = String::new();
        let changes = (0..60).map(|element| format!("s + {{{element}}}")).chain(["s - {0, 30}".to_owned()]);
        for change in changes {
            let update = format!("UPDATE ks.t USING CONTEXT '{token}' SET s = {change} WHERE k = 'a'");
            token = context(&script.execute(0, &update).await);
            script.execute(0, "INSERT INTO ks.t (k, v) VALUES ('b', 'takes a dot')").await;
            assert!(token.len() < 400, "{token}");
        }
        let reply = script.execute(1, "SELECT s[0], s[1], s[30] FROM ks.t WHERE k = 'a'").await;
        assert!(reply.contains("ROW\t\\N\t1\t\\N\n"), "{reply}");

        script.execute(0, &format!("DELETE FROM ks.t USING CONTEXT '{token}' WHERE k = 'a'")).await;
        assert_eq!(rows(&script, 1).await, ["old\t\\N"]);
    });
}

#[test]
fn contexts_of_two_clients_that_never_read_stop_growing() {
    run(SimOptions { repair_interval_s: 0, ..options(3) }, "'dc1': 3", |script| async move {
        create_row(&script).await;
        script.execute(0, "ALTER TABLE ks.t ADD s set<int>").await;
        let mut tokens = [String::new(), String::new()];
        for element in 0..200 {
            let token = &mut tokens[element % 2];
            let update =
                format!("UPDATE ks.t USING CONTEXT '{token}' SET s = s + {{{element}}} WHERE k = 'a'");
            *token = context(&script.execute(0, &update).await);
            assert!(token.len() < 2200, "{element}: {token}");
        }
    });
}

#[test]
fn upsert_that_leaves_a_conflict_returns_a_context_without_it() {
    run(SimOptions { repair_interval_s: 0, ..options(3) }, "'dc1': 3", |script| async move {
        create_row(&script).await;
        script.execute(0, "UPDATE ks.t USING CONTEXT '' SET v = 'rival' WHERE k = 'a'").await;
        let token = context(&script.execute(0, "UPDATE ks.t SET w = 'seen' WHERE k = 'a'").await);
        script
            .execute(0, &format!("UPDATE ks.t USING CONTEXT '{token}' SET v = 'third' WHERE k = 'a'"))
            .await;
        let mut found = rows(&script, 1).await;
        found.sort();
        assert_eq!(found, ["old\tseen", "rival\tseen", "third\tseen"]);
    });
}

#[test]
fn deletion_with_the_context_of_an_upsert_keeps_the_conflict_beside_it() {
    run(SimOptions { repair_interval_s: 0, ..options(3) }, "'dc1': 3", |script| async move {
        create_row(&script).await;
        script.execute(0, "INSERT INTO ks.t (k, v, w) VALUES ('a', 'one', 'first')").await;
        script.execute(0, "INSERT INTO ks.t (k, v, w) VALUES ('a', 'two', 'second') USING CONTEXT ''").await;
        let token = context(&script.execute(0, "INSERT INTO ks.t (k, v) VALUES ('a', 'both')").await);
        script.execute(0, &format!("DELETE FROM ks.t USING CONTEXT '{token}' WHERE k = 'a'")).await;
        let mut found = rows(&script, 1).await;
        found.sort();
        assert_eq!(found, ["\\N\tfirst", "\\N\tsecond"]);
    });
}

#[test]
fn revision_rises_with_the_upgrade_of_every_member_and_never_falls() {
    let upgrading =
        SimOptions { places: Some(SimPlaces { upgrades: true }), duration: 1 << 32, ..options(3) };
    run(upgrading, "'dc1': 3", |script| async move {
        const PARTIAL: &str = "UPDATE ks.t USING REQUEST '00000000-0000-4000-8000-000000000001' \
                               SET w = 'partial' WHERE k = 'a'";
        create_row(&script).await;
        script.execute(0, "UPDATE ks.t SET v = 'whole', w = 'row' WHERE k = 'a'").await;
        script.execute(0, PARTIAL).await;
        script.execute(0, "UPDATE ks.t SET w = 'later' WHERE k = 'a'").await;
        assert_eq!(script.node(0).view().revision, REVISION_MIN);

        script.cluster.clone().upgrade().await;
        script.sleep(5).await;
        script.wait_until_healthy().await;
        assert_eq!(script.node(0).view().revision, REVISION);
        script.execute(0, PARTIAL).await;
        assert_eq!(rows(&script, 1).await, ["whole\tlater"], "the retry is recognised");

        // The others cannot learn the revision of the third node again.
        for machine in script.machines() {
            script.cluster.crash(machine, true);
        }
        for machine in [0, 1] {
            script.start(machine).await;
        }
        script.sleep(20).await;
        assert_eq!(script.node(0).view().revision, REVISION);
    });
}

/// The hint lacked the counters that its coordinator had given to other keys, so the contexts of the replicas differed.
#[test]
fn hint_of_a_whole_write_leaves_no_gap_in_the_context() {
    run(SimOptions { repair_interval_s: 0, ..options(3) }, "'dc1': 3", |script| async move {
        create_row(&script).await;
        script.execute(0, "ALTER TABLE ks.t WITH gc_grace_seconds = 60").await;
        script.sleep(31).await;
        for machine in 0..3 {
            script.execute(machine, "INSERT INTO ks.t (k, v, w) VALUES ('b', 'other', null)").await;
        }

        script.cluster.crash(2, true);
        script.execute(0, "INSERT INTO ks.t (k, v, w) VALUES ('a', 'new', null) USING CONTEXT ''").await;
        let (at, node) = (script.at(), script.node(0));
        let written = node.store.get(at.borrowed()).await.unwrap();

        script.until("the hint is stored", || node.hints.count() > 0).await;
        script.start(2).await;
        script.until("the hint is delivered", || node.hints.count() == 0).await;
        assert_eq!(script.node(2).store.get(at.borrowed()).await.unwrap(), written);
    });
}

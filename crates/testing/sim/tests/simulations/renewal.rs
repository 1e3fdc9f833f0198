//! Scripted tests of renewing a TTL.

use crate::script::{options, run};
use dunlin_types::time::MILLISECOND;
use futures::future::join;

const INSERT: &str = "INSERT INTO ks.t (k, v) VALUES ('a', 'old') USING CONSISTENCY ALL AND TTL 10";
const RENEW: &str = "UPDATE ks.t USING TTL 100 WHERE k = 'a'";

#[test]
fn renewed_row_outlives_compaction_and_is_purged_after_its_new_expiry() {
    for conflicts in ["last_write_wins", "siblings"] {
        run(options(3), "'dc1': 3", move |script| async move {
            script.recreate_table(conflicts).await;
            script.execute(0, INSERT).await;
            for machine in script.machines() {
                script.node(machine).flush().await.unwrap();
            }
            script.execute(1, RENEW).await;

            assert!(!script.is_purged_within(script.at().table, 40).await);
            for machine in script.machines() {
                assert_eq!(script.read(machine, "ONE").await.as_deref(), Some("old"));
            }
            assert!(script.is_purged_within(script.at().table, 180).await);
        });
    }
}

#[test]
fn renewals_do_not_delay_the_purging_of_another_row() {
    for conflicts in ["last_write_wins", "siblings"] {
        run(options(3), "'dc1': 3", move |script| async move {
            script.recreate_table(conflicts).await;
            script.execute(0, INSERT).await;
            let mut keys = (0..).map(|number| format!("b{number}"));
            let other = keys.find(|key| script.vnode().contains(script.address_of(key).token)).unwrap();
            script.execute(0, &format!("DELETE FROM ks.t USING CONSISTENCY ALL WHERE k = '{other}'")).await;

            let table = script.at().table;
            let records = || script.machines().into_iter().map(|machine| script.records(machine, table));
            assert!(records().all(|count| count == 2));
            for _ in 0..60 {
                script.execute(1, RENEW).await;
                for machine in script.machines() {
                    script.cluster.compact(machine, Some(table));
                }
                script.sleep(1).await;
            }
            assert_eq!(Vec::from_iter(records()), [1, 1, 1], "{conflicts}");
        });
    }
}

#[test]
fn renewal_undoes_no_plain_write_that_races_with_it() {
    let writes =
        [("DELETE FROM ks.t WHERE k = 'a'", None), ("UPDATE ks.t SET v = 'new' WHERE k = 'a'", Some("new"))];
    for conflicts in ["last_write_wins", "siblings"] {
        run(options(3), "'dc1': 3", move |script| async move {
            script.recreate_table(conflicts).await;
            for step in 0..30 {
                for (write, expected) in writes {
                    script.execute(0, INSERT).await;
                    let delayed = async {
                        script.cluster.world.sleep(u64::from(step) * MILLISECOND / 4).await;
                        script.execute(step % 3, write).await
                    };
                    join(script.execute(0, RENEW), delayed).await;

                    // An aggregate takes the latest value of siblings.
                    let latest = script
                        .execute(0, "SELECT MAX(v) FROM ks.t WHERE k = 'a' USING CONSISTENCY ALL")
                        .await;
                    let row = format!("ROW\t{}\n", expected.unwrap_or(r"\N"));
                    assert!(latest.contains(&row), "{conflicts}, step {step}, {write}: {latest}");
                }
            }
        });
    }
}

//! Tests of `TRUNCATE` while a member is away.

use crate::script;
use dunlin_sim::options::SimOptions;
use dunlin_types::time::MILLISECOND;

const INSERT: &str = "INSERT INTO ks.t (k, v) VALUES ('a', 'kept') USING CONSISTENCY ALL";

#[test]
fn truncation_is_refused_while_a_member_that_stores_the_table_is_cut_off() {
    script::run(script::options(3), "'dc1': 3", |script| async move {
        let cluster = &script.cluster;
        script.execute(0, INSERT).await;
        for other in 0..2 {
            cluster.network.block(cluster.host(2), cluster.host(other));
            cluster.network.block(cluster.host(other), cluster.host(2));
        }

        // Before and after the member is marked down.
        for _ in 0..2 {
            let error = script.try_execute(0, "TRUNCATE ks.t").await.expect_err("a member is away");
            assert!(error.contains("UNAVAILABLE") && error.contains("applied=no"), "{error}");
            script.sleep(20).await;
        }
        assert_eq!(script.read(0, "QUORUM").await.as_deref(), Some("kept"));

        cluster.network.heal();
        script.wait_until_healthy().await;
        script.execute(0, "TRUNCATE ks.t").await;
        assert_eq!(script.read(2, "ONE").await, None);
    });
}

#[test]
fn truncation_succeeds_only_if_a_member_that_fails_meanwhile_has_applied_it() {
    for delay_ms in [0, 1, 2, 4, 8, 16] {
        script::run(script::options(3), "'dc1': 3", move |script| async move {
            let (cluster, before, member) = (&script.cluster, script.at().table, script.node(2));
            let cut = async {
                cluster.world.sleep(delay_ms * MILLISECOND).await;
                for other in 0..2 {
                    cluster.network.block(cluster.host(other), cluster.host(2));
                    cluster.network.block(cluster.host(2), cluster.host(other));
                }
            };
            match futures::join!(script.try_execute(0, "TRUNCATE ks.t"), cut).0 {
                Ok(_) => assert!(member.view().table(before).is_none(), "after {delay_ms} ms"),
                Err(error) => {
                    assert_eq!(error.contains("applied=no"), script.at().table == before, "{error}")
                }
            }
        });
    }
}

#[test]
fn truncation_needs_no_member_of_a_data_center_without_replicas() {
    script::run(SimOptions { replicas: [2, 2], ..script::options(5) }, "'dc1': 2", |script| async move {
        let stores = |machine: &u32| script.node(*machine).view().data_center == "dc1";
        let (storing, others): (Vec<u32>, Vec<u32>) = script.machines().into_iter().partition(stores);
        script.cluster.crash(others[0], true);
        script.execute(storing[0], "TRUNCATE ks.t").await;
    });
}

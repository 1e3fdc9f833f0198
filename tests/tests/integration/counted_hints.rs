//! The messages of `nodetool` about the hints that acknowledged writes in a sloppy keyspace.

use dunlin_tests::cluster::{LocalCluster, statement, wait_until};

#[test]
fn status_names_the_members_that_delay_purging_and_commands_warn_before_writes_are_lost() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = LocalCluster::start_with(dir.path(), 3, &[("DUNLIN_REPAIR__PURGE_MARGIN_S", "2")]);
    for text in [
        "CREATE KEYSPACE s WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 2} \
         AND sloppy_quorum = true",
        "CREATE TABLE s.t (k int PRIMARY KEY) WITH gc_grace_seconds = 0",
    ] {
        let reply = statement(cluster.client(1), text).unwrap();
        assert!(!reply.contains("ERR"), "{reply}");
    }
    cluster.kill(3);
    wait_until("node 3 is down", || cluster.up(1) == 2 && cluster.up(2) == 2);

    let output = |words: &[&str]| {
        let output = cluster.nodetool(1, words);
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };
    let mut keys = 0..;
    wait_until("node 1 has a counted hint", || {
        let insert = format!("INSERT INTO s.t (k) VALUES ({})", keys.next().unwrap());
        statement(cluster.client(1), &insert).unwrap();
        output(&["hints"]).contains("Counted hints")
    });
    wait_until("status names both nodes", || {
        let status = output(&["status"]);
        status.contains("waits for n1, which holds") && status.contains("waits for n3, which is down")
    });

    assert!(output(&["truncatehints"]).contains("warning: discarded"));
    assert!(
        output(&["removenode", "n3", "--force", "--no-wait"]).contains("warning: the counted hints on n3")
    );
}

//! Size estimates of a table that has fewer replicas than the cluster has nodes.

use dunlin_tests::cluster::{LocalCluster, RawTextConnection, statement};

const PARTITIONS: i64 = 120;

#[test]
fn estimates_of_all_nodes_cover_the_ring_once_and_do_not_count_replicas() {
    let dir = tempfile::tempdir().expect("a directory");
    let cluster = LocalCluster::start(dir.path(), 3);
    let mut connection = RawTextConnection::open(cluster.client(1)).expect("node 1 accepts");
    let setup = [
        "CREATE KEYSPACE two WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 2}",
        "CREATE TABLE two.t (k int PRIMARY KEY, v int) WITH conflicts = 'last_write_wins'",
        "CONSISTENCY ALL",
    ];
    let inserts = (0..PARTITIONS).map(|key| format!("INSERT INTO two.t (k, v) VALUES ({key}, 0)"));
    for text in setup.map(str::to_owned).into_iter().chain(inserts) {
        let reply = connection.statement(&text).expect("a reply");
        assert!(!reply.contains("ERROR\t"), "{text}: {reply}");
    }

    let select = "SELECT range_start, range_end, partitions_count FROM system.size_estimates WHERE keyspace_name = 'two'";
    let mut ranges: Vec<Vec<i64>> = Vec::new();
    for node in 1..=3 {
        let reply = statement(cluster.client(node), select).expect("a reply");
        assert!(reply.contains("\nROW\t"), "node {node} has no primary range: {reply}");
        for row in reply.lines().filter_map(|line| line.strip_prefix("ROW\t")) {
            ranges.push(row.split('\t').map(|cell| cell.parse().expect("an integer")).collect());
        }
    }
    ranges.sort();
    assert_eq!((ranges[0][0], ranges[ranges.len() - 1][1]), (i64::MIN, i64::MAX));
    assert!(ranges.windows(2).all(|pair| pair[0][1] == pair[1][0]), "{ranges:?}");
    let total: i64 = ranges.iter().map(|range| range[2]).sum();
    assert!((total - PARTITIONS).abs() < PARTITIONS / 4, "{total} partitions");
}

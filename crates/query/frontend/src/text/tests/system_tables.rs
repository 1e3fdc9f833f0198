//! Tests of the system tables, which both protocols share.

use super::session::{TestShell, succeed};
use super::{SUPERUSER_PASSWORD, TestNode, run};
use dunlin_cql::Body;
use dunlin_types::{ClusterId, ErrorCode};

/// Returns the rows of a statement, each with its cells separated by spaces.
async fn rows(shell: &mut TestShell, statement: &str) -> Vec<String> {
    let Body::Rows { rows, .. } = succeed(shell, statement).await.body else { panic!("{statement}") };
    let text = |cell: &dunlin_cql::ReplyCell| {
        cell.to_text().map_or_else(|| "null".to_owned(), |text| text.to_string())
    };
    rows.iter().map(|row| row.iter().map(text).collect::<Vec<_>>().join(" ")).collect()
}

#[test]
fn every_listed_keyspace_and_table_can_be_described_and_read() {
    run(async {
        let node = TestNode::start().await;
        let shell = &mut TestShell::new(&node);
        succeed(shell, "CREATE INDEX ON kv (value)").await;
        let (mut keyspaces, mut tables) = (Vec::new(), Vec::new());
        for catalog in ["system_schema", "system_virtual_schema"] {
            keyspaces.extend(rows(shell, &format!("SELECT keyspace_name FROM {catalog}.keyspaces")).await);
            tables.extend(
                rows(shell, &format!("SELECT keyspace_name, table_name FROM {catalog}.tables")).await,
            );
        }
        assert_eq!(rows(shell, "DESCRIBE KEYSPACES").await, keyspaces);
        assert_eq!(rows(shell, "DESCRIBE TABLES").await, tables);
        for keyspace in keyspaces {
            succeed(shell, &format!("USE {keyspace}")).await;
            assert_eq!(rows(shell, "DESCRIBE ONLY KEYSPACE").await.len(), 1);
            succeed(shell, &format!("DESCRIBE {keyspace}")).await;
        }
        for table in tables {
            let table = format!("{}\"", table.replace(' ', ".\""));
            succeed(shell, &format!("DESCRIBE TABLE {table}")).await;
            succeed(shell, &format!("SELECT JSON * FROM {table}")).await;
        }
    });
}

#[test]
fn local_identifies_the_cluster_the_node_and_its_build() {
    run(async {
        let node = TestNode::start().await;
        let shell = &mut TestShell::new(&node);
        let expected = format!("{} n1 {}", ClusterId([9; 16]), env!("CARGO_PKG_VERSION"));
        assert_eq!(rows(shell, "SELECT cluster_id, name, version FROM system.local").await, [expected]);
    });
}

#[test]
fn estimates_cover_the_ring_without_wrapping_and_add_up() {
    run(async {
        let node = TestNode::start().await;
        let shell = &mut TestShell::new(&node);
        let of_table = "WHERE keyspace_name = 'dunlin' AND table_name = 'kv'";
        let ranges =
            rows(shell, &format!("SELECT range_start, range_end FROM system.size_estimates {of_table}"))
                .await;
        let tokens =
            |range: &String| range.split(' ').map(|token| token.parse().unwrap()).collect::<Vec<i64>>();
        let mut ranges: Vec<_> = ranges.iter().map(tokens).collect();
        ranges.sort();
        assert_eq!((ranges.len(), ranges[0][0], ranges[15][1]), (16, i64::MIN, i64::MAX));
        assert!(ranges.windows(2).all(|pair| pair[0][1] == pair[1][0]), "{ranges:?}");
        let totals = format!(
            "SELECT range_type, sum(partitions_count), max(partitions_count), max(mean_partition_size) \
             FROM system.table_estimates {of_table} GROUP BY range_type"
        );
        assert_eq!(rows(shell, &totals).await, ["local_primary 100 7 50", "primary 100 7 50"]);
        let count = "SELECT count(*) FROM system.size_estimates WHERE table_name IN ('kv', 'lww', 'absent')";
        assert_eq!(rows(shell, count).await, ["32"]);
    });
}

#[test]
fn views_need_a_permission_and_show_no_passwords() {
    run(async {
        let node = TestNode::start().await;
        node.enable_authentication();
        node.services.configuration.get_or_init(|| Box::new(|| vec![("log.level".into(), "info".into())]));
        let (admin, ann) = (&mut TestShell::new(&node), &mut TestShell::new(&node));
        let register = |shell: &TestShell, peer: &str| {
            node.services.connected.register(
                peer.parse().unwrap(),
                "text",
                false,
                shell.session.client().clone(),
            )
        };
        let _open = [register(admin, "10.0.0.1:1"), register(ann, "10.0.0.1:2")];
        succeed(admin, &format!("LOGIN 'admin' '{SUPERUSER_PASSWORD}'")).await;
        succeed(admin, "CREATE ROLE ann WITH PASSWORD = 'secret' AND LOGIN = true").await;
        let clients = "SELECT port, connection_stage, keyspace_name, username FROM system_views.clients";
        assert_eq!(rows(admin, clients).await, ["1 ready dunlin admin", "2 authenticating dunlin null"]);
        succeed(ann, "LOGIN 'ann' 'secret'").await;
        assert_eq!(ann.reply(clients).await.code(), Some(ErrorCode::Unauthorized));
        succeed(admin, "GRANT SELECT ON system_views.clients TO ann").await;
        assert_eq!(rows(ann, clients).await, ["1 ready dunlin admin", "2 ready dunlin ann"]);

        let queries = "SELECT task FROM system_views.queries";
        let mut queued = Vec::new();
        for statement in
            ["ALTER ROLE ann WITH PASSWORD = 'secret'", "LOGIN 'ann' 'secret'", "SELECT * FROM kv"]
        {
            queued.push(ann.session.prepare(statement).await.ok().unwrap());
        }
        let tasks = rows(admin, queries).await;
        assert_eq!([&tasks[0], &tasks[3]], [queries, "SELECT * FROM kv"]);
        assert!(tasks.iter().all(|task| !task.contains("secret")), "{tasks:?}");
        drop(queued);

        let settings = "SELECT * FROM system_views.settings";
        assert_eq!(rows(admin, settings).await, ["log.level info"]);
        assert_eq!(ann.reply(settings).await.code(), Some(ErrorCode::Unauthorized));
    });
}

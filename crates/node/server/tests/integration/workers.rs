//! Integration tests of a node with several workers: what they share, and what operators see of them.

use crate::hub::{Hub, run};
use crate::support::{config, is_converged, ok, start_with_workers, stop, until};
use dunlin_admin::params::Params;
use dunlin_server::AdminApi;
use std::sync::Arc;

#[test]
fn workers_share_data_and_schema_and_their_counters_are_summed() {
    run(async {
        let node = start_with_workers(&Arc::new(Hub::default()), config(1, 1), 3);
        until("the node is ready", || is_converged(std::slice::from_ref(&node), 1)).await;
        ok(&node, "CREATE TABLE dunlin.t (k text PRIMARY KEY, v text)").await;
        for (number, worker) in node.workers.iter().enumerate() {
            // The last worker has the most statements.
            for _ in 0..=number {
                let insert = format!("INSERT INTO dunlin.t (k, v) VALUES ('k', 'from {number}')");
                assert_eq!(worker.session().execute(&insert).await.code(), None);
            }
        }
        assert!(ok(&node, "SELECT v FROM dunlin.t WHERE k = 'k'").await.contains("from 2"));

        let admin = AdminApi::new(node.clone(), None, None);
        let metrics = admin.metrics();
        for line in [
            "dunlin_workers 3",
            "dunlin_client_statements_total 8",
            "dunlin_coordinated_writes_total 6",
            "dunlin_client_request_seconds_count{operation=\"put\",consistency=\"QUORUM\"} 6",
            "dunlin_worker_statements_total{worker=\"1\"} 2",
        ] {
            assert!(metrics.lines().any(|found| found == line), "{line} in\n{metrics}");
        }
        let show = |endpoint| admin.show(endpoint, &Params::default()).unwrap();
        assert_eq!(show("tpstats")["workers"][2]["statements"], 3);
        assert_eq!(show("toppartitions")["writes"][0]["count"], 6);

        ok(&node, "DROP TABLE dunlin.t").await;
        assert!(
            node.workers.iter().all(|worker| worker.clients.view().schema.table("dunlin", "t").is_none())
        );
        drop(admin);
        stop(node).await;
    });
}

//! Tests of the health check.

use super::bounds::until_closed;
use super::*;
use crate::http::health::check_members;
use crate::text::tests::audit;
use dunlin_peers::view::View;
use dunlin_query::tracking::audit::{AuditCategory, AuditStream};
use dunlin_testcluster::RequestTestCluster;
use dunlin_types::Consistency::{self, LocalQuorum, One, Quorum};
use dunlin_types::NotReadyReason;

#[test]
fn check_needs_no_login_or_known_host_and_is_not_recorded() {
    run(async {
        let node = TestNode::start().await;
        node.enable_authentication();
        audit::select(&node, &[AuditCategory::Rejected, AuditCategory::Login], &[], &[]);
        let mut client = TestHttpClient::connect(&node).await;

        for line in ["GET /health", "HEAD /health", "OPTIONS /health", "GET /health/ready"] {
            client.expect(200, line, &[("Host", "upstream_name")], "").await;
            let response = until_closed(&node, &format!("{line} HTTP/1.0\r\n\r\n")).await;
            assert!(response.starts_with("HTTP/1.0 200"), "{response}");
        }
        for (origin, is_allowed) in [("https://shop.example", true), ("https://other.example", false)] {
            let response = client.expect(200, "GET /health", &[("Origin", origin)], "").await;
            assert_eq!(response.headers.contains_key("Access-Control-Allow-Origin"), is_allowed);
        }
        client.get(400, "/health?consistency=ALL").await;

        // Other replicas take the writes of a node whose disk is full.
        node.readiness().set_not_ready(NotReadyReason::DiskFull, "97 % are used");
        assert_eq!(client.get(200, "/health").await.body, "ok\n");
        node.readiness().set_not_ready(NotReadyReason::Draining, "a private detail");
        let problem = client.get(503, "/health?consistency=ONE").await.json();
        assert_eq!(problem["detail"], "this node is not serving requests: draining");

        for stream in [AuditStream::Rejected, AuditStream::Unauthenticated] {
            assert_eq!(audit::take(&node, stream), [""; 0]);
        }
        client.expect(421, "POST /health", &[("Host", "upstream_name")], "").await;
        client.get(401, "/health/other").await;
    });
}

#[test]
fn node_passes_if_it_reaches_half_of_the_members_and_is_not_alone() {
    let passes = |centers: &[&str], down: &[usize], level: Consistency| {
        let cluster = RequestTestCluster::in_centers(centers, 1);
        check_members(&View::build(cluster.parts(0, down), None), level).is_ok()
    };

    assert!(passes(&["a"], &[], Quorum));
    assert!(!passes(&["a"; 2], &[1], Quorum));
    assert!(passes(&["a"; 3], &[1], Quorum));
    assert!(!passes(&["a"; 3], &[1, 2], Quorum) && passes(&["a"; 3], &[1, 2], One));
    assert!(passes(&["a"; 5], &[3, 4], Quorum) && !passes(&["a"; 5], &[2, 3, 4], Quorum));

    let (two, three) = (["a", "a", "b", "b"], ["a", "a", "b", "b", "c", "c"]);
    assert!(passes(&two, &[2, 3], Quorum));
    assert!(!passes(&three, &[2, 3, 4, 5], Quorum) && passes(&three, &[2, 3, 4, 5], LocalQuorum));
    assert!(passes(&three, &[1], Quorum) && !passes(&three, &[1], LocalQuorum));
}

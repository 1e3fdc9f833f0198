//! Tests of logins, of the audit log, and of requests from web pages.

use super::bounds::until_closed;
use super::*;
use crate::text::tests::audit;
use dunlin_query::tracking::audit::{AuditCategory, AuditStream};

#[test]
fn each_request_needs_a_current_login() {
    run(async {
        let node = TestNode::start().await;
        let credentials = create_reader(&node, "{}").await;
        let reader = [("Authorization", credentials.as_str())];
        let mut client = TestHttpClient::connect(&node).await;

        client.expect(404, "GET kv/a", &reader, "").await;
        for path in ["kv/a", "unknown/a", "kv?watch"] {
            assert!(client.get(401, path).await.header("WWW-Authenticate").starts_with("Basic"));
        }

        audit::select(&node, &[AuditCategory::Rejected], &[], &[]);
        audit::take(&node, AuditStream::Rejected);
        client.expect(403, "PUT kv/a", &reader, "private").await;
        let records = audit::take(&node, AuditStream::Rejected).concat();
        assert!(records.contains("reader UNAUTHORIZED INSERT") && !records.contains("private"), "{records}");

        // Requests without a statement are recorded too, and never under the login of an earlier one.
        client.expect(400, "GET unknown/a", &reader, "").await;
        client.expect(403, "DELETE kv/a", &[("Origin", "https://other.example")], "").await;
        client.expect(400, "GET kv/a?consistency=any", &reader, "").await;
        let records = audit::take(&node, AuditStream::Rejected);
        let outcomes = ["reader INVALID", "- UNAUTHORIZED", "reader INVALID SELECT"];
        assert_eq!(records.len(), outcomes.len(), "{records:?}");
        assert!(
            records.iter().zip(outcomes).all(|(record, outcome)| record.contains(outcome)),
            "{records:?}"
        );

        execute_as_superuser(&node, &["ALTER ROLE reader WITH PASSWORD = 'another-password'"]).await;
        client.expect(401, "GET kv/a", &reader, "").await;
    });
}

#[test]
fn public_request_is_not_recorded_under_the_login_of_an_earlier_one() {
    run(async {
        let node = TestNode::start().await;
        let credentials = create_reader(&node, "{}").await;
        audit::select(&node, &[AuditCategory::Rejected], &[], &[]);

        let read = format!(
            "GET /v1/dunlin/kv/a HTTP/1.1\r\nHost: localhost\r\nAuthorization: {credentials}\r\n\r\n"
        );
        let oversized =
            "OPTIONS /v1/dunlin/kv/a HTTP/1.1\r\nHost: localhost\r\nContent-Length: 2000000000\r\n\r\n";
        let responses = until_closed(&node, &(read + oversized)).await;

        assert!(responses.contains("HTTP/1.1 404") && responses.contains("HTTP/1.1 413"), "{responses}");
        let records = audit::take(&node, AuditStream::Rejected);
        assert!(records.len() == 1 && !records[0].contains("reader"), "{records:?}");
    });
}

#[test]
fn only_pages_of_allowed_origins_read_and_write() {
    run(async {
        let node = TestNode::start().await;
        let mut client = TestHttpClient::connect(&node).await;
        let put = r#"{"put": [{"key": "a", "value": "x"}]}"#;

        for line in ["POST kv", "GET kv/a", "OPTIONS kv/a"] {
            client.expect(421, line, &[("Host", "other.example")], put).await;
            let rejected = client.expect(403, line, &[("Origin", "https://other.example")], put).await;
            assert!(!rejected.headers.contains_key("Access-Control-Allow-Origin"));
        }
        assert_eq!(client.get(404, "kv/a").await.header("Cross-Origin-Resource-Policy"), "same-origin");

        let allowed = [("Host", "db.example:9040"), ("Origin", "https://shop.example")];
        for (status, line) in
            [(204, "OPTIONS kv/a"), (204, "POST kv"), (200, "GET kv/a"), (400, "GET none/a")]
        {
            let response = client.expect(status, line, &allowed, put).await;
            assert_eq!(response.header("Access-Control-Allow-Origin"), "https://shop.example");
            for name in ["Dunlin-Context", "Dunlin-Fencing-Token", "Content-Range", "Accept-Ranges"] {
                assert!(response.header("Access-Control-Expose-Headers").contains(name));
            }
            let allowed = Vec::from_iter(response.header("Access-Control-Allow-Headers").split(", "));
            assert!(allowed.contains(&"Range") && allowed.contains(&"If-Range"));
        }
    });
}

//! Tests of increments.

use super::*;

const TABLES: [&str; 2] = [
    "CREATE TABLE hits (k text PRIMARY KEY, n counter)",
    r#"CREATE TABLE votes (k text, c int, up counter, "Down" counter, PRIMARY KEY (k, c))"#,
];

#[test]
fn patch_adds_a_number_or_an_object_of_them() {
    run(async {
        let node = node_with(&TABLES).await;
        let mut client = TestHttpClient::connect(&node).await;
        client.get(404, "hits/a").await;
        for (body, total) in [
            ("5", "5"),
            ("-7\n", "-2"),
            ("+1", "-1"),
            (r#"{"n": 1}"#, "0"),
            (r#""9007199254740993""#, "9007199254740993"),
        ] {
            client.expect(204, "PATCH hits/a", &[], body).await;
            assert_eq!(client.get(200, "hits/a").await.body, total);
        }
        client.expect(204, "DELETE hits/a", &[], "").await;
        client.get(404, "hits/a").await;

        for _ in 0..2 {
            client.expect(204, "PATCH hits/a", &[("Idempotency-Key", "visit 1")], "3").await;
        }
        client.expect(400, "PATCH hits/a", &[("Idempotency-Key", "visit 1")], "4").await;
        assert_eq!(client.get(200, "hits/a").await.body, "3");

        client.expect(204, "PATCH votes/a/1", &[], r#"{"up": 2}"#).await;
        assert_eq!(client.get(200, "votes/a/1").await.json(), json!({"up": 2, "Down": null}));
        client.expect(204, "PATCH votes/a/1", &[], r#"{"up": "1", "Down": -1}"#).await;
        assert_eq!(client.get(200, "votes/a/1").await.json(), json!({"up": 3, "Down": -1}));
    });
}

#[test]
fn mistakes_change_no_counter_and_are_explained_without_statements() {
    run(async {
        let node = node_with(&TABLES).await;
        let mut client = TestHttpClient::connect(&node).await;
        client.expect(204, "PATCH hits/a", &[], "1").await;

        let none = ("Accept", "*/*");
        for (line, header, body, advice) in [
            ("PATCH hits/a", none, "1.5", "whole number"),
            ("PATCH hits/a", none, "", "empty body"),
            ("PATCH hits/a", none, r#"{"n": null}"#, "whole number"),
            ("PATCH hits/a", none, "9223372036854775808", "2^63"),
            ("PATCH hits/a", none, "9223372036854775807", "overflow"),
            ("PATCH hits/a?ttl=5", none, "1", "do not expire"),
            ("PATCH hits/a?ttl=5", none, "", "do not expire"),
            ("PATCH hits/a", ("If-Match", "*"), "1", "no condition"),
            ("PATCH hits/a", ("Dunlin-Context", ""), "1", "omit Dunlin-Context"),
            ("DELETE hits/a", ("If-Match", "*"), "", "no condition"),
            ("PUT hits/a", none, "1", "PATCH"),
            ("PATCH votes/a/1", none, "1", "Down"),
            ("PATCH votes/a/1", none, "{}", "names no counter"),
            ("PATCH votes/a/1", none, r#"{"up": 1, "down": 1}"#, "unexpected member down"),
            ("PATCH votes/a/1", none, r#"{"up": 1, "Down": 0.5}"#, "counter Down"),
            ("PATCH votes/a/1", none, r#"{"up": 1"#, "invalid JSON"),
            ("PATCH kv/a", none, "1", "no counters"),
        ] {
            let problem = client.expect(400, line, &[header], body).await.json();
            let detail = problem["detail"].as_str().unwrap();
            assert!(detail.contains(advice) && !detail.contains("UPDATE"), "{line} {body}: {detail}");
            assert_eq!(problem["applied"], "no");
        }
        assert_eq!(client.get(200, "hits/a").await.body, "1");
        client.get(404, "votes/a/1").await;
    });
}

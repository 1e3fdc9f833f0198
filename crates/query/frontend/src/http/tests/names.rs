//! Tests of JSON bodies in which a name occurs twice.

use super::*;

#[test]
fn body_with_a_name_twice_is_refused_at_any_depth_and_changes_nothing() {
    run(async {
        let node = node_with_default_tables(&[
            "CREATE TABLE votes (k text PRIMARY KEY, up counter, down counter)",
            "CREATE TYPE point (x int, y int)",
            "CREATE TABLE shapes (k text PRIMARY KEY, n int, m map<int, int>, l list<frozen<point>>)",
        ])
        .await;
        let mut client = TestHttpClient::connect(&node).await;
        let statement =
            |text: &str, values: &str| format!(r#"{{"statement": "{text}", "values": {values}}}"#);
        let update = "UPDATE shapes SET m = :m WHERE k = 'a'";
        for (line, body) in [
            ("PATCH votes/a", r#"{"up": 5, "up": 1}"#),
            ("PATCH counts/a", r#"{"value": 5, "\u0076alue": 1}"#),
            ("PUT shapes/a", r#"{"n": 1, "n": 2}"#),
            ("PUT shapes/a", r#"{"m": {"1": 1, "1": 2}}"#),
            ("PUT shapes/a", r#"{"m": {"1": 1, "01": 2}}"#),
            ("PUT shapes/a", r#"{"l": [{"x": 1, "X": 2}]}"#),
            ("PUT docs/a", r#"{"a": [[{"b": 1, "b": 2}]]}"#),
            ("PATCH docs/a/b", r#"[{"c": {"d": 1, "d": 2}}]"#),
            ("POST shapes", r#"{"put": [{"key": "a", "value": {"n": 1, "n": 2}}]}"#),
            ("POST docs", r#"{"put": [{"key": "a", "value": {"a": [{"b": 1, "b": 2}]}}]}"#),
            ("POST kv", r#"{"put": [{"key": "a", "value": "x", "value": "y"}]}"#),
            ("POST kv", r#"{"get": null, "put": [{"key": "a", "value": "x"}], "get": null}"#),
            ("POST /v1/statement", &statement(update, r#"{"m": {"1": 1}, "m": {"2": 2}}"#)),
            ("POST /v1/statement", &statement(update, r#"[{"1": 1, "1": 2}]"#)),
            ("POST /v1/statement", &statement(update, r#"[{"1": 1}], "values": [{"2": 2}]"#)),
            (
                "POST /v1/statement",
                &statement("INSERT INTO shapes JSON ?", r#"["{\"k\": \"a\", \"k\": \"a\"}"]"#),
            ),
        ] {
            let detail = client.expect(400, line, &[], body).await.json()["detail"].to_string();
            assert!(detail.contains("twice") || detail.contains("duplicate field"), "{body}: {detail}");
        }
        for table in ["votes", "counts", "shapes", "docs", "kv"] {
            client.get(404, &format!("{table}/a")).await;
        }

        client.put("shapes/a", r#"{"m": {"1": 1, "2": 1}, "l": [{"x": 1}, {"x": 1}]}"#).await;
        client.put("docs/a", r#"{"a": [{"a": 1}, {"a": {"a": 1}}]}"#).await;
        // Text is not parsed, whatever it looks like.
        client.put("kv/a", r#"{"a": 1, "a": 2}"#).await;
    });
}

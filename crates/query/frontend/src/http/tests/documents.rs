//! Tests of documents and their members.

use super::*;
use dunlin_cql::system::CREATE_DEFAULT_TABLES;

async fn connect() -> TestHttpClient {
    TestHttpClient::connect(&node_with(&[CREATE_DEFAULT_TABLES[2]]).await).await
}

#[test]
fn members_are_read_and_written_by_their_paths() {
    run(async {
        let mut client = connect().await;
        for (line, body, expected) in [
            (
                "PATCH docs/a%2Fb",
                "{\"cart\": {\"milk\": 1.0, \"tea\": [1,\n2]}}",
                r#"{"cart":{"milk":1.0,"tea":[1,2]}}"#,
            ),
            ("PATCH docs/a%2Fb/cart", r#"{"tea": null}"#, r#"{"cart":{"milk":1.0}}"#),
            ("PUT docs/a%2Fb/cart/x%2F~y", r#""z""#, r#"{"cart":{"milk":1.0,"x/~y":"z"}}"#),
            ("DELETE docs/a%2Fb/cart", "", "{}"),
            ("PUT docs/a%2Fb", r#"{"n": {"m": "é"}}"#, r#"{"n":{"m":"é"}}"#),
            ("PATCH docs/a%2Fb?ttl=600", "", r#"{"n":{"m":"é"}}"#),
        ] {
            client.expect(204, line, &[], body).await;
            assert_eq!(client.get(200, "docs/a%2Fb").await.body, expected, "{line}");
        }
        let member = client.get(200, "docs/a%2Fb/n/m").await;
        assert_eq!(
            (&member.body[..], member.header("Content-Type")),
            (r#""é""#.as_bytes(), "application/json")
        );
        assert!(member.headers.contains_key("Dunlin-TTL"));
        client.get(404, "docs/a%2Fb/n/none").await;
        client.get(404, "docs/a").await;

        client.expect(204, "POST docs", &[], r#"{"put": [{"key": "c", "value": {"x": [null]}}]}"#).await;
        let read = client.expect(200, "POST docs", &[], r#"{"get": ["c", "none"]}"#).await;
        assert_eq!(read.of_rows("values"), json!([[{"x": [null]}], []]));
        assert_eq!(client.get(200, "docs?prefix=a").await.of_rows("values"), json!([[{"n": {"m": "é"}}]]));
        client.expect(204, "DELETE docs/c", &[], "").await;
        assert_eq!(client.get(200, "docs?keys_only").await.of_rows("key"), json!(["a/b"]));
    });
}

#[test]
fn a_patch_leaves_the_lifetime_of_the_objects_around_its_members() {
    run(async {
        let node = node_with(&[CREATE_DEFAULT_TABLES[2]]).await;
        let mut client = TestHttpClient::connect(&node).await;
        client.put("docs/login?ttl=60", r#"{"a": 1, "b": {"c": 2}}"#).await;
        client.expect(204, "PATCH docs/login", &[], r#"{"a": null, "b": {"d": null}}"#).await;
        client.expect(204, "PATCH docs/kept", &[], r#"{"cart": {}, "offer": {}}"#).await;
        client.expect(204, "PATCH docs/kept?ttl=60", &[], r#"{"cart": {"tea": 1}}"#).await;
        client.put("docs/kept/offer?ttl=60", r#"{"code": 7}"#).await;

        for (path, expires) in
            [("login", true), ("kept", false), ("kept/cart", false), ("kept/cart/tea", true)]
        {
            let read = client.get(200, &format!("docs/{path}")).await;
            assert_eq!(read.headers.contains_key("Dunlin-TTL"), expires, "{path}");
        }
        node.advance_wall_clock(std::time::Duration::from_secs(61));
        client.get(404, "docs/login").await;
        assert_eq!(client.get(200, "docs/kept").await.body, r#"{"cart":{}}"#);
    });
}

#[test]
fn only_the_members_in_a_conflict_give_300() {
    run(async {
        let mut client = connect().await;
        client.put("docs/a", r#"{"city": "Oslo", "cart": {"tea": 1}}"#).await;
        let read = client.get(200, "docs/a").await;
        client.expect(204, "PATCH docs/a", &read.context(), r#"{"cart": 0}"#).await;
        client.expect(204, "PUT docs/a/cart/tea", &read.context(), "2").await;

        assert_eq!(client.get(300, "docs/a").await.json()["values"].as_array().unwrap().len(), 2);
        assert_eq!(client.get(200, "docs/a/city").await.body, r#""Oslo""#);
        let tea = client.get(300, "docs/a/cart/tea").await.json();
        assert_eq!((&tea["values"], &tea["deleted"]), (&json!([2]), &json!(true)));

        client.expect(204, "PATCH docs/a/cart", &[], r#"{"eggs": 6}"#).await;
        assert_eq!(client.get(200, "docs/a/cart").await.body, r#"{"eggs":6,"tea":2}"#);
    });
}

#[test]
fn conditions_and_retries_apply_to_patches() {
    run(async {
        let mut client = connect().await;
        client.expect(412, "PATCH docs/a", &[("If-Match", "*")], r#"{"n": 1}"#).await;
        let created = client.expect(204, "PUT docs/a", &[("If-None-Match", "*")], r#"{"n": 1}"#).await;
        let known = [("If-Match", created.header("ETag"))];
        let changed = client.expect(204, "PUT docs/a/n", &known, "2").await;
        client.expect(412, "PATCH docs/a", &known, r#"{"n": 3}"#).await;
        assert_eq!(client.get(200, "docs/a").await.header("ETag"), changed.header("ETag"));

        // The removal finds nothing, and its retry must not take the later value.
        client.expect(204, "DELETE docs/a/m", &[("Idempotency-Key", "removal")], "").await;
        client.put("docs/a/m", "4").await;
        client.expect(204, "DELETE docs/a/m", &[("Idempotency-Key", "removal")], "").await;
        assert_eq!(client.get(200, "docs/a").await.body, r#"{"m":4,"n":2}"#);
    });
}

#[test]
fn requests_that_could_be_misread_change_nothing() {
    run(async {
        let mut client = connect().await;
        client.put("docs/list", r#"{"tags": [1, 2]}"#).await;
        let operations = r#"[{"op": "add", "path": "/a", "value": 1}]"#;
        for (status, line, header, body, advice) in [
            (
                415,
                "PATCH docs/a/b",
                Some(("Content-Type", "application/json-patch+json")),
                operations,
                "merge patch",
            ),
            (400, "PATCH docs/a", None, operations, "must be a JSON object"),
            (400, "PUT docs/a/city", None, "Oslo", "double quotes"),
            (400, "PATCH docs/a", None, "", "must be JSON"),
            (400, "PATCH docs/a/b?ttl=5", None, "", "whole document"),
            (400, "PUT docs/a/b", Some(("If-None-Match", "*")), "1", "ETag"),
            (400, "DELETE docs/a/", None, "", "ends in a slash"),
            (400, "PUT docs/list/tags/1", None, "3", "array is one value"),
            (400, "PUT docs/list/tags/-/x", None, "3", "array is one value"),
            (400, "DELETE docs/list/tags/0", None, "", "array is one value"),
            (400, "PATCH docs/list", Some(("If-Match", "*")), r#"{"tags": {"0": 3}}"#, "array is one value"),
            (400, "GET docs/a/b?watch", None, "", "watch its document"),
        ] {
            let problem = client.expect(status, line, header.as_slice(), body).await.json();
            assert!(problem["detail"].as_str().unwrap().contains(advice), "{line}: {problem}");
        }
        client.get(404, "docs/a").await;
        assert_eq!(client.get(200, "docs/list/tags").await.body, "[1,2]");

        // An object may have such names.
        client.put("docs/list/tags", r#"{"0": 1}"#).await;
        client.put("docs/list/tags/1", "2").await;
        assert_eq!(client.get(200, "docs/list/tags").await.body, r#"{"0":1,"1":2}"#);
    });
}

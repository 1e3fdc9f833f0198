//! Documents and counters over HTTP, changed on both sides of a partition.

use crate::http_carts::{control, run, start};
use dunlin_tests::cluster::LocalCluster;
use dunlin_tests::tools::tool_available;
use serde_json::{Value, json};
use std::process::Command;

/// Sends a request such as `GET docs/a` with curl, and returns the status and the body. What follows the path is its body.
fn send(cluster: &LocalCluster, node: u16, request: &str, options: &[&str]) -> (u16, String) {
    let mut words = request.splitn(3, ' ');
    let (method, path) = (words.next().unwrap(), words.next().unwrap());
    let mut curl = Command::new("curl");
    curl.args(["-w", "%{http_code}", "-X", method, &format!("{}/v1/dunlin/{path}", cluster.http(node))]);
    let mut body =
        String::from_utf8(run(curl.args(words.flat_map(|body| ["-d", body])).args(options))).unwrap();
    let status = body.split_off(body.len() - 3);
    (status.parse().unwrap(), body.trim_end().to_owned())
}

/// Sends writes that must succeed.
fn write(cluster: &LocalCluster, node: u16, requests: &[&str]) {
    for request in requests {
        assert_eq!(send(cluster, node, request, &[]), (204, String::new()), "{request}");
    }
}

/// Reads all replicas, and returns the status and the body.
fn read(cluster: &LocalCluster, path: &str) -> (u16, String) {
    send(cluster, 1, &format!("GET {path}?consistency=ALL"), &[])
}

/// Returns the alternatives of a document or member that must have a conflict, ordered by their text.
fn alternatives(cluster: &LocalCluster, path: &str) -> Vec<Value> {
    let (status, body) = read(cluster, path);
    assert_eq!(status, 300, "{path}: {body}");
    let row: Value = serde_json::from_str(&body).unwrap();
    let mut values = row["values"].as_array().unwrap().clone();
    values.sort_by_key(Value::to_string);
    values
}

/// A removal that finds nothing must still store its request id, or its retry would remove a later write.
fn retry_a_removal_that_found_nothing(cluster: &LocalCluster) {
    write(cluster, 1, &[r#"PATCH docs/retry {"a": 1}"#]);
    for (number, removal, member) in [
        (1, "DELETE docs/retry/b?consistency=ALL", "docs/retry/b"),
        (2, r#"PATCH docs/retry?consistency=ALL {"c": null}"#, "docs/retry/c"),
        (3, "DELETE docs/missing/b?consistency=ALL", "docs/missing/b"),
    ] {
        let id = format!("Idempotency-Key: 6f1c2a9e-3b7d-4c58-9a10-5e2f8d4b7c3{number}");
        assert_eq!(send(cluster, 1, removal, &["-H", &id]).0, 204);
        write(cluster, 2, &[&format!("PUT {member} 2")]);
        assert_eq!(send(cluster, 3, removal, &["-H", &id]).0, 204);
        assert_eq!(read(cluster, member), (200, "2".to_owned()), "{removal}");
    }
}

#[test]
fn both_sides_merge_and_only_values_of_one_member_conflict() {
    if !tool_available("curl --version") {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let cluster = &start(dir.path());
    let found = |body: &str| (200, body.to_owned());
    retry_a_removal_that_found_nothing(cluster);

    write(
        cluster,
        1,
        &[
            r#"PATCH docs/alice {"city": "Oslo", "cart": {"milk": 1, "tea": 1}}"#,
            "PATCH counts/milk 5",
            r#"PATCH docs/leaves {"city": "Oslo", "milk": 1}"#,
        ],
    );
    control(cluster, &["isolate", "n3"]);
    write(
        cluster,
        1,
        &[
            r#"PATCH docs/alice {"cart": {"tea": null}}"#,
            "DELETE counts/milk",
            r#"PATCH docs/leaves {"milk": 2}"#,
            r#"PATCH docs/shapes {"a": 5}"#,
            r#"PUT docs/whole {"a": 1, "b": {"c": 1}}"#,
        ],
    );
    write(
        cluster,
        3,
        &[
            r#"PATCH docs/alice?consistency=ONE {"cart": {"eggs": 6}}"#,
            "PATCH counts/milk?consistency=ONE 1",
            r#"PATCH docs/leaves?consistency=ONE {"milk": 3}"#,
            r#"PATCH docs/shapes?consistency=ONE {"a": {"b": 6}}"#,
            r#"PUT docs/whole?consistency=ONE {"a": 2, "d": 2}"#,
        ],
    );
    control(cluster, &["reconnect"]);

    assert_eq!(read(cluster, "docs/alice"), found(r#"{"cart":{"eggs":6,"milk":1},"city":"Oslo"}"#));
    assert_eq!(send(cluster, 1, "GET docs/alice/cart/eggs", &[]), found("6"));
    assert_eq!(
        read(cluster, "counts/milk"),
        found("1"),
        "the deletion removes only the five that it has seen"
    );

    let leaves = [2, 3].map(|milk| json!({"city": "Oslo", "milk": milk}));
    assert_eq!(alternatives(cluster, "docs/leaves"), leaves);
    assert_eq!(alternatives(cluster, "docs/leaves/milk"), [2, 3]);
    assert_eq!(read(cluster, "docs/leaves/city"), found(r#""Oslo""#));
    assert_eq!(alternatives(cluster, "docs/shapes"), [json!({"a": 5}), json!({"a": {"b": 6}})]);
    assert_eq!(
        alternatives(cluster, "docs/whole"),
        [json!({"a": 1, "b": {"c": 1}}), json!({"a": 2, "d": 2})]
    );

    // A conflict lasts until a write that has seen it sets that member.
    write(cluster, 2, &[r#"PATCH docs/leaves {"city": "Rome"}"#]);
    assert_eq!(alternatives(cluster, "docs/leaves/milk"), [2, 3]);
    write(cluster, 2, &["PUT docs/leaves/milk 4", r#"PATCH docs/shapes {"a": {"c": 7}}"#]);
    assert_eq!(read(cluster, "docs/leaves"), found(r#"{"city":"Rome","milk":4}"#));
    assert_eq!(read(cluster, "docs/shapes"), found(r#"{"a":{"b":6,"c":7}}"#));
}

//! Tests of the start, the direction and the keys-only form of listings.

use super::*;
use dunlin_query::ClientSettings;

/// Returns the last part of each key of a listing, which is read in pages of two, with and without its values.
async fn names(client: &mut TestHttpClient, path: &str) -> Vec<String> {
    let mut forms = [Vec::new(), Vec::new()];
    for (keys_only, names) in [false, true].into_iter().zip(&mut forms) {
        let mut next = Some(String::new());
        while let Some(token) = next {
            let page =
                client.get(200, &format!("{path}&keys_only={keys_only}&limit=2&page={token}")).await.json();
            for row in page["rows"].as_array().unwrap() {
                assert_eq!(row.as_object().unwrap().len() == 1, keys_only, "{row}");
                let name = row["key"].as_array().map_or(&row["key"], |key| key.last().unwrap());
                names.push(name.to_string().trim_matches('"').to_owned());
            }
            next = page["page"].as_str().map(str::to_owned);
        }
    }
    let [rows, keys] = forms;
    assert_eq!(rows, keys, "{path}");
    keys
}

#[test]
fn start_and_reverse_combine_with_a_prefix_in_either_clustering_order() {
    run(async {
        let down = "CREATE TABLE down (bucket text, name text, data text, PRIMARY KEY (bucket, name)) \
                    WITH CLUSTERING ORDER BY (name DESC)";
        let node = node_with(&[FILES, down]).await;
        let mut client = TestHttpClient::connect(&node).await;
        let all = ["a", "b", "b1", "b2", "b20", "c"];
        for (table, is_descending) in [("files", false), ("down", true)] {
            for name in all {
                client.put(&format!("{table}/x/{name}"), "v").await;
            }
            for reverse in [false, true] {
                for (prefix, start) in
                    ["", "b"].into_iter().flat_map(|p| ["", "a", "b2", "b3", "c"].map(|s| (p, s)))
                {
                    let descends = is_descending != reverse;
                    let follows =
                        |name: &str| start.is_empty() || if descends { name <= start } else { name >= start };
                    let mut expected =
                        Vec::from_iter(all.into_iter().filter(|n| n.starts_with(prefix) && follows(n)));
                    if descends {
                        expected.reverse();
                    }
                    let path = format!("{table}/x?prefix={prefix}&start={start}&reverse={reverse}");
                    assert_eq!(names(&mut client, &path).await, expected, "{path}");
                }
            }
        }
    });
}

#[test]
fn start_has_the_type_of_the_next_column_and_filters_a_scan() {
    run(async {
        let node = node_with(&["CREATE TABLE t (k text, day int, n int, PRIMARY KEY (k, day, n))"]).await;
        let mut client = TestHttpClient::connect(&node).await;
        for path in ["t/a/1/9", "t/a/1/10", "t/a/1/11", "t/a/2/1"] {
            client.put(path, "").await;
        }
        assert_eq!(names(&mut client, "t/a/1/?start=10&reverse").await, ["10", "9"]);
        assert_eq!(names(&mut client, "t/a?reverse=True").await, ["1", "11", "10", "9"]);
        client.get(400, "t/a?start=x").await;
        client.get(400, "t/a?reverse=maybe").await;

        for key in ["a", "b1", "b2", "c"] {
            client.put(&format!("kv/{key}"), "v").await;
        }
        for (path, expected) in [("kv?start=b2", &["b2", "c"][..]), ("kv?start=b2&prefix=b", &["b2"])] {
            let mut found = names(&mut client, path).await;
            found.sort();
            assert_eq!(found, expected);
        }
        let problem = client.get(400, "kv?reverse").await.json();
        assert!(problem["detail"].as_str().unwrap().contains("PRIMARY KEY (bucket, name)"), "{problem}");
    });
}

#[test]
fn keys_only_omits_missing_keys_and_needs_no_memory_for_values() {
    run(async {
        let node =
            TestNode::with(ClientSettings { unsent_bytes: 100_000, ..ClientSettings::default() }).await;
        let table = "CREATE TABLE t (k text, c text, s text STATIC, v text, PRIMARY KEY (k, c)) WITH conflicts = 'siblings'";
        let statics = "INSERT INTO t (k, s) VALUES ('statics', 'x')";
        execute(&node, &[table, statics, "INSERT INTO t (k, c) VALUES ('a', 'marker')"]).await;
        let mut client = TestHttpClient::connect(&node).await;
        for name in ["deleted", "siblings", "contested"] {
            client.put(&format!("t/a/{name}"), "v").await;
        }
        client.expect(204, "DELETE t/a/deleted", &[], "").await;
        client.expect(204, "PUT t/a/siblings", &[("Dunlin-Context", "")], "w").await;
        client.expect(204, "DELETE t/a/contested", &[("Dunlin-Context", "")], "").await;
        client.get(404, "t/a/marker").await;
        assert_eq!(names(&mut client, "t?prefix=").await, ["contested", "siblings"]);

        client.put("kv/large", "a".repeat(200_000)).await;
        client.get(413, "kv").await;
        assert_eq!(
            client.get(200, "kv?keys_only").await.json(),
            json!({"rows": [{"key": "large"}], "page": null})
        );
    });
}

/// Returns the sorted keys of a listing, and its first warning.
async fn sorted(client: &mut TestHttpClient, path: &str) -> (Vec<String>, Option<String>) {
    let response = client.get(200, path).await;
    let warning = response.headers.get("Dunlin-Warning").map(|text| text.to_str().unwrap().to_owned());
    let mut found = names(client, path).await;
    found.sort();
    (found, warning)
}

#[test]
fn warning_names_the_index_with_which_a_prefix_of_the_key_is_looked_up() {
    run(async {
        let node =
            node_with_default_tables(&["CREATE TABLE \"Latest\" (\"Key\" ascii PRIMARY KEY, value text)"])
                .await;
        let mut client = TestHttpClient::connect(&node).await;
        // Terms are ordered only in their first 56 bytes.
        let long = "x".repeat(70);
        let [first, second] = [1, 2].map(|n| format!("{long}{n}"));
        for table in ["kv", "blobs", "Latest"] {
            for key in ["a", "a/", "a/1", "a/deleted", "a/expired?ttl=5", "a0", "b", &first, &second] {
                client.put(&format!("{table}/{key}"), "v").await;
            }
            let path = format!("{table}?prefix=a/");
            let (scanned, warning) = sorted(&mut client, &path).await;
            assert_eq!(scanned, ["a/", "a/1", "a/deleted", "a/expired"]);
            let warning = warning.unwrap();
            let statement = warning.rsplit_once("run ").unwrap().1;
            assert!(
                warning.contains("scans the whole table") && statement.starts_with("CREATE INDEX ON dunlin.")
            );
            execute(&node, &[statement]).await;
            assert_eq!(sorted(&mut client, &path).await.0, scanned);

            client.put(&format!("{table}/a/2"), "v").await;
            client.expect(204, &format!("PUT {table}/a/1"), &[("Dunlin-Context", "")], "sibling").await;
            client.expect(204, &format!("DELETE {table}/a/deleted"), &[], "").await;
            node.advance_wall_clock(std::time::Duration::from_secs(6));
            for (query, expected) in [
                ("prefix=a/", &["a/", "a/1", "a/2"][..]),
                ("prefix=a/&start=a/2", &["a/2"]),
                (&format!("prefix={first}"), &[&first]),
                ("prefix=c", &[]),
            ] {
                let (found, warning) = sorted(&mut client, &format!("{table}?{query}")).await;
                assert_eq!(found, expected, "{table}?{query}");
                assert!(warning.is_none_or(|warning| warning.contains("still being built")));
            }
        }
        assert_eq!(client.get(200, "kv?prefix=a/1").await.of_rows("values"), json!([["v", "sibling"]]));
    });
}

#[test]
fn index_on_the_key_lists_documents_that_were_put_or_patched() {
    run(async {
        let node = node_with_default_tables(&["CREATE INDEX ON docs (key)"]).await;
        let mut client = TestHttpClient::connect(&node).await;
        let patch = [("Content-Type", "application/merge-patch+json")];
        for key in ["a-put", "a-both", "a-deleted", "b"] {
            client.put(&format!("docs/{key}"), r#"{"n": 1}"#).await;
        }
        for key in ["a-both", "a-patched", "a-deleted"] {
            client.expect(204, &format!("PATCH docs/{key}"), &patch, r#"{"m": 2}"#).await;
        }
        client.put("docs/a-empty", "{}").await;
        client.expect(204, "DELETE docs/a-deleted", &[], "").await;
        assert_eq!(
            sorted(&mut client, "docs?prefix=a-").await.0,
            ["a-both", "a-empty", "a-patched", "a-put"]
        );
    });
}

#[test]
fn warning_names_no_index_for_a_table_that_cannot_have_one() {
    run(async {
        let node = node_with_default_tables(&[]).await;
        let response = TestHttpClient::connect(&node).await.get(200, "counts?prefix=a").await;
        let warning = response.header("Dunlin-Warning");
        assert!(warning.contains("scans the whole table") && !warning.contains("INDEX"), "{warning}");
    });
}

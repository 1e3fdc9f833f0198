//! Tests of numbers in JSON, which JavaScript reads as doubles.

use super::*;

#[test]
fn number_that_a_double_would_change_is_a_string_and_is_written_back() {
    run(async {
        let node =
            node_with(&["CREATE TABLE t (k bigint PRIMARY KEY, v list<varint>, d map<bigint, decimal>)"])
                .await;
        let mut client = TestHttpClient::connect(&node).await;
        let sent = r#"{"v": [9007199254740991, -9007199254740991, 9007199254740992, 100000000000000000000],
            "d": {"1": 0.1, "2": 1.50, "3": 1E+2, "4": 0.12345678901234567, "5": -12.5, "6": 1E-7, "7": 100}}"#;
        client.put("t/-9223372036854775808", sent).await;

        let value = json!({
            "v": [9_007_199_254_740_991_i64, -9_007_199_254_740_991_i64, "9007199254740992", "100000000000000000000"],
            "d": {"1": 0.1, "2": "1.50", "3": "1E+2", "4": "0.12345678901234567", "5": -12.5, "6": "1E-7", "7": 100},
        });
        let key = json!("-9223372036854775808");
        for _ in 0..2 {
            let listed = client.get(200, "t").await;
            assert_eq!((listed.of_rows("key"), listed.of_rows("values")), (json!([key]), json!([[value]])));
            client
                .expect(204, "POST t", &[], json!({"put": [{"key": key, "value": value}]}).to_string())
                .await;
        }
        assert_eq!(client.get(200, "t?keys_only").await.of_rows("key"), json!([key]));

        let rows = client.rows("SELECT k, v FROM t WHERE k = ?", json!([key])).await;
        assert_eq!(rows, json!([{"k": key, "v": value["v"]}]));
        let rows = client.rows("SELECT JSON k FROM t", json!([])).await;
        assert_eq!(rows, json!([{"[json]": r#"{"k": -9223372036854775808}"#}]));
    });
}

#[test]
fn large_counter_is_a_string() {
    run(async {
        let node = node_with(&["CREATE TABLE t (k int PRIMARY KEY, n counter)"]).await;
        let mut client = TestHttpClient::connect(&node).await;
        client.rows("UPDATE t SET n = n + ? WHERE k = 1", json!(["9007199254740993"])).await;
        assert_eq!(client.get(200, "t").await.of_rows("values"), json!([["9007199254740993"]]));
    });
}

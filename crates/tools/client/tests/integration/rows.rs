//! Tests of the typed calls on tables with several key or value columns.

// The client is outside the deterministic core: its tests need real sockets and tasks.

use crate::node::{MockStatementLog, always};
use dunlin_client::{Client, ClientError, Context, CqlRow, TableName};

async fn client_of(reply: &'static str) -> (Client, TableName, MockStatementLog) {
    let (addr, seen) = always(Some(reply)).await;
    let client = Client::builder().nodes([addr]).idempotent_writes(false).build().unwrap();
    (client, "users".parse().unwrap(), seen)
}

#[tokio::test]
async fn writes_name_only_the_cells_of_the_row() {
    let (client, users, seen) = client_of("OK\n").await;
    client.put_row(&users, 1, CqlRow::new().set("age", 30).set("City", "Oslo").set("age", 31)).await.unwrap();
    client.put_row(&users, 1, CqlRow::new().set_null("age")).await.unwrap();
    client.delete(&users, 1).await.unwrap();
    assert_eq!(
        seen.all(),
        [
            "INSERT INTO users (id, age, \"City\") VALUES (1, 31, 'Oslo');",
            "INSERT INTO users (id, age) VALUES (1, null);",
            "DELETE FROM users WHERE id = 1;",
        ]
    );
}

#[tokio::test]
async fn get_returns_one_row_per_sibling() {
    let reply = "COLUMNS\tCity\tage\tcontext\nROW\tOslo\t31\tctx\nROW\t\\N\t32\tctx\nEND\trows=2\n";
    let (client, users, seen) = client_of(reply).await;
    let found = client.get(&users, 1).all_columns().await.unwrap();
    let siblings =
        [CqlRow::new().set("City", "Oslo").set("age", 31), CqlRow::new().set_null("City").set("age", 32)];
    assert_eq!(found.values, siblings);
    assert_eq!(found.context, Some(Context::new("ctx")));
    assert_eq!(
        seen.all(),
        ["SELECT \"City\", age, CONTEXT(\"City\"), DELETED(\"City\"), ROW_TTL(id) FROM users WHERE id = 1;"]
    );
}

#[tokio::test]
async fn get_selects_columns_by_name() {
    let (client, users, seen) = client_of("COLUMNS\tage\tcontext\nROW\t31\tctx\nEND\trows=1\n").await;
    let found = client.get(&users, 1).columns(["age"]).await.unwrap();
    assert_eq!(found.value(), Some(&CqlRow::new().set("age", 31)));
    assert_eq!(found.context, Some(Context::new("ctx")));
    assert_eq!(
        seen.all(),
        ["SELECT age, CONTEXT(\"City\"), DELETED(\"City\"), ROW_TTL(id) FROM users WHERE id = 1;"]
    );
}

#[tokio::test]
async fn scan_selects_columns_by_name_and_keeps_null_cells() {
    let (client, users, seen) = client_of("COLUMNS\tid\tage\nROW\t1\t31\nROW\t2\t\\N\nEND\trows=2\n").await;
    let mut rows = client.scan(&users).columns(["age"]);
    for (key, expected) in [(1, CqlRow::new().set("age", 31)), (2, CqlRow::new().set_null("age"))] {
        let row = rows.next().await.unwrap().unwrap();
        assert_eq!((row.key[0].as_i64(), row.value), (Some(key), expected));
    }
    assert!(rows.next().await.is_none());
    assert_eq!(seen.all(), ["SELECT id, age, ROW_TTL(id) FROM users;"]);
}

#[tokio::test]
async fn calls_that_do_not_match_the_columns_are_not_sent() {
    let (client, users, seen) = client_of("OK\n").await;
    let error = client.put_row(&users, 1, CqlRow::new().set("city", "Oslo")).await.unwrap_err();
    assert_eq!(error.to_string(), "table dunlin.users has no value column city");
    let error = client.put_row(&users, 1, CqlRow::new().set("age", "old")).await.unwrap_err();
    assert!(matches!(error, ClientError::Type(_)), "{error}");
    let error = client.get(&users, 1).columns(["height"]).await.unwrap_err();
    assert!(matches!(error, ClientError::NoColumn { .. }), "{error}");
    for error in [client.get(&users, 1).await.unwrap_err(), client.put(&users, 1, "x").await.unwrap_err()] {
        assert!(matches!(error, ClientError::NotSingleValue { columns: 2, .. }), "{error}");
    }
    assert_eq!(seen.count(), 0);
}

#[tokio::test]
async fn writes_address_rows_ranges_and_partitions() {
    let (client, _, seen) = client_of("OK\n").await;
    let chat = "chat".parse().unwrap();
    let writes = [
        client.put_row(&chat, ("a", 1, 7), CqlRow::new().set("body", "hi")),
        client.put_row(&chat, ("a", 1), CqlRow::new().set("topic", "tea")),
        client.delete(&chat, ("a", 1, 6)),
        client.delete_range(&chat, ("a", 1), 2..5),
        client.delete_all(&chat, ("a", 1)),
    ];
    // The deletions cover the other writes, so the batch keeps their order.
    client.batch(writes).await.into_result().unwrap();
    assert_eq!(
        seen.all(),
        [
            "INSERT INTO chat (room, day, seq, body) VALUES ('a', 1, 7, 'hi');",
            "INSERT INTO chat (room, day, topic) VALUES ('a', 1, 'tea');",
            "DELETE FROM chat WHERE room = 'a' AND day = 1 AND seq = 6;",
            "DELETE FROM chat WHERE room = 'a' AND day = 1 AND seq >= 2 AND seq < 5;",
            "DELETE FROM chat WHERE room = 'a' AND day = 1;",
        ]
    );
}

#[tokio::test]
async fn slice_reverses_a_descending_table_and_returns_keys() {
    let reply = "COLUMNS\troom\tday\tseq\ttopic\nROW\ta\t1\t3\tx\nROW\ta\t1\t\\N\tx\nEND\trows=2\n";
    let (client, _, seen) = client_of(reply).await;
    let mut rows = client.slice(&"chat".parse().unwrap(), ("a", 1)).range(..=3).reversed().columns(["topic"]);
    assert_eq!(rows.next().await.unwrap().unwrap().key, ("a", 1, 3).into());
    assert_eq!(rows.next().await.unwrap().unwrap().key, ("a", 1).into());
    assert_eq!(
        seen.all(),
        [
            "SELECT room, day, seq, topic, ROW_TTL(room), TTL(topic) FROM chat WHERE room = 'a' AND day = 1 AND seq <= 3 ORDER BY seq ASC;"
        ]
    );
}

#[tokio::test]
async fn keys_of_the_wrong_length_are_not_sent() {
    let (client, _, seen) = client_of("OK\n").await;
    let chat = "chat".parse().unwrap();
    for write in [
        client.delete(&chat, ("a", 1)),
        client.delete(&chat, ("a", 1, 2, 3)),
        client.delete_all(&chat, "a"),
        client.delete_range(&chat, ("a", 1, 2), 3..),
        client.put_row(&chat, ("a", 1), CqlRow::new().set("body", "hi")),
    ] {
        let error = write.await.unwrap_err();
        assert!(error.to_string().ends_with("the primary key of dunlin.chat is (room, day, seq)"), "{error}");
    }
    assert_eq!(seen.count(), 0);
}

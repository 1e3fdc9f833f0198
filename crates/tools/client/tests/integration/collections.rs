//! Tests of collections, tuples, vectors and user types against a real node, and of filters and aggregates.

#![allow(clippy::disallowed_types, reason = "the client accepts standard collections")]

use crate::node;

use dunlin_client::{Client, ClientError, CqlRow, CqlValue, TableName, user_type};
use dunlin_tests::doctest::{with_client, with_node};
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::time::SystemTime;

#[derive(Debug, Clone, PartialEq)]
struct Visit {
    note: Option<String>,
    times: Vec<SystemTime>,
}
user_type!(Visit { note = "Note", times });

const CREATE_TYPE: &str = "CREATE TYPE visit (times frozen<list<timestamp>>, \"Note\" text)";

#[test]
fn nested_values_round_trip_under_frozen_keys() {
    with_client(async |client, _| {
        client.execute(CREATE_TYPE).await?;
        for mode in ["siblings", "last_write_wins"] {
            let create = format!(
                "CREATE TABLE {mode} (k tuple<int, text>, c frozen<set<int>>, m map<text, frozen<visit>>, l list<blob>, \
                 v vector<float, 2>, s set<int> STATIC, PRIMARY KEY (k, c)) WITH conflicts = '{mode}'"
            );
            client.execute(&create).await?;
            let table: TableName = mode.parse()?;
            let key = || ((1, None::<&str>), HashSet::from([3, 1, 2]));
            let awkward = Visit { note: Some("it's, \"}\\\n".into()), times: vec![SystemTime::UNIX_EPOCH] };
            let visits = HashMap::from([
                ("null".to_owned(), awkward),
                (String::new(), Visit { note: None, times: vec![] }),
            ]);
            client
                .put_row(&table, key(), CqlRow::new().set("m", visits.clone()).set("v", [0.1_f32, -2.0]))
                .await?;
            let row = client.get(&table, key()).all_columns().await?.values.remove(0);
            assert_eq!(row.get_as("m"), Ok(visits));
            assert_eq!(row.get_as("v"), Ok([0.1_f32, -2.0]));
            assert_eq!(row.get_as("s"), Ok(BTreeSet::<i32>::new()));

            client.add_elements(&table, key(), "l", [b"b", b"x", b"a"]).await?;
            client.remove_elements(&table, key(), "l", [b"x"]).await?;
            client.remove_elements(&table, key(), "m", ["null"]).await?;
            client.add_elements(&table, key(), "s", [7]).await?;
            let row = client.slice(&table, (key().0,)).all_columns().next().await.unwrap()?;
            assert_eq!(row.key.to_string(), "(1, null):{1, 2, 3}");
            assert_eq!(row.key[0].to(), Ok((1, None::<String>)));
            assert_eq!(row.value.get_as("l"), Ok(vec![b"b".to_vec(), b"a".to_vec()]));
            assert_eq!(row.value.get("m").unwrap().to_string(), "{'': {times: [], \"Note\": null}}");
            assert_eq!(row.value.get_as("s"), Ok([7]));

            for (column, value) in
                [("v", CqlValue::from([1.0])), ("s", [None::<i32>].into()), ("s", ["1}"].into())]
            {
                let written = client.put_row(&table, key(), CqlRow::new().set(column, value)).await;
                assert!(matches!(written, Err(ClientError::Type(_))), "{written:?}");
            }
        }
        Ok(())
    });
}

#[test]
fn a_field_added_by_another_client_does_not_fail_reads() {
    with_node(async |address| {
        let [reader, other] = [(); 2].map(|()| Client::builder().nodes([address]).build().unwrap());
        other.execute(CREATE_TYPE).await?;
        other.execute("CREATE TABLE t (k int PRIMARY KEY, v visit)").await?;
        let (table, visit) = ("t".parse()?, Visit { note: Some("a".into()), times: vec![] });
        reader.put(&table, 1, visit.clone()).await?;
        other.execute("ALTER TYPE visit ADD rating int").await?;
        other.execute("UPDATE t SET v.rating = 5 WHERE k = 1").await?;
        let value = reader.get(&table, 1).await?.values.remove(0);
        assert_eq!((value.to()?, value.field("rating")?), (visit, 5));
        Ok(())
    });
}

#[test]
fn conversion_errors_name_the_column_and_field() {
    let row = CqlRow::new().set("v", CqlValue::User(vec![("Note".into(), 1.into())])).set("n", [300]);
    assert_eq!(row.get_as::<Visit>("v").unwrap_err().0, "v: Note: expected String, found 1");
    assert_eq!(row.get_as::<Vec<i8>>("n").unwrap_err().0, "n: expected i8, found 300");
    assert_eq!(row.get_as::<BTreeMap<i8, i8>>("n").unwrap_err().0, "n: expected a map, found [300]");
    assert_eq!(row.get_as::<Option<i8>>("x").unwrap_err().0, "the row has no column x");
}

#[tokio::test]
async fn execute_skips_empty_pages_and_is_not_delayed_by_an_aggregate() {
    let (address, seen) = node::node(|statement| {
        Box::pin(async move {
            let rest = match statement.split('\'').nth(1) {
                _ if statement.contains("count") => std::future::pending().await,
                None => "WARNING\tslow\nEND\trows=0\tpage=a",
                Some("a") => "END\trows=0\tpage=b",
                Some(_) => "ROW\t1\nEND\trows=1\tpage=c",
            };
            Some(format!("COLUMNS\tk\n{rest}\n"))
        })
    })
    .await;
    let client = Client::builder().nodes([address]).build().unwrap();
    let other = client.clone();
    let aggregate = tokio::spawn(async move { other.execute("SELECT count(*) FROM t").await });
    while seen.count() == 0 && !aggregate.is_finished() {
        tokio::task::yield_now().await;
    }
    let reply = client.execute("SELECT k FROM t WHERE s CONTAINS 1 ALLOW FILTERING").await.unwrap();
    assert_eq!((reply.rows.len(), reply.field("page"), reply.warnings.len()), (1, Some("c"), 1));
    assert_eq!(seen.all()[3], "SELECT k FROM t WHERE s CONTAINS 1 ALLOW FILTERING USING PAGE 'b';");
    assert!(!aggregate.is_finished());
}

//! The tour's steps on concurrent writes. Each returns the outcome that it checked.

use super::console::{TourConsole, say};
use anyhow::{Context, ensure};
use dunlin_admin::{ExplainResponse, RowClock};
use serde::Deserialize;

const EXPLAIN_CART: &str = "nodetool explain dunlin kv cart";

/// The output of `dunlin get --format json`.
#[derive(Deserialize)]
struct CartRead {
    values: Vec<String>,
    context: String,
}

/// Isolates n3, and changes the cart on both sides.
pub async fn partition(console: &TourConsole) -> anyhow::Result<String> {
    say(
        "We cut the network between n3 and the others. Clients still reach both sides, and each side adds to the cart. \
         n3 has no quorum, but accepts a write at ONE.",
    )?;
    console
        .run(&["local isolate n3", "put cart milk,bread", "put cart milk,eggs --host $N3 --consistency ONE"])
        .await?;

    say(
        "Each write is named by a dot, such as n1:4 for n1's fourth write to any key. A replica's version vector, in \
         braces, lists the writes that it has seen. Together they are its vector clock:",
    )?;
    let on_n3 = format!("{EXPLAIN_CART} --host $N3");
    console.run(&[&format!("{EXPLAIN_CART} | grep ^n1"), &format!("{on_n3} | grep ^n3")]).await?;

    let bread = own_clock(console, EXPLAIN_CART).await?;
    let eggs = own_clock(console, &on_n3).await?;
    ensure!(!has_seen(&bread, &eggs) && !has_seen(&eggs, &bread), "a write crossed the partition");
    Ok(format!(
        "{} lacks the write {}, and {} lacks {}, so the two writes are concurrent.",
        bread.version_vector(),
        eggs.dots(),
        eggs.version_vector(),
        bread.dots()
    ))
}

/// Reconnects n3, and replaces the two carts by their union.
pub async fn merge(console: &TourConsole) -> anyhow::Result<String> {
    say(
        "Neither of two concurrent writes replaces the other. Once the network is whole, a read returns both values, \
         as siblings, and a context that stands for their clocks.",
    )?;
    let read = console.run(&["local reconnect", "get cart --consistency ALL --format json"]).await?;
    let CartRead { mut values, context } = serde_json::from_str(&read)?;
    values.sort();
    ensure!(values == ["milk,bread", "milk,eggs"], "the read did not return both carts");
    let siblings = own_clock(console, EXPLAIN_CART).await?;

    say(
        "Only the application knows how to merge two texts. It writes the result with that context, which replaces \
         exactly the values that it read.",
    )?;
    let put = format!("put cart milk,bread,eggs --consistency ALL --context {context}");
    let value = console.run(&[&put, &format!("{EXPLAIN_CART} | grep ^n1"), "get cart"]).await?;

    let merged = own_clock(console, EXPLAIN_CART).await?;
    ensure!(
        value == "milk,bread,eggs" && has_seen(&merged, &siblings),
        "the merged cart did not replace both"
    );
    Ok(format!(
        "one value remains, and {} covers both siblings ({}).",
        merged.version_vector(),
        siblings.dots()
    ))
}

/// Changes a document and a counter on both sides of a second partition.
pub async fn document(console: &TourConsole) -> anyhow::Result<String> {
    say(
        "A JSON document needs no merge code, because each member has its own dot. We cut n3 off again. One side \
         removes the tea and changes the milk, the other adds eggs, and both count.",
    )?;
    let document = console
        .run(&[
            r#"patch cart '{"milk":1,"tea":1}' --consistency ALL"#,
            "local isolate n3",
            r#"patch cart '{"milk":2,"tea":null}'"#,
            r#"patch cart '{"eggs":6}' --host $N3 --consistency ONE"#,
            "increment visits",
            "increment visits --host $N3 --consistency ONE",
            "local reconnect",
            "get cart --table docs --consistency ALL",
        ])
        .await?;
    ensure!(document == r#"{"eggs":6,"milk":2}"#, "the cart does not have the changes of both sides");

    let count = console.run(&["get visits --table counts --consistency ALL"]).await?;
    ensure!(count == "2", "the counter does not have both increments");
    Ok("the cart has the changes of both sides, the tea did not return, and both visits count.".to_owned())
}

/// Returns the cart's clock on the node that this `explain` command asks.
async fn own_clock(console: &TourConsole, line: &str) -> anyhow::Result<RowClock> {
    let find = |key: &ExplainResponse| {
        key.replicas.iter().find(|replica| replica.name == key.node)?.clocks.first().cloned()
    };
    let key = console.wait_for("the cart's clock", line, |key| find(key).is_some()).await?;
    find(&key).context("the node does not store the cart")
}

/// Returns whether the version vector of `clock` covers every dot of `other`.
fn has_seen(clock: &RowClock, other: &RowClock) -> bool {
    other.siblings.iter().all(|dot| {
        let mut entries = clock.vector.iter().filter(|entry| entry.actor == dot.actor);
        entries.any(|entry| (entry.first..=entry.last.unwrap_or(u64::MAX)).contains(&dot.counter))
    })
}

//! Keeps a SQLite copy of the table `example_messages` up to date.
//!
//! `cargo run -p dunlin-client --features sqlite-example --example sqlite_mirror -- 127.0.0.1:9041 mirror.db`
//!
//! Change the table in `dunlin shell`, and read the copy with `sqlite3 mirror.db 'SELECT * FROM messages'`. Each batch
//! of changes is committed together with its resume token, so the program can be killed and restarted at any time.

use dunlin_client::{ChangeBatch, Client, CqlKey, ResumeToken, TableChange, WatchUpdate};
use rusqlite::{Connection, OptionalExtension};
use std::error::Error;
use std::ops::Bound;

const DUNLIN_SCHEMA: &str = "
    CREATE TABLE IF NOT EXISTS example_messages (room text, seq int, body text, PRIMARY KEY (room, seq))
    WITH conflicts = 'last_write_wins'";
const SQLITE_SCHEMA: &str = "
    PRAGMA journal_mode = WAL;
    CREATE TABLE IF NOT EXISTS messages (room TEXT NOT NULL, seq INTEGER NOT NULL, body TEXT, PRIMARY KEY (room, seq));
    CREATE TABLE IF NOT EXISTS checkpoint (id INTEGER PRIMARY KEY, token TEXT NOT NULL);";

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let node = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:9041".to_owned());
    let client = Client::builder().nodes([node]).build()?;
    let mut mirror = Connection::open(std::env::args().nth(2).as_deref().unwrap_or("mirror.db"))?;
    mirror.execute_batch(SQLITE_SCHEMA)?;

    let mut watch = client.watch(&"example_messages".parse()?);
    let saved: Option<String> =
        mirror.query_row("SELECT token FROM checkpoint", (), |row| row.get(0)).optional()?;
    if let Some(token) = saved {
        watch = watch.since(ResumeToken::new(token));
    } else {
        client.execute(DUNLIN_SCHEMA).await?;
    }

    let mut updates = watch.stream();
    while let Some(update) = updates.next().await {
        match update? {
            WatchUpdate::Batch(batch) => {
                apply(&mut mirror, &batch)?;
                println!("applied {} changes", batch.changes.len());
            }
            WatchUpdate::Retrying(error) => println!("retrying: {error}"),
        }
    }
    Ok(())
}

/// Applies the changes in order and saves their token, in one transaction.
fn apply(mirror: &mut Connection, batch: &ChangeBatch) -> rusqlite::Result<()> {
    let transaction = mirror.transaction()?;
    for change in &batch.changes {
        match change {
            TableChange::Reset => transaction.execute("DELETE FROM messages", ())?,
            TableChange::Row { key, values, .. } => {
                // The table uses last_write_wins, so a row has no siblings. Its rows do not expire.
                let body = values.first().and_then(|row| row.get("body")?.as_str());
                transaction.execute(
                    "REPLACE INTO messages VALUES (?, ?, ?)",
                    (key[0].as_str(), key[1].as_i64(), body),
                )?
            }
            TableChange::Delete { key } => transaction.execute(
                "DELETE FROM messages WHERE room = ? AND seq = ?",
                (key[0].as_str(), key[1].as_i64()),
            )?,
            TableChange::Clear { partition, from, to } => {
                let (first, last) =
                    (inclusive(from, 1).unwrap_or(i64::MIN), inclusive(to, -1).unwrap_or(i64::MAX));
                transaction.execute(
                    "DELETE FROM messages WHERE room = ? AND seq BETWEEN ? AND ?",
                    (partition[0].as_str(), first, last),
                )?
            }
        };
    }

    transaction.execute("REPLACE INTO checkpoint VALUES (1, ?)", [batch.token.as_str()])?;
    transaction.commit()
}

/// Returns a bound on `seq` as an inclusive one, or `None` for an open end. `step` points into the range.
fn inclusive(bound: &Bound<CqlKey>, step: i64) -> Option<i64> {
    match bound {
        Bound::Included(key) => key[0].as_i64(),
        Bound::Excluded(key) => Some(key[0].as_i64()? + step),
        Bound::Unbounded => None,
    }
}

//! Writes, reads and scans a table with several value columns, by column name.
//!
//! `cargo run -p dunlin-client --example rows -- 127.0.0.1:9041`

use dunlin_client::{Client, CqlRow, TableName};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let node = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:9041".to_owned());
    let client = Client::builder().nodes([node]).build()?;
    client
        .execute(
            "CREATE TABLE IF NOT EXISTS dunlin.example_users (name text PRIMARY KEY, city text, age int)",
        )
        .await?;
    let table: TableName = "dunlin.example_users".parse()?;

    client.put_row(&table, "alice", CqlRow::new().set("city", "Oslo").set("age", 31)).await?;
    client.put_row(&table, "bob", CqlRow::new().set("age", 45)).await?;
    // This write leaves the city unchanged.
    client.put_row(&table, "alice", CqlRow::new().set("age", 32)).await?;

    for row in client.get(&table, "alice").all_columns().await?.values {
        println!("alice: city {:?}, age {:?}", row.get("city"), row.get("age"));
    }

    let mut rows = client.scan(&table).columns(["age"]);
    while let Some(row) = rows.next().await {
        let row = row?;
        println!("{}: age {:?}", row.key, row.value.get("age"));
    }
    client.execute("DROP TABLE dunlin.example_users").await?;
    Ok(())
}

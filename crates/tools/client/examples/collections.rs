//! Stores a map and a user type, changes single elements, and runs an aggregate with a filter.
//!
//! `cargo run -p dunlin-client --example collections -- 127.0.0.1:9041`

use dunlin_client::{Client, CqlRow, TableName, user_type};
use std::collections::BTreeMap;

#[derive(Debug)]
struct Address {
    city: String,
    zip: Option<i32>,
}
user_type!(Address { city, zip });

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let node = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:9041".to_owned());
    let client = Client::builder().nodes([node]).build()?;
    client.execute("CREATE TYPE IF NOT EXISTS example_address (city text, zip int)").await?;
    let columns = "owner text PRIMARY KEY, items map<text, int>, ship_to example_address";
    client.execute(&format!("CREATE TABLE IF NOT EXISTS example_carts ({columns})")).await?;
    let carts: TableName = "example_carts".parse()?;

    let home = Address { city: "Oslo".into(), zip: None };
    client.put_row(&carts, "alice", CqlRow::new().set("ship_to", home)).await?;
    // Concurrent additions merge, so there is nothing to read first or to resolve later.
    tokio::try_join!(
        client.add_elements(&carts, "alice", "items", BTreeMap::from([("milk", 2), ("tea", 1)])),
        client.add_elements(&carts, "alice", "items", BTreeMap::from([("eggs", 12)])),
    )?;
    client.remove_elements(&carts, "alice", "items", ["tea"]).await?;

    for row in client.get(&carts, "alice").all_columns().await?.values {
        let items: BTreeMap<String, i32> = row.get_as("items")?;
        let address: Address = row.get_as("ship_to")?;
        println!("{items:?} to {address:?}");
    }
    let count = "SELECT count(*) FROM example_carts WHERE items CONTAINS KEY 'milk' ALLOW FILTERING";
    println!("carts with milk: {}", client.execute(count).await?.rows[0][0].as_deref().unwrap_or_default());

    client.execute("DROP TABLE example_carts").await?;
    client.execute("DROP TYPE example_address").await?;
    Ok(())
}

//! Two concurrent writes to one key become siblings; a write with their context resolves them.
//!
//! `cargo run -p dunlin-client --example siblings -- 127.0.0.1:9041`

use dunlin_client::{Client, TableName};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let node = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:9041".to_owned());
    let client = Client::builder().nodes([node]).build()?;
    let table: TableName = "dunlin.kv".parse()?;
    client.delete(&table, "cart").await?;

    // Both writes use the context of the same read, so neither supersedes the other.
    let seen = client
        .get(&table, "cart")
        .await?
        .context
        .ok_or("no context returned: the table must keep siblings")?;
    client.put(&table, "cart", "milk").context(&seen).await?;
    client.put(&table, "cart", "bread").context(&seen).await?;

    let found = client.get(&table, "cart").await?;
    println!("siblings: {:?}", found.values);
    assert!(found.has_siblings());

    let all: Vec<String> = found.values.iter().map(ToString::to_string).collect();
    let context = found.context.ok_or("no context returned: the table must keep siblings")?;
    let written = client.put(&table, "cart", all.join(", ")).context(context).await?;

    // This read must reflect that write, whichever node it goes to.
    let read = client
        .get(&table, "cart")
        .after(written.context.ok_or("no context returned: the table must keep siblings")?);
    println!("joined: {:?}", read.await?.values);
    Ok(())
}

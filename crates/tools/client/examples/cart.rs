//! Shopping carts that keep concurrent additions and removals, without merge code.
//!
//! `cargo run -p dunlin-client --example cart -- 127.0.0.1:9041`

use dunlin_client::{Client, ClientError, TableName};
use futures::future::try_join_all;

const WRITERS: usize = 4;
const ITEMS_PER_WRITER: usize = 50;
const CART: &str = "example-cart";

/// Adds a writer's items one by one, and one more that it removes again.
async fn shop(client: &Client, docs: &TableName, writer: usize) -> Result<(), ClientError> {
    for number in 0..=ITEMS_PER_WRITER {
        client.patch(docs, CART, format!(r#"{{"item-{writer}-{number}": 1}}"#)).await?;
    }
    client.delete(docs, CART).member(format!("/item-{writer}-0")).await?;
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let node = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:9041".to_owned());
    let client = Client::builder().nodes([node]).build()?;
    let docs: TableName = "dunlin.docs".parse()?;

    client.put(&docs, CART, "{}").await?;
    try_join_all((0..WRITERS).map(|writer| shop(&client, &docs, writer))).await?;

    let found = client.get(&docs, CART).await?;
    let json =
        found.value().and_then(|cart| cart.as_str()).ok_or("the cart is missing, or has a conflict")?;
    println!("kept {} of {} items", json.matches("item-").count(), WRITERS * ITEMS_PER_WRITER);
    Ok(())
}

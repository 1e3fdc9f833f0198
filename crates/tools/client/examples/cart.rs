//! Shopping carts that keep concurrent additions, as in the Dynamo paper.
//!
//! `cargo run -p dunlin-client --example cart -- 127.0.0.1:9041`

use dunlin_client::{Client, GetResult, TableName};
use futures::future::try_join_all;
use std::collections::BTreeSet;

const CARTS: usize = 10;
const WRITERS: usize = 4;
const ITEMS_PER_WRITER: usize = 5;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

/// Carts whose values have one item on each line.
struct Carts {
    client: Client,
    table: TableName,
}

impl Carts {
    /// Adds an item. The update replaces only the siblings that it has read.
    async fn add(&self, cart: &str, item: String) -> Result<()> {
        let merge = |found: &GetResult| {
            let mut items = items(found);
            items.insert(&item);
            Vec::from_iter(items).join("\n")
        };
        self.client.update(&self.table, cart, merge).await?;
        Ok(())
    }
}

/// Returns the items of all siblings.
fn items(cart: &GetResult) -> BTreeSet<&str> {
    cart.values.iter().filter_map(|value| value.as_str()).flat_map(str::lines).collect()
}

/// Empties a cart, lets all writers fill it at once, and returns the number of items in it.
async fn race(carts: &Carts, cart: &str) -> Result<usize> {
    carts.client.delete(&carts.table, cart).await?;

    let write = async |writer| -> Result<()> {
        for number in 0..ITEMS_PER_WRITER {
            carts.add(cart, format!("item-{writer}-{number}")).await?;
        }
        Ok(())
    };
    try_join_all((0..WRITERS).map(write)).await?;

    let found = carts.client.get(&carts.table, cart).await?;
    Ok(items(&found).len())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let node = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:9041".to_owned());
    let carts = Carts { client: Client::builder().nodes([node]).build()?, table: "dunlin.kv".parse()? };

    let mut kept = 0;
    for number in 0..CARTS {
        kept += race(&carts, &format!("example-cart-{number}")).await?;
    }
    println!("kept {kept} of {} items", CARTS * WRITERS * ITEMS_PER_WRITER);
    Ok(())
}

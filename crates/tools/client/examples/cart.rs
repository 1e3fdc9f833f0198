//! Shopping carts that keep concurrent additions, as in the Dynamo paper.
//!
//! `cargo run -p dunlin-client --example cart -- 127.0.0.1:9041`

use dunlin_client::{Client, Context, TableName};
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
    /// Returns the items of all siblings, and their context. A new cart has a context too.
    async fn read(&self, cart: &str) -> Result<(BTreeSet<String>, Context)> {
        let found = self.client.get(&self.table, cart).await?;
        let siblings = found.values.iter().filter_map(|value| value.as_str());
        let items = siblings.flat_map(str::lines).map(str::to_owned).collect();
        Ok((items, found.context.ok_or("the table must keep siblings")?))
    }

    /// Adds an item. The write replaces only the siblings that were read.
    async fn add(&self, cart: &str, item: String) -> Result<()> {
        let (mut items, context) = self.read(cart).await?;
        items.insert(item);
        self.client.put(&self.table, cart, Vec::from_iter(items).join("\n")).context(context).await?;
        Ok(())
    }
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

    let (items, _) = carts.read(cart).await?;
    Ok(items.len())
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

//! Elects one of several processes as the leader, which counts ticks in a row that checks its fencing token.
//!
//! `cargo run -p dunlin-client --example leader_election -- 127.0.0.1:9041`
//!
//! Run it in several terminals. Kill the leader, or pause it with Ctrl-Z, and another process takes over when the lease
//! expires. A leader that is resumed with `fg` reports the loss.

#![allow(clippy::disallowed_methods, reason = "an application uses real time")]

use dunlin_client::{Client, Comparison, CqlRow, LeaseError, TableName};
use std::error::Error;
use std::time::Duration;

const TTL: Duration = Duration::from_secs(10);

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let node = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:9041".to_owned());
    let client = Client::builder().nodes([node]).build()?;
    for statement in [
        "CREATE TABLE IF NOT EXISTS example_leases (name text PRIMARY KEY, holder text, id uuid)",
        "CREATE TABLE IF NOT EXISTS example_jobs (name text PRIMARY KEY, fence bigint, tick int)",
        "INSERT INTO example_jobs (name, fence) VALUES ('ticker', 0) IF NOT EXISTS",
    ] {
        client.execute(statement).await?;
    }

    let name = format!("process {}", std::process::id());
    let election = client.lease(&"example_leases".parse()?, "ticker", TTL).holder(&name);
    loop {
        println!("{name} is a candidate");
        let lease = election.acquire().await?;
        println!("{name} is the leader, with fencing token {}", lease.fencing_token());
        match lease.hold(lead(&client, lease.fencing_token().try_into()?)).await {
            Err(LeaseError::Lost) => println!("{name} has lost the lease"),
            result => result??,
        }
    }
}

/// Does the leader's work, until the row has seen the token of a newer leader.
async fn lead(client: &Client, token: i64) -> Result<(), Box<dyn Error>> {
    let jobs: TableName = "example_jobs".parse()?;
    for tick in 1.. {
        let write = client.put_row(&jobs, "ticker", CqlRow::new().set("fence", token).set("tick", tick));
        match write.if_all([("fence", Comparison::LessOrEqual, token.into())]).await {
            Ok(outcome) if outcome.was_applied() => println!("tick {tick}"),
            Ok(_) => break,
            Err(error) if error.is_temporary() => println!("tick {tick} failed: {error}"),
            Err(error) => return Err(error.into()),
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    Ok(())
}

//! Stores a time series in one partition per sensor and day, reads its latest rows, and deletes old ones.
//!
//! `cargo run -p dunlin-client --example partitions -- 127.0.0.1:9041`

use dunlin_client::{Client, TableName};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let node = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:9041".to_owned());
    let client = Client::builder().nodes([node]).build()?;
    let create = "CREATE TABLE IF NOT EXISTS dunlin.example_readings \
                  (sensor text, day date, hour int, celsius double, PRIMARY KEY ((sensor, day), hour))";
    client.execute(create).await?;
    let table: TableName = "dunlin.example_readings".parse()?;
    let (sensor, day) = ("roof", "2026-12-24");

    let writes = (0..24).map(|hour| client.put(&table, (sensor, day, hour), f64::from(hour) / 4.0));
    client.batch(writes).await.into_result()?;

    let mut latest = client.slice(&table, (sensor, day)).reversed().limit(3).rows();
    while let Some(row) = latest.next().await {
        let row = row?;
        println!("{}:00  {} °C", row.key[2], row.value);
    }

    // One small write, however many rows it covers.
    client.delete_range(&table, (sensor, day), ..12).await?;
    assert!(client.get(&table, (sensor, day, 11)).await?.is_absent());

    client.execute("DROP TABLE dunlin.example_readings").await?;
    Ok(())
}

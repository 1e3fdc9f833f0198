//! The load generator for the native protocol: executes one prepared CQL statement many times at QUORUM, on Dunlin
//! or Cassandra, for `cargo xtask bench`. Its bind markers must be of type `bigint`, `text`, `set<bigint>`, `blob` or
//! `vector<float, N>`; all are derived from one number. Prints the measurements as JSON.

use anyhow::{Context, Result, bail, ensure};
use clap::Parser;
use scylla::client::PoolSize;
use scylla::client::session::Session;
use scylla::client::session_builder::SessionBuilder;
use scylla::frame::response::result::{ColumnSpec, ColumnType, NativeType};
use scylla::response::PagingState;
use scylla::statement::Consistency;
use scylla::statement::batch::{Batch, BatchType};
use scylla::statement::prepared::PreparedStatement;
use scylla::value::CqlValue;
use std::num::{NonZeroU64, NonZeroUsize};
use std::ops::{ControlFlow, Range};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

/// Number of times that a batch is repeated, a second apart, while the cluster is overloaded.
const RETRIES_MAX: u32 = 30;
/// The start of an open loop that is not measured, since the first requests on new connections would set the p99.
const LEAD_IN: Duration = Duration::from_secs(1);

#[derive(Parser)]
struct Args {
    /// Address of one node; the driver discovers the others.
    #[arg(long)]
    host: String,
    /// Number of requests in flight.
    #[arg(long, default_value_t = 1)]
    clients: usize,
    /// Number of connections to each node [default: the driver's].
    #[arg(long)]
    connections: Option<NonZeroUsize>,
    /// Number of values of the bind marker: FIRST, FIRST + 1 and so on.
    #[arg(long, default_value_t = 1)]
    values: u64,
    /// The first value.
    #[arg(long, default_value_t = 0)]
    first: u64,
    /// Take the value of a bind marker modulo a number.
    #[arg(long, value_name = "MARKER=N", value_parser = parse_modulus)]
    modulo: Vec<(String, NonZeroU64)>,
    /// Hash the value of this bind marker, so that values are not written in their order.
    #[arg(long, value_name = "MARKER")]
    hash: Option<String>,
    /// Size of a blob, half of which is incompressible.
    #[arg(long, default_value_t = 100)]
    blob_bytes: usize,
    /// Pad the text of this bind marker to the size of a blob.
    #[arg(long, value_name = "MARKER")]
    pad: Option<String>,
    /// Spread the vectors around this many random centres, instead of evenly.
    #[arg(long)]
    clusters: Option<NonZeroU64>,
    /// Report the share of the nearest vectors, by cosine, that a search for keys returns. The table must have the
    /// vectors of the keys below ROWS.
    #[arg(long, value_name = "ROWS", requires = "rows", conflicts_with_all = ["seconds", "batch"])]
    recall: Option<u64>,
    /// Use the consistency level ONE.
    #[arg(long)]
    one: bool,
    /// Use scattered values for this long, instead of each value once.
    #[arg(long)]
    seconds: Option<u64>,
    /// Schedule this many requests per second, regardless of the responses (open loop), and measure each latency from
    /// the scheduled time. A request waits while CLIENTS others are in flight.
    #[arg(long, requires = "seconds")]
    rate: Option<NonZeroU64>,
    /// Number of statements in each unlogged batch.
    #[arg(long, conflicts_with = "seconds")]
    batch: Option<u64>,
    /// Number of rows that each execution must return.
    #[arg(long)]
    rows: Option<usize>,
    /// Value that the only cell of the result must have.
    #[arg(long)]
    count: Option<i64>,
    /// Leave out failed executions instead of stopping.
    #[arg(long, requires = "seconds")]
    ignore_errors: bool,
    statement: String,
}

fn parse_modulus(text: &str) -> Result<(String, NonZeroU64)> {
    let (marker, modulus) = text.split_once('=').context("expected MARKER=N")?;
    Ok((marker.to_owned(), modulus.parse()?))
}

/// Maps different numbers to different pseudo-random ones (the output function of SplitMix64).
fn hash(number: u64) -> u64 {
    let number = (number ^ (number >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let number = (number ^ (number >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    number ^ (number >> 31)
}

/// Returns endless pseudo-random bytes that depend only on `value`.
fn random_bytes(value: u64) -> impl Iterator<Item = u8> {
    (1..).flat_map(move |index| hash(hash(value).wrapping_add(index)).to_le_bytes())
}

/// Returns the vector of a value. In a cluster, its offset from the centre is about half as long as that.
fn vector(value: u64, dimensions: u16, clusters: Option<NonZeroU64>) -> Vec<f32> {
    let uniform =
        |value| random_bytes(value).take(dimensions.into()).map(|byte| f32::from(byte) / 255.0 - 0.5);
    match clusters {
        None => uniform(value).collect(),
        Some(count) => {
            uniform(!(value % count)).zip(uniform(value)).map(|(centre, x)| centre + x / 2.0).collect()
        }
    }
}

fn dot_product(a: &[f32], b: &[f32]) -> f64 {
    a.iter().zip(b).map(|(x, y)| f64::from(*x) * f64::from(*y)).sum()
}

struct StatementLoad {
    args: Args,
    session: Session,
    statement: PreparedStatement,
    started: Instant,
    /// The end of the lead-in.
    measured_from: Instant,
    /// In an open loop, one permit for each execution that is due.
    due: Semaphore,
    /// Number of executions that have been started.
    executions: AtomicU64,
    /// Number of failures that have been ignored.
    errors: AtomicU64,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let args = Args::parse();
    ensure!(args.values > 0 && args.batch != Some(0), "--values and --batch must be above 0");
    let pool = args.connections.map_or_else(PoolSize::default, PoolSize::PerHost);
    let builder = SessionBuilder::new().known_node(&args.host).pool_size(pool);
    let session = builder.build().await.with_context(|| format!("connecting to {}", args.host))?;
    let mut statement = session.prepare(args.statement.as_str()).await?;
    statement.set_consistency(if args.one { Consistency::One } else { Consistency::Quorum });
    // Only the timeouts of the server are to end a long scan.
    statement.set_request_timeout(Some(Duration::from_secs(3600)));
    let started = Instant::now();
    let load = Arc::new(StatementLoad {
        measured_from: if args.rate.is_some() { started + LEAD_IN } else { started },
        args,
        session,
        statement,
        started,
        due: Semaphore::new(0),
        executions: 0.into(),
        errors: 0.into(),
    });
    if let Some(rate) = load.args.rate {
        // The timers of tokio have a resolution of a millisecond, which would be added to every latency.
        let load = Arc::clone(&load);
        std::thread::spawn(move || load.pace(rate));
    }
    let mut clients: JoinSet<_> = (0..load.args.clients).map(|_| Arc::clone(&load).client()).collect();
    let mut latencies = Vec::new();
    while let Some(ended) = clients.join_next().await {
        latencies.extend(ended??);
    }
    let seconds = load.measured_from.elapsed().as_secs_f64();
    let rate = latencies.len() as f64 / seconds;
    latencies.sort_unstable();
    ensure!(!latencies.is_empty(), "no request has succeeded");
    let [p50, p99] = [50, 99].map(|percent| latencies[latencies.len() * percent / 100].as_secs_f64() * 1e3);
    let (operations, errors) = (latencies.len(), load.errors.load(Ordering::Relaxed));
    let recall = match load.args.recall.zip(load.args.rows) {
        Some((stored, limit)) => format!(", \"recall\": {:.4}", load.recall(stored, limit).await?),
        None => String::new(),
    };
    println!(
        "{{\"operations\": {operations}, \"errors\": {errors}, \"operations_per_second\": {rate:.4}, \
         \"seconds\": {seconds:.6}, \"p50_ms\": {p50:.3}, \"p99_ms\": {p99:.3}{recall}}}"
    );
    Ok(())
}

impl StatementLoad {
    /// Returns the time at which an execution of an open loop is due.
    fn scheduled(&self, number: u64, rate: NonZeroU64) -> Instant {
        self.started + Duration::from_secs_f64(number as f64 / rate.get() as f64)
    }

    /// Returns whether the load ends before an execution that would be sent at `time`.
    fn ends_before(&self, number: u64, time: Instant) -> bool {
        match self.args.seconds {
            Some(seconds) => time >= self.measured_from + Duration::from_secs(seconds),
            None => number >= self.args.values,
        }
    }

    /// Releases each execution of an open loop when it is due, and finally all clients, so that they end.
    fn pace(&self, rate: NonZeroU64) {
        for number in 0.. {
            let time = self.scheduled(number, rate);
            if self.ends_before(number, time) {
                break;
            }
            std::thread::sleep(time.saturating_duration_since(Instant::now()));
            self.due.add_permits(1);
        }
        self.due.add_permits(self.args.clients);
    }

    /// Sends requests one after another, and returns their latencies.
    async fn client(self: Arc<Self>) -> Result<Vec<Duration>> {
        let Args { values, seconds, batch, rate, .. } = self.args;
        let mut latencies = Vec::new();
        loop {
            if rate.is_some() {
                self.due.acquire().await?.forget();
            }
            let number = self.executions.fetch_add(batch.unwrap_or(1), Ordering::Relaxed);
            let sent = rate.map_or_else(Instant::now, |rate| self.scheduled(number, rate));
            if self.ends_before(number, sent) {
                return Ok(latencies);
            }
            // The process id keeps one run from reading only what the previous one has cached.
            let scattered =
                (number + (u64::from(std::process::id()) << 32)).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 16;
            match (seconds, batch) {
                (Some(_), _) => match self.execute(scattered % values).await {
                    Err(error) if self.args.ignore_errors => {
                        if self.errors.fetch_add(1, Ordering::Relaxed) == 0 {
                            eprintln!("first failure: {error:#}");
                        }
                        continue;
                    }
                    result => result?,
                },
                (None, None) => self.execute(number).await?,
                (None, Some(batch)) => self.execute_batch(number..values.min(number + batch)).await?,
            }
            if sent >= self.measured_from {
                latencies.push(sent.elapsed());
            }
        }
    }

    fn bound(&self, number: u64) -> Vec<CqlValue> {
        let value = self.args.first + number;
        self.statement.get_variable_col_specs().iter().map(|marker| self.bind(marker, value)).collect()
    }

    fn bind(&self, marker: &ColumnSpec<'_>, mut value: u64) -> CqlValue {
        if let Some((_, modulus)) = self.args.modulo.iter().find(|(name, _)| name == marker.name()) {
            value %= *modulus;
        }
        if self.args.hash.as_deref() == Some(marker.name()) {
            value = hash(value);
        }
        let random = random_bytes(value);
        match marker.typ() {
            ColumnType::Collection { .. } => CqlValue::Set(vec![CqlValue::BigInt(value.cast_signed())]),
            ColumnType::Native(NativeType::Text) if self.args.pad.as_deref() == Some(marker.name()) => {
                CqlValue::Text(format!("{value:v<width$}", width = self.args.blob_bytes))
            }
            ColumnType::Native(NativeType::Text) => CqlValue::Text(format!("key-{value}")),
            ColumnType::Native(NativeType::Blob) => {
                let mut blob = vec![0; self.args.blob_bytes];
                for (byte, new) in blob[..self.args.blob_bytes / 2].iter_mut().zip(random) {
                    *byte = new;
                }
                CqlValue::Blob(blob)
            }
            ColumnType::Vector { dimensions, .. } => {
                let elements = vector(value, *dimensions, self.args.clusters);
                CqlValue::Vector(elements.into_iter().map(CqlValue::Float).collect())
            }
            _ => CqlValue::BigInt(value.cast_signed()),
        }
    }

    /// Executes the statement, and fetches all its pages.
    async fn execute(&self, number: u64) -> Result<()> {
        let (mut rows, mut page) = (0, ControlFlow::Continue(PagingState::start()));
        while let ControlFlow::Continue(state) = page {
            let (result, next) =
                self.session.execute_single_page(&self.statement, self.bound(number), state).await?;
            if let Ok(result) = result.into_rows_result() {
                rows += result.rows_num();
                if let Some(expected) = self.args.count
                    && let Some((count,)) = result.maybe_first_row::<(i64,)>()?
                {
                    ensure!(count == expected, "the statement returned {count} instead of {expected}");
                }
            }
            page = next.into_paging_control_flow();
        }
        if let Some(expected) = self.args.rows {
            ensure!(rows == expected, "the statement returned {rows} rows instead of {expected}");
        }
        Ok(())
    }

    /// Searches for each value, and returns the share of the `limit` nearest of `stored` vectors that was found.
    async fn recall(&self, stored: u64, limit: usize) -> Result<f64> {
        let Args { first, values, clusters, .. } = self.args;
        let markers = self.statement.get_variable_col_specs();
        let Some(ColumnType::Vector { dimensions, .. }) = markers.iter().next().map(ColumnSpec::typ) else {
            bail!("--recall needs a statement whose bind marker is a vector");
        };
        let stored = Vec::from_iter((0..stored).map(|key| vector(key, *dimensions, clusters)));
        let lengths = Vec::from_iter(stored.iter().map(|one| dot_product(one, one).sqrt()));
        let mut hits = 0;
        for number in 0..values {
            let query = vector(first + number, *dimensions, clusters);
            let scores = stored.iter().zip(&lengths).map(|(one, length)| dot_product(one, &query) / length);
            let mut nearest: Vec<(f64, i64)> = scores.zip(0..).collect();
            nearest.sort_unstable_by(|a, b| b.0.total_cmp(&a.0));
            nearest.truncate(limit);
            let result = self.session.execute_unpaged(&self.statement, self.bound(number)).await?;
            let result = result.into_rows_result()?;
            for row in result.rows::<(i64,)>()? {
                let (key,) = row?;
                hits += u32::from(nearest.iter().any(|near| near.1 == key));
            }
        }
        Ok(f64::from(hits) / (values as f64 * limit as f64))
    }

    async fn execute_batch(&self, numbers: Range<u64>) -> Result<()> {
        let mut batch = Batch::new(BatchType::Unlogged);
        batch.set_consistency(Consistency::Quorum);
        for _ in numbers.clone() {
            batch.append_statement(self.statement.clone());
        }
        let values: Vec<_> = numbers.map(|number| self.bound(number)).collect();
        let mut retries = 0;
        while let Err(error) = self.session.batch(&batch, &values).await {
            ensure!(retries < RETRIES_MAX, error);
            retries += 1;
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        Ok(())
    }
}

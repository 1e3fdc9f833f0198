//! The benchmark plan: settings, key names and CQL statements of one run.

use super::args::BenchArgs;
use crate::settings::Settings;
use dunlin_client::Connection;
use dunlin_cql::Literal;
use dunlin_cql::syntax::name::TableName;
use dunlin_terminal::{Format, ProgressReporter};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Settings and statement templates of one benchmark run.
pub struct BenchPlan {
    pub args: BenchArgs,
    pub hosts: Vec<String>,
    pub settings: Settings,
    /// The table that the benchmark reads and writes.
    pub table: TableName,
    /// Name of the key column, quoted as needed.
    pub key_column: String,
    /// Name of the value column, quoted as needed.
    pub value_column: String,
    /// Prefix of every key. Neither the prefix nor the value contains characters that need quoting.
    pub prefix: String,
    /// The value used for every write.
    value: String,
    /// Bitmap of the keys written; empty unless keys are deleted individually during cleanup.
    written: Vec<AtomicU64>,
    /// Statement text before and after the key number, for writes (`put`) and reads (`get`); built on first
    /// use, once the table is known.
    put: OnceLock<[String; 2]>,
    get: OnceLock<[String; 2]>,
}

impl BenchPlan {
    /// Creates a plan with the hosts and a random value. [`super::table`] fills in the table later.
    ///
    /// # Errors
    ///
    /// Fails if the client settings are invalid.
    pub fn new(args: BenchArgs) -> anyhow::Result<BenchPlan> {
        let settings = args.settings()?;
        let mut random = StdRng::seed_from_u64(args.seed);
        let value = (0..args.value_size).map(|_| char::from(random.random_range(b'a'..=b'z'))).collect();
        Ok(BenchPlan {
            hosts: settings.hosts(),
            settings,
            table: TableName { keyspace: None, table: String::new() },
            key_column: "key".to_owned(),
            value_column: "value".to_owned(),
            prefix: "key".to_owned(),
            value,
            written: Vec::new(),
            put: OnceLock::new(),
            get: OnceLock::new(),
            args,
        })
    }

    /// Opens a connection for the given client index, choosing hosts round-robin, and sets the consistency
    /// level.
    ///
    /// # Errors
    ///
    /// Fails if the connection cannot be opened or the node rejects the consistency level.
    pub async fn connect(&self, client: usize) -> anyhow::Result<Connection> {
        let host = &self.hosts[client % self.hosts.len()];
        let mut connection = self.settings.connector().connect(host).await?;
        connection.execute(&format!("CONSISTENCY {}", self.settings.consistency)).await?;
        Ok(connection)
    }

    /// Starts tracking which keys are written, so that cleanup can delete them.
    pub fn track_writes(&mut self) {
        self.written = (0..self.args.keys.div_ceil(64)).map(|_| AtomicU64::new(0)).collect();
    }

    /// Returns whether a write statement was generated for key `n`.
    pub fn was_written(&self, n: u64) -> bool {
        self.bits(n).is_some_and(|bits| bits.load(Ordering::Relaxed) >> (n % 64) & 1 == 1)
    }

    fn bits(&self, n: u64) -> Option<&AtomicU64> {
        self.written.get(usize::try_from(n / 64).ok()?)
    }

    fn key(&self, n: u64) -> Literal {
        Literal::Text(self.prefix.clone() + &key_suffix(n))
    }

    pub fn put_statement(&self, n: u64) -> String {
        if let Some(bits) = self.bits(n) {
            bits.fetch_or(1 << (n % 64), Ordering::Relaxed);
        }
        let [before, after] = self.put.get_or_init(|| {
            let BenchPlan { table, key_column, value_column, prefix, value, .. } = self;
            [
                format!("INSERT INTO {table} ({key_column}, {value_column}) VALUES ('{prefix}"),
                format!("', '{value}') USING DURABILITY {};", self.args.durability.name()),
            ]
        });
        [before.as_str(), &key_suffix(n), after].concat()
    }

    pub fn get_statement(&self, n: u64) -> String {
        let [before, after] = self.get.get_or_init(|| {
            let BenchPlan { table, key_column, value_column, prefix, .. } = self;
            [format!("SELECT {value_column} FROM {table} WHERE {key_column} = '{prefix}"), "';".to_owned()]
        });
        [before.as_str(), &key_suffix(n), after].concat()
    }

    pub fn delete_statement(&self, n: u64) -> String {
        format!("DELETE FROM {} WHERE {} = {};", self.table, self.key_column, self.key(n))
    }

    pub fn scan_statement(&self, token: u64) -> String {
        format!("SELECT * FROM {} WHERE TOKEN({}) > {token} LIMIT 50;", self.table, self.key_column)
    }
}

/// Returns the zero-padded suffix of key `n`.
fn key_suffix(n: u64) -> String {
    format!("{n:013}")
}

/// Interval between two progress updates.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

/// Runs `work` while showing its progress on standard error. No progress is shown with JSON output.
pub async fn with_progress<T>(
    format: Format,
    mut text: impl FnMut() -> (String, Option<f64>),
    work: impl Future<Output = T>,
) -> T {
    let mut progress = ProgressReporter::for_format(format);
    tokio::pin!(work);
    loop {
        let (text, share) = text();
        progress.show(&text, share);
        tokio::select! {
            biased;
            done = &mut work => return done,
            () = tokio::time::sleep(PROGRESS_INTERVAL) => {}
        }
    }
}

//! Runs `bench/native-load`, which executes one prepared statement many times through a Cassandra driver.

use crate::load::LoadResult;
use anyhow::Result;
use std::path::PathBuf;
use std::process::Command;
use xtask::build::cargo;
use xtask::process::{RunCommand, command, root};

/// Number of rows in a [`KeyValueTable`] of small values.
const KEYS: u32 = 20_000;
/// Number of rows in a [`KeyValueTable`] of counters.
const COUNTERS: u32 = 5000;

/// The load generator for the native protocol, and the node that it connects to.
pub(crate) struct NativeLoad {
    program: PathBuf,
    host: String,
}

impl NativeLoad {
    /// Builds the load generator if necessary, for a cluster with the node `host`.
    pub(crate) fn new(host: String) -> Result<NativeLoad> {
        Ok(NativeLoad { program: NativeLoad::build()?, host })
    }

    /// Builds the load generator, which is a separate workspace, and returns its path.
    pub(crate) fn build() -> Result<PathBuf> {
        let directory = root().join("bench/native-load");
        cargo("build --quiet --release --locked --target-dir target").current_dir(&directory).run()?;
        Ok(directory.join("target/release/native-load"))
    }

    /// Creates the command that runs a statement.
    fn command(&self, options: &str, statement: &str) -> Command {
        let mut load = command(&self.program, &format!("--host {} {options}", self.host));
        load.arg(statement);
        load
    }

    /// Runs a statement; once, unless the options say otherwise.
    pub(crate) fn run(&self, options: &str, statement: &str) -> Result<LoadResult> {
        LoadResult::measure(&mut self.command(options, statement))
    }
}

/// A filled table with the columns `key` and `value`.
pub(crate) struct KeyValueTable {
    load: NativeLoad,
    name: String,
    /// Options of the load generator that define the keys and values.
    rows: String,
}

impl KeyValueTable {
    /// Creates and fills the table `dunlin.load_CONFLICTS`, which has that conflict mode and suits `dunlin bench`.
    pub(crate) fn create(host: String, conflicts: &str) -> Result<KeyValueTable> {
        let rows = format!("--values {KEYS} --pad value");
        let table =
            KeyValueTable { load: NativeLoad::new(host)?, name: format!("dunlin.load_{conflicts}"), rows };
        table.fill("text", conflicts, 64)
    }

    /// Creates and fills the table `dunlin.large` with half-compressible values of 1 MB, which exceed the block cache.
    pub(crate) fn create_large(host: String, clients: u32) -> Result<KeyValueTable> {
        let rows = "--values 600 --blob-bytes 1000000".to_owned();
        let table = KeyValueTable { load: NativeLoad::new(host)?, name: "dunlin.large".to_owned(), rows };
        table.fill("blob", "last_write_wins", clients)
    }

    /// Creates and fills the table `dunlin.counters`, whose values are counters.
    pub(crate) fn create_counters(host: String) -> Result<KeyValueTable> {
        let rows = format!("--values {COUNTERS}");
        let table = KeyValueTable { load: NativeLoad::new(host)?, name: "dunlin.counters".to_owned(), rows };
        table.load.run("", &format!("CREATE TABLE {} (key text PRIMARY KEY, value counter)", table.name))?;
        table.command("increment", "--clients 64").read().map(|_| table)
    }

    fn fill(self, value_type: &str, conflicts: &str, clients: u32) -> Result<KeyValueTable> {
        let columns = format!("key text PRIMARY KEY, value {value_type}");
        self.load
            .run("", &format!("CREATE TABLE {} ({columns}) WITH conflicts = '{conflicts}'", self.name))?;
        self.command("put", &format!("--clients {clients}")).read()?;
        Ok(self)
    }

    /// Drops the table.
    pub(crate) fn remove(self) -> Result<()> {
        self.load.run("", &format!("DROP TABLE {}", self.name)).map(drop)
    }

    /// Creates the command that runs `put`, `increment` or `get` on the table's keys.
    pub(crate) fn command(&self, operation: &str, options: &str) -> Command {
        let statement = match operation {
            "put" => format!("INSERT INTO {} (key, value) VALUES (?, ?)", self.name),
            "increment" => format!("UPDATE {} SET value = value + 1 WHERE key = ?", self.name),
            _ => format!("SELECT value FROM {} WHERE key = ?", self.name),
        };
        self.load.command(&format!("{} {options}", self.rows), &statement)
    }
}

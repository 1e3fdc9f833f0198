//! Runs `bench/native-load`, which executes one prepared statement many times through a Cassandra driver.

use crate::build::cargo;
use crate::load::LoadResult;
use crate::process::{RunCommand, command, root};
use anyhow::Result;
use std::path::PathBuf;
use std::process::Command;

/// Number of rows in a [`KeyValueTable`].
const KEYS: u32 = 20_000;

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

/// A filled table with the columns that `dunlin bench` expects.
pub(crate) struct KeyValueTable {
    load: NativeLoad,
    name: String,
}

impl KeyValueTable {
    /// Creates and fills the table `dunlin.load_CONFLICTS`, which has that conflict mode.
    pub(crate) fn create(host: String, conflicts: &str) -> Result<KeyValueTable> {
        let table = KeyValueTable { load: NativeLoad::new(host)?, name: format!("dunlin.load_{conflicts}") };
        let columns = "key text PRIMARY KEY, value text";
        table
            .load
            .run("", &format!("CREATE TABLE {} ({columns}) WITH conflicts = '{conflicts}'", table.name))?;
        table.command("put", "--clients 64").read()?;
        Ok(table)
    }

    /// Drops the table.
    pub(crate) fn remove(self) -> Result<()> {
        self.load.run("", &format!("DROP TABLE {}", self.name)).map(drop)
    }

    /// Creates the command that runs `put` or `get` on the table's keys.
    pub(crate) fn command(&self, operation: &str, options: &str) -> Command {
        let statement = match operation {
            "put" => format!("INSERT INTO {} (key, value) VALUES (?, ?)", self.name),
            _ => format!("SELECT value FROM {} WHERE key = ?", self.name),
        };
        self.load.command(&format!("--values {KEYS} --pad value {options}"), &statement)
    }
}

//! Runs one prepared statement many times, through a Cassandra driver.

use crate::build;
use crate::process::{RunCommand, command};
use anyhow::{Context, Result};
use serde_json::Value;
use std::path::PathBuf;
use std::time::Instant;

/// Field of the result that has the number of executions per second.
pub(super) const RATE: &str = "operations_per_second";

/// A statement, with the options of the load generator that runs it.
pub(super) struct NamedLoad {
    pub name: String,
    pub options: String,
    pub statement: String,
    /// Number of rows that one execution reads or writes.
    pub rows: u64,
}

impl NamedLoad {
    pub(super) fn new(name: &str, options: &str, statement: String) -> NamedLoad {
        NamedLoad { name: name.to_owned(), options: options.to_owned(), statement, rows: 1 }
    }

    pub(super) fn measure(&self, target: &StatementTarget, seconds: u32, field: &str) -> Result<f64> {
        target.measure(&format!("{} --seconds {seconds}", self.options), &self.statement, field)
    }
}

/// The load generator `statement-load`, and the node that it connects to.
pub(super) struct StatementTarget {
    program: PathBuf,
    host: String,
}

impl StatementTarget {
    /// Builds the load generator.
    pub(super) fn new(host: String) -> Result<StatementTarget> {
        let program = build::load_generator("native-load")?.with_file_name("statement-load");
        Ok(StatementTarget { program, host })
    }

    pub(super) fn run(&self, options: &str, statement: &str) -> Result<Value> {
        command(&self.program, &format!("--host {} {options}", self.host)).arg(statement).read_json()
    }

    /// Repeats the loads for `seconds`, and prints their rates so that one can see whether they still rise.
    pub(super) fn warm(&self, loads: &[NamedLoad], seconds: u64) -> Result<()> {
        let started = Instant::now();
        while started.elapsed().as_secs() < seconds {
            for load in loads {
                let rate = load.measure(self, 15, RATE)? * load.rows as f64;
                eprintln!("warm-up, {} s: {}: {rate:.0} rows/s", started.elapsed().as_secs(), load.name);
            }
        }
        Ok(())
    }

    /// Runs a load and returns one field of its result.
    pub(super) fn measure(&self, options: &str, statement: &str, field: &str) -> Result<f64> {
        let result = self.run(options, statement)?;
        result[field].as_f64().with_context(|| format!("the load generator did not report {field}"))
    }
}

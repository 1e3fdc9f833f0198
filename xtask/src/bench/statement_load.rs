//! Runs one prepared statement many times, through a Cassandra driver.

use crate::build;
use crate::process::{RunCommand, command};
use anyhow::{Context, Result};
use serde_json::Value;
use std::path::PathBuf;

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

    /// Runs a load and returns one field of its result.
    pub(super) fn measure(&self, options: &str, statement: &str, field: &str) -> Result<f64> {
        let result = self.run(options, statement)?;
        result[field].as_f64().with_context(|| format!("the load generator did not report {field}"))
    }
}

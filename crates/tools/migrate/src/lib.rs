//! Migration from Apache Cassandra, ScyllaDB or another Dunlin cluster: `dunlin migrate check`, `copy` and `verify`.
//!
//! Both clusters are reached through the native protocol, and values pass between them as bytes. `system_schema` reads
//! the source's schema, and `catalog` plans it with Dunlin's own planner.
//! `reader` scans token ranges into rows of cells, each with its write time
//! and expiry, and `writer` turns those into statements. `rejection` binds the same statements without a target.
//! `siblings` writes the rows of tables that keep them, and `roles` copies the roles.
//! `docs/using/migration.md` says what is preserved.

#![deny(clippy::print_stdout, clippy::print_stderr)]
#![allow(
    clippy::disallowed_methods,
    reason = "a tool outside the deterministic core: it uses real time and files"
)]

mod args;
mod catalog;
mod check;
mod checkpoint;
mod compare;
mod connection;
mod copy;
mod identity;
mod members;
mod options;
mod part;
mod reader;
mod rejection;
mod roles;
mod scan;
mod scylla_schema;
mod siblings;
mod system_schema;
mod target;
mod tls;
mod verify;
mod writer;

pub use args::MigrateArgs;

use anyhow::{Result, anyhow};
use args::MigrateCommand;
use dunlin_terminal::explain;
use futures::future::LocalBoxFuture;
use std::process::ExitCode;

/// Runs a subcommand. Its status is a failure if it has listed unsupported objects, rows that will be rejected or
/// were not copied, or differences.
///
/// # Errors
///
/// Fails if the arguments do not fit the clusters, or a request still fails after its retries.
pub fn run(args: MigrateArgs) -> LocalBoxFuture<'static, Result<ExitCode>> {
    // A future is compiled where it is polled. Boxed, it stays in this crate, which is optimised less.
    Box::pin(execute(args))
}

async fn execute(args: MigrateArgs) -> Result<ExitCode> {
    let result = match args.command {
        MigrateCommand::Check(args) => check::run(args).await,
        MigrateCommand::Copy(args) => copy::run(args).await,
        MigrateCommand::Verify(args) => verify::run(args).await,
    };
    // Without its type, a closed pipe is a failure too: success must mean that everything was checked.
    let is_success = result.map_err(|error| anyhow!(explain(&error)))?;
    Ok(if is_success { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

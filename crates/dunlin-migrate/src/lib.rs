//! Migration from Apache Cassandra: `dunlin migrate check`, `copy` and `verify`.
//!
//! Both clusters are reached through the native protocol, and values pass between them as bytes. `catalog` plans the
//! source's schema with Dunlin's own planner. `reader` scans token ranges into rows of cells, each with its write time
//! and expiry, and `writer` turns those into statements. `docs/migration.md` says what is preserved.

#![deny(clippy::print_stdout, clippy::print_stderr)]
#![allow(
    clippy::disallowed_methods,
    reason = "a tool outside the deterministic core: it uses real time and files"
)]

mod args;
mod catalog;
mod checkpoint;
mod connection;
mod copy;
mod identity;
mod part;
mod reader;
mod scan;
mod target;
mod tls;
mod verify;
mod writer;

pub use args::MigrateArgs;

use anyhow::{Result, anyhow};
use args::{MigrateCheckArgs, MigrateCommand, MigrationConsistency};
use catalog::SchemaCatalog;
use connection::{DriverSession, InvalidRequest};
use dunlin_terminal::{explain, outln_or_stop, printable};
use futures::future::LocalBoxFuture;
use part::TablePart;
use reader::PartReader;
use std::process::ExitCode;

/// Runs a subcommand. Its status is a failure if it has listed unsupported objects, rows that were not copied, or
/// differences.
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
        MigrateCommand::Check(args) => check(args).await,
        MigrateCommand::Copy(args) => copy::run(args).await,
        MigrateCommand::Verify(args) => verify::run(args).await,
    };
    // Without its type, a closed pipe is a failure too: success must mean that everything was checked.
    let is_success = result.map_err(|error| anyhow!(explain(&error)))?;
    Ok(if is_success { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Returns whether Dunlin supports all selected objects.
async fn check(args: MigrateCheckArgs) -> Result<bool> {
    let source =
        DriverSession::connect(&args.from, (&args.source).into(), MigrationConsistency::One, None).await?;
    let catalog = SchemaCatalog::read(&source).await?.select(&args.scope)?;
    for object in &catalog.objects {
        let verdict = match &object.definition {
            Ok(_) => "supported".to_owned(),
            Err(reason) => format!("UNSUPPORTED: {reason}"),
        };
        outln_or_stop!("{}: {}", printable(&object.label()), printable(&verdict))?;
        for note in &object.notes {
            outln_or_stop!("  {}", printable(note))?;
        }
        for part in catalog.table(object).into_iter().flat_map(|table| TablePart::of(table, true)) {
            match PartReader::prepare(&source, &part).await {
                Err(error) if error.is::<InvalidRequest>() => {
                    outln_or_stop!("  note: {}", printable(&explain(&error)))?
                }
                result => drop(result?),
            }
        }
    }
    let unsupported = catalog.objects.iter().filter(|object| object.definition.is_err()).count();
    let supported = catalog.objects.len() - unsupported;
    outln_or_stop!(
        "{supported} supported, {unsupported} unsupported. Roles and permissions are not checked or copied."
    )?;
    Ok(unsupported == 0)
}

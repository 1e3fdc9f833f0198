//! `dunlin create-tables`: gives a cluster the default tables that it lacks.

use crate::document::DOCUMENTS_TABLE;
use crate::increment::COUNTERS_TABLE;
use crate::settings::{ConnectArgs, Settings};
use anyhow::{Context as _, ensure};
use clap::Args;
use dunlin_client::TableSchema;
use dunlin_cql::system::CREATE_DEFAULT_TABLES;
use dunlin_terminal::outln;
use std::process::ExitCode;
use std::time::Duration;

/// Default timeout of each statement.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Creates each default table that does not exist.
///
/// # Errors
///
/// Fails if a table cannot be created, or the cluster has a table of another kind under the name `docs` or `counts`.
pub async fn run(args: CreateTablesArgs) -> anyhow::Result<ExitCode> {
    let mut connection = Settings::resolve(&args.connect, None, TIMEOUT)?.connect(0).await?;
    for statement in CREATE_DEFAULT_TABLES {
        connection.execute(statement).await.with_context(|| format!("cannot run `{statement}`"))?;
    }

    let documents = connection.schema(&DOCUMENTS_TABLE.parse()?).await?;
    let counters = connection.schema(&COUNTERS_TABLE.parse()?).await?;
    for (table, kind, has_kind) in [
        (DOCUMENTS_TABLE, "documents", documents.is_some_and(|schema| schema.has_documents)),
        (
            COUNTERS_TABLE,
            "counters with siblings",
            counters.as_ref().is_some_and(TableSchema::has_available_counters),
        ),
    ] {
        ensure!(
            has_kind,
            "{table} already exists without {kind}, and is unchanged: keep {kind} in a table of another name"
        );
    }
    outln!("keyspace dunlin has the tables kv, blobs, docs and counts")?;
    Ok(ExitCode::SUCCESS)
}

#[derive(Args, Debug)]
#[command(
    after_help = "A new cluster has them already. Run this once all nodes of an older one are upgraded. It changes no existing table."
)]
pub struct CreateTablesArgs {
    #[command(flatten)]
    connect: ConnectArgs,
}

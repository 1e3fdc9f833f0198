//! The benchmark's table: either a temporary keyspace that is dropped afterwards, or the user's table, in
//! which only keys with a unique prefix are changed.

use super::plan::BenchPlan;
use crate::progress::with_progress;
use crate::settings::Settings;
use anyhow::{Context, ensure};
use dunlin_client::Connection;
use dunlin_cql::Literal;
use dunlin_cql::syntax::name::Quoted;
use dunlin_terminal::errln;
use dunlin_types::ErrorCode;
use dunlin_types::schema::ColumnType;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::time::timeout;

/// Maximum replication factor per data centre of the benchmark keyspace.
pub(super) const REPLICAS: usize = 3;
/// Maximum time to wait for the table to appear in the schema of every target node.
const SCHEMA_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum time to retry the final DROP KEYSPACE; the cluster may be very busy.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(60);

/// Creates the temporary table if needed, waits until every target node has the table, and completes the plan.
///
/// # Errors
///
/// Fails if a node is unreachable, or the table cannot be created, does not exist, has non-text columns
/// or does not reach every node in time.
pub async fn prepare(plan: &BenchPlan) -> anyhow::Result<()> {
    let table = &plan.table;
    let mut connection = plan.settings.connect(0).await?;
    if let Some(keyspace) = plan.temporary_keyspace().map(Quoted) {
        // Set before CREATE KEYSPACE, which may take effect even if it fails or is interrupted.
        plan.needs_cleanup.store(true, Ordering::Relaxed);
        let replication = replication(&mut connection).await?;
        connection.execute(&format!("CREATE KEYSPACE {keyspace} WITH replication = {replication}")).await?;
        let conflicts = plan.args.conflicts.name();
        let columns = "(key text PRIMARY KEY, value text)";
        connection.execute(&format!("CREATE TABLE {table} {columns} WITH conflicts = '{conflicts}'")).await?;
    }

    let schema = connection.schema(table).await?.with_context(|| format!("table {table} does not exist"))?;
    let ([key], [value]) = (schema.primary_key(), schema.value_columns()) else {
        anyhow::bail!("the benchmark needs one key column and one value column, unlike {table}");
    };
    ensure!(!schema.has_documents, "the benchmark writes texts, but {table} holds documents");
    ensure!(
        key.ty == ColumnType::Text && value.ty == ColumnType::Text,
        "the benchmark needs text keys and values, but {table} maps {} to {}",
        key.ty,
        value.ty
    );

    let known = async {
        for host in 1..plan.settings.hosts.len() {
            let mut connection = plan.settings.connect(host).await?;
            while connection.schema(table).await?.is_none() {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
        anyhow::Ok(())
    };
    let known = timeout(SCHEMA_TIMEOUT, known).await;
    known.with_context(|| format!("timed out waiting for table {table} to reach every node"))??;

    plan.set_columns(key, value);
    plan.needs_cleanup.store(true, Ordering::Relaxed);
    Ok(())
}

/// Drops the temporary keyspace or deletes the written keys. With `--keep`, only reports what remains.
///
/// # Errors
///
/// Fails if the keyspace cannot be dropped in time or the keys cannot be deleted.
pub async fn clean(plan: &BenchPlan) -> anyhow::Result<()> {
    if !plan.needs_cleanup.load(Ordering::Relaxed) {
        return Ok(());
    }
    if plan.args.keep {
        errln!("{}", describe_remaining(plan));
        return Ok(());
    }
    match plan.temporary_keyspace() {
        Some(keyspace) => drop_keyspace(plan, keyspace).await,
        None => for_each_key(plan, "removed", |n| plan.was_written(n), BenchPlan::delete_statement).await,
    }
}

/// Returns a message that describes the benchmark data remaining in the cluster.
pub fn describe_remaining(plan: &BenchPlan) -> String {
    match plan.temporary_keyspace().map(Quoted) {
        Some(name) => format!("keyspace {name} was not dropped: remove it with DROP KEYSPACE {name}"),
        None => format!("keys with prefix {} remain in {}", plan.prefix, plan.table),
    }
}

/// Returns the number of nodes in each data centre.
pub(super) async fn nodes_per_data_centre(
    connection: &mut Connection,
) -> anyhow::Result<BTreeMap<String, usize>> {
    let mut centres: BTreeMap<String, usize> = BTreeMap::new();
    for row in connection.execute("SELECT data_center FROM system.nodes").await?.rows {
        let name = row.into_iter().next().flatten().map_or_else(String::new, |name| name.to_string());
        *centres.entry(name).or_default() += 1;
    }
    Ok(centres)
}

/// Builds the CQL replication map: one replica per node in each data centre, up to three.
async fn replication(connection: &mut Connection) -> anyhow::Result<String> {
    let centres = nodes_per_data_centre(connection).await?;
    let replicas = |nodes: &usize| (*nodes).min(REPLICAS);
    Ok(match centres.len() {
        0 | 1 => {
            let replicas = centres.values().next().map_or(1, replicas);
            format!("{{'class': 'SimpleStrategy', 'replication_factor': {replicas}}}")
        }
        _ => {
            let each =
                centres.iter().map(|(name, n)| format!(", {}: {}", Literal::Text(name.clone()), replicas(n)));
            format!("{{'class': 'NetworkTopologyStrategy'{}}}", each.collect::<String>())
        }
    })
}

/// Drops the keyspace, trying the nodes in turn until one succeeds or `CLEANUP_TIMEOUT` expires.
async fn drop_keyspace(plan: &BenchPlan, keyspace: &str) -> anyhow::Result<()> {
    let Settings { hosts, connector, .. } = &plan.settings;
    let statement = format!("DROP KEYSPACE IF EXISTS {}", Quoted(keyspace));
    let until = Instant::now() + CLEANUP_TIMEOUT;
    let mut hosts = hosts.iter().cycle();
    loop {
        let host = hosts.next().expect("the settings have at least one host");
        let dropped = async { anyhow::Ok(connector.connect(host).await?.execute(&statement).await?) };
        match with_progress(plan.args.progress(), || (format!("dropping {keyspace}"), None), dropped).await {
            Ok(_) => return Ok(()),
            Err(error) if Instant::now() >= until => return Err(error),
            Err(_) => tokio::time::sleep(Duration::from_millis(500)).await,
        }
    }
}

/// Number of connections used for bulk operations.
const LOADERS: u64 = 8;
/// Statements in flight on each connection.
const WINDOW: usize = 64;
/// Maximum number of consecutive statements on one connection that may be rejected as OVERLOADED before the
/// bulk operation fails.
const REJECTED_MAX: usize = 100 * WINDOW;
/// Delay after a round of pipelined statements in which some were rejected as OVERLOADED.
const PAUSE: Duration = Duration::from_millis(100);

/// Writes every benchmark key once.
///
/// # Errors
///
/// Fails if a connection or a write fails, or the cluster stays overloaded.
pub async fn write_all(plan: &BenchPlan) -> anyhow::Result<()> {
    for_each_key(plan, "written", |_| true, BenchPlan::put_statement).await
}

/// Pipelines one statement for each key for which `picked` returns true.
async fn for_each_key(
    plan: &BenchPlan,
    action: &str,
    picked: impl Fn(u64) -> bool,
    statement: fn(&BenchPlan, u64) -> String,
) -> anyhow::Result<()> {
    let done = AtomicU64::new(0);
    let keys = plan.args.keys;
    let loaders = (0..LOADERS).map(|loader| {
        let mine = (loader..keys).step_by(usize::try_from(LOADERS).unwrap_or(1)).filter(|n| picked(*n));
        run_loader(plan, loader, mine, statement, &done)
    });
    let text = || {
        let done = done.load(Ordering::Relaxed);
        let text = format!("{done} of {keys} keys {action} in {}", plan.table);
        (text, Some(done as f64 / keys as f64))
    };
    with_progress(plan.args.progress(), text, futures::future::try_join_all(loaders)).await.map(drop)
}

async fn run_loader(
    plan: &BenchPlan,
    loader: u64,
    mut keys: impl Iterator<Item = u64>,
    statement: fn(&BenchPlan, u64) -> String,
    done: &AtomicU64,
) -> anyhow::Result<()> {
    let mut connection = plan.settings.connect(usize::try_from(loader).unwrap_or(0)).await?;
    let mut window = Vec::new();
    let mut rejected = 0;
    loop {
        window.extend(keys.by_ref().take(WINDOW - window.len()));
        if window.is_empty() {
            return Ok(());
        }

        for n in &window {
            connection.queue(&statement(plan, *n));
        }
        connection.flush().await?;
        for n in std::mem::take(&mut window) {
            match connection.receive().await? {
                Ok(_) => {
                    done.fetch_add(1, Ordering::Relaxed);
                    rejected = 0;
                }
                // Every key must be processed, so retry statements that were shed under load.
                Err(failure) if failure.kind() == Some(ErrorCode::Overloaded) && rejected < REJECTED_MAX => {
                    window.push(n);
                    rejected += 1;
                }
                Err(failure) => return Err(failure.into()),
            }
        }

        if !window.is_empty() {
            tokio::time::sleep(PAUSE).await;
        }
    }
}

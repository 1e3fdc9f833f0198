//! Pipelined bulk operations over all benchmark keys: preloading before reads are measured, and deletion
//! afterwards.

use super::plan::{BenchPlan, with_progress};
use dunlin_types::ErrorCode;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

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

/// Deletes the benchmark keys that may have been written.
///
/// # Errors
///
/// Fails if a connection or a delete fails, or the cluster stays overloaded.
pub async fn remove_written(plan: &BenchPlan) -> anyhow::Result<()> {
    for_each_key(plan, "removed", |n| plan.was_written(n), BenchPlan::delete_statement).await
}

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
    with_progress(plan.args.format, text, futures::future::try_join_all(loaders)).await.map(drop)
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
        window.iter().for_each(|n| connection.queue(&statement(plan, *n)));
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

//! `dunlin migrate copy`. It reports on standard error, so that a closed pipe cannot end it early.

use crate::args::{ClusterAccess, MigrateCopyArgs};
use crate::checkpoint::{CopyCheckpoint, PartProgress};
use crate::connection::InvalidRequest;
use crate::identity::{KEY_COLLISION, KeyCollisions};
use crate::part::{CellLayout, RowVersions, TablePart};
use crate::reader::PartReader;
use crate::scan::{RingPosition, RingScanner, concurrently, count_rows};
use crate::siblings::are_interleaved;
use crate::target::ClusterPair;
use crate::writer::{PartWriter, current_write_time};
use anyhow::{Context, Result};
use dunlin_terminal::{errln, explain};
use std::cell::RefCell;
use std::time::Duration;

/// Time, in microseconds, within which an application's write is expected to reach both clusters.
const DUAL_WRITE_DELAY_US: u64 = 1_000_000;
/// Number of failed rows that are listed for each table.
pub(crate) const FAILURES_SHOWN: u64 = 10;

enum CopiedRow {
    Complete,
    KeyOnly,
    Interleaved,
    /// With the key and the reason.
    Failed(String),
}

/// Returns whether every row and role was copied.
pub(crate) async fn run(args: MigrateCopyArgs) -> Result<bool> {
    let clusters = ClusterPair::connect(&args.clusters).await?;
    if args.schema_only {
        clusters.create_schema().await?;
        let has_all_roles = copy_roles(&args, &clusters).await?;
        errln!("The schema is ready.");
        return Ok(report_roles(has_all_roles));
    }

    let mut sources = Vec::new();
    for part in &clusters.parts {
        sources.push(PartReader::prepare(&clusters.source, part).await?);
    }

    let checkpoint = RefCell::new(CopyCheckpoint::open(&args.checkpoint)?);
    clusters.create_schema().await?;
    let has_all_roles = copy_roles(&args, &clusters).await?;

    let scanner = RingScanner::new(&args.clusters.scan);
    let mut rows = 0;
    let mut failed = 0;
    for source @ PartReader { part, .. } in &sources {
        let result = copy_part(&clusters, source, &scanner, &checkpoint).await;
        // Saved before an error is returned, so that the next run resumes here.
        checkpoint.borrow_mut().save()?;
        let done =
            result.with_context(|| format!("the copy stopped in {part} (the same command resumes it)"))?;

        let copied = done.position.rows.saturating_sub(done.failed);
        errln!("copied {part}: {}", count_rows(copied));
        if done.failed > 0 {
            errln!("  NOT copied completely: {}", count_rows(done.failed));
        }
        if done.key_only > 0 {
            let outcome = match part.table.default_time_to_live_s {
                0 => "such rows never expire",
                _ => "the table's default applies",
            };
            errln!("  note: no TTL can be read for {} with only a key; {outcome}", count_rows(done.key_only));
        }
        if done.interleaved > 0 {
            errln!(
                "  note: in {}, no sibling had the latest value of every column; until the siblings are resolved, \
                 a driver that selects no context sees the values of the latest sibling",
                count_rows(done.interleaved)
            );
        }
        (rows, failed) = (rows + copied, failed + done.failed);
    }

    checkpoint.into_inner().finish(clusters.parts.iter().map(ToString::to_string))?;
    match failed {
        0 => errln!("Copied {}. Compare the clusters with `dunlin migrate verify`.", count_rows(rows)),
        _ => errln!(
            "Copied {}; {failed} failed. See `dunlin migrate verify` and its --repair.",
            count_rows(rows)
        ),
    }
    Ok(report_roles(has_all_roles) && failed == 0)
}

/// Ends the output with a warning unless all roles were copied, and returns whether they were.
fn report_roles(has_all_roles: bool) -> bool {
    if !has_all_roles {
        errln!("Some roles or grants were NOT copied; they are listed above.");
    }
    has_all_roles
}

/// Copies the roles if both clusters have logins. Returns `false` if a role or a grant was not copied.
async fn copy_roles(args: &MigrateCopyArgs, clusters: &ClusterPair) -> Result<bool> {
    let sides: [ClusterAccess; 2] = [(&args.clusters.source).into(), (&args.clusters.target).into()];
    match sides.each_ref().map(|side| side.login.is_some()) {
        _ if args.without_roles => {}
        [true, true] => return Ok(clusters.copy_roles(args.merge_roles).await? == 0),
        [true, false] => errln!("note: roles are not copied without a login to the target (--to-user)"),
        [false, _] if clusters.source.is_dunlin && sides[0].tls_identity.is_some() => {
            errln!("note: roles are not copied without a login to the source (--from-user)")
        }
        [false, _] => {}
    }
    Ok(true)
}

async fn copy_part(
    clusters: &ClusterPair,
    source: &PartReader<'_>,
    scanner: &RingScanner,
    checkpoint: &RefCell<CopyCheckpoint>,
) -> Result<PartProgress> {
    let part = source.part;
    let name = source.part.to_string();
    let target = PartReader::prepare(&clusters.target, part).await?;
    let writer = PartWriter::prepare(&target).await?;

    let from = clusters.source.table_id(&part.table).await?;
    let to = clusters.target.table_id(&part.table).await?;
    let start =
        resume(checkpoint.borrow_mut().part(&name), part, format!("{from} {to} {}", part.select(&[])));
    let collisions = KeyCollisions::new(source);
    if start.rows > 0 {
        collisions.resume();
    }

    let process = async |rows: Vec<RowVersions>| {
        wait_for_list_writes(part, &rows).await?;
        concurrently(rows.iter().map(|row| copy_row(part, &writer, &collisions, row))).await
    };
    let advanced = |outcomes: Vec<CopiedRow>, position: &RingPosition| {
        let mut checkpoint = checkpoint.borrow_mut();
        let progress = checkpoint.part(&name);
        progress.position = position.clone();
        for outcome in outcomes {
            match outcome {
                CopiedRow::Complete => {}
                CopiedRow::KeyOnly => progress.key_only += 1,
                CopiedRow::Interleaved => progress.interleaved += 1,
                CopiedRow::Failed(text) => {
                    progress.failed += 1;
                    if progress.failed <= FAILURES_SHOWN {
                        errln!("{part} WHERE {text}");
                    }
                }
            }
        }
        checkpoint.save_if_due()
    };

    scanner.scan("copying", source, start, process, advanced).await?;
    Ok(checkpoint.borrow_mut().part(&name).clone())
}

/// Returns the position to start from, and resets `saved` if it belongs to another table.
fn resume(saved: &mut PartProgress, part: &TablePart, identity: String) -> RingPosition {
    if saved.identity == identity {
        errln!("resuming {part} after {}", count_rows(saved.position.rows));
    } else {
        if !saved.identity.is_empty() {
            errln!("starting {part} again: it was altered, truncated or replaced since the checkpoint");
        }
        *saved = PartProgress { identity, ..PartProgress::default() };
    }
    saved.position.clone()
}

async fn copy_row(
    part: &TablePart,
    writer: &PartWriter<'_>,
    collisions: &KeyCollisions<'_>,
    row: &RowVersions,
) -> Result<CopiedRow> {
    if collisions.collides(&row.key).await? {
        return Ok(CopiedRow::Failed(format!("{}: {KEY_COLLISION}", part.key_text(&row.key))));
    }
    let reason = match writer.merge(row).await {
        Ok(true) if row.cells().next().is_none() && row.versions.iter().all(|row| row.expiry.is_none()) => {
            return Ok(CopiedRow::KeyOnly);
        }
        Ok(true) if are_interleaved(part, &row.versions) => return Ok(CopiedRow::Interleaved),
        Ok(true) => return Ok(CopiedRow::Complete),
        Ok(false) if part.keeps_siblings() => {
            "the target has a value or a deletion that the source lacks".to_owned()
        }
        Ok(false) => "a counter already has another value on the target".to_owned(),
        Err(error) if error.is::<InvalidRequest>() => explain(&error),
        Err(error) => return Err(error),
    };
    Ok(CopiedRow::Failed(format!("{}: {reason}", part.key_text(&row.key))))
}

/// Waits until the application's recent writes of list elements have also reached the target. One that arrived after
/// the copy could add its elements again.
async fn wait_for_list_writes(part: &TablePart, rows: &[RowVersions]) -> Result<()> {
    let columns =
        rows.iter().flat_map(|row| &row.versions).flat_map(|row| part.columns.iter().zip(&row.columns));
    let elements =
        columns.filter(|(column, _)| column.layout == CellLayout::List).flat_map(|(_, cells)| cells);
    let now = current_write_time()?;
    let age = elements.map(|cell| now.saturating_sub(cell.written).max(0).unsigned_abs()).min();
    if let Some(delay) = age.and_then(|age| DUAL_WRITE_DELAY_US.checked_sub(age)) {
        tokio::time::sleep(Duration::from_micros(delay)).await;
    }
    Ok(())
}

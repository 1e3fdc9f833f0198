//! `dunlin migrate check`.

use crate::args::MigrateCheckArgs;
use crate::catalog::SchemaCatalog;
use crate::connection::{DriverSession, InvalidRequest};
use crate::copy::FAILURES_SHOWN;
use crate::identity::{KEY_COLLISION, KeyCollisions};
use crate::part::{RowVersions, TablePart};
use crate::reader::PartReader;
use crate::rejection::RowChecker;
use crate::scan::{RingPosition, RingScanner, concurrently, count_rows};
use crate::writer::current_write_time;
use anyhow::{Context, Result};
use dunlin_terminal::{explain, outln_or_stop, printable};
use dunlin_types::schema::Schema;
use std::cell::Cell;

/// Returns whether Dunlin supports all selected objects, and accepts their rows.
pub(crate) async fn run(args: MigrateCheckArgs) -> Result<bool> {
    let MigrateCheckArgs { from, scan, .. } = &args;
    let data_center = scan.from_data_center.as_deref();
    let source =
        DriverSession::connect(from, (&args.source).into(), scan.from_consistency, data_center).await?;
    let catalog = SchemaCatalog::read(&source).await?.select(&args.scope)?;
    let mut is_copyable = report_schema(&catalog)?;

    let scanner = RingScanner::new(scan);
    let mut rejected = 0;
    for part in catalog.tables().flat_map(|table| TablePart::of(table, !scan.without_element_times)) {
        let reader = match PartReader::prepare(&source, &part).await {
            Err(error) if error.is::<InvalidRequest>() => {
                outln_or_stop!("{}", printable(&explain(&error)))?;
                is_copyable = false;
                continue;
            }
            result => result?,
        };
        if !args.schema_only {
            let result = report_rows(&reader, &catalog.schema, &scanner).await;
            rejected += result.with_context(|| format!("cannot check {part}"))?;
        }
    }

    if rejected > 0 {
        outln_or_stop!(
            "{} WILL BE REJECTED. Change such rows in the source; \
             invalid write times can also be replaced by `dunlin migrate verify --repair`.",
            count_rows(rejected)
        )?;
    }
    if !args.schema_only {
        outln_or_stop!("The target's configured limits and existing rows are not checked.")?;
    }
    Ok(is_copyable && rejected == 0)
}

/// Lists the objects, and returns whether all are supported.
fn report_schema(catalog: &SchemaCatalog) -> Result<bool> {
    for object in &catalog.objects {
        let verdict = match &object.definition {
            Ok(_) => "supported".to_owned(),
            Err(reason) => format!("UNSUPPORTED: {reason}"),
        };
        outln_or_stop!("{}: {}", printable(&object.label()), printable(&verdict))?;
        for note in &object.notes {
            outln_or_stop!("  {}", printable(note))?;
        }
    }
    let unsupported = catalog.objects.iter().filter(|object| object.definition.is_err()).count();
    let supported = catalog.objects.len() - unsupported;
    outln_or_stop!(
        "{supported} supported, {unsupported} unsupported. Roles and permissions are not checked."
    )?;
    Ok(unsupported == 0)
}

/// Lists the first rows of a part that a copy will fail to write, and returns the number of all such rows.
async fn report_rows(source: &PartReader<'_>, schema: &Schema, scanner: &RingScanner) -> Result<u64> {
    let part = source.part;
    let checker = RowChecker::prepare(part, schema).await?;
    let collisions = KeyCollisions::new(source);
    let rejected = Cell::new(0u64);
    let check = async |row: RowVersions| -> Result<()> {
        let reason = if collisions.collides(&row.key).await? {
            Some(KEY_COLLISION.to_owned())
        } else {
            checker.rejection(&row, current_write_time()?)
        };
        let Some(reason) = reason else { return Ok(()) };
        rejected.update(|count| count + 1);
        if rejected.get() <= FAILURES_SHOWN {
            outln_or_stop!("{part} WHERE {}: {}", part.key_text(&row.key), printable(&reason))?;
        }
        Ok(())
    };
    let process = async |rows: Vec<RowVersions>| concurrently(rows.into_iter().map(&check)).await;
    let rows = scanner.scan("checking", source, RingPosition::default(), process, |_, _| Ok(())).await?;
    outln_or_stop!("{part}: {}, {} will be rejected", count_rows(rows), rejected.get())?;
    Ok(rejected.get())
}

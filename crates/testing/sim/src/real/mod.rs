//! The `check` subcommand's additions to [`dunlin_check::real`], which verifies real clusters: registers, locks and
//! counters, saved histories, and their export to other checkers.

mod jepsen;
mod saved_run;
mod serial_client;
mod serial_statement;
mod serial_summary;

pub use jepsen::JepsenFormat;
pub use saved_run::SavedRun;
pub use serial_statement::create_serial_tables;

use dunlin_check::oracle::{Rule, Violation};
use dunlin_check::real::{CheckReport, CheckRun, Note, write_file};
use futures::future::join;
use parking_lot::Mutex;
use serial_client::{SerialRun, run_serial_clients};
use serial_summary::SerialSummary;
use std::path::Path;

/// Like [`CheckRun::run_and_check`], with `serial_clients` further clients that use registers, locks and counters.
/// They need [`create_serial_tables`]. The `notes` that exist at the end of the run become part of its history.
///
/// # Errors
///
/// Fails if interrupted, or if the history cannot be saved.
pub async fn run_and_check(
    check: &CheckRun,
    serial_clients: u32,
    notes: &Mutex<Vec<Note>>,
    history: Option<&Path>,
) -> anyhow::Result<CheckReport> {
    let serial = SerialRun::new(check);
    let run = async {
        let until = check.nodes.now() + check.options.duration;
        join(check.run_clients(until), run_serial_clients(&serial, serial_clients, until)).await;
        let deadline = check.quiesce().await;
        serial.read_final_counters(deadline).await?;
        check.last_reads(deadline).await
    };
    let end = check.unless_interrupted(run).await?;
    let record = check.record(end, notes.lock().clone());
    let run = SavedRun { record, serial: serial.history.into_inner() };
    let mut report = run.report();
    check.report_failures(&run.record, &mut report);
    report.failures.extend(serial.failures.into_inner());
    let totals = SerialSummary::of(&run.serial);
    if totals != SerialSummary::default() && (totals.applied == 0 || totals.increments == 0) {
        let message = "no conditional statement was applied, or no counter was incremented".to_owned();
        report.violations.push(Violation { rule: Rule::NOT_HEALED, message }.to_string());
    }
    let saved = history.map_or(Ok(()), |file| write_file(file, |out| run.save(out)));
    check.clean_up_if_passed(&mut report).await;
    saved.map(|()| report)
}

//! Prints a run's log to standard error, with the virtual time and the machine of each line.

use dunlin_testkit::executor::{MachineId, current_time_and_machine};
use std::fmt;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::FormatTime;
use tracing_subscriber::prelude::*;

struct VirtualTime;

impl FormatTime for VirtualTime {
    fn format_time(&self, w: &mut Writer<'_>) -> fmt::Result {
        let (now, MachineId(host)) = current_time_and_machine();
        let seconds = now as f64 / 1e9;
        if host == 0 { write!(w, "{seconds:>12.6} --") } else { write!(w, "{seconds:>12.6} n{host}") }
    }
}

/// Installs a global subscriber that prints the log lines matching `filter`.
///
/// # Errors
///
/// Fails if the filter is invalid or a global subscriber is already installed.
pub fn show(filter: &str) -> anyhow::Result<()> {
    let filter: Targets = filter.parse()?;
    crate::log_check::disable_collection();
    let lines = tracing_subscriber::fmt::layer()
        .with_timer(VirtualTime)
        .with_writer(std::io::stderr)
        .with_ansi(false);
    Ok(tracing_subscriber::registry().with(filter).with(lines).try_init()?)
}

//! Formatting of sizes and times in messages, and the progress display.

use bytesize::ByteSize;
use dunlin_terminal::ProgressReporter;

/// Formats a number of bytes in binary units.
pub fn format_size(bytes: u64) -> String {
    ByteSize(bytes).display().iec().to_string()
}

/// Updates the progress bar with `done` of `total` bytes; `activity` names the activity, such as sent or read.
pub fn show_progress(progress: &mut ProgressReporter, done: u64, total: u64, activity: &str) {
    let share = done as f64 / total.max(1) as f64;
    progress.show(&format!("{} of {} {activity}", format_size(done), format_size(total)), Some(share));
}

/// Formats microseconds since the Unix epoch as a UTC timestamp with second precision.
pub fn format_time(us: u64) -> String {
    let seconds = i64::try_from(us / 1_000_000).unwrap_or_default();
    jiff::Timestamp::from_second(seconds).map_or_else(|_| "?".to_owned(), |time| time.to_string())
}

//! Progress reporting on standard error: a progress bar on a terminal, and occasional lines otherwise.

#![allow(clippy::disallowed_methods, reason = "progress is shown in real time")]

use crate::{Format, errln};
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use std::io::IsTerminal as _;
use std::time::{Duration, Instant};

/// Delay before the first progress line when standard error is not a terminal, so that short operations print
/// nothing.
const FIRST_LINE_DELAY: Duration = Duration::from_secs(3);
/// Interval between progress lines.
const LINE_INTERVAL: Duration = Duration::from_secs(10);
/// Resolution of the progress bar.
const STEPS: u64 = 1000;

/// Progress indicator for one operation. Dropping it clears the bar.
pub struct ProgressReporter(ProgressDisplay);

enum ProgressDisplay {
    Bar { bar: ProgressBar, known: bool },
    Lines { since: Instant, next_line_after: Duration },
    Silent,
}

impl ProgressReporter {
    /// Creates a reporter that draws a bar if standard error is a terminal, and prints lines otherwise.
    pub fn start() -> ProgressReporter {
        ProgressReporter(if std::io::stderr().is_terminal() {
            ProgressDisplay::Bar { bar: bar(), known: false }
        } else {
            ProgressDisplay::Lines { since: Instant::now(), next_line_after: FIRST_LINE_DELAY }
        })
    }

    /// Starts a reporter that is silent if the output is for a program.
    pub fn for_format(format: Format) -> ProgressReporter {
        if format == Format::Json { ProgressReporter::silent() } else { ProgressReporter::start() }
    }

    /// Creates a reporter that prints nothing, for when standard error is parsed by programs.
    pub fn silent() -> ProgressReporter {
        ProgressReporter(ProgressDisplay::Silent)
    }

    /// Updates the status text and, if known, the fraction completed. Cheap enough to call on every step.
    pub fn show(&mut self, text: &str, share: Option<f64>) {
        match &mut self.0 {
            ProgressDisplay::Silent => {}
            ProgressDisplay::Bar { bar, known } => {
                if *known != share.is_some() {
                    *known = share.is_some();
                    bar.set_style(style(*known));
                }
                bar.set_position(share.map_or(0, |share| (share.clamp(0.0, 1.0) * STEPS as f64) as u64));
                bar.set_message(crate::printable(text));
                bar.tick();
            }
            ProgressDisplay::Lines { since, next_line_after } => {
                let elapsed = since.elapsed();
                if elapsed >= *next_line_after {
                    *next_line_after = elapsed + LINE_INTERVAL;
                    errln!("{} ({} s)", crate::printable(text), elapsed.as_secs());
                }
            }
        }
    }
}

impl Drop for ProgressReporter {
    fn drop(&mut self) {
        if let ProgressDisplay::Bar { bar, .. } = &self.0 {
            bar.finish_and_clear();
        }
    }
}

fn bar() -> ProgressBar {
    ProgressBar::with_draw_target(Some(STEPS), ProgressDrawTarget::stderr_with_hz(10))
        .with_style(style(false))
}

fn style(known: bool) -> ProgressStyle {
    let template = if known { "{spinner} {bar:30} {msg} {elapsed}" } else { "{spinner} {msg} {elapsed}" };
    ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar())
}

//! The display of progress while a future runs.

use dunlin_terminal::ProgressReporter;
use std::time::Duration;

/// Interval between two progress updates.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

/// Runs `work` while `progress` shows what `text` returns: a status and, if known, the fraction completed.
pub async fn with_progress<T>(
    mut progress: ProgressReporter,
    mut text: impl FnMut() -> (String, Option<f64>),
    work: impl Future<Output = T>,
) -> T {
    tokio::pin!(work);
    loop {
        let (text, share) = text();
        progress.show(&text, share);
        tokio::select! {
            biased;
            done = &mut work => return done,
            () = tokio::time::sleep(PROGRESS_INTERVAL) => {}
        }
    }
}

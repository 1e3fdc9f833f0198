//! Requests on a schedule, over a connection that hides no fault.

use crate::connection::NativeConnection;
use crate::frames::{self, QUERY};
use anyhow::Result;
use std::io::Write;
use std::time::{Duration, Instant};

/// Silence after which the unanswered requests of a connection count as failed.
const SILENCE_MAX: Duration = Duration::from_secs(20);

/// The outcome of a scheduled request.
pub(super) struct RequestOutcome {
    /// The time at which it was due, from the start of the load.
    pub due: Duration,
    /// The time from then until its response, or until the client gave up.
    pub latency: Duration,
    pub error: Option<String>,
}

/// Connects to a node of either database.
pub(super) fn connect(ip: &str) -> Result<NativeConnection> {
    NativeConnection::open(ip, SILENCE_MAX)
}

/// Sends each statement when it is due after `start`, whether or not earlier ones were answered. Each has its own
/// stream id, so there may be 32,768 at most.
pub(super) fn run_schedule(
    mut connection: NativeConnection,
    start: Instant,
    schedule: &[(Duration, String)],
) -> Result<Vec<RequestOutcome>> {
    let mut output = connection.socket().try_clone()?;
    let mut responses = vec![None; schedule.len()];
    std::thread::scope(|scope| {
        scope.spawn(|| {
            (0..).zip(schedule).try_for_each(|(stream, (due, statement))| {
                std::thread::sleep(due.saturating_sub(start.elapsed()));
                output.write_all(&frames::request(stream, QUERY, &frames::query(statement)))
            })
        });

        for _ in schedule {
            let Ok(response) = connection.receive() else { break };
            if let Some(slot) = responses.get_mut(usize::from(response.stream)) {
                *slot = Some((start.elapsed(), response.into_body().err().map(|error| error.to_string())));
            }
        }
    });

    let outcomes = schedule.iter().zip(responses).map(|(&(due, _), response)| {
        let (ended, error) = response.unwrap_or_else(|| (start.elapsed(), Some("no response".to_owned())));
        RequestOutcome { due, latency: ended.saturating_sub(due), error }
    });
    Ok(outcomes.collect())
}

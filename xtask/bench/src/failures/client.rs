//! A client of the native protocol that keeps to one node and never retries, so that it hides no fault.

use crate::frames::{self, ERROR, QUERY, QUORUM, ResponseFrame, STARTUP, long_string};
use anyhow::{Context, Result, bail};
use std::io::Write;
use std::net::TcpStream;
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

/// A connection whose statements run at QUORUM, unless they name a level.
pub(super) struct DirectClient(TcpStream);

impl DirectClient {
    pub(super) fn connect(ip: &str) -> Result<DirectClient> {
        let stream = TcpStream::connect((ip, 9042)).with_context(|| format!("cannot connect to {ip}"))?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(SILENCE_MAX))?;
        stream.set_write_timeout(Some(SILENCE_MAX))?;

        let mut client = DirectClient(stream);
        client.call(&frames::request(0, STARTUP, b"\0\x01\0\x0bCQL_VERSION\0\x053.0.0"))?;
        Ok(client)
    }

    /// Executes a statement that must succeed, and returns the body of its result.
    pub(super) fn execute(&mut self, statement: &str) -> Result<Vec<u8>> {
        self.call(&query(0, statement)).with_context(|| format!("{statement:.200}"))
    }

    /// Sends each statement when it is due after `start`, whether or not earlier ones were answered. Each has its own
    /// stream id, so there may be 32,768 at most.
    pub(super) fn run(self, start: Instant, schedule: &[(Duration, String)]) -> Vec<RequestOutcome> {
        let mut responses = vec![None; schedule.len()];
        std::thread::scope(|scope| {
            scope.spawn(|| {
                (0..).zip(schedule).try_for_each(|(stream, (due, statement))| {
                    std::thread::sleep(due.saturating_sub(start.elapsed()));
                    (&self.0).write_all(&query(stream, statement))
                })
            });

            for _ in schedule {
                let Ok(response) = frames::read(&mut &self.0) else { break };
                if let Some(slot) = responses.get_mut(usize::from(response.stream)) {
                    *slot = Some((start.elapsed(), error_of(&response)));
                }
            }
        });

        let outcomes = schedule.iter().zip(responses).map(|(&(due, _), response)| {
            let (ended, error) =
                response.unwrap_or_else(|| (start.elapsed(), Some("no response".to_owned())));
            RequestOutcome { due, latency: ended.saturating_sub(due), error }
        });
        outcomes.collect()
    }

    fn call(&mut self, request: &[u8]) -> Result<Vec<u8>> {
        self.0.write_all(request)?;
        let response = frames::read(&mut self.0).context("no response")?;
        match error_of(&response) {
            Some(message) => bail!(message),
            None => Ok(response.body),
        }
    }
}

fn query(stream: u16, statement: &str) -> Vec<u8> {
    let flags = [0];
    frames::request(stream, QUERY, &[&long_string(statement)[..], &QUORUM, &flags].concat())
}

/// Returns the printable text of an error response, after its code and the length of its message.
fn error_of(response: &ResponseFrame) -> Option<String> {
    let text = response.body.iter().skip(6).take_while(|byte| !byte.is_ascii_control());
    (response.opcode == ERROR).then(|| text.copied().map(char::from).collect())
}

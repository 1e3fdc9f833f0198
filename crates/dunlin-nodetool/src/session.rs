//! The connection to the node that a subcommand asks, and the pauses between its polls.

#![allow(clippy::disallowed_methods, reason = "command-line tools run on tokio, never in the simulator")]

use crate::args::NodetoolCli;
use dunlin_admin::client::{AdminClient, AdminResult, POLL_EVERY};
use dunlin_admin::endpoint::Endpoint;
use dunlin_terminal::ProgressReporter;
use tokio::time::{Instant, sleep};

/// A connection to a node, and the display of the progress of what it does.
pub struct NodeSession {
    pub admin: AdminClient,
    pub progress: ProgressReporter,
}

impl NodeSession {
    /// Connects to the node on the command line. With `retries`, tries until it responds: a node that was just
    /// started may first have a long commit log to replay.
    ///
    /// # Errors
    ///
    /// Returns the last connection error, at the latest when `--timeout` expires.
    pub async fn connect(
        cli: &NodetoolCli,
        retries: bool,
        mut progress: ProgressReporter,
    ) -> anyhow::Result<NodeSession> {
        let address = cli.address()?;
        let began = Instant::now();
        loop {
            let left = cli.timeout.map(|limit| limit.saturating_sub(began.elapsed()));
            match AdminClient::connect(&address, left, cli.token_file.clone()).await {
                Err(error) if retries && left.is_none_or(|left| left > POLL_EVERY) => {
                    progress.show(&format!("waiting for a node: {error}"), None);
                    sleep(POLL_EVERY).await;
                }
                admin => return Ok(NodeSession { admin: admin?, progress }),
            }
        }
    }

    /// Runs a long operation to its end; see [`AdminClient::call_and_wait`].
    pub async fn run<E: Endpoint>(&mut self, endpoint: E, request: &E::Request) -> AdminResult<E::Response> {
        self.admin.call_and_wait(endpoint, request, &mut self.progress).await
    }

    /// Shows progress and pauses before the next poll. Returns false if `--timeout` has expired.
    pub async fn pause(&mut self, text: &str, share: Option<f64>) -> bool {
        self.progress.show(text, share);
        sleep(POLL_EVERY).await;
        !self.admin.is_past_deadline()
    }
}

//! The connection to the node that a subcommand asks, the pauses between its polls, and the fan-out of requests
//! to every node of the cluster, through each node's admin port.

#![allow(clippy::disallowed_methods, reason = "command-line tools run on tokio, never in the simulator")]

use crate::args::NodetoolCli;
use anyhow::{bail, ensure};
use dunlin_admin::endpoint::{self as api, Endpoint};
use dunlin_admin::{InfoResponse, NodeStatusEntry, StatusResponse};
use dunlin_admin_client::{AdminClient, AdminResult, POLL_EVERY, admin_address};
use dunlin_terminal::ProgressReporter;
use futures::{StreamExt, stream};
use std::time::Duration;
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
            match AdminClient::connect(&address, left, &cli.credentials).await {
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

    /// Shows progress and pauses before the next poll.
    pub async fn pause(&mut self, text: &str, share: Option<f64>) {
        self.progress.show(text, share);
        sleep(POLL_EVERY).await;
    }

    /// Asks for the progress of work that the previous response has shown to be unfinished.
    ///
    /// # Errors
    ///
    /// Fails with the message `pending` if `--timeout` expires before the response, and otherwise as
    /// [`AdminClient::poll`].
    pub async fn poll_again<E: Endpoint>(
        &mut self,
        endpoint: E,
        request: &E::Request,
        pending: &str,
    ) -> AdminResult<E::Response> {
        match self.admin.poll(endpoint, request).await {
            Err(_) if self.admin.is_past_deadline() => bail!("{pending}"),
            reply => reply,
        }
    }
}

/// Maximum number of nodes queried concurrently.
const CONCURRENCY: usize = 32;

/// The cluster's nodes, as reported by the node that was contacted first.
pub struct Members {
    /// Cluster status, excluding nodes that have left.
    pub status: StatusResponse,
    /// Host id of the node contacted first. It is reached at the command-line address, which may be a tunnel.
    first: String,
}

impl Members {
    /// Fetches the list of nodes from the node on the command line, within `limit`.
    ///
    /// # Errors
    ///
    /// Fails if that node cannot be reached, or the status or info request fails or cannot be parsed.
    pub async fn fetch(cli: &NodetoolCli, limit: Option<Duration>) -> anyhow::Result<Members> {
        let mut admin = AdminClient::connect(&cli.address()?, limit, &cli.credentials).await?;
        let mut status = admin.call(api::Status, &()).await?.read()?;
        status.nodes.retain(|node| node.state != "left");
        Ok(Members { status, first: admin.call(api::Info, &()).await?.read()?.host_id })
    }

    /// Runs `request` against every node and returns the results in node order. `limit` is the timeout per
    /// node.
    ///
    /// # Errors
    ///
    /// A node's result is an error if it cannot be reached, if a different node responds at its address, or
    /// if `request` fails.
    pub async fn each<T>(
        &self,
        cli: &NodetoolCli,
        limit: Option<Duration>,
        request: impl AsyncFn(AdminClient, InfoResponse) -> anyhow::Result<T>,
    ) -> Vec<(&NodeStatusEntry, anyhow::Result<T>)> {
        let one = async |node: &NodeStatusEntry| {
            let address = match &node.admin {
                _ if node.host_id == self.first => cli.address()?,
                Some(address) => admin_address(Some(address.as_str()), None)?,
                None => bail!("the node's admin address is unknown"),
            };
            let mut admin = AdminClient::connect(&address, limit, &cli.credentials).await?;
            let info = admin.call(api::Info, &()).await?.read()?;
            // A node that advertises a loopback address would be confused with whichever node runs on this
            // machine.
            ensure!(
                info.host_id == node.host_id,
                "{address} reaches {} from this machine, which is the wrong node: give {} a non-loopback \
                 admin.address",
                info.name,
                node.name
            );
            request(admin, info).await
        };

        let responses: Vec<_> =
            stream::iter(&self.status.nodes).map(&one).buffered(CONCURRENCY).collect().await;
        self.status.nodes.iter().zip(responses).collect()
    }
}

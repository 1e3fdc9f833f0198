//! Asks every node of the cluster, each at its own admin port.

use crate::args::Cli;
use crate::http::{Admin, Place, read};
use anyhow::{Context, ensure};
use dunlin_admin::{Info, NodeNow, Status};
use futures::{StreamExt, stream};
use std::time::Duration;

/// Nodes that are asked at a time.
const AT_ONCE: usize = 32;

/// The nodes as one of them knows them.
#[derive(Default)]
pub struct Members {
    /// Without those that have left.
    pub status: Status,
    /// The host id of that one: it is reached as the command line says, which may be through a tunnel.
    first: String,
}

impl Members {
    /// Asks for them.
    pub async fn of(admin: &mut Admin) -> anyhow::Result<Members> {
        let mut status: Status = read(&admin.get("/api/v1/status").await?)?;
        status.nodes.retain(|node| node.state != "left");
        Ok(Members { status, first: read::<Info>(&admin.get("/api/v1/info").await?)?.host_id })
    }

    /// What `ask` comes to at each, in their order; `limit` is for one node.
    pub async fn each<T>(
        &self,
        cli: &Cli,
        limit: Option<Duration>,
        ask: impl AsyncFn(&mut Admin, Info) -> anyhow::Result<T>,
    ) -> Vec<(&NodeNow, anyhow::Result<T>)> {
        let one = async |node: &NodeNow| {
            let place = match node.host_id == self.first {
                true => Place::named(cli.host.as_deref(), cli.port)?,
                false => {
                    Place::named(Some(node.admin.as_deref().context("its admin port is not known")?), None)?
                }
            };
            let mut admin = Admin::connect(&place, limit, cli.token_file.clone()).await?;
            let info: Info = read(&admin.get("/api/v1/info").await?)?;
            // Every node's loopback address leads to this computer's.
            ensure!(
                info.host_id == node.host_id,
                "{place} is {} from here: give {} an admin.address on the network",
                info.name,
                node.name
            );
            ask(&mut admin, info).await
        };
        let answers: Vec<_> = stream::iter(&self.status.nodes).map(&one).buffered(AT_ONCE).collect().await;
        self.status.nodes.iter().zip(answers).collect()
    }
}

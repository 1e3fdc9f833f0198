//! `nodetool indexes`, which asks every node how far it has built its secondary indexes.

use crate::args::NodetoolCli;
use crate::render::CommandReport;
use crate::render::format::{lines, plain_table, size};
use crate::session::{Members, NodeSession};
use anyhow::{anyhow, ensure};
use dunlin_admin::{IndexStatus, endpoint as api};
use dunlin_terminal::printable;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Pause between two polls, each of which connects to every node.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Returns the indexes of all nodes; with `wait`, once the nodes that respond have built them all.
///
/// # Errors
///
/// Fails if the first node cannot list the members, or the timeout expires. Other nodes' errors are in the result.
#[allow(clippy::disallowed_methods, reason = "command-line tools wait in real time")]
pub async fn run(cli: &NodetoolCli, first: &mut NodeSession, wait: bool) -> anyhow::Result<CommandReport> {
    let members = Members::fetch(cli, cli.timeout).await?;
    loop {
        let mut cluster = ClusterIndexes::default();
        let responses =
            members.each(cli, cli.timeout, async |mut admin, _| admin.call(api::Indexes, &()).await?.read());
        for (node, response) in responses.await {
            let name = node.name.clone();
            match response {
                Ok(indexes) => cluster.nodes.push(NodeIndexes { name, indexes }),
                Err(error) => cluster.errors.extend([(name, dunlin_terminal::explain(&error))]),
            }
        }
        let Some((build, share)) = cluster.slowest_build().filter(|_| wait) else {
            let failed: Vec<_> = cluster.errors.keys().map(String::as_str).collect();
            let failure = (!failed.is_empty())
                .then(|| anyhow!("the state of the indexes is unknown on {}", failed.join(", ")));
            return Ok(CommandReport { failure, ..CommandReport::of(&cluster, &text(&cluster)) });
        };
        ensure!(!first.admin.is_past_deadline(), "--timeout expired: {build}");
        first.progress.show(&build, Some(share));
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The secondary indexes of all nodes.
#[derive(Default, Serialize)]
struct ClusterIndexes {
    /// The indexes of each node that responded.
    nodes: Vec<NodeIndexes>,
    /// The error of each other node, by its name.
    errors: BTreeMap<String, String>,
}

/// The secondary indexes of one node.
#[derive(Serialize)]
struct NodeIndexes {
    /// Name of the node.
    name: String,
    /// The node's response.
    indexes: Vec<IndexStatus>,
}

/// The keyspace, table and name of an index.
type IndexPath<'a> = [&'a str; 3];

fn path(index: &IndexStatus) -> IndexPath<'_> {
    [&index.keyspace, &index.table, &index.name]
}

/// Returns the fraction of the table's data that is indexed.
fn share(index: &IndexStatus) -> f64 {
    if index.is_built { 1.0 } else { index.indexed_bytes as f64 / index.data_bytes.max(1) as f64 }
}

impl ClusterIndexes {
    /// Returns each pair of an index and a node's name, with no status if the node's schema lacks the index.
    fn builds(&self) -> impl Iterator<Item = (IndexPath<'_>, &str, Option<&IndexStatus>)> {
        let paths: BTreeSet<_> = self.nodes.iter().flat_map(|node| &node.indexes).map(path).collect();
        paths.into_iter().flat_map(|wanted| {
            self.nodes.iter().map(move |NodeIndexes { name, indexes }| {
                (wanted, name.as_str(), indexes.iter().find(|index| path(index) == wanted))
            })
        })
    }

    /// Describes the unfinished build that is furthest behind, with the fraction that it has completed.
    fn slowest_build(&self) -> Option<(String, f64)> {
        let unfinished = self.builds().filter(|(_, _, status)| !status.is_some_and(|status| status.is_built));
        let shares = unfinished.map(|(path, node, status)| (path, node, status.map_or(0.0, share)));
        let ([keyspace, _, name], node, share) = shares.min_by(|a, b| a.2.total_cmp(&b.2))?;
        Some((printable(&format!("{node} is building {keyspace}.{name}")), share))
    }
}

/// Renders one line for each index on each node, and one for each node that did not respond.
fn text(cluster: &ClusterIndexes) -> String {
    let mut table = plain_table(["Index", "Table", "Node", "State", "Size on disk"]);
    for ([keyspace, of, name], node, status) in cluster.builds() {
        let state = match status {
            None => "not in its schema".to_owned(),
            Some(status) if status.is_built => "built".to_owned(),
            Some(status) => {
                format!("building, {} % of {}", (100.0 * share(status)).floor(), size(status.data_bytes))
            }
        };
        let bytes = status.map(|status| size(status.disk_bytes)).unwrap_or_default();
        table.add_row([name, &format!("{keyspace}.{of}"), node, &state, &bytes].map(printable));
    }
    let mut text = if table.is_empty() { "No indexes.\n".to_owned() } else { lines(&mut table) };
    text.extend(cluster.errors.iter().map(|(node, error)| printable(&format!("{node}: {error}")) + "\n"));
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn index_is_unfinished_until_every_node_has_built_it() {
        let index = |indexed_bytes| IndexStatus {
            keyspace: "shop".into(),
            name: "by_city".into(),
            is_built: indexed_bytes == 400,
            data_bytes: 400,
            indexed_bytes,
            ..IndexStatus::default()
        };
        let mut cluster = ClusterIndexes::default();
        for (name, indexes, share, state) in [
            ("n1", vec![index(400)], None, "built"),
            ("n2", vec![index(100)], Some(0.25), "building, 25 % of 400 B"),
            ("n3", vec![], Some(0.0), "not in its schema"),
        ] {
            cluster.nodes.push(NodeIndexes { name: name.into(), indexes });
            let expected = share.map(|share| (format!("{name} is building shop.by_city"), share));
            assert_eq!(cluster.slowest_build(), expected);
            assert!(text(&cluster).lines().last().unwrap().contains(state), "{}", text(&cluster));
        }
    }
}

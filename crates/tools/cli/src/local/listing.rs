//! The list of a local cluster's nodes, as JSON and as a table.

use comfy_table::{Table, presets};
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;

/// The directory and the nodes of a local cluster; the output of `--format json`.
#[derive(Serialize, Deserialize)]
pub struct ClusterListing {
    pub dir: String,
    pub nodes: Vec<NodeListing>,
}

/// The addresses and the state of one node.
#[derive(Serialize, Deserialize)]
pub struct NodeListing {
    pub name: String,
    pub client: SocketAddr,
    pub cql: SocketAddr,
    pub internode: SocketAddr,
    pub admin: SocketAddr,
    /// `None` if the port was in use.
    pub http: Option<SocketAddr>,
    /// Id of the process, while the launcher runs one.
    pub pid: Option<u32>,
    pub state: LocalNodeState,
    /// Side of the network partition; 0 unless the node is isolated. Only nodes of one group reach each other.
    pub group: u32,
}

/// The state of a node, as the launcher knows it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LocalNodeState {
    Running,
    Stopping,
    Stopped,
    /// Running, but started by hand with `dunlin server`.
    Unmanaged,
    /// Decommissioned, removed or replaced. The process may still run.
    Left,
}

impl ClusterListing {
    /// Formats the nodes as a table. Scripts read it by column, so new columns go at the end.
    pub fn table(&self) -> String {
        let header = ["node", "client", "cql", "internode", "admin", "pid", "files", "http", "state"];
        let mut table = Table::new();
        table.load_style(presets::NOTHING).set_header(header);

        for node in &self.nodes {
            let state = format!("{:?}", node.state).to_lowercase();
            table.add_row([
                node.name.clone(),
                node.client.to_string(),
                node.cql.to_string(),
                node.internode.to_string(),
                format!("http://{}", node.admin),
                node.pid.map_or_else(|| "-".to_owned(), |pid| pid.to_string()),
                format!("{}/{}", self.dir, node.name),
                node.http.map_or_else(|| "-".to_owned(), |http| http.to_string()),
                if node.group == 0 { state } else { format!("{state},isolated({})", node.group) },
            ]);
        }
        table.trim_fmt()
    }
}

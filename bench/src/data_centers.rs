//! Clusters with the two data centres `near` and `far`.

use crate::cluster::BenchCluster;
use anyhow::Result;
use std::path::Path;
use xtask::process::RunCommand;

const DATA_CENTER: &str = "DUNLIN_NODE__DATA_CENTER";

/// Starts a cluster in the data centre `near`. Its present and future nodes have the environment variables `env`.
pub(crate) fn start_near(
    bin: &Path,
    work: &Path,
    nodes: usize,
    env: &[(&str, &str)],
) -> Result<BenchCluster> {
    BenchCluster::start_with_env(bin, work, nodes, &[env, &[(DATA_CENTER, "near")]].concat())
}

/// Adds nodes in the data centre `far`, and waits until they have joined.
pub(crate) fn add_far(cluster: &mut BenchCluster, nodes: usize) -> Result<()> {
    let near = cluster.pids().len();
    cluster.set_env(DATA_CENTER, "far");
    (near + 1..=near + nodes).try_for_each(|node| cluster.add_node(node, ""))?;

    cluster.wait_for_members(1, near + nodes)?;
    cluster.nodetool(1, "wait").read().map(drop)
}

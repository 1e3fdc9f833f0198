//! `nodetool selftest`: runs a small workload through the client ports and checks it with the simulator's
//! consistency checker.

use crate::args::SelftestArgs;
use crate::render::CommandReport;
use crate::session::NodeSession;
use anyhow::{Context, anyhow, bail};
use dunlin_admin::endpoint as api;
use dunlin_admin_client::AdminCredentials;
use dunlin_check::oracle::TableMode;
use dunlin_check::real::{CheckOptions, CheckRun, ClusterUnderTest, connector};
use dunlin_types::time::{Nanos, SECOND};

/// Number of test clients. Each sends at most 50 requests per second, a small load for a production cluster.
const CLIENTS: u32 = 8;
const REPLICAS: usize = 3;
/// Timeout for the final verification reads.
const FINAL_READ_TIMEOUT: Nanos = 20 * SECOND;

/// Runs the self-test and returns its report.
///
/// # Errors
///
/// Fails if the node has no cluster, a member is down, a client port is unreachable or belongs to another cluster
/// than `credentials`, or the workload cannot run.
pub async fn run(
    session: &mut NodeSession,
    args: &SelftestArgs,
    credentials: &AdminCredentials,
) -> anyhow::Result<CommandReport> {
    let mut nodes = session.admin.call(api::Status, &()).await?.read()?.nodes;
    nodes.retain(|node| ["normal", "leaving"].contains(&node.state.as_str()));
    if nodes.is_empty() {
        bail!("this node has not joined a cluster yet: run `nodetool ready` for the reason");
    }
    if let Some(node) = nodes.iter().find(|node| !node.up) {
        bail!("{} is down, but the test must read every replica: see `nodetool status`", node.name);
    }
    let connector = connector(args.client_tls_ca.as_deref(), args.user.as_deref())?
        .with_cluster(credentials.cluster.clone());
    let mut hosts = Vec::new();
    // Check each port first, because the test clients would silently avoid a closed one.
    for node in &nodes {
        let host =
            node.client.clone().with_context(|| format!("{} does not advertise a client port", node.name))?;
        // Only a statement reveals that the port requires a login.
        let probe = async { connector.connect(&host).await?.execute("SELECT * FROM system.local;").await };
        probe.await.with_context(|| {
            format!("cannot connect to the client port of {} (for TLS there, use --client-tls-ca)", node.name)
        })?;
        hosts.push(host);
    }
    let options = CheckOptions {
        seed: 1,
        mode: TableMode::Siblings,
        replicas: nodes.len().min(REPLICAS),
        disks_lost: 0,
        clients: CLIENTS,
        duration: args.seconds * SECOND,
        recovery_timeout: FINAL_READ_TIMEOUT,
    };
    let workload = CheckRun::create(ClusterUnderTest::new(&hosts, connector)?, options).await?;
    session.progress.show(&format!("{CLIENTS} clients are writing and reading {}", workload.table), None);
    let report = workload.run_and_check(None).await?;
    let failure = (!report.passed()).then(|| anyhow!("the cluster failed the self-test"));
    Ok(CommandReport { failure, ..CommandReport::of(&report, &report.to_string()) })
}

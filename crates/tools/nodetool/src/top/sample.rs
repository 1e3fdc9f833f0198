//! Sampling of all nodes for `nodetool top`. Rates are computed from two consecutive samples.

use crate::args::NodetoolCli;
use crate::render::format::size;
use crate::session::Members;
use crate::tasks;
use dunlin_admin::{
    CompactionReport, InfoResponse, NodeStatusEntry, ProxyHistograms, RunningCompaction, TaskList,
    endpoint as api,
};
use dunlin_admin_client::AdminClient;
use dunlin_terminal::explain;
use serde::Serialize;
use std::collections::BTreeMap;
use std::time::Duration;

/// Default timeout per node, unless --timeout is given. A slow node delays the whole sample by this long.
const NODE_TIMEOUT: Duration = Duration::from_secs(2);

/// Metrics of the whole cluster at one point in time.
#[derive(Default, Serialize)]
pub struct ClusterSample {
    pub cluster_name: String,
    pub nodes: Vec<NodeSample>,
    pub under_way: Vec<String>,
    pub attention: Vec<String>,
}

/// Metrics of one node. Unknown values are `None`.
#[derive(Default, Serialize)]
pub struct NodeSample {
    pub name: String,
    /// `up`, `down`, or the node's transitional state or not-ready reason.
    pub state: String,
    pub load_bytes: Option<u64>,
    pub reads_per_s: Option<f64>,
    pub writes_per_s: Option<f64>,
    pub repaired_per_s: Option<f64>,
    pub latencies: ProxyHistograms,
    pub connections: Option<usize>,
    pub hints: Option<u64>,
    pub compaction_pending_bytes: Option<u64>,
}

/// Counts of reads, writes and repaired records since a node started.
struct Counts {
    generation: u64,
    uptime_s: f64,
    totals: [u64; 3],
}

/// Poller that samples the cluster and keeps the previous counters to compute rates.
pub struct ClusterSampler<'a> {
    cli: &'a NodetoolCli,
    members: Members,
    before: BTreeMap<String, Counts>,
}

async fn fetch_stats(
    mut admin: AdminClient,
    info: InfoResponse,
) -> anyhow::Result<(InfoResponse, ProxyHistograms, CompactionReport, TaskList)> {
    let latencies = admin.call(api::ProxyLatencies, &()).await?.read()?;
    let compactions = admin.call(api::CompactionStats, &()).await?.read()?;
    Ok((info, latencies, compactions, admin.call(api::Tasks, &()).await?.read()?))
}

impl ClusterSampler<'_> {
    /// Fetches the member list from the node given on the command line.
    ///
    /// # Errors
    ///
    /// Fails if that node does not respond. In later samples, such a failure is only displayed.
    pub async fn new(cli: &NodetoolCli) -> anyhow::Result<ClusterSampler<'_>> {
        Ok(ClusterSampler { cli, members: Members::fetch(cli, cli.timeout).await?, before: BTreeMap::new() })
    }

    /// Queries all nodes and returns a new sample.
    pub async fn sample(&mut self) -> ClusterSample {
        let limit = self.cli.timeout.or(Some(NODE_TIMEOUT));
        match Members::fetch(self.cli, limit).await {
            Ok(members) => self.members = members,
            Err(_) => {
                self.members.status.attention = vec![
                    "cannot refresh the member list: showing the last known members and states".to_owned(),
                ]
            }
        }

        let status = &self.members.status;
        let mut sample = ClusterSample {
            cluster_name: status.cluster_name.clone(),
            attention: status.attention.clone(),
            ..ClusterSample::default()
        };

        let before = std::mem::take(&mut self.before);
        for (node, response) in self.members.each(self.cli, limit, fetch_stats).await {
            let name = &node.name;
            let mut row = NodeSample {
                name: name.clone(),
                state: state(node),
                load_bytes: node.load_bytes,
                ..NodeSample::default()
            };
            match response {
                Ok((info, latencies, compactions, TaskList { tasks })) => {
                    let totals = [latencies.reads_total, latencies.writes_total, info.records_repaired];
                    let counts = Counts { generation: info.generation, uptime_s: info.uptime_s, totals };
                    [row.reads_per_s, row.writes_per_s, row.repaired_per_s] =
                        rates(before.get(&node.host_id), &counts);
                    (row.connections, row.hints) = (Some(info.client_connections), Some(info.hints));
                    (row.latencies, row.compaction_pending_bytes) =
                        (latencies, Some(compactions.pending_bytes));

                    let tasks = tasks.iter().filter(|task| task.running).map(tasks::line);
                    sample.under_way.extend(
                        tasks
                            .chain(compactions.running.iter().map(job))
                            .map(|line| format!("{name}: {line}")),
                    );
                    self.before.insert(node.host_id.clone(), counts);
                }
                Err(error) if node.up => {
                    "no response".clone_into(&mut row.state);
                    sample.attention.push(format!("{name}: {}", explain(&error)));
                }
                Err(_) => {}
            }
            sample.nodes.push(row);
        }
        sample
    }
}

fn state(node: &NodeStatusEntry) -> String {
    let busy = Some(node.state.as_str()).filter(|state| *state != "normal");
    if node.up { node.obstacle.as_deref().or(busy).unwrap_or("up") } else { "down" }.to_owned()
}

fn job(RunningCompaction { table, why, done_bytes, total_bytes, .. }: &RunningCompaction) -> String {
    let what = if why == "flush" { why.clone() } else { format!("compaction ({why})") };
    format!("{what} of {table}: {} of {}", size(*done_bytes), size(*total_bytes))
}

/// Returns the reads, writes and repaired records per second between two samples, timed by the node's uptime;
/// `None` without an earlier sample or across a restart.
fn rates(before: Option<&Counts>, now: &Counts) -> [Option<f64>; 3] {
    let before =
        before.filter(|before| before.generation == now.generation && before.uptime_s < now.uptime_s);
    std::array::from_fn(|at| {
        before.map(|before| {
            now.totals[at].saturating_sub(before.totals[at]) as f64 / (now.uptime_s - before.uptime_s)
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_rate_is_computed_across_a_restart() {
        let info = |generation, uptime_s, reads| Counts { generation, uptime_s, totals: [reads, 0, 0] };
        assert_eq!(rates(Some(&info(1, 1.0, 10)), &info(1, 3.0, 110))[0], Some(50.0));
        assert_eq!(rates(Some(&info(1, 1.0, 10)), &info(2, 3.0, 110))[0], None);
    }
}

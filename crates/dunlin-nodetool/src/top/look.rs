//! One look at all nodes; rates come from two of them.

use crate::args::Cli;
use crate::http::{Admin, Place, read};
use crate::members::Members;
use crate::render::{size, tasks};
use dunlin_admin::{Info, NodeNow, ProxyHistograms, TaskList};
use dunlin_terminal::explain;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// For one node, unless --timeout says otherwise: the others' figures wait for it.
const WITHIN: Duration = Duration::from_secs(2);

/// The cluster at a moment.
#[derive(Default, Serialize)]
pub struct Look {
    pub cluster_name: String,
    pub nodes: Vec<NodeLook>,
    pub under_way: Vec<String>,
    pub attention: Vec<String>,
}

/// Figures are `None` where they are not known.
#[derive(Default, Serialize)]
pub struct NodeLook {
    pub name: String,
    /// `up`, `down`, or what it is busy with or hindered by.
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

/// Of the answer to `compactionstats`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Compactions {
    pending_bytes: u64,
    running: Vec<Job>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Job {
    table: String,
    why: String,
    done_bytes: u64,
    total_bytes: u64,
}

/// Reads, writes and repaired records since a node's start.
struct Counts {
    generation: u64,
    uptime_s: f64,
    totals: [u64; 3],
}

/// Remembers the last look.
pub struct Watcher<'a> {
    cli: &'a Cli,
    members: Members,
    before: BTreeMap<String, Counts>,
}

async fn members(cli: &Cli, limit: Option<Duration>) -> anyhow::Result<Members> {
    Members::of(&mut Admin::connect(&Place::named(cli.host.as_deref(), cli.port)?, limit, None).await?).await
}

async fn ask(
    admin: &mut Admin,
    info: Info,
) -> anyhow::Result<(Info, ProxyHistograms, Compactions, TaskList)> {
    let latencies = read(&admin.get("/api/v1/proxyhistograms").await?)?;
    let compactions = read(&admin.get("/api/v1/compactionstats").await?)?;
    // An older node has no such list.
    let tasks = admin.get("/api/v1/tasks").await.and_then(|tasks| read(&tasks)).unwrap_or_default();
    Ok((info, latencies, compactions, tasks))
}

impl Watcher<'_> {
    /// Error: the node of the command line does not answer. Later that is only shown.
    pub async fn new(cli: &Cli) -> anyhow::Result<Watcher<'_>> {
        Ok(Watcher { cli, members: members(cli, cli.timeout).await?, before: BTreeMap::new() })
    }

    /// Asks them all.
    pub async fn look(&mut self) -> Look {
        let limit = self.cli.timeout.or(Some(WITHIN));
        match members(self.cli, limit).await {
            Ok(members) => self.members = members,
            Err(_) => {
                self.members.status.attention = vec!["members and their states are as last heard".to_owned()]
            }
        }
        let status = &self.members.status;
        let mut look = Look {
            cluster_name: status.cluster_name.clone(),
            attention: status.attention.clone(),
            ..Look::default()
        };
        let before = std::mem::take(&mut self.before);
        for (node, answer) in self.members.each(self.cli, limit, ask).await {
            let name = &node.name;
            let mut row = NodeLook {
                name: name.clone(),
                state: state(node),
                load_bytes: node.load_bytes,
                ..NodeLook::default()
            };
            match answer {
                Ok((info, latencies, compactions, TaskList { tasks })) => {
                    let totals = [latencies.reads_total, latencies.writes_total, info.records_repaired];
                    let counts = Counts { generation: info.generation, uptime_s: info.uptime_s, totals };
                    [row.reads_per_s, row.writes_per_s, row.repaired_per_s] =
                        rates(before.get(&node.host_id), &counts);
                    (row.connections, row.hints) = (Some(info.client_connections), Some(info.hints));
                    (row.latencies, row.compaction_pending_bytes) =
                        (latencies, Some(compactions.pending_bytes));
                    let tasks = tasks.iter().filter(|task| task.running).map(tasks::line);
                    look.under_way.extend(
                        tasks
                            .chain(compactions.running.iter().map(job))
                            .map(|line| format!("{name}: {line}")),
                    );
                    self.before.insert(node.host_id.clone(), counts);
                }
                Err(error) if node.up => {
                    "no answer".clone_into(&mut row.state);
                    look.attention.push(format!("{name}: {}", explain(&error)));
                }
                Err(_) => {}
            }
            look.nodes.push(row);
        }
        look
    }
}

fn state(node: &NodeNow) -> String {
    let busy = Some(node.state.as_str()).filter(|state| *state != "normal");
    if node.up { node.obstacle.as_deref().or(busy).unwrap_or("up") } else { "down" }.to_owned()
}

fn job(Job { table, why, done_bytes, total_bytes }: &Job) -> String {
    let what = if why == "flush" { why.clone() } else { format!("compaction ({why})") };
    format!("{what} of {table}: {} of {}", size(*done_bytes), size(*total_bytes))
}

/// Each a second, by the node's own clock; none across a restart.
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
    fn a_restart_is_no_rate() {
        let info = |generation, uptime_s, reads| Counts { generation, uptime_s, totals: [reads, 0, 0] };
        assert_eq!(rates(Some(&info(1, 1.0, 10)), &info(1, 3.0, 110))[0], Some(50.0));
        assert_eq!(rates(Some(&info(1, 1.0, 10)), &info(2, 3.0, 110))[0], None);
    }
}

//! `dunlin local`: runs a cluster of real node processes on loopback addresses.
//!
//! [`plan`] assigns names, addresses and files; [`process`] starts and stops one node; this
//! file waits until the cluster is ready and then supervises it. The nodes never
//! outlive this process: each holds one end of a pipe and drains when it closes.

mod plan;
mod ports;
mod process;

pub use plan::LocalArgs;

use crate::signals::{STOP_SIGNALS, Signals, hangups_are_ignored};
use anyhow::{Context, bail, ensure};
use comfy_table::{Table, presets};
use dunlin_admin::client::AdminClient;
use dunlin_admin::endpoint;
use dunlin_client::{ClientTls, ClusterPin, NodeAddress};
use dunlin_terminal::{Format, ProgressReporter, errln, outln};
use plan::{LocalClusterPlan, NodePlan};
use ports::PortReservation;
use process::NodeProcess;
use serde_json::json;
use std::process::ExitCode;
use std::time::{Duration, Instant};
use tokio::signal::unix::SignalKind;

/// Maximum time to wait for all nodes to join and become ready.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum time to wait for the nodes of a previous run to exit.
const PREVIOUS_RUN_TIMEOUT: Duration = Duration::from_secs(20);
const ADMIN_TIMEOUT: Duration = Duration::from_secs(2);

/// Starts the nodes, prints their addresses and `ready`, and runs until Ctrl-C, SIGTERM, SIGHUP or the exit
/// of all nodes. A closed standard output does not stop the cluster.
///
/// # Errors
///
/// Fails if the directory or ports are unavailable, the cluster does not become ready, or all nodes exit.
pub async fn run(mut args: LocalArgs) -> anyhow::Result<ExitCode> {
    let started = Instant::now();
    let hangup = (!hangups_are_ignored()).then(SignalKind::hangup);
    let mut signals = Signals::new(STOP_SIGNALS.into_iter().chain(hangup))?;

    // Both are kept until the nodes have stopped.
    let ports = (args.base_port == Some(0)).then(|| PortReservation::new(args.nodes)).transpose()?;
    if let Some(ports) = &ports {
        args.base_port = Some(ports.base);
    }
    let temporary = args.temporary.then(|| tempfile::TempDir::with_prefix("dunlin-local-")).transpose();
    let temporary = temporary.context("cannot create a temporary directory: set TMPDIR, or use --dir")?;
    if let Some(dir) = &temporary {
        args.dir = dir.path().to_owned();
    }

    let plan = LocalClusterPlan::new(&args)?;
    let _lock = plan.lock()?;
    let mut nodes = Vec::new();
    let result = tokio::select! {
        biased;
        () = signals.next() => Ok(()),
        () = stdin_closed(), if args.until_stdin_closes => Ok(()),
        result = supervise(&args, &plan, &mut nodes, started) => result,
    };
    let alive = nodes.iter().filter(|node| node.pid().is_some()).count();
    if result.is_ok() && alive > 0 {
        errln!("stopping {alive} node{} (press Ctrl-C again to kill)", if alive == 1 { "" } else { "s" });
    }
    let clean = process::stop_all(&mut nodes, signals.next()).await;
    if let Some(dir) = temporary.filter(|_| result.is_err()) {
        // The error refers to the logs.
        errln!("{} is kept, because the cluster failed", dir.keep().display());
    }
    result?;
    Ok(if clean { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Completes when standard input ends or cannot be read.
async fn stdin_closed() {
    let _ = tokio::io::copy(&mut tokio::io::stdin(), &mut tokio::io::sink()).await;
}

/// Starts the cluster and monitors it until every node has exited.
async fn supervise(
    args: &LocalArgs,
    plan: &LocalClusterPlan,
    nodes: &mut Vec<NodeProcess>,
    started: Instant,
) -> anyhow::Result<()> {
    let mut progress = ProgressReporter::for_format(args.format);
    progress.show("waiting for the nodes of the previous run to exit", None);
    wait_for_previous_run(plan).await?;
    plan.write_files()?;
    for (index, node) in plan.nodes.iter().enumerate() {
        nodes.push(NodeProcess::start(node, plan.is_new && index == 0)?);
    }
    wait_until_ready(plan, nodes, &mut progress).await?;
    drop(progress);
    print_line(&match args.format {
        Format::Text => format!("{}\nready", table(args, plan, nodes, started.elapsed())),
        Format::Json => addresses(plan, nodes).to_string(),
    });

    let mut alive = nodes.len();
    let mut check = tokio::time::interval(Duration::from_millis(200));
    while alive > 0 {
        check.tick().await;
        for (node, process) in plan.nodes.iter().zip(nodes.iter_mut()) {
            if let Some(status) = process.poll_exit() {
                alive -= 1;
                let message = format!(
                    "{} exited ({status}); the other nodes keep running. Log: {}\nstart it again with: {} \
                     server --config {}",
                    node.name,
                    node.log_file().display(),
                    own_name(),
                    node.config_file().display()
                );
                match args.format {
                    Format::Text => print_line(&message),
                    Format::Json => errln!("{message}"),
                }
            }
        }
    }
    bail!("all nodes have exited; their logs are under {}", plan.dir.display())
}

/// Prints a line to standard output, ignoring a closed pipe.
fn print_line(text: &str) {
    if let Err(error) = outln!("{text}") {
        errln!("dunlin local: {error}");
    }
}

/// Waits until the data directories are unlocked, then checks the ports. Nodes whose launcher was killed take
/// a moment to drain.
async fn wait_for_previous_run(plan: &LocalClusterPlan) -> anyhow::Result<()> {
    let until = Instant::now() + PREVIOUS_RUN_TIMEOUT;
    loop {
        let held = plan.locked_node();
        let ports = plan.check_ports();
        match (held, ports) {
            (None, ports) => return ports,
            (Some(node), _) if Instant::now() >= until => bail!(
                "another process is using {}: stop it first (was a node started by hand?)",
                node.data_dir().display()
            ),
            _ => tokio::time::sleep(Duration::from_millis(50)).await,
        }
    }
}

fn own_name() -> String {
    std::env::args().next().unwrap_or_else(|| "dunlin".to_owned())
}

/// Waits until every node is ready, sees all nodes up, and reports no topology change in progress.
async fn wait_until_ready(
    plan: &LocalClusterPlan,
    nodes: &mut [NodeProcess],
    progress: &mut ProgressReporter,
) -> anyhow::Result<()> {
    let deadline = Instant::now() + READY_TIMEOUT;
    let mut missing = String::new();
    while Instant::now() < deadline {
        for (node, process) in plan.nodes.iter().zip(nodes.iter_mut()) {
            if let Some(status) = process.poll_exit() {
                bail!(
                    "{} exited during startup ({status}):\n{}",
                    node.name,
                    process::log_tail(&node.log_file())
                );
            }
        }

        match check_ready(plan).await {
            Ok(()) => return Ok(()),
            Err(reason) => missing = format!("{reason:#}"),
        }
        progress.show(&format!("starting {} nodes: {missing}", nodes.len()), None);
        tokio::time::sleep(Duration::from_millis(15)).await;
    }

    bail!(
        "the cluster is not ready after {} s: {missing}; logs are under {}",
        READY_TIMEOUT.as_secs(),
        plan.dir.display()
    )
}

/// Fails with the first reason why the cluster is not ready yet.
async fn check_ready(plan: &LocalClusterPlan) -> anyhow::Result<()> {
    for node @ NodePlan { name, .. } in &plan.nodes {
        let up = nodes_seen_up(node).await.with_context(|| name.clone())?;
        ensure!(up >= plan.nodes.len(), "{name} sees {up} of {} nodes joined and up", plan.nodes.len());
    }
    Ok(())
}

/// Returns how many nodes `node` reports as joined and up; zero while a topology change is in progress. Fails if the
/// node is not ready.
async fn nodes_seen_up(node: &NodePlan) -> anyhow::Result<usize> {
    let mut admin = connect(node).await?;
    if let Some(reason) = admin.not_ready_reason().await? {
        bail!("not ready: {reason}");
    }
    let status = admin.call(endpoint::Status, &()).await?.read()?;
    if status.layout.active > 1 {
        return Ok(0);
    }
    Ok(status.nodes.iter().filter(|n| n.up && n.state == "normal").count())
}

/// Connects to a node's admin port, for which the environment may have enabled a token or TLS.
async fn connect(node: &NodePlan) -> anyhow::Result<AdminClient> {
    let config = dunlin_server::config::load(&node.config_file())?;
    let tls = config.admin.tls.then(|| ClientTls::from_ca_file(&config.internode.ca)).transpose()?;
    let token_file = Some(config.admin.token_file).filter(|file| !file.as_os_str().is_empty());
    let address = NodeAddress::new(node.admin.ip().to_string(), node.admin.port());
    AdminClient::connect_with(&address, Some(ADMIN_TIMEOUT), tls, token_file, &ClusterPin::default()).await
}

/// Returns the directory of the cluster, and the addresses and process id of each node.
fn addresses(plan: &LocalClusterPlan, nodes: &[NodeProcess]) -> serde_json::Value {
    let nodes = plan.nodes.iter().zip(nodes).map(|(node, process)| {
        json!({
            "name": node.name,
            "client": node.client,
            "cql": node.cql,
            "internode": node.internode,
            "admin": node.admin,
            "pid": process.pid(),
        })
    });
    json!({"dir": plan.dir.to_string_lossy(), "nodes": nodes.collect::<Vec<_>>()})
}

fn table(args: &LocalArgs, plan: &LocalClusterPlan, nodes: &[NodeProcess], took: Duration) -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_header([
        "node",
        "client",
        "cql",
        "internode",
        "admin",
        "pid",
        "files",
    ]);
    for (node, process) in plan.nodes.iter().zip(nodes) {
        table.add_row([
            node.name.clone(),
            node.client.to_string(),
            node.cql.to_string(),
            node.internode.to_string(),
            format!("http://{}", node.admin),
            process.pid().map_or_else(String::new, |pid| pid.to_string()),
            node.dir.display().to_string(),
        ]);
    }

    let lines: Vec<String> = table.to_string().lines().map(|line| line.trim_end().to_owned()).collect();
    let own = own_name();
    let first = &plan.nodes[0];
    let on_exit = if args.temporary { "deletes" } else { "the data is kept in" };
    format!(
        "{}\nshell:  {own} shell {}   (or cqlsh {} {})\nstatus: {own} nodetool --host {} status\nstarted \
         in {:.1} s; Ctrl-C stops all nodes, and {on_exit} {}",
        lines.join("\n"),
        first.client,
        first.cql.ip(),
        first.cql.port(),
        first.admin,
        took.as_secs_f64(),
        plan.dir.display()
    )
}

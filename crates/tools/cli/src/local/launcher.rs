//! The launcher: the process that starts a local cluster, serves the commands for it, and stops it.

use super::args::LaunchArgs;
use super::control::{ControlPort, LauncherRequest, respond};
use super::listing::ClusterListing;
use super::plan::LocalClusterPlan;
use super::supervisor::NodeSupervisor;
use super::{convergence, process};
use crate::signals::{STOP_SIGNALS, Signals, hangups_are_ignored};
use anyhow::{Context, anyhow, bail};
use dunlin_terminal::{Format, errln, explain, outln, outln_or_stop};
use dunlin_types::display::format_count;
use futures::StreamExt;
use std::os::unix::process::parent_id;
use std::path::Path;
use std::pin::pin;
use std::process::ExitCode;
use std::time::{Duration, Instant};
use tokio::signal::unix::SignalKind;

/// Interval between checks whether the parent process or a node has exited.
const EXIT_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Starts the nodes, prints their addresses and `ready`, and runs until Ctrl-C, SIGTERM, SIGHUP or an event that `args`
/// selects.
///
/// # Errors
///
/// Fails if the directory or ports are unavailable, the cluster does not become ready, or all nodes exit.
pub async fn run(args: &LaunchArgs, dir: &Path, format: Format) -> anyhow::Result<ExitCode> {
    let parent = parent_id();
    let hangup = (!hangups_are_ignored()).then(SignalKind::hangup);
    let mut signals = Signals::new(STOP_SIGNALS.into_iter().chain(hangup))?;

    let temporary = args.temporary.then(|| tempfile::TempDir::with_prefix("dunlin-local-")).transpose();
    let temporary = temporary.context("cannot create a temporary directory: set TMPDIR, or use --dir")?;
    let plan = LocalClusterPlan::new(args, temporary.as_ref().map_or(dir, tempfile::TempDir::path))?;
    let _lock = plan.lock()?;
    let dir = plan.dir.clone();
    let mut supervisor = NodeSupervisor::new(plan);

    let result = tokio::select! {
        biased;
        () = signals.next() => Ok(()),
        () = stdin_closed(), if args.until_stdin_closes => Ok(()),
        () = parent_exited(parent), if args.until_parent_exits || args.temporary => Ok(()),
        result = supervise(&mut supervisor, args, &dir, format) => result,
    };

    let nodes = supervisor.take_processes();
    if result.is_ok() && !nodes.is_empty() && format == Format::Text {
        errln!("stopping {} (press Ctrl-C again to kill)", format_count(nodes.len() as u64, "node"));
    }
    let clean = process::stop_all(nodes, signals.next()).await;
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

/// Completes when this process has been given another parent. Linux could send a signal instead, but would do so when
/// the thread that started this process ends.
async fn parent_exited(parent: u32) {
    while parent_id() == parent {
        tokio::time::sleep(EXIT_CHECK_INTERVAL).await;
    }
}

/// Starts the cluster, announces it, and serves commands.
async fn supervise(
    supervisor: &mut NodeSupervisor,
    args: &LaunchArgs,
    dir: &Path,
    format: Format,
) -> anyhow::Result<()> {
    let since = Instant::now();
    let started = supervisor.launch().await?;
    if format == Format::Text && args.nodes.is_some_and(|nodes| usize::from(nodes) != started.len()) {
        errln!("note: the members of the cluster in {} are {}", dir.display(), started.join(", "));
    }

    let check = async || {
        supervisor.collect_exits();
        supervisor.check(&started).await
    };
    let waited = convergence::wait(format, check).await;
    waited.map_err(|error| anyhow!("{}; logs are under {}", explain(&error), dir.display()))?;

    if args.open {
        errln!(
            "warning: the client ports are open on all network interfaces: anyone who can reach them can read and \
             change all data"
        );
    }
    let port = ControlPort::open(dir).await.context("cannot open the port for commands")?;
    let announcement = match format {
        Format::Text => introduction(&supervisor.listing(), args.temporary, since.elapsed()),
        Format::Json => serde_json::to_string(&supervisor.listing())?,
    };
    if !args.temporary {
        print_line(&announcement);
    } else if let Err(error) = outln_or_stop!("{announcement}") {
        // Nobody can find this cluster. Its parent may have exited before this process could see which it was.
        errln!("dunlin local: {error}");
        return Ok(());
    }

    serve(supervisor, &port, dir, format).await;
    bail!("all nodes have exited; their logs are under {}", dir.display())
}

/// Serves commands and reports the nodes that exit without one, until all have.
async fn serve(supervisor: &mut NodeSupervisor, port: &ControlPort, dir: &Path, format: Format) {
    let mut requests = pin!(port.requests());
    while !supervisor.have_all_exited() {
        let next = tokio::time::timeout(EXIT_CHECK_INTERVAL, requests.next()).await;

        for (node, status) in supervisor.collect_exits() {
            let name = &node.name;
            let message = format!(
                "{name} exited ({status}); the other nodes keep running. Log: {}\nstart it again with: {} local \
                 start {name} --dir {}",
                node.log_file().display(),
                own_name(),
                dir.display()
            );
            match format {
                Format::Text => print_line(&message),
                Format::Json => errln!("{message}"),
            }
        }

        let Ok(Some((request, connection))) = next else { continue };
        match request {
            LauncherRequest::Apply(command) => respond(connection, supervisor.apply(&command).await).await,
            LauncherRequest::Check(started) => respond(connection, supervisor.check(&started).await).await,
            LauncherRequest::List => respond(connection, Ok(supervisor.listing())).await,
        }
    }
}

/// Prints a line to standard output. A failure does not stop the cluster.
fn print_line(text: &str) {
    if let Err(error) = outln!("{text}") {
        errln!("dunlin local: {error}");
    }
}

fn own_name() -> String {
    std::env::args().next().unwrap_or_else(|| "dunlin".to_owned())
}

/// Returns the table of the nodes, some commands to try, and the line `ready`.
fn introduction(cluster: &ClusterListing, is_temporary: bool, took: Duration) -> String {
    let own = own_name();
    let first = &cluster.nodes[0];
    let dir = &cluster.dir;
    let on_exit = if is_temporary { "deletes" } else { "the data is kept in" };
    let http = match first.http {
        Some(address) => format!("http:   curl -X PUT -d milk {address}/v1/dunlin/kv/cart"),
        None => format!(
            "http:   {} serves none, because its port is in use; --base-port N chooses others",
            first.name
        ),
    };
    [
        cluster.table(),
        http,
        format!("shell:  {own} shell {}   (or cqlsh {} {})", first.client, first.cql.ip(), first.cql.port()),
        format!("status: {own} nodetool --host {} status", first.admin),
        format!("faults: {own} local --dir {dir} stop {}   (or start, isolate, reconnect)", first.name),
        format!("started in {:.1} s; Ctrl-C stops all nodes, and {on_exit} {dir}", took.as_secs_f64()),
        "ready".to_owned(),
    ]
    .join("\n")
}

//! The `nodetool` command: inspects and manages a cluster through one node's admin HTTP API.
//!
//! [`args`] defines the subcommands, [`dunlin_admin::client`] sends the requests, and [`render`] formats the
//! responses as text; `--format json` prints the node's response unchanged. The exit status is 0 on success,
//! 1 if the operation failed, and 2 for a usage error. It starts in milliseconds, using only one
//! current-thread runtime and one connection.

// A closed pipe or a full disk must not cause a panic: use `dunlin_terminal::outln!`.
#![deny(clippy::print_stdout, clippy::print_stderr)]

mod args;
mod change;
mod hints;
mod indexes;
mod members;
mod offline;
mod poll;
mod render;
mod repair;
mod selftest;
#[cfg(feature = "top")]
mod top;
mod wait;

use anyhow::{Context, bail};
use args::{ConfigCommand, HintsCommand, NodetoolCli, NodetoolCommand};
use clap::CommandFactory;
use dunlin_admin::client::{self, AdminAddress, AdminClient};
use dunlin_admin::{ClusterSnapshot, InfoResponse, TaskStatus, VerifyResult};
use dunlin_check::real::CheckReport;
use dunlin_terminal::{BufferedStdout, Format, ProgressReporter, StdoutError, ignore_broken_pipe};
use serde_json::{Value, json};
use std::ffi::OsString;
use std::process::ExitCode;

/// Runs `nodetool` with a command line that starts with the program's name, and returns the exit status.
pub fn main(arguments: impl IntoIterator<Item = OsString>) -> ExitCode {
    let cli: NodetoolCli = match dunlin_terminal::parse(arguments) {
        Ok(cli) => cli,
        Err(status) => return status,
    };
    let done = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("cannot start the async runtime")
        .and_then(|runtime| runtime.block_on(run(&cli)));
    dunlin_terminal::finish_as("nodetool", cli.format, done.map(|()| ExitCode::SUCCESS))
}

/// Executes the subcommand and prints its result.
async fn run(cli: &NodetoolCli) -> anyhow::Result<()> {
    // These subcommands define their own --all.
    if cli.all
        && !matches!(
            cli.subcommand,
            NodetoolCommand::Clearsnapshot { name: None, .. }
                | NodetoolCommand::Version { .. }
                | NodetoolCommand::Indexes { .. }
        )
    {
        return run_on_all_nodes(cli).await;
    }
    match &cli.subcommand {
        NodetoolCommand::Restore { name, data_dir: Some(data_dir), .. } => {
            return Ok(write(print(cli, &offline::restore(data_dir, name)?)?.as_bytes())?);
        }
        NodetoolCommand::Scrub { data_dir: Some(data_dir), .. } => {
            return Ok(write(print(cli, &offline::scrub(data_dir)?)?.as_bytes())?);
        }
        #[cfg(feature = "top")]
        NodetoolCommand::Top { every } => return top::run(cli, *every).await,
        #[cfg(not(feature = "top"))]
        NodetoolCommand::Top { .. } => {
            bail!("this binary was built without the top subcommand: build it with `--features top`")
        }
        NodetoolCommand::Manpages { dir } => {
            return dunlin_terminal::write_manpages(NodetoolCli::command(), dir);
        }
        NodetoolCommand::Completions { shell } => {
            let mut text = Vec::new();
            clap_complete::generate(*shell, &mut NodetoolCli::command(), "nodetool", &mut text);
            return Ok(write(&text)?);
        }
        _ => {}
    }
    let address = AdminAddress::from_options(cli.host.as_deref(), cli.port)?;
    let mut progress = match cli.format {
        Format::Text => ProgressReporter::start(),
        Format::Json => ProgressReporter::silent(),
    };
    let (limit, token_file) = (cli.timeout, cli.token_file.clone());
    let mut admin = match &cli.subcommand {
        NodetoolCommand::Wait { goal: Some(_) } => {
            wait::connect(&address, limit, token_file, &mut progress).await?
        }
        _ => AdminClient::connect(&address, limit, token_file).await?,
    };
    let response = match &cli.subcommand {
        NodetoolCommand::Stopdaemon => wait::stop(&mut admin, &address, &mut progress).await?,
        _ => execute(cli, &mut admin, &mut progress).await?,
    };
    drop(progress);
    write(print(cli, &response)?.as_bytes())?;
    check_outcome(&cli.subcommand, &response)
}

/// Executes the subcommand on every node (`--all`) and prints each node's result.
async fn run_on_all_nodes(cli: &NodetoolCli) -> anyhow::Result<()> {
    use NodetoolCommand::{Config, Flush, Hints, Listpendinghints, Ready, Reloadcerts, Setlogginglevel};
    let supports_all = matches!(
        cli.subcommand,
        Config { .. }
            | Flush { .. }
            | Hints { .. }
            | Listpendinghints
            | Ready
            | Reloadcerts
            | Setlogginglevel { .. }
    );
    if !supports_all && read_only_path(&cli.subcommand).is_none() {
        bail!("{} does not support --all: run it on one node at a time with --host", cli.subcommand.name());
    }
    let mut admin =
        AdminClient::connect(&AdminAddress::from_options(cli.host.as_deref(), cli.port)?, cli.timeout, None)
            .await?;
    let members = members::Members::fetch(&mut admin).await?;
    let responses = members
        .each(cli, cli.timeout, async |admin, _| execute(cli, admin, &mut ProgressReporter::silent()).await)
        .await;
    let (mut texts, mut nodes, mut failed) = (Vec::new(), Vec::new(), Vec::new());
    for (node, response) in responses {
        let error = response.as_ref().err().map(dunlin_terminal::explain);
        failed.extend(error.as_ref().map(|_| node.name.as_str()));
        let text = match &response {
            Ok(response) => print(cli, response)?,
            Err(_) => dunlin_terminal::printable(error.as_deref().unwrap_or_default()) + "\n",
        };
        texts.push(format!("== {} ==\n{text}", dunlin_terminal::printable(&node.name)));
        nodes.push(
            json!({ "name": node.name, "host_id": node.host_id, "answer": response.ok(), "error": error }),
        );
    }
    match cli.format {
        Format::Text => write(texts.join("\n").as_bytes())?,
        Format::Json => write(print(cli, &json!({ "nodes": nodes }))?.as_bytes())?,
    }
    if !failed.is_empty() {
        bail!("{} failed on {}", cli.subcommand.name(), failed.join(", "));
    }
    Ok(())
}

/// Fails if the already printed response reports a problem, so that the exit status is 1.
fn check_outcome(subcommand: &NodetoolCommand, response: &Value) -> anyhow::Result<()> {
    match subcommand {
        NodetoolCommand::Verify { .. } if client::read::<VerifyResult>(response)?.corrupt_locations > 0 => {
            bail!(
                "corruption found: run `nodetool scrub` on this node to restore the data from the other \
                 replicas"
            )
        }
        NodetoolCommand::Selftest(_) if !client::read::<CheckReport>(response)?.passed() => {
            bail!("the cluster failed the self-test")
        }
        NodetoolCommand::Snapshot { cluster: true, .. } => {
            let taken: ClusterSnapshot = client::read(response)?;
            if taken.nodes.iter().any(|node| node.error.is_some()) {
                bail!("snapshot {} was not taken on every node", taken.name);
            }
            Ok(())
        }
        NodetoolCommand::Indexes { .. } => indexes::check(response),
        _ => Ok(()),
    }
}

/// Returns the admin API path for a read-only subcommand that needs a single GET request, or `None` for other
/// subcommands.
fn read_only_path(subcommand: &NodetoolCommand) -> Option<String> {
    let query = match subcommand {
        NodetoolCommand::Status
        | NodetoolCommand::Info
        | NodetoolCommand::Config { subcommand: None }
        | NodetoolCommand::Describecluster
        | NodetoolCommand::Gossipinfo
        | NodetoolCommand::Failuredetector
        | NodetoolCommand::Version { .. }
        | NodetoolCommand::Layout
        | NodetoolCommand::Netstats
        | NodetoolCommand::Tpstats { reset: false }
        | NodetoolCommand::Compactionstats
        | NodetoolCommand::Tasks { cancel: None }
        | NodetoolCommand::Clientstats
        | NodetoolCommand::Proxyhistograms
        | NodetoolCommand::Paxosstats
        | NodetoolCommand::Listsnapshots
        | NodetoolCommand::Ring => String::new(),
        NodetoolCommand::Explain(key)
        | NodetoolCommand::Getendpoints(key)
        | NodetoolCommand::Getsstables(key) => {
            format!("{}&key={}", scope(Some(&key.keyspace), Some(&key.table)), client::escape(&key.key))
        }
        NodetoolCommand::Config { subcommand: Some(ConfigCommand::Get { key }) } => {
            format!("?key={}", client::escape(key))
        }
        NodetoolCommand::Tablehistograms { keyspace, table } => scope(Some(keyspace), Some(table)),
        NodetoolCommand::Toppartitions { keyspace, table, top } => {
            let scope = scope(keyspace.as_deref(), table.as_deref());
            format!("{scope}{}top={top}", if scope.is_empty() { '?' } else { '&' })
        }
        NodetoolCommand::Tablestats { keyspace, table } | NodetoolCommand::Tombstones { keyspace, table } => {
            scope(keyspace.as_deref(), table.as_deref())
        }
        _ => return None,
    };
    Some(format!("/api/v1/{}{query}", subcommand.name()))
}

/// Sends the subcommand's requests to a node and returns the response.
async fn execute(
    cli: &NodetoolCli,
    admin: &mut AdminClient,
    progress: &mut ProgressReporter,
) -> anyhow::Result<Value> {
    if let Some(path) = read_only_path(&cli.subcommand) {
        return admin.get(&path).await;
    }
    Ok(match &cli.subcommand {
        NodetoolCommand::Ready => ready(&admin.get("/api/v1/info").await?)?,
        NodetoolCommand::Hints { subcommand } => {
            hints::run(admin, subcommand.as_ref().unwrap_or(&HintsCommand::List), progress).await?
        }
        NodetoolCommand::Listpendinghints => hints::run(admin, &HintsCommand::List, progress).await?,
        NodetoolCommand::Flush { keyspace, table } => {
            let scope = scope(keyspace.as_deref(), table.as_deref());
            admin.post_and_wait(&format!("/api/v1/flush{scope}"), progress).await?
        }
        NodetoolCommand::Compact { keyspace, table }
        | NodetoolCommand::Verify { keyspace, table }
        | NodetoolCommand::Scrub { keyspace, table, .. }
        | NodetoolCommand::Cleanup { keyspace, table } => {
            let scope = scope(keyspace.as_deref(), table.as_deref());
            run_task(admin, &format!("/api/v1/{}{scope}", cli.subcommand.name()), progress).await?
        }
        NodetoolCommand::Snapshot { name, cluster } => {
            let name = name.as_ref().map(|n| format!("&name={}", client::escape(n))).unwrap_or_default();
            admin.post_and_wait(&format!("/api/v1/snapshot?cluster={cluster}{name}"), progress).await?
        }
        NodetoolCommand::Clearsnapshot { name, .. } => {
            let which =
                name.as_ref().map_or("all=true".to_owned(), |n| format!("name={}", client::escape(n)));
            admin.post_and_wait(&format!("/api/v1/clearsnapshot?{which}"), progress).await?
        }
        NodetoolCommand::Restore { name, table, allow_missing_nodes, .. } => {
            let table = table.as_deref().unwrap_or_default();
            let query = format!("name={}&table={}", client::escape(name), client::escape(table));
            let path = format!("/api/v1/restore?{query}&allow_missing_nodes={allow_missing_nodes}");
            run_task(admin, &path, progress).await?
        }
        NodetoolCommand::Indexes { wait } => indexes::run(cli, admin, *wait, progress).await?,
        NodetoolCommand::Repair(what) => repair::run(admin, what, progress).await?,
        NodetoolCommand::Selftest(args) => selftest::run(admin, args, progress).await?,
        NodetoolCommand::Config { subcommand: Some(ConfigCommand::Set { key, value }) } => {
            admin
                .post(&format!("/api/v1/config?key={}&value={}", client::escape(key), client::escape(value)))
                .await?
        }
        NodetoolCommand::Tasks { cancel: Some(id) } => admin.post(&format!("/api/v1/cancel?id={id}")).await?,
        NodetoolCommand::Drain => admin.post_and_wait("/api/v1/drain", progress).await?,
        NodetoolCommand::Tpstats { reset: true } => admin.post("/api/v1/tpstats").await?,
        NodetoolCommand::Reloadcerts => admin.post("/api/v1/reloadcerts").await?,
        NodetoolCommand::Plan { subcommand } => admin.get(&change::plan_path(subcommand.as_ref())).await?,
        NodetoolCommand::Wait { goal: None } => change::wait_for_all(admin, progress).await?,
        NodetoolCommand::Wait { goal: Some(goal) } => wait::run(admin, *goal, progress).await?,
        NodetoolCommand::Setlogginglevel { level } => {
            admin.post(&format!("/api/v1/setlogginglevel?level={}", client::escape(level))).await?
        }
        other => change::run(admin, other, progress).await?,
    })
}

fn ready(info: &Value) -> anyhow::Result<Value> {
    let InfoResponse { ready, state, .. } = client::read(info)?;
    match ready {
        true => Ok(json!({ "ready": true })),
        false => bail!("this node is not ready: {state}"),
    }
}

/// Writes to standard output. A closed pipe is ignored, so that it cannot hide a failure that is reported later.
fn write(text: &[u8]) -> Result<(), StdoutError> {
    let mut out = BufferedStdout::new();
    ignore_broken_pipe(out.write(text).and_then(|()| out.flush()))
}

fn print(cli: &NodetoolCli, response: &Value) -> anyhow::Result<String> {
    match cli.format {
        Format::Json => Ok(format!("{response:#}\n")),
        Format::Text => render::text(&cli.subcommand, response),
    }
}

/// Starts a long-running task on the node, shows its progress until it finishes, and returns its result.
async fn run_task(
    admin: &mut AdminClient,
    path: &str,
    progress: &mut ProgressReporter,
) -> anyhow::Result<Value> {
    let mut now: TaskStatus = client::read(&admin.post(path).await?)?;
    let kind = now.verb.clone();
    while now.running {
        let id = now.id;
        progress.show(&render::tasks::line(&now), Some(now.share));
        poll::sleep().await;
        if admin.is_past_deadline() {
            bail!(
                "{kind} did not finish within --timeout and is still running; `nodetool tasks --cancel \
                 {id}` cancels it"
            );
        }
        now = client::read(&admin.poll(&format!("/api/v1/task?id={id}")).await?)?;
    }
    match now.error {
        Some(error) => bail!("{kind} failed: {error}"),
        None => Ok(now.result),
    }
}

fn scope(keyspace: Option<&str>, table: Option<&str>) -> String {
    let mut query = String::new();
    for (name, value) in [("keyspace", keyspace), ("table", table)] {
        if let Some(value) = value {
            query.push(if query.is_empty() { '?' } else { '&' });
            query.push_str(&format!("{name}={}", client::escape(value)));
        }
    }
    query
}

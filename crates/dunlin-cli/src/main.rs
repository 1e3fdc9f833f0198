//! The `dunlin` command: server, local cluster, shell and other client tools.
//!
//! Each subcommand has its own module. Exit status: 0 on success, 1 if the operation failed, 2 on a usage
//! error.

// A closed pipe or a full disk must not cause a panic: print with `dunlin_terminal::outln!` instead.
#![deny(clippy::print_stdout, clippy::print_stderr)]

mod args;
mod atomic_file;
mod backup;
mod bench;
mod certs;
mod copy;
mod local;
mod oneshot;
mod output;
mod server;
mod settings;
mod shell;
mod table_client;
mod verify;
mod watch;

use args::{DunlinCli, DunlinCommand};
use clap::CommandFactory;
use dunlin_terminal::BufferedStdout;
use std::path::Path;
use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    // The container image has one executable and a `nodetool` link to it, since the two commands share most
    // of their libraries.
    if std::env::args_os().next().is_some_and(|name| Path::new(&name).ends_with("nodetool")) {
        return dunlin_nodetool::main(std::env::args_os());
    }
    let cli: DunlinCli = match dunlin_terminal::parse(std::env::args_os()) {
        Ok(cli) => cli,
        Err(status) => return status,
    };
    let format = cli.command.format();
    let done = match cli.command {
        DunlinCommand::Server(args) => server::run(&args),
        DunlinCommand::CheckConfig(args) => server::check(&args),
        DunlinCommand::Local(args) => block_on(local::run(args)),
        DunlinCommand::Shell(args) => block_on(shell::run(args)),
        DunlinCommand::Nodetool { arguments } => {
            return dunlin_nodetool::main(std::iter::once("nodetool".into()).chain(arguments));
        }
        DunlinCommand::Get(args) => block_on(oneshot::get(args)),
        DunlinCommand::Put(args) => block_on(oneshot::put(args)),
        DunlinCommand::Delete(args) => block_on(oneshot::delete(args)),
        DunlinCommand::Scan(args) => block_on(oneshot::scan(args)),
        DunlinCommand::Watch(args) => block_on(watch::run(args)),
        DunlinCommand::Verify(args) => block_on(verify::run(args)),
        DunlinCommand::Backup(args) => block_on(backup::run(args)),
        #[cfg(feature = "migrate")]
        DunlinCommand::Migrate(args) => block_on(dunlin_migrate::run(args)),
        #[cfg(not(feature = "migrate"))]
        DunlinCommand::Migrate { .. } => Err(anyhow::anyhow!(
            "this binary was built without the migrate subcommand: build it with `--features migrate`"
        )),
        DunlinCommand::Bench(args) => block_on(bench::run(args)),
        DunlinCommand::Certs(args) => certs::run(args),
        DunlinCommand::Manpages { dir } => {
            dunlin_terminal::write_manpages(DunlinCli::command(), &dir).map(|()| ExitCode::SUCCESS)
        }
        DunlinCommand::Completions { shell } => completions(shell),
    };
    dunlin_terminal::finish_as("dunlin", format, done)
}

fn completions(shell: clap_complete::Shell) -> anyhow::Result<ExitCode> {
    let mut text = Vec::new();
    clap_complete::generate(shell, &mut DunlinCli::command(), "dunlin", &mut text);
    let mut out = BufferedStdout::new();
    out.write(&text)?;
    out.flush()?;
    Ok(ExitCode::SUCCESS)
}

fn block_on<T>(future: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let done = runtime.block_on(future);
    // Do not wait for background tasks: the terminal's line reader may still be blocked in a read.
    runtime.shutdown_background();
    done
}

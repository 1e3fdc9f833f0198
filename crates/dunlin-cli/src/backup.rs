//! `dunlin backup`: runs an operation of [`dunlin_backup`] and prints its messages.

use crate::args::{AdminNode, ArchiveArgs, BackupArgs, BackupCommand, RestoreArgs};
use dunlin_backup::{AdminOptions, BackupOutput, BackupStore, RestoreOptions};
use dunlin_terminal::{errln, ignore_broken_pipe, outln};
use std::process::ExitCode;
use std::time::Duration;

/// Prints results to standard output and warnings to standard error.
struct TerminalOutput;

impl BackupOutput for TerminalOutput {
    fn line(&self, text: &str) -> anyhow::Result<()> {
        Ok(ignore_broken_pipe(outln!("{text}"))?)
    }

    fn warn(&self, text: &str) {
        errln!("{text}");
    }
}

/// Runs a `dunlin backup` subcommand.
///
/// # Errors
///
/// Fails if the backup store cannot be opened or the subcommand fails.
pub async fn run(args: BackupArgs) -> anyhow::Result<ExitCode> {
    let (open, out) = (BackupStore::open, &TerminalOutput);
    match args.command {
        BackupCommand::Create { name, to, data_dir, node } => {
            dunlin_backup::create(&open(&to)?, &name, data_dir, &admin_options(node), out).await?
        }
        BackupCommand::Archive(ArchiveArgs { to, data_dir, every, once }) => {
            let interval = (!once).then_some(Duration::from_secs(every));
            dunlin_backup::archive(&open(&to)?, &data_dir, interval, out).await?
        }
        BackupCommand::List { from } => dunlin_backup::list(&open(&from)?, out)?,
        BackupCommand::Verify { name, from } => dunlin_backup::verify(&open(&from)?, &name, out)?,
        BackupCommand::Restore(args) => restore(args).await?,
        BackupCommand::Prune { keep, from } => dunlin_backup::prune(&open(&from)?, keep as usize, out)?,
    }
    Ok(ExitCode::SUCCESS)
}

async fn restore(args: RestoreArgs) -> anyhow::Result<()> {
    let RestoreArgs { name, from, until, table, into, merge, without_roles, partial, include_stale, node } =
        args;
    let options = RestoreOptions { name, until, table, into, merge, without_roles, partial, include_stale };
    // All SSTables of a table are open at the same time.
    dunlin_server::process::raise_descriptors();
    dunlin_backup::restore(&BackupStore::open(&from)?, &options, &admin_options(node), &TerminalOutput).await
}

fn admin_options(AdminNode { host, token_file }: AdminNode) -> AdminOptions {
    AdminOptions { host, token_file }
}

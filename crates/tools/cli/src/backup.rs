//! `dunlin backup`: runs an operation of [`dunlin_backup`].

use crate::sort_directory::{SortArgs, SortDirectory};
use anyhow::Context;
use clap::{Args, Subcommand};
use dunlin_backup::{AdminOptions, BackupKey, BackupStore, RestoreOptions};
use dunlin_storage::fs::Fs;
use dunlin_terminal::{errln, or_variable};
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of bytes read from a key file. A post-quantum one has its long public key in a comment.
const KEY_FILE_BYTES_MAX: u64 = 8192;
/// Environment variable that names the key file, for the commands and for a node.
const KEY_FILE_VARIABLE: &str = "DUNLIN_BACKUP_KEY_FILE";

fn read_key(path: &Path) -> anyhow::Result<BackupKey> {
    let read = || -> anyhow::Result<BackupKey> {
        let mut bytes = Vec::new();
        std::fs::File::open(path)?.take(KEY_FILE_BYTES_MAX).read_to_end(&mut bytes)?;
        String::from_utf8_lossy(&bytes).parse()
    };
    read().with_context(|| format!("cannot use the key file {}", path.display()))
}

/// Opens a backup store for the node in this process, with the credentials and the key that its environment names.
///
/// # Errors
///
/// Fails with the reason if the store cannot be opened, or the node does not have the key with this id.
pub fn open_on_node(location: &str, key_id: Option<&str>) -> Result<Arc<dyn Fs>, String> {
    let open = || {
        let read = |id| {
            let path = or_variable::<PathBuf>(None, KEY_FILE_VARIABLE)?;
            let path =
                path.with_context(|| format!("the backup is encrypted, and {KEY_FILE_VARIABLE} is not set"))?;
            let key = read_key(&path)?;
            anyhow::ensure!(key.id() == id, "{} has another key than the backup", path.display());
            Ok(key)
        };
        BackupStore::open_for_node(location, key_id.map(read).transpose()?)
    };
    open().map_err(|error: anyhow::Error| format!("{error:#}"))
}

/// Runs a `dunlin backup` subcommand.
///
/// # Errors
///
/// Fails if the key cannot be read, the backup store cannot be opened, or the subcommand fails.
pub async fn run(args: BackupArgs) -> anyhow::Result<ExitCode> {
    let key_file = or_variable(args.key_file, KEY_FILE_VARIABLE)?;
    let exposed = |path| dunlin_server::process::readable_by_others("the backup key", path);
    if let Some(warning) = key_file.as_deref().and_then(exposed) {
        errln!("warning: {warning}");
    }
    let key = key_file.as_deref().map(read_key).transpose()?;
    let open = |url: &str| BackupStore::open(url, key.clone());
    match args.command {
        BackupCommand::Create { name, to, data_dir, node } => {
            dunlin_backup::create(&open(&to)?, &name, data_dir, &node).await?
        }
        BackupCommand::Archive { to, data_dir, every, once } => {
            let interval = (!once).then_some(Duration::from_secs(every));
            dunlin_backup::archive(&open(&to)?, &data_dir, interval).await?
        }
        BackupCommand::List { from } => dunlin_backup::list(&open(&from)?)?,
        BackupCommand::Verify { name, from } => dunlin_backup::verify(&open(&from)?, &name)?,
        BackupCommand::Restore { options, sort } => {
            // All SSTables of a table are open at the same time.
            dunlin_server::process::raise_descriptors();
            let store = open(&options.from)?;
            let directory = SortDirectory::create(&sort)?;
            dunlin_backup::restore(&store, &options, &directory.space).await?
        }
        BackupCommand::Prune { keep, from } => dunlin_backup::prune(&open(&from)?, keep as usize)?,
    }
    Ok(ExitCode::SUCCESS)
}

#[derive(Args, Debug)]
#[command(after_help = "On each node:   dunlin backup create monday --to /mnt/backups\n\
    On any machine: dunlin backup list --from /mnt/backups\n\
    To restore into a new, running cluster: dunlin backup restore monday --from /mnt/backups --host 10.0.0.1\n\
    --from also accepts a directory that contains copies of the nodes' snapshots/ directories.")]
pub struct BackupArgs {
    #[command(subcommand)]
    pub command: BackupCommand,
    /// Encrypt and decrypt the backup store with the age identity in this file, as from `age-keygen -o FILE`
    /// [env: DUNLIN_BACKUP_KEY_FILE]
    #[arg(long, value_name = "FILE", global = true)]
    pub key_file: Option<PathBuf>,
}

#[derive(Subcommand, Debug)]
pub enum BackupCommand {
    /// Back up the local node to a directory or S3; SSTables already in the backup store are not uploaded
    /// again. Run on each node with the same backup name
    Create {
        /// Backup name: letters, digits, `-`, `_` and `.`. An existing snapshot of that name is used as is;
        /// otherwise a snapshot is taken, and removed afterwards
        name: String,
        /// Backup store, shared by all nodes and all backups: a directory on a mounted disk or share, or
        /// s3://BUCKET/PREFIX with credentials, region and endpoint in the environment (AWS_ACCESS_KEY_ID,
        /// AWS_SECRET_ACCESS_KEY, AWS_REGION, AWS_ENDPOINT)
        #[arg(long, value_name = "DIR|URL")]
        to: String,
        /// Read the snapshot from this data directory without contacting a node. Use for a stopped node
        #[arg(long, value_name = "DIR", conflicts_with_all = ["host", "token_file", "tls_ca"])]
        data_dir: Option<PathBuf>,
        #[command(flatten)]
        node: AdminOptions,
    },
    /// Continuously move the local node's archived commit log (storage.archive) to the backup store, for
    /// `restore --until`. Run on each node, as the node's user
    Archive {
        /// The backup store, as given to `create --to`
        #[arg(long, value_name = "DIR|URL")]
        to: String,
        /// The node's data directory (node.data_dir); the node need not be running
        #[arg(long, value_name = "DIR")]
        data_dir: PathBuf,
        /// Seconds between uploads; writes from this interval are lost if all machines are lost
        #[arg(long, value_name = "SECONDS", default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=240))]
        every: u64,
        /// Move the archived commit log once and exit
        #[arg(long, conflicts_with = "every")]
        once: bool,
    },
    /// List backups with their nodes and, for incomplete backups, the reason
    List {
        /// The backup store: a directory or s3://BUCKET/PREFIX
        #[arg(long, value_name = "DIR|URL")]
        from: String,
    },
    /// Read a backup and check every checksum; exit status 1 if anything is corrupt or missing
    Verify {
        /// Backup name
        name: String,
        /// The backup store: a directory or s3://BUCKET/PREFIX
        #[arg(long, value_name = "DIR|URL")]
        from: String,
    },
    /// Restore a backup into a running cluster of any size. Missing keyspaces, tables and roles are created.
    /// The nodes that can read the backup store do so in parallel. To resume an interrupted restore, run the same command again
    Restore {
        #[command(flatten)]
        options: RestoreOptions,
        #[command(flatten)]
        sort: SortArgs,
    },
    /// Remove old backups and the SSTables that no remaining backup references
    Prune {
        /// Keep the latest N complete backups of each cluster, and all newer backups
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
        keep: u32,
        /// The backup store: a directory or s3://BUCKET/PREFIX
        #[arg(long, value_name = "DIR|URL")]
        from: String,
    },
}

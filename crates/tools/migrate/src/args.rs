//! Command-line arguments of `dunlin migrate`.

use clap::{Args, Subcommand, ValueEnum};
use std::num::NonZeroU32;
use std::path::PathBuf;

/// Arguments of `dunlin migrate`.
#[derive(Args, Debug)]
#[command(after_help = "Examples:\n  dunlin migrate check cassandra1\n  \
    dunlin migrate copy --from cassandra1 --to dunlin1 --only shop\n  \
    dunlin migrate verify --from cassandra1 --to dunlin1 --only shop\n  \
    dunlin migrate copy --from old-dunlin1 --to dunlin1\nThe source is only read.")]
pub struct MigrateArgs {
    #[command(subcommand)]
    pub(crate) command: MigrateCommand,
}

#[derive(Subcommand, Debug)]
pub(crate) enum MigrateCommand {
    /// Report what Dunlin ignores or lacks of the source's schema, and which rows it will reject
    Check(MigrateCheckArgs),
    /// Copy schema, roles and data with write times, TTLs and siblings; run it again to resume
    Copy(MigrateCopyArgs),
    /// Compare every row of both clusters, and list the keys that differ
    Verify(MigrateVerifyArgs),
}

#[derive(Args, Debug)]
pub(crate) struct MigrateCheckArgs {
    /// A node of Cassandra, ScyllaDB or Dunlin, with its port for drivers; the default is 9042
    #[arg(value_name = "HOST[:PORT]")]
    pub from: String,
    /// Check the keyspaces, types, tables and indexes, but read no rows
    #[arg(long)]
    pub schema_only: bool,
    #[command(flatten)]
    pub scope: MigrationScope,
    #[command(flatten)]
    pub scan: SourceScanArgs,
    #[command(flatten)]
    pub source: SourceAccess,
}

#[derive(Args, Debug)]
pub(crate) struct MigrateCopyArgs {
    /// Create the keyspaces, types, tables, indexes and roles, but copy no rows
    #[arg(long)]
    pub schema_only: bool,
    /// Do not copy roles, password hashes and permissions (they are copied if you log in to both clusters)
    #[arg(long)]
    pub without_roles: bool,
    /// Treat roles that exist on the target as the source's roles with the same names, and copy their grants
    #[arg(long, conflicts_with = "without_roles")]
    pub merge_roles: bool,
    /// File that records the progress until the copy is complete
    #[arg(long, value_name = "FILE", default_value = "dunlin-migrate.json")]
    pub checkpoint: PathBuf,
    #[command(flatten)]
    pub clusters: ClusterPairArgs,
}

#[derive(Args, Debug)]
pub(crate) struct MigrateVerifyArgs {
    /// Also compare write times, except those of lists, counters and tables with siblings
    #[arg(long, conflicts_with = "repair")]
    pub write_times: bool,
    /// Overwrite or DELETE each row of the target that differs, even if it is newer than the source's
    #[arg(long)]
    pub repair: bool,
    /// Maximum number of keys to list for each table
    #[arg(long, value_name = "N", default_value_t = 100)]
    pub show: u64,
    #[command(flatten)]
    pub clusters: ClusterPairArgs,
}

#[derive(Args, Debug)]
pub(crate) struct ClusterPairArgs {
    /// A node of the source (Cassandra, ScyllaDB or Dunlin), with its port for drivers; the default is 9042
    #[arg(long, value_name = "HOST[:PORT]")]
    pub from: String,
    /// A node of the target, Dunlin, with its port for drivers; the default is 9042
    #[arg(long, value_name = "HOST[:PORT]")]
    pub to: String,
    #[command(flatten)]
    pub scope: MigrationScope,
    #[command(flatten)]
    pub scan: SourceScanArgs,
    #[command(flatten)]
    pub source: SourceAccess,
    #[command(flatten)]
    pub target: TargetAccess,
}

#[derive(Args, Debug)]
pub(crate) struct SourceScanArgs {
    /// Maximum number of rows to scan per second [default: no limit]
    #[arg(long, value_name = "ROWS")]
    pub rate: Option<NonZeroU32>,
    /// Number of token ranges to scan at once
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = clap::value_parser!(u8).range(1..=64))]
    pub jobs: u8,
    /// Do not read the write times and TTLs of collection elements, which Cassandra 3 and 4 cannot return
    #[arg(long)]
    pub without_element_times: bool,
    /// Consistency level of the source; that of the target is QUORUM
    #[arg(long, value_name = "LEVEL", default_value = "QUORUM", ignore_case = true)]
    #[arg(requires_if("LOCAL_QUORUM", "from_data_center"))]
    pub from_consistency: MigrationConsistency,
    /// Send requests only to this data centre of the source
    #[arg(long, value_name = "NAME")]
    pub from_data_center: Option<String>,
}

#[derive(ValueEnum, Clone, Copy, Debug)]
#[value(rename_all = "SCREAMING_SNAKE_CASE")]
pub(crate) enum MigrationConsistency {
    One,
    LocalQuorum,
    Quorum,
    All,
}

#[derive(Args, Debug)]
pub(crate) struct MigrationScope {
    /// Keyspaces and tables to include, separated by commas [default: all but the system keyspaces]
    #[arg(long, value_name = "KEYSPACE[.TABLE]", value_delimiter = ',')]
    pub only: Vec<String>,
    /// Keyspaces and tables to leave out
    #[arg(long, value_name = "KEYSPACE[.TABLE]", value_delimiter = ',')]
    pub skip: Vec<String>,
}

/// The login and TLS options of either cluster.
pub(crate) struct ClusterAccess {
    /// `source` or `target`.
    pub side: &'static str,
    /// First word of the options' names.
    pub prefix: &'static str,
    pub login: Option<(String, PathBuf)>,
    pub tls_ca: Option<PathBuf>,
    /// Client certificate and its key.
    pub tls_identity: Option<(PathBuf, PathBuf)>,
    pub tls_any_name: bool,
}

/// Defines the options of [`ClusterAccess`] with a prefix, which clap cannot add to a flattened struct.
macro_rules! access_options {
    ($name:ident, $side:literal, $prefix:literal) => {
        #[derive(Args, Debug)]
        #[command(next_help_heading = concat!("Login and TLS of the ", $side))]
        pub(crate) struct $name {
            /// Log in as this user
            #[arg(id = concat!($prefix, "-user"), long = concat!($prefix, "-user"))]
            #[arg(value_name = "NAME", requires = concat!($prefix, "-password-file"))]
            user: Option<String>,
            /// Read the password from the first line of this file
            #[arg(id = concat!($prefix, "-password-file"), long = concat!($prefix, "-password-file"))]
            #[arg(value_name = "FILE", requires = concat!($prefix, "-user"))]
            password_file: Option<PathBuf>,
            /// Use TLS, and trust the certificates in this file (PEM)
            #[arg(id = concat!($prefix, "-tls-ca"), long = concat!($prefix, "-tls-ca"), value_name = "FILE")]
            tls_ca: Option<PathBuf>,
            /// Client certificate (PEM), for nodes that require one
            #[arg(id = concat!($prefix, "-tls-cert"), long = concat!($prefix, "-tls-cert"), value_name = "FILE")]
            #[arg(requires_all = [concat!($prefix, "-tls-ca"), concat!($prefix, "-tls-key")])]
            tls_cert: Option<PathBuf>,
            /// Private key of the client certificate (PEM)
            #[arg(id = concat!($prefix, "-tls-key"), long = concat!($prefix, "-tls-key"))]
            #[arg(value_name = "FILE", requires = concat!($prefix, "-tls-cert"))]
            tls_key: Option<PathBuf>,
            /// Accept every certificate of the trusted CA, even if it does not name the node's IP address
            #[arg(id = concat!($prefix, "-tls-any-name"), long = concat!($prefix, "-tls-any-name"))]
            #[arg(requires = concat!($prefix, "-tls-ca"))]
            tls_any_name: bool,
        }

        impl From<&$name> for ClusterAccess {
            fn from(options: &$name) -> ClusterAccess {
                ClusterAccess {
                    side: $side,
                    prefix: $prefix,
                    login: options.user.clone().zip(options.password_file.clone()),
                    tls_ca: options.tls_ca.clone(),
                    tls_identity: options.tls_cert.clone().zip(options.tls_key.clone()),
                    tls_any_name: options.tls_any_name,
                }
            }
        }
    };
}

access_options!(SourceAccess, "source", "from");
access_options!(TargetAccess, "target", "to");

//! The arguments of `dunlin local`, and its commands for a running cluster.

use clap::{Args, Subcommand};
use dunlin_terminal::Format;
use serde::{Deserialize, Serialize};
use std::net::Ipv4Addr;
use std::path::PathBuf;

/// Highest number of a node.
pub const NODES_MAX: u16 = 99;
/// Environment variable with the default of `--dir`.
pub const DIR_VARIABLE: &str = "DUNLIN_LOCAL_DIR";
/// Environment variable with the default of `--open`. The container image sets it.
pub const OPEN_VARIABLE: &str = "DUNLIN_LOCAL_OPEN";

#[derive(Args, Debug)]
#[command(
    after_help = "Without a command, it starts the cluster. The commands control a cluster that is running.\n\
    Example: dunlin local --nodes 5 --dir /tmp/five\nThe nodes listen on 127.0.0.1, 127.0.0.2 and so on, \
    with the standard ports (http 9040, client 9041, cql 9042, internode 7000, admin 7199).\nWith --base-port N all are on \
    127.0.0.1: the first has client N, internode N+1, admin N+2, cql N+3 and http N+4, and each next one \
    ports that are 10 higher."
)]
pub struct LocalArgs {
    #[command(subcommand)]
    pub command: Option<LocalCommand>,
    #[command(flatten)]
    pub launch: LaunchArgs,
    /// Directory of the cluster, with its certificates, configuration, data and logs; kept on exit and reused at the
    /// next start [default: dunlin-data, or the variable DUNLIN_LOCAL_DIR]
    #[arg(long, global = true)]
    pub dir: Option<PathBuf>,
    /// Output format; JSON is one line with the directory and the nodes, printed once the cluster is ready
    #[arg(long, global = true, value_enum, default_value_t = Format::Text)]
    pub format: Format,
}

/// The options that apply only to the start of a cluster.
#[derive(Args, Debug, Default, PartialEq)]
pub struct LaunchArgs {
    /// Number of nodes to create. An existing cluster always starts with all its members [default: 3]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=i64::from(NODES_MAX)))]
    pub nodes: Option<u16>,
    /// Run all nodes on 127.0.0.1, using ports from N upwards; 0 chooses free ports
    #[arg(long, value_name = "N")]
    pub base_port: Option<u16>,
    /// Run the nodes on consecutive loopback addresses starting at IP, with the standard ports. Use for a
    /// second cluster that drivers can connect to
    #[arg(long, value_name = "IP", conflicts_with = "base_port")]
    pub first_ip: Option<Ipv4Addr>,
    /// Open the client ports on all network interfaces, without TLS or logins. The first node has the standard ports,
    /// and each next one ports that are 10 higher. The container image makes this the default, with
    /// DUNLIN_LOCAL_OPEN=true, except with --first-ip or --temporary
    #[arg(long, conflicts_with = "first_ip")]
    pub open: bool,
    /// Run a cluster for a test: in a small temporary directory that is deleted on exit, until the parent process
    /// exits, and by default on free ports
    #[arg(long, conflicts_with = "dir")]
    pub temporary: bool,
    /// Stop when the parent process exits or is killed
    #[arg(long)]
    pub until_parent_exits: bool,
    /// Stop when standard input closes
    #[arg(long)]
    pub until_stdin_closes: bool,
}

/// A command for a running cluster.
#[derive(Subcommand, Clone, Debug, Serialize, Deserialize)]
pub enum LocalCommand {
    /// List the nodes with their addresses and states
    Status,
    /// Stop nodes, and wait until the others have marked them as down
    Stop {
        /// Names of the nodes, such as n3
        #[arg(required = true, value_name = "NODE")]
        nodes: Vec<String>,
        /// Kill the processes with SIGKILL, as in a crash
        #[arg(long)]
        kill: bool,
        /// Return as soon as the processes have exited
        #[arg(long)]
        no_wait: bool,
    },
    /// Start stopped nodes, and wait until they serve clients
    Start {
        /// Names of the nodes, such as n3
        #[arg(required = true, value_name = "NODE")]
        nodes: Vec<String>,
    },
    /// Start new nodes, and wait until they have joined the ring
    Add {
        /// Names of the new nodes, from n1 to n99 [default: one node, with the next number]
        #[arg(value_name = "NODE")]
        nodes: Vec<String>,
        /// Let the new node take over the ranges of this stopped node
        #[arg(long, value_name = "NODE")]
        replace: Option<String>,
    },
    /// Partition the network between these nodes and all others, and wait until both sides have noticed. Clients still
    /// reach every node
    Isolate {
        /// Names of the nodes, which stay connected to each other
        #[arg(required = true, value_name = "NODE")]
        nodes: Vec<String>,
    },
    /// End the isolation of nodes, and wait until the others have marked them as up
    Reconnect {
        /// Names of the nodes [default: all]
        #[arg(value_name = "NODE")]
        nodes: Vec<String>,
    },
}

//! Names, addresses and files of a local cluster.

use super::ports::PORTS_PER_NODE;
use anyhow::{Context, bail, ensure};
use clap::Args;
use dunlin_terminal::Format;
use dunlin_transport::certs;
use std::fs::{File, TryLockError};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::path::{Path, PathBuf};

/// Default ports of the text protocol, the native protocol, internode traffic and the admin API.
const STANDARD_PORTS: [u16; 4] = [9041, 9042, 7000, 7199];

/// Directory and node addresses of a local cluster.
pub struct LocalClusterPlan {
    pub dir: PathBuf,
    pub nodes: Vec<NodePlan>,
    /// Whether the directory contains no cluster yet.
    pub is_new: bool,
    is_temporary: bool,
}

/// Name, addresses and directory of one node of a local cluster.
pub struct NodePlan {
    pub name: String,
    pub client: SocketAddr,
    pub cql: SocketAddr,
    pub internode: SocketAddr,
    pub admin: SocketAddr,
    pub dir: PathBuf,
}

/// Scheme for giving each node of a local cluster distinct addresses.
#[derive(Clone, Copy)]
enum Addressing {
    /// All nodes use 127.0.0.1, with ports starting at this one.
    Ports(u16),
    /// Each node has its own loopback address, starting at this one.
    Addresses(Ipv4Addr),
    /// All nodes use 127.0.0.1. The first has the standard ports, and each next one ports that are 10 higher.
    OneAddress,
}

impl Addressing {
    fn from_args(args: &LocalArgs) -> anyhow::Result<Addressing> {
        let nodes = args.nodes;
        match (args.base_port, args.first_ip) {
            (Some(base), _) if u32::from(base) + u32::from(PORTS_PER_NODE * nodes) > 65_536 => {
                bail!("--base-port {base} leaves no room for {nodes} nodes below port 65536")
            }
            (Some(base), _) => Ok(Addressing::Ports(base)),
            (None, Some(first)) => {
                let last = nth_address(first, nodes - 1);
                if first.is_loopback() && last.is_loopback() {
                    Ok(Addressing::Addresses(first))
                } else {
                    bail!(
                        "--first-ip {first}: the {nodes} addresses starting there are not all in 127.0.0.0/8"
                    )
                }
            }
            (None, None)
                if (0..nodes).all(|index| is_configured(nth_address(Ipv4Addr::LOCALHOST, index).into())) =>
            {
                Ok(Addressing::Addresses(Ipv4Addr::LOCALHOST))
            }
            (None, None) => Ok(Addressing::OneAddress),
        }
    }
}

fn nth_address(first: Ipv4Addr, index: u16) -> Ipv4Addr {
    Ipv4Addr::from_bits(first.to_bits().saturating_add(index.into()))
}

/// Returns whether this machine has the address. Linux has all of 127.0.0.0/8, and macOS by default only 127.0.0.1.
fn is_configured(ip: IpAddr) -> bool {
    !UdpSocket::bind((ip, 0)).is_err_and(|error| error.kind() == std::io::ErrorKind::AddrNotAvailable)
}

impl NodePlan {
    fn new(dir: &Path, index: u16, addressing: Addressing) -> NodePlan {
        let name = format!("n{}", index + 1);
        let dir = dir.join(&name);
        let (ip, ports, offset) = match addressing {
            Addressing::Ports(base) => (Ipv4Addr::LOCALHOST, [0, 3, 1, 2], base + PORTS_PER_NODE * index),
            Addressing::Addresses(first) => (nth_address(first, index), STANDARD_PORTS, 0),
            Addressing::OneAddress => (Ipv4Addr::LOCALHOST, STANDARD_PORTS, PORTS_PER_NODE * index),
        };
        let [client, cql, internode, admin] = ports.map(|port| SocketAddr::from((ip, port + offset)));
        NodePlan { name, client, cql, internode, admin, dir }
    }

    pub fn config_file(&self) -> PathBuf {
        self.dir.join("dunlin.toml")
    }

    pub fn log_file(&self) -> PathBuf {
        self.dir.join("log")
    }

    pub fn data_dir(&self) -> PathBuf {
        self.dir.join("data")
    }

    /// Returns whether a process holds a lock on the node's data directory.
    fn is_locked(&self) -> bool {
        // An exiting node releases these locks one after the other, so check both.
        ["LOCK", "engine.lock"].into_iter().any(|name| {
            let lock = File::open(self.data_dir().join(name));
            lock.is_ok_and(|lock| matches!(lock.try_lock(), Err(TryLockError::WouldBlock)))
        })
    }
}

impl LocalClusterPlan {
    /// Creates the cluster directory if needed and assigns the nodes' names and addresses.
    ///
    /// # Errors
    ///
    /// Fails if the addresses are out of range, or the directory cannot be created, is a single node's data
    /// directory, or holds a larger cluster.
    pub fn new(args: &LocalArgs) -> anyhow::Result<LocalClusterPlan> {
        let addressing = Addressing::from_args(args)?;
        let other = "(use --dir to choose another directory)";
        std::fs::create_dir_all(&args.dir)
            .with_context(|| format!("cannot create directory {} {other}", args.dir.display()))?;
        let dir = args
            .dir
            .canonicalize()
            .with_context(|| format!("cannot open directory {} {other}", args.dir.display()))?;

        if dir.join("node.toml").exists() || dir.join("commitlog").exists() {
            bail!(
                "{} is the data directory of one node, not the directory of a local cluster {other}",
                dir.display()
            );
        }
        let existing = (1..=99).take_while(|i| dir.join(format!("n{i}/data")).exists()).count();
        if existing > usize::from(args.nodes) {
            bail!(
                "{} holds a cluster of {existing} nodes: use --nodes {existing}, or another --dir, or \
                 remove the directory",
                dir.display()
            );
        }

        let nodes = (0..args.nodes).map(|index| NodePlan::new(&dir, index, addressing)).collect();
        Ok(LocalClusterPlan { dir, nodes, is_new: existing == 0, is_temporary: args.temporary })
    }

    /// Locks the cluster directory against other `dunlin local` processes for as long as the returned file is
    /// open.
    ///
    /// # Errors
    ///
    /// Fails if another process holds the lock, or the lock file cannot be created or locked.
    pub fn lock(&self) -> anyhow::Result<File> {
        let path = self.dir.join("LOCK");
        let lock = File::options().create(true).truncate(false).write(true).open(&path);
        let lock = lock.with_context(|| {
            format!("cannot write {} (use --dir to choose another directory)", path.display())
        })?;
        match lock.try_lock() {
            Ok(()) => Ok(lock),
            Err(TryLockError::WouldBlock) => bail!(
                "another `dunlin local` is running in {}: stop it, or use another --dir (and other ports, \
                 with --base-port)",
                self.dir.display()
            ),
            Err(TryLockError::Error(error)) => {
                Err(error).with_context(|| format!("cannot lock {}", path.display()))
            }
        }
    }

    /// Returns a node whose data directory is locked by some process, if any.
    pub fn locked_node(&self) -> Option<&NodePlan> {
        self.nodes.iter().find(|node| node.is_locked())
    }

    /// Checks that every node's ports are free, to report a clear error before any node is started.
    ///
    /// # Errors
    ///
    /// Fails if an address cannot be bound.
    pub fn check_ports(&self) -> anyhow::Result<()> {
        for node in &self.nodes {
            let ip = node.client.ip();
            ensure!(
                is_configured(ip),
                "this machine does not have the address {ip}: add it (on macOS, `sudo ifconfig lo0 alias {ip}`), \
                 or use --base-port N"
            );

            for (service, addr, free) in [
                ("client", node.client, TcpListener::bind(node.client).map(drop)),
                ("cql", node.cql, TcpListener::bind(node.cql).map(drop)),
                ("admin", node.admin, TcpListener::bind(node.admin).map(drop)),
                ("internode", node.internode, UdpSocket::bind(node.internode).map(drop)),
            ] {
                free.with_context(|| {
                    format!(
                        "{}'s {service} address {addr} cannot be used; is another cluster running? Stop it, \
                         or choose other ports with --base-port N",
                        node.name
                    )
                })?;
            }
        }
        Ok(())
    }

    /// Creates missing certificates and rewrites every node's configuration, since addresses may have
    /// changed.
    ///
    /// # Errors
    ///
    /// Fails if a directory, certificate or configuration file cannot be created.
    pub fn write_files(&self) -> anyhow::Result<()> {
        let certs_dir = self.dir.join("certs");
        if !certs_dir.join("ca.crt").exists() {
            certs::init_ca(&certs_dir)?;
        }
        for node in &self.nodes {
            std::fs::create_dir_all(node.data_dir())
                .with_context(|| format!("cannot create {}", node.dir.display()))?;
            if !certs_dir.join(format!("{}.crt", node.name)).exists() {
                certs::issue(&certs_dir, &node.name, &[node.internode.ip().to_string()])?;
            }
            let file = node.config_file();
            std::fs::write(&file, self.config(node, &certs_dir))
                .with_context(|| format!("cannot write {}", file.display()))?;
        }
        Ok(())
    }

    fn config(&self, node: &NodePlan, certs_dir: &Path) -> String {
        let seeds: Vec<String> = self.nodes.iter().take(3).map(|n| n.internode.to_string()).collect();
        let path = |p: PathBuf| toml::Value::String(p.to_string_lossy().into_owned());
        // Segments are allocated in advance, and are most of the size of an empty node.
        let storage = if self.is_temporary { "\n[storage]\nlog_segment_size = \"1 MiB\"\n" } else { "" };
        format!(
            "# Generated by `dunlin local` at every start. conf/dunlin.toml explains every key.\n\
             \n[cluster]\nname = \"local\"\nseeds = {seeds:?}\ndefault_replication_factor = {}\n\
             \n[node]\nname = {:?}\ndata_dir = {}\nworkers = 1\n\
             \n[internode]\naddress = \"{}\"\nca = {}\ncertificate = {}\nkey = {}\n\
             \n[client]\naddress = \"{}\"\ncql_port = {}\n\
             \n[admin]\naddress = \"{}\"\n{storage}",
            self.nodes.len().min(3),
            node.name,
            path(node.data_dir()),
            node.internode,
            path(certs_dir.join("ca.crt")),
            path(certs_dir.join(format!("{}.crt", node.name))),
            path(certs_dir.join(format!("{}.key", node.name))),
            node.client,
            node.cql.port(),
            node.admin,
        )
    }
}

#[derive(Args, Debug)]
#[command(
    after_help = "Example: dunlin local --nodes 5 --dir /tmp/five\nThe nodes listen on 127.0.0.1, 127.0.0.2 and so on, \
    with the standard ports (client 9041, cql 9042, internode 7000, admin 7199).\nWith --base-port N all are on \
    127.0.0.1: the first has client N, internode N+1, admin N+2 and cql N+3, and each next one ports that are 10 higher."
)]
pub struct LocalArgs {
    /// Number of nodes
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=99))]
    pub nodes: u16,
    /// Directory for certificates, configuration, data and logs; kept on exit and reused at the next start
    #[arg(long, default_value = "dunlin-data")]
    pub dir: PathBuf,
    /// Run all nodes on 127.0.0.1, using ports from N upwards; 0 chooses free ports
    #[arg(long, value_name = "N")]
    pub base_port: Option<u16>,
    /// Run the nodes on consecutive loopback addresses starting at IP, with the standard ports. Use for a
    /// second cluster that drivers can connect to
    #[arg(long, value_name = "IP", conflicts_with = "base_port")]
    pub first_ip: Option<Ipv4Addr>,
    /// Use a new temporary directory and small commit log segments. All data is deleted on exit
    #[arg(long, conflicts_with = "dir")]
    pub temporary: bool,
    /// Stop when standard input closes, as a pipe does when the parent process exits
    #[arg(long)]
    pub until_stdin_closes: bool,
    /// Output format; JSON is one line with the addresses, printed once the cluster is ready
    #[arg(long, value_enum, default_value_t = Format::Text)]
    pub format: Format,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_node_has_the_standard_ports_on_a_single_address() {
        let ports = |index| {
            let node = NodePlan::new(Path::new("/x"), index, Addressing::OneAddress);
            [node.client, node.cql, node.admin].map(|address| address.port())
        };
        assert_eq!([ports(0), ports(2)], [[9041, 9042, 7199], [9061, 9062, 7219]]);
    }

    #[test]
    fn nodes_differ_by_port_or_by_address() {
        let args = |nodes, base_port, first_ip: Option<&str>| LocalArgs {
            nodes,
            dir: PathBuf::new(),
            base_port,
            first_ip: first_ip.map(|ip| ip.parse().unwrap()),
            temporary: false,
            until_stdin_closes: false,
            format: Format::Text,
        };
        let cql = |args: LocalArgs| {
            let addressing = Addressing::from_args(&args).map_err(|error| error.to_string())?;
            Ok::<_, String>(NodePlan::new(Path::new("/x"), args.nodes - 1, addressing).cql.to_string())
        };
        assert_eq!(cql(args(3, Some(5000), None)).unwrap(), "127.0.0.1:5023");
        assert_eq!(cql(args(3, None, Some("127.1.2.254"))).unwrap(), "127.1.3.0:9042");
        assert!(cql(args(3, Some(65_510), None)).unwrap_err().contains("no room for 3 nodes"));
        for outside in ["127.255.255.254", "10.0.0.1", "255.255.255.255"] {
            assert!(cql(args(3, None, Some(outside))).unwrap_err().contains("127.0.0.0/8"), "{outside}");
        }
    }
}

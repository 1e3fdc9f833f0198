//! Names, addresses and files of a local cluster.

use super::args::{LaunchArgs, NODES_MAX};
use super::ports::{PORTS_PER_NODE, PortReservation};
use anyhow::{Context, bail, ensure};
use dunlin_cluster::SavedMembership;
use dunlin_storage::fs::OsFs;
use dunlin_transport::certs;
use std::fs::{File, TryLockError};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::path::{Path, PathBuf};

/// Default ports of the text protocol, the native protocol, internode traffic, the admin API and HTTP.
const STANDARD_PORTS: [u16; 5] = [9041, 9042, 7000, 7199, 9040];
/// Offsets of the same ports from the first port of a node, if the ports are chosen.
const PORT_OFFSETS: [u16; 5] = [0, 3, 1, 2, 4];
/// Number of nodes of a new cluster, by default.
const DEFAULT_NODES: u16 = 3;

/// Directory and node addresses of a local cluster.
pub struct LocalClusterPlan {
    pub dir: PathBuf,
    /// Numbers of the nodes that have data or are to be created, in ascending order.
    pub numbers: Vec<u16>,
    /// Whether the directory contains no cluster yet.
    pub is_new: bool,
    is_temporary: bool,
    /// Whether the client ports listen on all interfaces. The nodes' other ports stay on loopback.
    is_open: bool,
    addressing: Addressing,
}

/// Name, addresses and directory of one node of a local cluster.
pub struct NodePlan {
    pub name: String,
    pub client: SocketAddr,
    pub cql: SocketAddr,
    pub internode: SocketAddr,
    pub admin: SocketAddr,
    /// `None` if the port was in use: the node then runs without it.
    pub http: Option<SocketAddr>,
    dir: PathBuf,
    _ports: Option<PortReservation>,
}

/// Scheme for giving each node of a local cluster distinct addresses.
#[derive(Clone, Copy)]
enum Addressing {
    /// All nodes use 127.0.0.1, with ports starting at this one.
    Ports(u16),
    /// All nodes use 127.0.0.1, with any free ports.
    FreePorts,
    /// Each node has its own loopback address, starting at this one.
    Addresses(Ipv4Addr),
    /// All nodes use 127.0.0.1. The first has the standard ports, and each next one ports that are 10 higher.
    OneAddress,
}

impl Addressing {
    /// Chooses the scheme for nodes with numbers up to `highest`.
    fn from_args(args: &LaunchArgs, highest: u16) -> Addressing {
        // A single node gets the scheme with which another can be added.
        let mut addresses = (0..highest.max(2)).map(|index| nth_address(Ipv4Addr::LOCALHOST, index));
        match (args.base_port, args.first_ip) {
            (Some(0), _) => Addressing::FreePorts,
            (Some(base), _) => Addressing::Ports(base),
            (None, Some(first)) => Addressing::Addresses(first),
            (None, None) if args.temporary => Addressing::FreePorts,
            // Only one node can have a port on all interfaces.
            (None, None) if !args.open && addresses.all(|ip| is_configured(ip.into())) => {
                Addressing::Addresses(Ipv4Addr::LOCALHOST)
            }
            (None, None) => Addressing::OneAddress,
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
    fn new(dir: &Path, number: u16, addressing: Addressing) -> anyhow::Result<NodePlan> {
        let index = number - 1;
        let mut reservation = None;
        let (ip, ports, offset) = match addressing {
            Addressing::Ports(base) => {
                let fits = base.checked_add(PORTS_PER_NODE * number - 1).is_some();
                ensure!(fits, "--base-port {base} leaves no room for {number} nodes below port 65536");
                (Ipv4Addr::LOCALHOST, PORT_OFFSETS, base + PORTS_PER_NODE * index)
            }
            Addressing::FreePorts => {
                (Ipv4Addr::LOCALHOST, PORT_OFFSETS, reservation.insert(PortReservation::new()?).first)
            }
            Addressing::Addresses(first) => {
                let ip = nth_address(first, index);
                ensure!(
                    ip.is_loopback(),
                    "--first-ip {first}: the address of n{number} is not in 127.0.0.0/8"
                );
                (ip, STANDARD_PORTS, 0)
            }
            Addressing::OneAddress => (Ipv4Addr::LOCALHOST, STANDARD_PORTS, PORTS_PER_NODE * index),
        };

        let name = format!("n{number}");
        let dir = dir.join(&name);
        let [client, cql, internode, admin, http] = ports.map(|port| SocketAddr::from((ip, port + offset)));
        let http = TcpListener::bind(http).is_ok().then_some(http);
        Ok(NodePlan { name, client, cql, internode, admin, http, dir, _ports: reservation })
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
    pub fn is_locked(&self) -> bool {
        is_locked(&self.data_dir())
    }

    /// Reads the node's host id and ring, if it has them.
    pub fn saved_membership(&self) -> Option<SavedMembership> {
        // Opening would create a missing directory.
        let dir = Some(self.data_dir()).filter(|dir| dir.exists())?;
        SavedMembership::read(&OsFs::new(&dir).ok()?)
    }

    /// Checks that the node's ports are free, to report a clear error before any node is started.
    ///
    /// # Errors
    ///
    /// Fails if an address cannot be bound.
    pub fn check_ports(&self) -> anyhow::Result<()> {
        let ip = self.client.ip();
        ensure!(
            is_configured(ip),
            "this machine does not have the address {ip}: add it (on macOS, `sudo ifconfig lo0 alias {ip}`), \
             or use --base-port N"
        );

        for (service, addr, free) in [
            ("client", self.client, TcpListener::bind(self.client).map(drop)),
            ("cql", self.cql, TcpListener::bind(self.cql).map(drop)),
            ("admin", self.admin, TcpListener::bind(self.admin).map(drop)),
            ("internode", self.internode, UdpSocket::bind(self.internode).map(drop)),
        ] {
            free.with_context(|| {
                format!(
                    "{}'s {service} address {addr} cannot be used; is another cluster running? Stop it, \
                     or choose other ports with --base-port N",
                    self.name
                )
            })?;
        }
        Ok(())
    }
}

/// Returns the highest number that a node has had in a cluster's directory, or 0.
fn highest_number(dir: &Path) -> u16 {
    (1..=NODES_MAX).rfind(|number| dir.join(format!("n{number}/dunlin.toml")).exists()).unwrap_or(0)
}

fn has_data(dir: &Path, number: u16) -> bool {
    dir.join(format!("n{number}/data")).exists()
}

fn is_locked(data_dir: &Path) -> bool {
    // An exiting node releases these locks one after the other, so check both.
    ["LOCK", "engine.lock"].into_iter().any(|name| {
        let lock = File::open(data_dir.join(name));
        lock.is_ok_and(|lock| matches!(lock.try_lock(), Err(TryLockError::WouldBlock)))
    })
}

impl LocalClusterPlan {
    /// Creates the cluster directory if needed, and finds its nodes.
    ///
    /// # Errors
    ///
    /// Fails if the directory cannot be created, or is a single node's data directory.
    pub fn new(args: &LaunchArgs, dir: &Path) -> anyhow::Result<LocalClusterPlan> {
        let other = "(use --dir to choose another directory)";
        std::fs::create_dir_all(dir)
            .with_context(|| format!("cannot create directory {} {other}", dir.display()))?;
        let dir =
            dir.canonicalize().with_context(|| format!("cannot open directory {} {other}", dir.display()))?;

        if dir.join("node.toml").exists() || dir.join("commitlog").exists() {
            bail!(
                "{} is the data directory of one node, not the directory of a local cluster {other}",
                dir.display()
            );
        }

        let mut numbers: Vec<u16> = (1..=NODES_MAX).filter(|number| has_data(&dir, *number)).collect();
        let is_new = numbers.is_empty();
        numbers.extend(match numbers.last() {
            None => 1..=args.nodes.unwrap_or(DEFAULT_NODES),
            // Numbers are not reused, so that the first command line does not bring back a node that has left.
            Some(last) => highest_number(&dir).max(*last) + 1..=args.nodes.unwrap_or(0),
        });

        let addressing = Addressing::from_args(args, numbers.last().copied().unwrap_or(0));
        Ok(LocalClusterPlan {
            dir,
            numbers,
            is_new,
            is_temporary: args.temporary,
            is_open: args.open,
            addressing,
        })
    }

    /// Assigns addresses to the node with this number, from 1 to [`NODES_MAX`].
    ///
    /// # Errors
    ///
    /// Fails if the addresses are out of range, or no ports are free.
    pub fn node(&self, number: u16) -> anyhow::Result<NodePlan> {
        NodePlan::new(&self.dir, number, self.addressing)
    }

    /// Returns the number for an added node.
    ///
    /// # Errors
    ///
    /// Fails if [`NODES_MAX`] has been used.
    pub fn next_number(&self) -> anyhow::Result<u16> {
        let highest = highest_number(&self.dir);
        ensure!(highest < NODES_MAX, "n{NODES_MAX} is the last name: give the new node an unused one");
        Ok(highest + 1)
    }

    /// Returns a node's data directory on which some process holds a lock, if there is one.
    pub fn locked_data_dir(&self) -> Option<PathBuf> {
        self.numbers.iter().map(|number| self.dir.join(format!("n{number}/data"))).find(|dir| is_locked(dir))
    }

    /// Returns whether there was a node with this number whose data directory has been deleted.
    pub fn has_lost_data(&self, number: u16) -> bool {
        self.dir.join(format!("n{number}")).exists() && !has_data(&self.dir, number)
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

    /// Creates a node's missing certificates and rewrites its configuration, since addresses may have changed. The
    /// first of the `members` are its seeds.
    ///
    /// # Errors
    ///
    /// Fails if a directory, certificate or configuration file cannot be created.
    pub fn write_files(&self, node: &NodePlan, members: &[&NodePlan]) -> anyhow::Result<()> {
        let certs_dir = self.dir.join("certs");
        if !certs_dir.join("ca.crt").exists() {
            certs::init_ca(&certs_dir)?;
        }
        if !certs_dir.join(format!("{}.crt", node.name)).exists() {
            certs::issue(&certs_dir, &node.name, &[node.internode.ip().to_string()])?;
        }

        std::fs::create_dir_all(node.data_dir())
            .with_context(|| format!("cannot create {}", node.dir.display()))?;
        let file = node.config_file();
        std::fs::write(&file, self.config(node, members, &certs_dir))
            .with_context(|| format!("cannot write {}", file.display()))
    }

    fn config(&self, node: &NodePlan, members: &[&NodePlan], certs_dir: &Path) -> String {
        let seeds: Vec<String> = members.iter().take(3).map(|n| n.internode.to_string()).collect();
        let path = |p: PathBuf| toml::Value::String(p.to_string_lossy().into_owned());
        // Segments are allocated in advance, and are most of the size of an empty node.
        let storage = if self.is_temporary { "\n[storage]\nlog_segment_size = \"1 MiB\"\n" } else { "" };
        let (client, open) = if self.is_open {
            let all = SocketAddr::from((Ipv4Addr::UNSPECIFIED, node.client.port()));
            (all, "allow_plaintext = true\nallow_anonymous = true\n")
        } else {
            (node.client, "")
        };
        format!(
            "# Generated by `dunlin local` at every start. conf/dunlin.toml explains every key.\n\
             \n[cluster]\nname = \"local\"\nseeds = {seeds:?}\ndefault_replication_factor = {}\n\
             \n[node]\nname = {:?}\ndata_dir = {}\nworkers = 1\n\
             \n[internode]\naddress = \"{}\"\nca = {}\ncertificate = {}\nkey = {}\n\
             \n[client]\naddress = \"{client}\"\ncql_port = {}\nhttp_port = {}\n{open}\
             \n[admin]\naddress = \"{}\"\n{storage}",
            members.len().min(3),
            node.name,
            path(node.data_dir()),
            node.internode,
            path(certs_dir.join("ca.crt")),
            path(certs_dir.join(format!("{}.crt", node.name))),
            path(certs_dir.join(format!("{}.key", node.name))),
            node.cql.port(),
            node.http.map_or(0, |http| http.port()),
            node.admin,
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_node_has_the_standard_ports_on_a_single_address() {
        let ports = |number| {
            let node = NodePlan::new(Path::new("/x"), number, Addressing::OneAddress).unwrap();
            [node.client, node.cql, node.admin].map(|address| address.port())
        };
        assert_eq!([ports(1), ports(3)], [[9041, 9042, 7199], [9061, 9062, 7219]]);
    }

    #[test]
    fn only_client_ports_are_opened_and_only_on_request() {
        let dir = tempfile::tempdir().unwrap();
        let addresses = |args: LaunchArgs| {
            let plan = LocalClusterPlan::new(&args, dir.path()).unwrap();
            let node = plan.node(2).unwrap();
            let config =
                dunlin_server::config::parse("n2", &plan.config(&node, &[&node], dir.path()), &[]).unwrap();
            [config.client.address, config.admin.address, config.internode.address]
        };
        assert_eq!(
            addresses(LaunchArgs { open: true, ..LaunchArgs::default() }),
            ["0.0.0.0:9051", "127.0.0.1:7209", "127.0.0.1:7010"]
        );
        let closed = addresses(LaunchArgs::default());
        assert!(closed.iter().all(|address| address.starts_with("127.0.0.")), "{closed:?}");
    }

    #[test]
    fn nodes_differ_by_port_or_by_address() {
        let args = |nodes, base_port, first_ip: Option<&str>| LaunchArgs {
            nodes: Some(nodes),
            base_port,
            first_ip: first_ip.map(|ip| ip.parse().unwrap()),
            ..LaunchArgs::default()
        };
        let cql = |args: LaunchArgs| {
            let last = args.nodes.unwrap();
            let node = NodePlan::new(Path::new("/x"), last, Addressing::from_args(&args, last));
            node.map(|node| node.cql.to_string()).map_err(|error| error.to_string())
        };
        assert_eq!(cql(args(3, Some(5000), None)).unwrap(), "127.0.0.1:5023");
        assert_eq!(cql(args(3, None, Some("127.1.2.254"))).unwrap(), "127.1.3.0:9042");
        assert!(cql(args(3, Some(65_510), None)).unwrap_err().contains("no room for 3 nodes"));
        for outside in ["127.255.255.254", "10.0.0.1", "255.255.255.255"] {
            assert!(cql(args(3, None, Some(outside))).unwrap_err().contains("127.0.0.0/8"), "{outside}");
        }
    }
}

//! `dunlin check-config`: finds the problems that would prevent a node from starting, without starting it.
// This module inspects real files, host names and ports.
#![allow(clippy::disallowed_methods)]

use super::resolve::{advertised, check_advertised, resolve};
use super::risks;
use super::tls::Credentials;
use crate::admin::AdminGuard;
use crate::config;
use dunlin_cluster::identity;
use dunlin_node::config::Config;
use dunlin_node::runtime::system_time;
use dunlin_node::settings::OptionalPort;
use dunlin_node::worker_ports;
use dunlin_storage::fs::OsFs;
use std::net::{SocketAddr, TcpListener, ToSocketAddrs, UdpSocket};
use std::path::Path;

/// Result of a configuration check, as messages for the operator.
#[derive(Debug, Default)]
pub struct ConfigReport {
    /// Problems that would prevent the node from starting or from being a cluster member.
    pub problems: Vec<String>,
    /// Settings and file modes that are unsafe, but do not prevent a start.
    pub warnings: Vec<String>,
    /// Other remarks that do not prevent a start.
    pub notes: Vec<String>,
}

impl ConfigReport {
    fn problem(&mut self, key: &str, error: impl std::fmt::Display) {
        self.problems.push(format!("{key}: {error}"));
    }
}

/// Checks a configuration file with its environment overrides. Unless `text_only`, also checks the local
/// resources that it refers to: data directory, certificates, host names and ports. Name resolution may be
/// slow. Nothing is modified and no port stays open.
pub fn check(file: &Path, text_only: bool) -> ConfigReport {
    let mut report = ConfigReport::default();
    let config = match config::load_with_errors(file) {
        Ok(config) => config,
        Err(errors) => {
            report.problems.extend(errors.iter().map(ToString::to_string));
            return report;
        }
    };

    report.notes.extend(config.warnings());
    report.warnings.extend(risks::of_settings(&config));

    if !text_only {
        report.warnings.extend(risks::of_files(file, &config));
        report.notes.extend(config::relative_paths(&config));
        log_file(&config, &mut report);
        certificates(&config, &mut report);
        let runs = data_dir(&config, &mut report);
        let secrets = [AdminGuard::new(&config).err(), super::superuser(&config).err()];
        report.problems.extend(secrets.into_iter().flatten().map(|error| format!("{error:#}")));

        let seeds = seeds(&config, &mut report);
        addresses(&config, runs, &mut report);
        workers(&config, runs, &mut report);
        check_reachability(&config, &seeds, &mut report);
    }
    report
}

fn log_file(config: &Config, report: &mut ConfigReport) {
    let file = &config.log.file;
    if file.as_os_str().is_empty() {
        return;
    }
    let opened = match std::fs::File::options().append(true).open(file) {
        // The file would be created, so check that its directory is writable.
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            let directory = file.parent().filter(|at| !at.as_os_str().is_empty()).unwrap_or(Path::new("."));
            let access = rustix::fs::Access::WRITE_OK | rustix::fs::Access::EXEC_OK;
            rustix::fs::access(directory, access).map_err(Into::into)
        }
        opened => opened.map(drop),
    };
    if let Err(error) = opened {
        report.problem("log.file", format!("cannot open {}: {error}", file.display()));
    }
}

fn certificates(config: &Config, report: &mut ConfigReport) {
    match Credentials::read(config) {
        Ok(Credentials { loaded: known, .. }) => {
            report.problems.extend(known.rejection_reasons(system_time()));
            report.notes.extend(known.warnings(system_time()));
        }
        Err(wrong) => report.problems.extend(wrong),
    }
}

/// Checks the data directory and returns whether a running node is using it.
fn data_dir(config: &Config, report: &mut ConfigReport) -> bool {
    let dir = &config.node.data_dir;
    // A missing directory would be created under its nearest existing ancestor.
    let present = dir.ancestors().map(|at| if at.as_os_str().is_empty() { Path::new(".") } else { at });
    let Some(present) = present.into_iter().find(|at| at.exists()) else { return false };
    if !present.is_dir() {
        report.problem("node.data_dir", format!("{} is not a directory", present.display()));
        return false;
    }

    let access = rustix::fs::Access::WRITE_OK | rustix::fs::Access::EXEC_OK;
    if let Err(error) = rustix::fs::access(present, access) {
        report.problem("node.data_dir", identity::data_dir_error(present, error.into()));
        return false;
    }
    if present != dir {
        return false;
    }

    if let Err(error) = super::data_dir::check_volumes(dir) {
        report.problem("node.data_dir", error);
    }

    let examined = OsFs::new(dir)
        .map_err(|error| identity::data_dir_error(dir, error))
        .and_then(|fs| Ok((identity::check_data_dir(&fs, dir, &config.cluster.name)?, fs)));
    match examined {
        Ok((runs, fs)) => {
            let vnodes = config.cluster.vnodes;
            match dunlin_cluster::load_chain(&fs, vnodes, config.cluster.partitioner) {
                Ok(chain) => report.notes.extend(
                    chain.and_then(|chain| dunlin_cluster::vnodes_warning(vnodes, chain.completed())),
                ),
                Err(error) => report.problems.push(error.to_string()),
            }
            if runs {
                let note =
                    format!("a node is already running on {}, so its ports were not checked", dir.display());
                report.notes.push(note);
            }
            runs
        }
        Err(error) => {
            report.problem("node.data_dir", error);
            false
        }
    }
}

/// Returns the seed addresses that resolve now. A running node keeps retrying the others.
fn seeds(config: &Config, report: &mut ConfigReport) -> Vec<SocketAddr> {
    let mut known = Vec::new();
    for seed in &config.cluster.seeds {
        match seed.to_socket_addrs() {
            Ok(addresses) => known.extend(addresses),
            Err(error) => report.notes.push(format!("cluster.seeds: cannot resolve {seed}: {error}")),
        }
    }
    known
}

/// Checks that the ports can be bound. The TCP ports are held open together, so that duplicates are detected
/// too.
fn addresses(config: &Config, runs: bool, report: &mut ConfigReport) {
    let _client = bind("client.address", &config.client.address, runs, report, TcpListener::bind);
    let _admin = bind("admin.address", &config.admin.address, runs, report, TcpListener::bind);
    let metrics = Some(&config.metrics.address).filter(|address| !address.is_empty());
    let _metrics = metrics.map(|address| bind("metrics.address", address, runs, report, TcpListener::bind));

    let client = resolve(&config.client.address).ok().filter(|_| !runs);
    let _optional = [OptionalPort::cql(config), OptionalPort::http(config)].map(|port| {
        let OptionalPort { key, clients, .. } = port;
        let addr = port.address(client?)?;
        let bound = TcpListener::bind(addr).inspect_err(|error| {
            if port.may_skip(error) {
                report
                    .notes
                    .push(format!("{key}: {addr} is already in use; this node will not serve {clients}"));
            } else {
                report.problem(key, format!("cannot listen on {addr}: {error}"));
            }
        });
        bound.ok()
    });

    bind("internode.address", &config.internode.address, runs, report, UdpSocket::bind);
    for (key, address) in
        [("internode.advertise", &config.internode.advertise), ("client.advertise", &config.client.advertise)]
    {
        if !address.is_empty()
            && let Err(error) = resolve(address)
        {
            report.problem(key, error);
        }
    }
}

/// Resolves `address` and, unless a node `runs`, opens a socket on it. Reports a failure under `key`.
fn bind<T>(
    key: &str,
    address: &str,
    runs: bool,
    report: &mut ConfigReport,
    open: fn(SocketAddr) -> std::io::Result<T>,
) -> Option<T> {
    let addr = resolve(address).map_err(|error| report.problem(key, error)).ok().filter(|_| !runs)?;
    open(addr).map_err(|error| report.problem(key, format!("cannot listen on {addr}: {error}"))).ok()
}

/// Reports the UDP ports of the workers, and those that cannot be bound.
fn workers(config: &Config, runs: bool, report: &mut ConfigReport) {
    let count = config.node.worker_count();
    let ports = config.internode.worker_ports(count);
    // An unresolvable name has already been reported.
    let Ok(main) = resolve(&config.internode.address) else { return };
    if ports.iter().all(|port| *port == 0) {
        return;
    }
    report.notes.push(format!(
        "node.workers: this node runs {count} workers; allow UDP ports {} between the nodes, in addition to \
         that of internode.address",
        worker_ports::ranges(&ports)
    ));
    let is_taken = |port: &u16| !runs && UdpSocket::bind((main.ip(), *port)).is_err();
    let taken: Vec<u16> = ports.into_iter().filter(is_taken).collect();
    if !taken.is_empty() {
        report.notes.push(format!(
            "internode.worker_port: cannot listen on UDP ports {}; those workers will take any free port, which \
             a firewall may block",
            worker_ports::ranges(&taken)
        ));
    }
}

/// Checks that other nodes can reach this node at its advertised address.
fn check_reachability(config: &Config, seeds: &[SocketAddr], report: &mut ConfigReport) {
    let (_, text) = advertised(config);
    // An unresolvable name has already been reported.
    let Ok(address) = resolve(text) else { return };
    report.problems.extend(check_advertised(config, address, seeds).err().map(|error| error.to_string()));
}

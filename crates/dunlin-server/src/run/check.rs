//! `dunlin check-config`: what a node would stumble over at its start, without starting it.
// Files, names and ports are what is looked at.
#![allow(clippy::disallowed_methods)]

use super::reach;
use super::tls::{Credentials, now};
use crate::admin::Guard;
use crate::config::{self, Config};
use crate::{identity, membership, settings};
use dunlin_storage::fs::OsFs;
use std::net::{SocketAddr, TcpListener, ToSocketAddrs, UdpSocket};
use std::path::Path;

/// What was found, each for a person.
#[derive(Debug, Default)]
pub struct Findings {
    /// Why the node would not start, or would not be a member.
    pub problems: Vec<String>,
    /// What is worth a word all the same.
    pub notes: Vec<String>,
}

impl Findings {
    fn problem(&mut self, key: &str, error: impl std::fmt::Display) {
        self.problems.push(format!("{key}: {error}"));
    }
}

/// Looks at a configuration file with the environment's overrides, and unless `text_only` at what it names on this
/// computer: data directory, certificates, host names, ports. Names are looked up, which may take a while; nothing is
/// changed, and no port stays open.
pub fn check(file: &Path, text_only: bool) -> Findings {
    let mut found = Findings::default();
    let config = match config::examine(file) {
        Ok((config, wrong)) => {
            found.problems.extend(wrong.iter().map(ToString::to_string));
            config
        }
        Err(error) => {
            found.problems.push(error.to_string());
            return found;
        }
    };
    if found.problems.is_empty() {
        found.notes.extend(config.notes());
        if !text_only {
            log_file(&config, &mut found);
            certificates(&config, &mut found);
            let runs = data_dir(&config, &mut found);
            if let Err(error) = Guard::new(&config) {
                found.problems.push(format!("{error:#}"));
            }
            if let Err(error) = super::superuser(&config) {
                found.problems.push(format!("{error:#}"));
            }
            let seeds = seeds(&config, &mut found);
            addresses(&config, runs, &mut found);
            reached(&config, &seeds, &mut found);
        }
    }
    found
}

fn log_file(config: &Config, found: &mut Findings) {
    let file = &config.log.file;
    if file.as_os_str().is_empty() {
        return;
    }
    let opened = match std::fs::File::options().append(true).open(file) {
        // It would be made.
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            let folder = file.parent().filter(|at| !at.as_os_str().is_empty()).unwrap_or(Path::new("."));
            let access = rustix::fs::Access::WRITE_OK | rustix::fs::Access::EXEC_OK;
            rustix::fs::access(folder, access).map_err(Into::into)
        }
        opened => opened.map(drop),
    };
    if let Err(error) = opened {
        found.problem("log.file", format!("cannot open {}: {error}", file.display()));
    }
}

fn certificates(config: &Config, found: &mut Findings) {
    match Credentials::read(config) {
        Ok(Credentials { known, .. }) => {
            found.problems.extend(known.refusals(now()));
            found.notes.extend(known.remarks(now()));
        }
        Err(wrong) => found.problems.extend(wrong),
    }
}

/// Whether a node uses the directory now.
fn data_dir(config: &Config, found: &mut Findings) -> bool {
    let dir = &config.node.data_dir;
    // What does not exist is made, in the nearest folder that does.
    let present = dir.ancestors().map(|at| if at.as_os_str().is_empty() { Path::new(".") } else { at });
    let Some(present) = present.into_iter().find(|at| at.exists()) else { return false };
    if !present.is_dir() {
        found.problem("node.data_dir", format!("{} is no directory", present.display()));
        return false;
    }
    let access = rustix::fs::Access::WRITE_OK | rustix::fs::Access::EXEC_OK;
    if let Err(error) = rustix::fs::access(present, access) {
        found.problem("node.data_dir", identity::unusable(present, error.into()));
        return false;
    }
    if present != dir {
        return false;
    }
    let examined = OsFs::new(dir)
        .map_err(|error| identity::unusable(dir, error))
        .and_then(|fs| Ok((identity::examine(&fs, dir, &config.cluster.name)?, fs)));
    match examined {
        Ok((runs, fs)) => {
            if let Err(error) = membership::examine(&fs, config.cluster.vnodes, config.cluster.partitioner) {
                found.problems.push(error.to_string());
            }
            if runs {
                let note = format!("a node runs on {} now: its ports were not tried", dir.display());
                found.notes.push(note);
            }
            runs
        }
        Err(error) => {
            found.problem("node.data_dir", error);
            false
        }
    }
}

/// Addresses of the seeds that are known now. The node looks up the others again while it runs.
fn seeds(config: &Config, found: &mut Findings) -> Vec<SocketAddr> {
    let mut known = Vec::new();
    for seed in &config.cluster.seeds {
        match seed.to_socket_addrs() {
            Ok(addresses) => known.extend(addresses),
            Err(error) => found.notes.push(format!("cluster.seeds: cannot resolve {seed}: {error}")),
        }
    }
    known
}

/// Every port at once, so that two of the same are seen too.
fn addresses(config: &Config, runs: bool, found: &mut Findings) {
    let mut open: Vec<Box<dyn Send>> = Vec::new();
    for (key, address) in
        [("client.address", &config.client.address), ("admin.address", &config.admin.address)]
    {
        match resolve(address) {
            Err(error) => found.problem(key, error),
            Ok(_) if runs => {}
            Ok(addr) => match TcpListener::bind(addr) {
                Ok(listener) => open.push(Box::new(listener)),
                Err(error) => found.problem(key, format!("cannot listen on {addr}: {error}")),
            },
        }
    }
    if let (false, Ok(client)) = (runs, resolve(&config.client.address))
        && let Some(addr) = settings::cql(config, client)
    {
        match TcpListener::bind(addr) {
            Ok(listener) => open.push(Box::new(listener)),
            Err(error) if settings::may_lack_cql(config, &error) => {
                found.notes.push(format!(
                    "client.cql_port: {addr} is taken; Cassandra's drivers are not served here"
                ));
            }
            Err(error) => found.problem("client.cql_port", format!("cannot listen on {addr}: {error}")),
        }
    }
    match resolve(&config.internode.address) {
        Err(error) => found.problem("internode.address", error),
        Ok(_) if runs => {}
        Ok(addr) => {
            if let Err(error) = UdpSocket::bind(addr) {
                found.problem("internode.address", format!("cannot listen on {addr}: {error}"));
            }
        }
    }
    for (key, address) in
        [("internode.advertise", &config.internode.advertise), ("client.advertise", &config.client.advertise)]
    {
        if !address.is_empty()
            && let Err(error) = resolve(address)
        {
            found.problem(key, error);
        }
    }
}

/// Whether the others can reach this node.
fn reached(config: &Config, seeds: &[SocketAddr], found: &mut Findings) {
    let advertised = reach::advertised(config);
    // A name that cannot be resolved was told of already.
    let Ok(address) = resolve(&advertised.text) else { return };
    found.problems.extend(reach::check(&advertised, address, &config.cluster.seeds, seeds).err());
}

fn resolve(address: &str) -> Result<SocketAddr, String> {
    let cannot = |reason: String| format!("cannot resolve {address}: {reason}");
    let mut found = address.to_socket_addrs().map_err(|error| cannot(error.to_string()))?;
    found.next().ok_or_else(|| cannot("the name has no address".to_owned()))
}

//! A cluster of etcd on loopback addresses.

use anyhow::{Context, Result, ensure};
use std::net::SocketAddr;
use std::path::Path;
use xtask::process::{Background, RunCommand, command, free_subnet, wait_until};

/// On shared cores, etcd would otherwise spend time on elections, and on warnings about slow requests.
const OPTIONS: &str = "--election-timeout 5000 --logger zap --log-level error";
/// Go's garbage collector lets the heap grow by this percentage instead of 100, which makes etcd faster.
const HEAP_GROWTH_PERCENT: &str = "400";

/// A running cluster. Dropping it kills all members.
pub struct EtcdCluster {
    /// The members' addresses for clients.
    pub addresses: Vec<SocketAddr>,
    /// The address of the first leader.
    pub leader: SocketAddr,
    members: Vec<Background>,
}

impl EtcdCluster {
    /// Starts `size` members with their files in `work`, and returns when they have a leader.
    pub(super) fn start(work: &Path, size: usize) -> Result<EtcdCluster> {
        let subnet = free_subnet()?;
        let peer_url = |member| format!("http://{subnet}.{member}:2380");
        let peers =
            Vec::from_iter((1..=size).map(|member| format!("e{member}={}", peer_url(member)))).join(",");

        let (mut addresses, mut members) = (Vec::new(), Vec::new());
        for member in 1..=size {
            let (address, peer) = (format!("{subnet}.{member}:2379"), peer_url(member));
            let args = format!(
                "{OPTIONS} --name e{member} --initial-cluster {peers} \
                 --listen-client-urls http://{address} --advertise-client-urls http://{address} \
                 --listen-peer-urls {peer} --initial-advertise-peer-urls {peer}"
            );
            let mut etcd = command("etcd", &args);
            etcd.current_dir(work).env("GOGC", HEAP_GROWTH_PERCENT);
            members.push(Background::spawn(&mut etcd, &work.join(format!("e{member}.log")))?);
            addresses.push(address.parse()?);
        }

        wait_until("etcd has a leader", || {
            ensure!(members.iter_mut().all(Background::is_running), "a member of etcd has exited");
            Ok(find_leader(&addresses).is_ok())
        })?;
        Ok(EtcdCluster { leader: find_leader(&addresses)?, addresses, members })
    }

    /// Returns the process ids of the members.
    pub(super) fn pids(&self) -> Vec<u32> {
        self.members.iter().map(|member| member.0.id()).collect()
    }

    /// Fails if another member has become the leader.
    pub(super) fn check_leader(&self) -> Result<()> {
        ensure!(find_leader(&self.addresses)? == self.leader, "the leader of etcd changed during the run");
        Ok(())
    }
}

impl Drop for EtcdCluster {
    fn drop(&mut self) {
        // After SIGTERM, a leader would first try to hand over to another member.
        for Background(member) in &mut self.members {
            let _ = member.kill();
        }
    }
}

/// Returns the address of the leader. Fails unless all members respond.
fn find_leader(addresses: &[SocketAddr]) -> Result<SocketAddr> {
    let mut leader = None;
    for &address in addresses {
        let mut curl = command("curl", "--silent --fail --noproxy * --max-time 10 --data {}");
        let status = curl.arg(format!("http://{address}/v3/maintenance/status")).read_json()?;
        if status["leader"] == status["header"]["member_id"] {
            leader = Some(address);
        }
    }
    leader.context("etcd has no leader")
}

/// Returns the first line of `etcd --version`.
pub(super) fn version() -> Result<String> {
    Ok(command("etcd", "--version").read()?.lines().take(1).collect())
}

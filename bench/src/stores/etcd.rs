//! Three members of etcd, over gRPC.

use super::store::{Route, SERVERS, Store, StoreWorkload, ValueSize};
use crate::frames::with_length;
use crate::generator::{Exchange, Framing};
use anyhow::{Context, Result, ensure};
use std::net::SocketAddr;
use std::path::Path;
use xtask::process::{Background, RunCommand, command, free_subnet, wait_until};

/// On shared cores, etcd would otherwise spend time on elections, and on warnings about slow requests. The quota is
/// 8 GiB, because etcd keeps every value that is overwritten.
const OPTIONS: &str =
    "--election-timeout 5000 --logger zap --log-level error --quota-backend-bytes 8589934592";
/// Go's garbage collector lets the heap grow by this percentage. More than the default of 100 makes etcd faster with
/// small values, and slower with large ones.
const HEAP_GROWTH_PERCENT_SMALL: &str = "400";
const HEAP_GROWTH_PERCENT_LARGE: &str = "100";
const SMALL_BYTES_MAX: usize = 1000;

/// Numbers of fields in etcd's messages: the key in both requests, and the value in `PutRequest` and in `KeyValue`.
const KEY_FIELD: u8 = 1;
const PUT_VALUE_FIELD: u8 = 2;
const STORED_VALUE_FIELD: u8 = 5;
/// The last field of a `RangeResponse` that has found one key.
const COUNT_OF_ONE: &[u8] = &[4 << 3, 1];

struct EtcdCluster {
    /// The members' addresses for clients.
    addresses: Vec<SocketAddr>,
    members: Vec<Background>,
}

/// Starts the members for values of `size`, with their files in `work`, and returns when they have a leader.
pub(super) fn start(work: &Path, size: ValueSize) -> Result<Box<dyn Store>> {
    let heap_growth =
        if size.bytes <= SMALL_BYTES_MAX { HEAP_GROWTH_PERCENT_SMALL } else { HEAP_GROWTH_PERCENT_LARGE };
    let subnet = free_subnet()?;
    let peer_url = |member| format!("http://{subnet}.{member}:2380");
    let peers =
        Vec::from_iter((1..=SERVERS).map(|member| format!("e{member}={}", peer_url(member)))).join(",");

    let mut cluster = EtcdCluster { addresses: Vec::new(), members: Vec::new() };
    for member in 1..=SERVERS {
        let (address, peer) = (format!("{subnet}.{member}:2379"), peer_url(member));
        let args = format!(
            "{OPTIONS} --name e{member} --initial-cluster {peers} \
             --listen-client-urls http://{address} --advertise-client-urls http://{address} \
             --listen-peer-urls {peer} --initial-advertise-peer-urls {peer}"
        );
        let mut etcd = command("etcd", &args);
        etcd.current_dir(work).env("GOGC", heap_growth);
        cluster.members.push(Background::spawn(&mut etcd, &work.join(format!("e{member}.log")))?);
        cluster.addresses.push(address.parse()?);
    }

    wait_until("etcd has a leader", || {
        ensure!(cluster.members.iter_mut().all(Background::is_running), "a member of etcd has exited");
        Ok(find_leader(&cluster.addresses).is_ok())
    })?;
    Ok(Box::new(cluster))
}

/// Returns the version of the `etcd` on the `PATH`.
pub(super) fn version() -> Result<String> {
    let text = command("etcd", "--version").read()?;
    Ok(text
        .lines()
        .find_map(|line| line.strip_prefix("etcd Version: "))
        .context("etcd has no version")?
        .to_owned())
}

impl Store for EtcdCluster {
    fn pids(&self) -> Vec<u32> {
        self.members.iter().map(|member| member.0.id()).collect()
    }

    fn routes(&self, workload: StoreWorkload) -> Result<Vec<Route>> {
        let encode = if workload.is_put { put } else { get };
        let mut routes =
            vec![Route { name: "the leader", addresses: vec![find_leader(&self.addresses)?], encode }];
        if workload.clients > 1 {
            routes.push(Route { name: "all members", addresses: self.addresses.clone(), encode });
        }
        Ok(routes)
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

fn put(key: &str, value: &[u8]) -> Exchange {
    let message = [field(KEY_FIELD, key.as_bytes()), field(PUT_VALUE_FIELD, value)].concat();
    call("/etcdserverpb.KV/Put", &message, Vec::new())
}

/// Returns a read of one key. It is linearizable, because it does not ask to be only serializable.
fn get(key: &str, value: &[u8]) -> Exchange {
    let end = [&field(STORED_VALUE_FIELD, value), COUNT_OF_ONE].concat();
    call("/etcdserverpb.KV/Range", &field(KEY_FIELD, key.as_bytes()), end)
}

fn call(method: &'static str, message: &[u8], end: Vec<u8>) -> Exchange {
    let uncompressed = &[0];
    let request = with_length(uncompressed, message);
    Exchange { framing: Framing::Grpc { method }, request, start: uncompressed, ends: vec![end] }
}

/// Encodes a field of type `bytes` in Protocol Buffers. Its number must be less than 16.
fn field(number: u8, bytes: &[u8]) -> Vec<u8> {
    let (mut head, mut length) = (vec![number << 3 | 2], bytes.len());
    while length >= 0x80 {
        head.push(length as u8 | 0x80);
        length >>= 7;
    }
    [&head[..], &[length as u8], bytes].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_have_their_fields_and_lengths() {
        assert_eq!(put("k", b"tea").request, b"\0\0\0\0\x08\x0a\x01k\x12\x03tea");
        assert_eq!(get("k", b"tea").ends, [b"\x2a\x03tea\x20\x01"]);
        assert_eq!(field(2, &vec![7; 1_000_000])[..5], [0x12, 0xc0, 0x84, 0x3d, 7]);
    }
}

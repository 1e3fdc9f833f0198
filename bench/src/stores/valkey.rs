//! Valkey with a primary and two replicas, each of which syncs its log before it acknowledges a write.

use super::store::{Route, SERVERS, Store, StoreWorkload};
use crate::generator::{Exchange, Framing, Generator};
use anyhow::{Context, Result, ensure};
use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use xtask::process::{Background, RunCommand, command, free_subnet, wait_until};

const PORT: u16 = 6379;
/// Valkey spends no time on snapshots or on rewriting its log, never drops a replica that is behind, and stops at once.
const SETTINGS: &str = r#"
appendonly yes
appendfsync always
save ""
auto-aof-rewrite-percentage 0
client-output-buffer-limit replica 0 0 0
repl-diskless-sync-delay 0
shutdown-timeout 0
"#;
/// Waits without a time limit until the primary and one replica have synced the connection's writes.
const WAIT_FOR_DISKS: &[&[u8]] = &[b"WAITAOF", b"1", b"1", b"0"];
/// Waits until one replica has the writes. Without it, a lone client's [`WAIT_FOR_DISKS`] lasts until a replica's next
/// periodic report.
const WAIT_FOR_REPLICA: &[&[u8]] = &[b"WAIT", b"1", b"0"];

struct ValkeyCluster {
    primary: SocketAddr,
    servers: Vec<Background>,
}

/// Starts the servers with their files in `work`, and returns when all three sync a write.
pub(super) fn start(work: &Path) -> Result<Box<dyn Store>> {
    let (subnet, mut servers) = (free_subnet()?, Vec::new());
    for server in 1..=SERVERS {
        let directory = work.join(format!("v{server}"));
        let role = if server == 1 { String::new() } else { format!("replicaof {subnet}.1 {PORT}\n") };
        fs::create_dir(&directory)?;
        fs::write(
            directory.join("valkey.conf"),
            format!("bind {subnet}.{server}\nport {PORT}{SETTINGS}{role}"),
        )?;
        let mut valkey = command("valkey-server", "valkey.conf");
        servers.push(Background::spawn(valkey.current_dir(&directory), &directory.join("log"))?);
    }

    let primary = SocketAddr::new(format!("{subnet}.1").parse()?, PORT);
    let probe = [exchange(
        &[&[b"SET", b"probe", b""], &[b"WAITAOF", b"1", b"2", b"100"]],
        b"+OK",
        &[b":1\r\n:2\r\n"],
    )];
    wait_until("Valkey's replicas are in sync", || {
        ensure!(servers.iter_mut().all(Background::is_running), "a server of Valkey has exited");
        Ok(Generator::connect(&[primary], 1).and_then(|mut client| client.run_once(&probe)).is_ok())
    })?;
    Ok(Box::new(ValkeyCluster { primary, servers }))
}

/// Returns the version of the `valkey-server` on the `PATH`.
pub(super) fn version() -> Result<String> {
    let line = command("valkey-server", "--version").read()?;
    Ok(line.split(' ').find_map(|word| word.strip_prefix("v=")).context("Valkey has no version")?.to_owned())
}

impl Store for ValkeyCluster {
    fn pids(&self) -> Vec<u32> {
        self.servers.iter().map(|server| server.0.id()).collect()
    }

    fn routes(&self, workload: StoreWorkload) -> Result<Vec<Route>> {
        let route = |name, encode| Route { name, addresses: vec![self.primary], encode };
        if !workload.is_put {
            return Ok(vec![route("the primary", get)]);
        }
        let mut routes = vec![route("WAIT and WAITAOF", |key, value| put(key, value, &[WAIT_FOR_REPLICA]))];
        // Other clients' requests make the replicas report.
        if workload.clients > 1 {
            routes.push(route("WAITAOF", |key, value| put(key, value, &[])));
        }
        Ok(routes)
    }
}

/// Returns a `SET`, the commands `between`, and the wait for two disks, all in one request.
fn put(key: &str, value: &[u8], between: &[&[&[u8]]]) -> Exchange {
    let set: &[&[u8]] = &[b"SET", key.as_bytes(), value];
    let commands = [&[set], between, &[WAIT_FOR_DISKS]].concat();
    exchange(&commands, b"+OK\r\n", &[b"*2\r\n:1\r\n:1\r\n", b"*2\r\n:1\r\n:2\r\n"])
}

fn get(key: &str, value: &[u8]) -> Exchange {
    exchange(&[&[b"GET", key.as_bytes()]], b"$", &[&bulk_string(value)])
}

fn exchange(commands: &[&[&[u8]]], start: &'static [u8], ends: &[&[u8]]) -> Exchange {
    let mut parts = Vec::new();
    for words in commands {
        parts.push(format!("*{}\r\n", words.len()).into_bytes());
        parts.extend(words.iter().copied().map(bulk_string));
    }
    let ends = ends.iter().map(|end| end.to_vec()).collect();
    Exchange { framing: Framing::Resp { replies: commands.len() }, request: parts.concat(), start, ends }
}

fn bulk_string(bytes: &[u8]) -> Vec<u8> {
    [format!("${}\r\n", bytes.len()).as_bytes(), bytes, b"\r\n"].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn put_waits_for_two_disks_and_get_expects_the_value() {
        let put = put("k", b"tea", &[]);
        let commands = "*3 $3 SET $1 k $3 tea *4 $7 WAITAOF $1 1 $1 1 $1 0 ";
        assert_eq!(put.request, commands.replace(' ', "\r\n").as_bytes());
        assert!(matches!(put.framing, Framing::Resp { replies: 2 }));

        assert_eq!(get("k", b"tea").ends, [b"$3\r\ntea\r\n"]);
    }
}

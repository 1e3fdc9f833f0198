#!/usr/bin/env bash
# cdrs-tokio 9.0.2 with cassandra-protocol 4.0.1 (Rust crate)
#
# Expected: one of a session's connections tells it of the cluster. When that one breaks, as when its node is started
#   anew, the driver opens another and goes on; all nodes are still there.
# What happens: the session has no node any more, and every statement fails with "No nodes available in query plan!",
#   until the new connection breaks too. Reading the nodes again, the driver compares the address that a node has for
#   other nodes with its address for clients. They differ by their ports (7000 and 9042 unless configured), so it takes
#   each node for moved, and leaves it out.
# Why it matters: the first restart of a node ends one in three sessions of a cluster of three, and no server can help
#   it. A balancing strategy of one's own that takes all of `cluster.nodes()` goes on.
#
# A small server on loopback speaks as much of the native protocol v4 as the driver needs, and cuts that connection
# twice. It says of itself first that both ports are equal, where the driver goes on, and then that they differ.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
mkdir "$dir/src"
cat >"$dir/Cargo.toml" <<'TOML'
[package]
name = "probe"
version = "0.0.0"
edition = "2024"

[dependencies]
cdrs-tokio = { version = "=9.0.2", default-features = false }
cassandra-protocol = "=4.0.1"
tokio = { version = "=1.53.3", default-features = false, features = ["rt", "time", "macros"] }
TOML
cat >"$dir/src/main.rs" <<'RS'
use cdrs_tokio::authenticators::NoneAuthenticatorProvider;
use cdrs_tokio::cluster::NodeTcpConfigBuilder;
use cdrs_tokio::cluster::session::{SessionBuilder, TcpSessionBuilder};
use cdrs_tokio::load_balancing::RoundRobinLoadBalancingStrategy;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::{thread, time::Duration};

const TEXT: &[u8] = &[0, 13];
const UUID: &[u8] = &[0, 12];
const INET: &[u8] = &[0, 16];
const INT: &[u8] = &[0, 9];
const TEXTS: &[u8] = &[0, 34, 0, 13];
const STATEMENTS: usize = 20;

/// The connection that asked for events.
type Control = Arc<Mutex<Option<TcpStream>>>;
type Column<'a> = (&'a str, &'a [u8], &'a [u8]);

fn string(out: &mut Vec<u8>, text: &str) {
    out.extend((text.len() as u16).to_be_bytes());
    out.extend(text.as_bytes());
}

/// A result of one row, or of none.
fn rows(columns: &[Column], count: u32) -> Vec<u8> {
    let mut out = [2, 1, columns.len() as u32].map(u32::to_be_bytes).concat();
    string(&mut out, "system");
    string(&mut out, "table");
    for (name, kind, _) in columns {
        string(&mut out, name);
        out.extend(*kind);
    }
    out.extend(count.to_be_bytes());
    for (_, _, cell) in columns.iter().take(columns.len() * count as usize) {
        out.extend((cell.len() as u32).to_be_bytes());
        out.extend(*cell);
    }
    out
}

fn cut(control: &Control) {
    let connection = control.lock().unwrap().take();
    connection.expect("somebody asked for events").shutdown(Shutdown::Both).unwrap();
}

fn answer(text: &str, client_port: u16, node_port: u16) -> Vec<u8> {
    let port = |port: u16| u32::from(port).to_be_bytes();
    let local: &[Column] = &[
        ("key", TEXT, b"local"),
        ("rpc_address", INET, &[127, 0, 0, 1]),
        ("rpc_port", INT, &port(client_port)),
        ("broadcast_address", INET, &[127, 0, 0, 1]),
        ("broadcast_port", INT, &port(node_port)),
        ("host_id", UUID, &[1; 16]),
        ("schema_version", UUID, &[2; 16]),
        ("data_center", TEXT, b"dc1"),
        ("rack", TEXT, b"r1"),
        ("tokens", TEXTS, &[0, 0, 0, 1, 0, 0, 0, 1, b'0']),
    ];
    match text {
        _ if text.contains("system.local") => rows(local, 1),
        _ if text.contains("system.peers") => rows(&[("peer", INET, &[])], 0),
        _ if text.contains("keyspaces") => rows(&[("keyspace_name", TEXT, &[]), ("replication", TEXT, &[])], 0),
        _ => vec![0, 0, 0, 1],
    }
}

fn serve(mut stream: TcpStream, node_port: u16, control: Control) -> std::io::Result<()> {
    let client_port = stream.local_addr()?.port();
    loop {
        let mut header = [0; 9];
        stream.read_exact(&mut header)?;
        let mut body = vec![0; u32::from_be_bytes(header[5..].try_into().unwrap()) as usize];
        stream.read_exact(&mut body)?;
        let (opcode, reply) = match header[4] {
            7 => {
                let end = 4 + u32::from_be_bytes(body[..4].try_into().unwrap()) as usize;
                (8, answer(&String::from_utf8_lossy(&body[4..end]), client_port, node_port))
            }
            kind => {
                if kind == 11 {
                    *control.lock().unwrap() = Some(stream.try_clone()?);
                }
                (2, Vec::new())
            }
        };
        let mut frame = vec![0x84, 0, header[2], header[3], opcode];
        frame.extend((reply.len() as u32).to_be_bytes());
        frame.extend(reply);
        stream.write_all(&frame)?;
    }
}

/// How many of some statements are answered after the connection broke, and after the next one broke too.
async fn answered(node_port: Option<u16>) -> [usize; 2] {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let control = Control::default();
    let shared = control.clone();
    thread::spawn(move || {
        for stream in listener.incoming() {
            let control = shared.clone();
            thread::spawn(move || serve(stream.unwrap(), node_port.unwrap_or(address.port()), control));
        }
    });
    let config = NodeTcpConfigBuilder::new()
        .with_contact_point(address.into())
        .with_authenticator_provider(Arc::new(NoneAuthenticatorProvider))
        .build()
        .await
        .unwrap();
    let session = TcpSessionBuilder::new(RoundRobinLoadBalancingStrategy::new(), config).build().await.unwrap();
    session.query("INSERT").await.unwrap();
    let mut counts = [0; 2];
    for count in &mut counts {
        cut(&control);
        // Time to connect again.
        tokio::time::sleep(Duration::from_secs(5)).await;
        let mut last = None;
        for _ in 0..STATEMENTS {
            match session.query("INSERT").await {
                Ok(_) => *count += 1,
                Err(error) => last = Some(error),
            }
            tokio::time::sleep(Duration::from_millis(250)).await;
        }
        println!("node's port {}: {count} of {STATEMENTS} answered", node_port.map_or("equal", |_| "another"));
        last.iter().for_each(|error| println!("  {error}"));
    }
    counts
}

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let found = [answered(None).await, answered(Some(7000)).await];
    let expected = [[STATEMENTS, STATEMENTS], [0, STATEMENTS]];
    if found != expected {
        println!("CHANGED: expected {expected:?}, found {found:?}");
        std::process::exit(1);
    }
}
RS
export CARGO_TARGET_DIR="$dir/target" CARGO_PROFILE_DEV_DEBUG=0
nice -n 10 cargo build --quiet --manifest-path "$dir/Cargo.toml" || { echo "could not build the probe"; exit 2; }
"$dir/target/debug/probe"
echo "as stated"

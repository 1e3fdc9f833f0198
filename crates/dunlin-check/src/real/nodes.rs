//! The world outside, for checks of real nodes: the one file where they touch the clock, timers, sockets (those of
//! [`dunlin_client`]), files, signals and threads. Simulated runs never come here.

#![allow(
    clippy::disallowed_methods,
    reason = "an edge: asks running nodes in real time, never part of a simulated run"
)]

use super::record::{Note, Record};
use crate::time::Nanos;
use anyhow::Context;
use dunlin_client::{Client, Connector, Tls};
use parking_lot::Mutex;
use std::fs::File;
use std::future::Future;
use std::io::{self, BufWriter, Write};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use tokio::signal::unix::{SignalKind, signal};

/// Longest wait for what sets no limit of its own.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Running nodes, and the time since they were first thought of.
pub struct Nodes {
    started: Instant,
    /// Asks for a write once, unless it was certainly not applied.
    pub once: Client,
    /// Asks again under a request id for writes that are in doubt.
    pub again: Client,
}

impl Nodes {
    /// Reached at these addresses, in that way; nothing is connected yet.
    pub fn new(hosts: &[String], connector: Connector) -> anyhow::Result<Nodes> {
        let client = |identified| {
            let builder = Client::builder().nodes(hosts).connector(connector.clone());
            builder.identified_writes(identified).build()
        };
        Ok(Nodes { started: Instant::now(), once: client(false)?, again: client(true)? })
    }

    /// Since the start, by a clock that never goes back.
    pub fn now(&self) -> Nanos {
        since(self.started)
    }

    /// Waits.
    pub async fn sleep(&self, time: Nanos) {
        tokio::time::sleep(Duration::from_nanos(time)).await;
    }

    /// Notes each line of the standard input with its time, on a thread that lasts as long as the process.
    pub fn note_input(&self) -> io::Result<Arc<Mutex<Vec<Note>>>> {
        let (started, notes) = (self.started, Arc::new(Mutex::new(Vec::new())));
        let noted = notes.clone();
        std::thread::Builder::new().name("notes".to_owned()).spawn(move || {
            for text in io::stdin().lines().map_while(Result::ok) {
                noted.lock().push(Note { at: since(started), text });
            }
        })?;
        Ok(notes)
    }
}

/// Speaks TLS if an authority is named, and logs in if a user is, with the password in `DUNLIN_PASSWORD`.
pub fn connector(tls_ca: Option<&Path>, user: Option<&str>) -> anyhow::Result<Connector> {
    let mut connector = Connector::new(TIMEOUT);
    if let Some(file) = tls_ca {
        connector = connector.tls(Tls::from_ca_file(file)?);
    }
    if let Some(user) = user {
        let password = std::env::var("DUNLIN_PASSWORD").context("DUNLIN_PASSWORD is to hold the password")?;
        connector = connector.login(user, password);
    }
    Ok(connector)
}

/// Returns at Ctrl-C or SIGTERM.
pub(super) async fn interrupted() -> io::Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        biased;
        heard = tokio::signal::ctrl_c() => heard,
        _ = terminate.recv() => Ok(()),
    }
}

/// Writes a history to a file.
pub(super) fn save(record: &Record, file: &Path) -> anyhow::Result<()> {
    let write = || {
        let mut out = BufWriter::new(File::create(file)?);
        record.save(&mut out)?;
        anyhow::Ok(out.flush()?)
    };
    write().with_context(|| format!("cannot write {}", file.display()))
}

fn since(started: Instant) -> Nanos {
    started.elapsed().as_nanos() as Nanos
}

/// Milliseconds since 1970, for names that no other check has.
pub(super) fn wall_ms() -> u128 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis()
}

/// Runs what asks nodes, on this thread.
pub fn block_on<T>(work: impl Future<Output = T>) -> io::Result<T> {
    Ok(tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(work))
}

//! Signals. SIGTERM, SIGINT and, optionally, the end of standard input shut the node down. SIGHUP reloads
//! everything that can change without a restart, and never stops the node.

use super::isolation::BlockedPeers;
use crate::admin::AdminGuard;
use crate::config::{changed_keys, effective_config, reload_key};
use crate::observability::log;
use anyhow::Context;
use dunlin_node::Node;
use dunlin_node::config::{Config, ConfigError};
use dunlin_query::FileSecret;
use dunlin_types::runtime::blocking;
use std::num::NonZeroU16;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;

/// The use that a node makes of its standard input.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum InputMode {
    /// The node does not read it.
    Ignored,
    /// The node stops when it is closed, as a pipe is whenever the process at the other end exits.
    UntilClosed,
    /// Like `UntilClosed`, and `dunlin local` sends the peers from which the node is isolated.
    Launcher {
        /// Number of nodes of the local cluster, which share the default of `node.memory`.
        nodes: NonZeroU16,
    },
}

/// Listener for the events that shut the node down.
pub(super) struct ShutdownSignal {
    terminate: Signal,
    interrupt: Signal,
    /// Channel that closes when standard input ends; `None` if standard input is not monitored.
    input: Option<watch::Receiver<()>>,
}

impl ShutdownSignal {
    /// Installs the signal handlers and, depending on `mode`, starts monitoring standard input.
    pub(super) fn new(mode: InputMode, blocked: Option<BlockedPeers>) -> anyhow::Result<ShutdownSignal> {
        let input = if mode == InputMode::Ignored { None } else { Some(watch_input(blocked)?) };
        Ok(ShutdownSignal {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            input,
        })
    }

    /// Waits until a shutdown is requested.
    pub(super) async fn wait(&mut self) {
        let ended = async {
            match &mut self.input {
                // No value is ever sent: the end of input is signalled by dropping the sender.
                Some(input) => while input.changed().await.is_ok() {},
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
            () = ended => tracing::info!("standard input was closed: the process that started this node has exited"),
        }
    }

    /// Runs `work` and returns its result, or `None` if a shutdown is requested first.
    pub(super) async fn unless_stopped<T>(&mut self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            () = self.wait() => None,
            done = work => Some(done),
        }
    }
}

/// Reads standard input to its end on a detached thread, and updates `blocked` from each line. The returned channel
/// closes at end of input.
fn watch_input(blocked: Option<BlockedPeers>) -> anyhow::Result<watch::Receiver<()>> {
    if let Some(blocked) = &blocked {
        // A node that starts in isolation must know that before its first call.
        blocked.update_from(std::io::stdin().lock()).context("standard input is not from `dunlin local`")?;
    }

    let (open, input) = watch::channel(());
    std::thread::Builder::new().name("input".into()).spawn(move || {
        let mut stdin = std::io::stdin().lock();
        // An error ends the input too.
        match blocked {
            Some(blocked) => while blocked.update_from(&mut stdin).is_ok() {},
            None => drop(std::io::copy(&mut stdin, &mut std::io::sink())),
        }
        drop(open);
    })?;
    Ok(input)
}

/// SIGHUP handler; receives signals from the moment it is created.
pub(super) struct SighupHandler {
    signal: Signal,
    file: PathBuf,
    /// The configuration read at startup, with the log level and log file of the latest reload.
    config: Config,
}

impl SighupHandler {
    pub(super) fn new(file: &Path, config: &Config) -> std::io::Result<SighupHandler> {
        let signal = signal(SignalKind::hangup())?;
        Ok(SighupHandler { signal, file: file.to_owned(), config: config.clone() })
    }

    /// Reloads on every SIGHUP and logs the outcome.
    pub(super) async fn serve(mut self, node: Arc<Node>, guard: Arc<AdminGuard>) {
        while self.signal.recv().await.is_some() {
            let file = self.file.clone();
            let current = self.config.clone();
            let reloaded = node.clone();
            let guard = guard.clone();
            let reload = move || reload_files(&file, &current, &reloaded, &guard);
            let Some(read) = blocking(&*node.runtime, reload).await else { return };
            match read {
                Ok(new) => self.apply(&node, &new),
                Err(error) => {
                    tracing::error!(%error, "failed to reload the configuration; the previous one stays in effect")
                }
            }
        }
    }

    fn apply(&mut self, node: &Node, new: &Config) {
        let from = &self.config.log.level;
        let to = &new.log.level;
        if from != to {
            tracing::info!(from, to, "log.level has changed");
        }
        self.config.log.level.clone_from(&new.log.level);
        self.config.log.file.clone_from(&new.log.file);
        let current = Config { log: self.config.log.clone(), ..effective_config(node, self.config.clone()) };
        let mut needs_restart = changed_keys(&current, new);
        needs_restart.retain(|key| !reload_key(node, key, new));
        if !needs_restart.is_empty() {
            tracing::warn!(
                keys = needs_restart.join(", "),
                "changed configuration keys take effect at the next start"
            );
        }
    }
}

/// Reopens the log, reloads the certificates and secrets, and returns the configuration in `file`. Blocks on
/// disk I/O.
fn reload_files(
    file: &Path,
    current: &Config,
    node: &Node,
    guard: &AdminGuard,
) -> Result<Config, ConfigError> {
    let read = crate::config::load(file);
    // Reopen the log first, so that the remaining messages go to the new file.
    if let Err(error) = log::reconfigure(&read.as_ref().unwrap_or(current).log) {
        tracing::error!(%error, "failed to apply the log configuration; keeping the previous one");
    }
    tracing::info!(
        "SIGHUP: reopening the log file and reloading the configuration, certificates, admin token \
                 and superuser password"
    );
    // `reload` logs its own outcome.
    let _ = node.certificates.reload();
    let superuser = node.main().clients.superuser.get().map_or(Ok(()), FileSecret::reload);
    for error in [guard.reload(), superuser].into_iter().filter_map(Result::err) {
        tracing::error!("{error:#}: the previous secret stays in effect");
    }
    read
}

//! SIGHUP handling: reloads everything that can change without a restart. The signal never stops the node.

use crate::admin::AdminGuard;
use crate::config::changed_keys;
use crate::observability::log;
use crate::reload;
use dunlin_node::Node;
use dunlin_node::config::{Config, ConfigError};
use dunlin_query::FileSecret;
use dunlin_types::runtime::blocking;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::signal::unix::{Signal, SignalKind, signal};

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
        let current =
            Config { log: self.config.log.clone(), ..reload::effective_config(node, self.config.clone()) };
        let mut needs_restart = changed_keys(&current, new);
        needs_restart.retain(|key| !reload::apply(node, key, new));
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

//! SIGHUP: what can be read again without a restart is read again. It never ends a node.

use crate::admin::Guard;
use crate::config::{Config, Word, changed_keys};
use crate::node::Node;
use crate::process::log;
use crate::tuning;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Hears the signal from its making on.
pub(super) struct Hangup {
    signal: Signal,
    file: PathBuf,
    /// What the node goes by, of what stands in the file.
    config: Config,
}

impl Hangup {
    pub(super) fn new(file: &Path, config: &Config) -> std::io::Result<Hangup> {
        let signal = signal(SignalKind::hangup())?;
        Ok(Hangup { signal, file: file.to_owned(), config: config.clone() })
    }

    /// Does what the signal asks for, as often as it comes, and says in the log what came of it.
    pub(super) async fn serve(mut self, node: Arc<Node>, guard: Arc<Guard>) {
        while self.signal.recv().await.is_some() {
            let read = Config::load(&self.file);
            // First, so that the rest stands in the file that is there from now on.
            if let Err(error) = log::follow(&read.as_ref().unwrap_or(&self.config).log) {
                tracing::error!(%error, "the log stays as it was");
            }
            tracing::info!(
                "SIGHUP: the log file is opened, configuration, certificates, admin token and the superuser's password are read again"
            );
            let _ = node.certificates.reload();
            let superuser = node.clients.superuser.get().map_or(Ok(()), Word::reload);
            for error in [guard.reload(), superuser].into_iter().filter_map(Result::err) {
                tracing::error!("{error:#}: the word in force stays");
            }
            match read {
                Ok(new) => self.take(&node, &new),
                Err(error) => tracing::error!(%error, "the configuration in force stays"),
            }
        }
    }

    fn take(&mut self, node: &Node, new: &Config) {
        let (from, to) = (&self.config.log.level, &new.log.level);
        if from != to {
            tracing::info!(from, to, "log.level has changed");
        }
        self.config.log.level.clone_from(&new.log.level);
        self.config.log.file.clone_from(&new.log.file);
        let in_force = Config { log: self.config.log.clone(), ..tuning::in_force(node, self.config.clone()) };
        let mut later = changed_keys(&in_force, new);
        later.retain(|key| !tuning::apply(node, key, new));
        if !later.is_empty() {
            tracing::warn!(
                keys = later.join(", "),
                "changed in the configuration file, in force after the next start"
            );
        }
    }
}

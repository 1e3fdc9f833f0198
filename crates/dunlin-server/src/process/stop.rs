//! Shutdown triggers: SIGTERM, SIGINT and, optionally, the end of standard input.

use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;

/// Listener for the events that shut the node down.
pub(super) struct ShutdownSignal {
    terminate: Signal,
    interrupt: Signal,
    /// Channel that closes when standard input ends; `None` if standard input is not monitored.
    input: Option<watch::Receiver<()>>,
}

impl ShutdownSignal {
    /// Installs the signal handlers and, if `until_input_ends`, starts monitoring standard input.
    pub(super) fn new(until_input_ends: bool) -> anyhow::Result<ShutdownSignal> {
        let input = if until_input_ends { Some(watch_input()?) } else { None };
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

/// Reads standard input to its end on a detached thread. The returned channel closes at end of input.
fn watch_input() -> std::io::Result<watch::Receiver<()>> {
    let (open, input) = watch::channel(());
    std::thread::Builder::new().name("input".into()).spawn(move || {
        // An error ends the input too.
        let _ = std::io::copy(&mut std::io::stdin().lock(), &mut std::io::sink());
        drop(open);
    })?;
    Ok(input)
}

//! Signals as awaitable events, which stop a command or interrupt its work.

use futures::FutureExt as _;
use futures::future::select_all;
use std::io::IsTerminal;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use tokio::signal::unix::{Signal, SignalKind, signal};

/// SIGINT (Ctrl-C) and SIGTERM.
pub const STOP_SIGNALS: [SignalKind; 2] = [SignalKind::interrupt(), SignalKind::terminate()];

/// Listener for some signals. Once it exists, they no longer terminate the process; the task awaiting
/// [`Signals::next`] handles them.
pub struct Signals(Vec<(SignalKind, Signal)>);

impl Signals {
    /// Installs the handlers of these signals, of which there must be at least one.
    ///
    /// # Errors
    ///
    /// Fails if a handler cannot be registered.
    pub fn new(kinds: impl IntoIterator<Item = SignalKind>) -> std::io::Result<Signals> {
        let listeners = kinds.into_iter().map(|kind| Ok((kind, signal(kind)?)));
        listeners.collect::<Result<Vec<_>, _>>().map(Signals)
    }

    /// Waits for a signal, returning at once if one arrived since the last call. Cancel-safe.
    pub async fn next(&mut self) {
        self.next_kind().await;
    }

    /// Like [`Self::next`], but also returns which signal arrived.
    pub async fn next_kind(&mut self) -> SignalKind {
        let (_, index, _) =
            select_all(self.0.iter_mut().map(|(_, listener)| Box::pin(listener.recv()))).await;
        self.0[index].0
    }

    /// Discards the signals that have arrived.
    pub async fn discard_pending(&mut self) {
        loop {
            // Yield so that the signal driver can run and deliver pending signals.
            tokio::task::yield_now().await;
            if self.next().now_or_never().is_none() {
                return;
            }
        }
    }
}

/// Listener for SIGTERM and SIGHUP. Unlike with [`Signals`], they terminate the process again once it is dropped, and
/// one that has arrived does so then.
pub struct DeferredTermination {
    signals: Signals,
    received: Option<SignalKind>,
}

/// Whether there is no [`DeferredTermination`]. It is set up by the first.
static TERMINATES_AT_ONCE: OnceLock<Arc<AtomicBool>> = OnceLock::new();

impl DeferredTermination {
    /// Starts to listen. Only one may exist at a time.
    ///
    /// # Errors
    ///
    /// Fails if a handler cannot be registered.
    pub fn new() -> std::io::Result<DeferredTermination> {
        let hangup = (!hangups_are_ignored()).then(SignalKind::hangup);
        let kinds = Vec::from_iter(hangup.into_iter().chain([SignalKind::terminate()]));
        let is_first = TERMINATES_AT_ONCE.get().is_none();
        let at_once = TERMINATES_AT_ONCE.get_or_init(|| Arc::new(AtomicBool::new(true)));
        for kind in kinds.iter().filter(|_| is_first) {
            signal_hook::flag::register_conditional_default(kind.as_raw_value(), Arc::clone(at_once))?;
        }
        let signals = Signals::new(kinds)?;
        at_once.store(false, Ordering::SeqCst);
        Ok(DeferredTermination { signals, received: None })
    }

    /// Waits for a signal. Cancel-safe.
    pub async fn next(&mut self) {
        self.received = Some(self.signals.next_kind().await);
    }

    /// Stops deferring, and terminates the process if a signal has arrived.
    pub async fn end(mut self) {
        // The signal driver must run to deliver a signal that has just arrived.
        tokio::task::yield_now().await;
        self.next().now_or_never();
    }
}

impl Drop for DeferredTermination {
    fn drop(&mut self) {
        TERMINATES_AT_ONCE.get().inspect(|at_once| at_once.store(true, Ordering::SeqCst));
        if let Some(kind) = self.received {
            let _ = signal_hook::low_level::emulate_default_handler(kind.as_raw_value());
        }
    }
}

/// Returns whether this process was started with SIGHUP (closed terminal) ignored, as under `nohup`.
pub fn hangups_are_ignored() -> bool {
    match std::fs::read_to_string("/proc/self/status") {
        Ok(status) => ignores(&status, 1),
        // `nohup` redirects the output. If this guess is wrong, SIGHUP ends this process, and then the nodes stop.
        Err(_) => !std::io::stdout().is_terminal(),
    }
}

/// Returns whether the bit for `signal` is set in the `SigIgn:` line of a `/proc/PID/status` text.
fn ignores(status: &str, signal: u32) -> bool {
    let line = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = line.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    mask.is_some_and(|mask| mask >> (signal - 1) & 1 == 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ignored_signals_are_found() {
        let status = |mask: &str| format!("Name:\tx\nSigBlk:\t0000000000000001\nSigIgn:\t{mask}\n");
        assert!(ignores(&status("0000000000001001"), 1));
        assert!(!ignores(&status("0000000000001000"), 1));
        assert!(!ignores("", 1));
    }
}

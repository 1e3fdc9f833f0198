//! Signals that stop a local cluster or a benchmark.

use std::io::IsTerminal;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Listener for SIGINT (Ctrl-C), SIGTERM and SIGHUP (closed terminal).
pub struct Signals {
    interrupt: Signal,
    terminate: Signal,
    /// SIGHUP listener; `None` if SIGHUP is ignored, as under `nohup`.
    hangup: Option<Signal>,
}

impl Signals {
    /// Installs the signal handlers; that of SIGHUP only if `with_hangup`.
    ///
    /// # Errors
    ///
    /// Fails if a handler cannot be registered.
    pub fn new(with_hangup: bool) -> std::io::Result<Signals> {
        Ok(Signals {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            hangup: if !with_hangup || hangups_are_ignored() {
                None
            } else {
                Some(signal(SignalKind::hangup())?)
            },
        })
    }

    /// Waits for a signal, returning at once if one arrived since the last call.
    pub async fn recv(&mut self) {
        let hangup = async {
            match &mut self.hangup {
                Some(hangup) => hangup.recv().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
            _ = hangup => {}
        }
    }
}

/// Returns whether this process was started with SIGHUP ignored.
fn hangups_are_ignored() -> bool {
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

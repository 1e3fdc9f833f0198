//! Runs a command that receives the signals of this process, and does not outlive it.
//!
//! A process cannot act on its own SIGKILL, so a second one, the watchdog, waits for a pipe from it to close. The
//! watchdog leads a process group, which the command joins so that its children are stopped too. Only the terminal's
//! foreground group can read from the terminal, so a *foreground* command stays in the group of this process.

use super::launcher::StartBarrier;
use crate::signals::{Signals, hangups_are_ignored};
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use std::ffi::OsString;
use std::io;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::{Child, Command};
use tokio::signal::unix::SignalKind;

/// Time between SIGTERM and SIGKILL. It is less than the 2 s by which a holder gives up its lease before the expiry.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);

/// The watchdog's script. It prints a line when it is ready, and reads the command's process id. At the end of its
/// input it kills the command, any group that the command leads, and its own group.
const WATCHDOG_SCRIPT: &str = r#"
trap '' HUP INT QUIT TERM USR1 USR2
trap 'echo "dunlin: the command needs the terminal: use --foreground" >&2; kill -KILL 0' TTIN TTOU
echo
if read -r command; then
    read -r end
    kill -KILL "-$command" "$command" 2> /dev/null
fi
kill -KILL 0
"#;

/// The signal handlers and the watchdog, which must exist before the command starts.
pub(super) struct CommandSupervisor {
    signals: Signals,
    watchdog: Child,
    is_foreground: bool,
}

impl CommandSupervisor {
    /// Installs the signal handlers and starts the watchdog.
    pub async fn new(is_foreground: bool) -> io::Result<CommandSupervisor> {
        let mut handled = vec![Signal::INT, Signal::QUIT, Signal::TERM, Signal::USR1, Signal::USR2];
        handled.extend((!hangups_are_ignored()).then_some(Signal::HUP));
        handled.extend((!is_foreground).then_some(Signal::TSTP));
        let signals = Signals::new(handled.iter().map(|signal| SignalKind::from_raw(signal.as_raw())))?;

        let mut watchdog = Command::new("/bin/sh")
            .args(["-c", WATCHDOG_SCRIPT])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .process_group(0)
            .spawn()?;
        watchdog.stdout.as_mut().expect("the output is piped").read_u8().await?;
        Ok(CommandSupervisor { signals, watchdog, is_foreground })
    }

    /// Starts the command with one more environment variable. It inherits the standard streams, and runs only once the
    /// watchdog can kill it. If it cannot be run, its process says so and exits.
    pub async fn spawn(
        mut self,
        command: &[OsString],
        (variable, value): (&str, String),
    ) -> io::Result<SupervisedCommand> {
        let barrier = StartBarrier::new()?;
        let mut command = Command::from(barrier.launcher(command)?);
        command.env(variable, value);
        if !self.is_foreground {
            command.process_group(Pid::as_raw(pid(&self.watchdog)));
        }
        let child = command.kill_on_drop(true).spawn()?;

        let own_group = pid(&child);
        let line = format!("{}\n", Pid::as_raw(own_group));
        self.watchdog.stdin.as_mut().expect("the input is piped").write_all(line.as_bytes()).await?;
        barrier.release()?;
        Ok(SupervisedCommand { supervisor: self, child, own_group })
    }
}

/// A command that has been started.
pub(super) struct SupervisedCommand {
    supervisor: CommandSupervisor,
    child: Child,
    /// Id of the group that the command may have started, as `timeout` does. The group can outlive the command, and
    /// no other process gets its id while it has a member.
    own_group: Option<Pid>,
}

impl SupervisedCommand {
    /// Forwards signals to the command until it exits. Cancel-safe.
    pub async fn wait(&mut self) -> io::Result<ExitStatus> {
        loop {
            let kind = tokio::select! {
                biased;
                status = self.child.wait() => return status,
                kind = self.supervisor.signals.next_kind() => kind,
            };
            match Signal::from_named_raw(kind.as_raw_value()) {
                // The terminal has sent these to the command as well.
                Some(Signal::INT | Signal::QUIT) if self.supervisor.is_foreground => {}
                // Ctrl-Z is ignored: it would suspend the renewals, but not the command.
                Some(Signal::TSTP) | None => {}
                Some(signal) => self.send(signal),
            }
        }
    }

    /// Ends the command if it is still running, and whatever remains of its group.
    pub async fn stop(mut self) {
        self.send(Signal::TERM);
        let _ = tokio::time::timeout(STOP_TIMEOUT, self.child.wait()).await;
        self.send(Signal::KILL);

        // An error means that the process has already exited.
        let _ = self.child.kill().await;
        let _ = self.supervisor.watchdog.kill().await;
    }

    /// Sends a signal to the command and, unless it is in the foreground, to its children.
    fn send(&self, signal: Signal) {
        // An error means that there is no such process or group.
        if self.supervisor.is_foreground {
            let _ = pid(&self.child).map(|command| kill_process(command, signal));
            return;
        }

        for group in [self.own_group, pid(&self.supervisor.watchdog)].into_iter().flatten() {
            let _ = kill_process_group(group, signal);
        }
    }
}

/// Returns the id of a process, unless its exit has been collected and the id may belong to another.
fn pid(process: &Child) -> Option<Pid> {
    Pid::from_raw(process.id()?.cast_signed())
}

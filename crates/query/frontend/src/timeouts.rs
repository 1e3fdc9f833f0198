//! The stall, receive and idle timeouts of a client connection, driven by a single timer.

use dunlin_query::ClientServices;
use dunlin_types::MonoTime;
use dunlin_types::runtime::BoxFuture;
use std::task::{Context, Poll, ready};

/// The action that a connection is waiting for its peer to take.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum PeerAction {
    /// The peer must read the pending output.
    Read,
    /// The peer must send the rest of a request. With `may_pause`, only the total time is limited, not gaps
    /// between bytes.
    FinishRequest { may_pause: bool },
    /// The peer must send a new request.
    StartRequest,
}

/// The timeout that a peer exceeded.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ExpiredTimeout {
    /// The peer read none of the pending output for the stall timeout.
    SendStall,
    /// The peer sent no more of a partial request for the stall timeout.
    ReceiveStall,
    /// The peer did not complete a request within the receive timeout.
    Receive,
    /// The peer sent no request for the idle timeout.
    Idle,
}

/// The stall, receive and idle timeouts of one connection. Each starts only when the connection first has to
/// wait for its peer, so a connection that never waits reads no clock.
#[derive(Default)]
pub(crate) struct ConnectionTimeouts {
    /// Start of the period in which the peer has read none of the pending output.
    unread_since: Option<MonoTime>,
    /// Start of the period in which the peer has sent nothing.
    silent_since: Option<MonoTime>,
    /// Start of the wait for the rest of the current request.
    receiving_since: Option<MonoTime>,
    /// The timer and its deadline. It is not restarted for each request, but re-armed if it fires early.
    timer: Option<(MonoTime, BoxFuture<'static, ()>)>,
}

impl ConnectionTimeouts {
    /// Restarts the timeout for reading output.
    pub fn restart_send(&mut self) {
        self.unread_since = None;
    }

    /// Restarts the timeouts that limit how long the peer may send nothing, both within a request and between
    /// requests.
    pub fn restart_silence(&mut self) {
        self.silent_since = None;
    }

    /// Stops the timeout for receiving the rest of the current request.
    pub fn end_request(&mut self) {
        self.receiving_since = None;
    }

    /// Returns `Ready` with the expired timeout once the peer has taken too long to perform `action`.
    pub fn poll(
        &mut self,
        services: &ClientServices,
        action: PeerAction,
        context: &mut Context<'_>,
    ) -> Poll<ExpiredTimeout> {
        let Some((deadline, timeout)) = self.deadline(services, action) else { return Poll::Pending };
        let runtime = services.runtime();
        self.timer.take_if(|(fires, _)| *fires > deadline);
        loop {
            let (_, timer) =
                self.timer.get_or_insert_with(|| (deadline, runtime.sleep(deadline.since(runtime.mono()))));
            ready!(timer.as_mut().poll(context));
            if self.timer.take().is_some_and(|(fired, _)| fired == deadline) {
                return Poll::Ready(timeout);
            }
        }
    }

    /// Returns the earliest deadline for `action`, and the timeout that sets it.
    fn deadline(
        &mut self,
        services: &ClientServices,
        action: PeerAction,
    ) -> Option<(MonoTime, ExpiredTimeout)> {
        let settings = &services.settings;
        let after = |since: &mut Option<MonoTime>, timeout| {
            since.get_or_insert_with(|| services.runtime().mono()).after(timeout)
        };

        match action {
            PeerAction::Read => {
                Some((after(&mut self.unread_since, settings.stall_timeout), ExpiredTimeout::SendStall))
            }
            PeerAction::FinishRequest { may_pause } => {
                let complete_by = after(&mut self.receiving_since, settings.receive_timeout);
                let resume_by = (!may_pause).then(|| after(&mut self.silent_since, settings.stall_timeout));
                Some(match resume_by {
                    Some(resume_by) if resume_by < complete_by => (resume_by, ExpiredTimeout::ReceiveStall),
                    _ => (complete_by, ExpiredTimeout::Receive),
                })
            }
            PeerAction::StartRequest if settings.idle_timeout.is_zero() => None,
            PeerAction::StartRequest => {
                Some((after(&mut self.silent_since, settings.idle_timeout), ExpiredTimeout::Idle))
            }
        }
    }
}

//! State that the shell keeps between statements, and Ctrl-C (SIGINT) as an awaitable event.

use super::response::Style;
use super::session::ShellSession;
use dunlin_cql::syntax::statement::SelectStatement;
use futures::FutureExt as _;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// State of a running shell.
pub struct ShellState {
    pub(super) session: ShellSession,
    pub(super) style: Style,
    pub(super) interrupts: Interrupts,
    /// The paused SELECT that MORE continues.
    pub(super) paused_select: Option<PausedSelect>,
    /// Whether QUIT or EXIT was run.
    pub(super) ended: bool,
    /// Whether keyspace, table or column names may have changed since they were last fetched for completion.
    pub(super) names_changed: bool,
    /// Current nesting depth of SOURCE files.
    pub(super) depth: usize,
}

/// A SELECT that is paused at the end of a page, waiting for MORE at the prompt.
pub struct PausedSelect {
    pub(super) select: SelectStatement,
    pub(super) page: String,
    pub(super) rows: u64,
}

/// SIGINT listener. Once it exists, Ctrl-C no longer terminates the process; the task awaiting
/// [`Interrupts::next`] handles it.
pub struct Interrupts(Signal);

impl Interrupts {
    /// Installs the SIGINT handler.
    ///
    /// # Errors
    ///
    /// Fails if the handler cannot be registered.
    pub fn new() -> anyhow::Result<Interrupts> {
        Ok(Interrupts(signal(SignalKind::interrupt())?))
    }

    /// Waits for the next Ctrl-C, returning at once if one is already pending. Cancel-safe.
    pub async fn next(&mut self) {
        self.0.recv().await;
    }

    /// Discards pending interrupts, which were meant for the prompt.
    pub async fn discard_pending(&mut self) {
        loop {
            // Yield so that the signal driver can run and deliver pending signals.
            tokio::task::yield_now().await;
            if self.0.recv().now_or_never().is_none() {
                return;
            }
        }
    }
}

//! State that the shell keeps between statements, and the exchange of one statement with the cluster.

use super::capture::CaptureFile;
use super::classify::ShellStatementClass;
use super::failure::{ExecutionStatus, ShellError, StatementContext, StatementOrigin};
use super::response::Style;
use super::session::{ShellSession, StatementFailure, StatementOutcome};
use crate::increment::repeat_advice;
use crate::signals::Signals;
use dunlin_client::RETRY_WINDOW;
use dunlin_cql::syntax::statement::SelectStatement;
use dunlin_terminal::errln;
use futures::FutureExt as _;
use std::time::Instant;

/// State of a running shell.
pub struct ShellState {
    pub(super) session: ShellSession,
    pub(super) style: Style,
    /// The listener for Ctrl-C.
    pub(super) interrupts: Signals,
    /// The paused SELECT that MORE continues.
    pub(super) paused_select: Option<PausedSelect>,
    /// The file that receives the output of statements, if CAPTURE is on.
    pub(super) capture: Option<CaptureFile>,
    /// The setting of ELAPSED, if there is one.
    pub(super) elapsed: Option<bool>,
    /// The earlier entries of the prompt's history, oldest first.
    pub(super) history: Vec<String>,
    /// Whether QUIT or EXIT was run.
    pub(super) ended: bool,
    /// Whether keyspace, table or column names may have changed since they were last fetched for completion.
    pub(super) names_changed: bool,
    /// Current nesting depth of SOURCE files.
    pub(super) depth: usize,
}

/// A SELECT that is paused at the end of a page, waiting for MORE at the prompt.
pub struct PausedSelect {
    /// The statement, with the token of its next page.
    pub(super) select: SelectStatement,
    pub(super) rows: u64,
}

impl ShellState {
    /// Sends a statement to the cluster and returns its successful reply, or else why there is none (an
    /// error, a lost connection or Ctrl-C). For `class`, see [`ShellSession::exchange`].
    pub(super) async fn exchange(&mut self, text: &str, class: &mut ShellStatementClass) -> StatementOutcome {
        // Check before starting, because until then `was_sent` describes the previous statement.
        if self.interrupts.next().now_or_never().is_some() {
            return Err(StatementFailure::Cancelled(false));
        }
        tokio::select! {
            biased;
            () = self.interrupts.next() => Err(StatementFailure::Cancelled(self.session.was_sent())),
            outcome = self.session.exchange(text, class) => outcome,
        }
    }

    /// Like [`Self::exchange`], for a statement that changes nothing.
    pub(super) async fn read(&mut self, text: &str) -> StatementOutcome {
        self.exchange(text, &mut ShellStatementClass::default()).await
    }

    pub(super) fn report_failure(
        &self,
        failure: StatementFailure,
        class: &ShellStatementClass,
        ctx: &StatementContext<'_>,
    ) -> ExecutionStatus {
        let may_be_applied =
            |sent: bool| if sent && class.changes { "; it may have been applied" } else { "" };
        let is_unknown = failure.is_unknown();
        let (mut error, status) = match failure {
            StatementFailure::Rejected(error) => (ShellError::from_failure(error), ExecutionStatus::Failed),
            StatementFailure::Unsent(message) => (ShellError::new(message), ExecutionStatus::Failed),
            StatementFailure::Lost(message) => {
                (ShellError::new(message + may_be_applied(true)), ExecutionStatus::Failed)
            }
            StatementFailure::Cancelled(sent) => {
                (ShellError::new(format!("cancelled{}", may_be_applied(sent))), ExecutionStatus::Interrupted)
            }
        };

        if let Some(once) = class.exactly_once.as_ref().filter(|_| is_unknown) {
            let seconds = RETRY_WINDOW.as_secs();
            let id = once.request;
            error.message += &if class.may_count_twice {
                format!("; {}", repeat_advice(&format!("USING REQUEST '{id}'")))
            } else {
                format!(
                    "; within {seconds} s of the first attempt, it is safe to repeat in the same data centre \
                     with USING REQUEST '{id}'"
                )
            };
        }
        ctx.report_error(&error);
        status
    }

    pub(super) fn shows_elapsed(&self, origin: &StatementOrigin<'_>) -> bool {
        self.elapsed.unwrap_or(origin.is_prompt())
    }

    pub(super) fn print_elapsed(&self, origin: &StatementOrigin<'_>, started: Instant) {
        if self.shows_elapsed(origin) {
            errln!("{:.1} ms", started.elapsed().as_secs_f64() * 1000.0);
        }
    }
}

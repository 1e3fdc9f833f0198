//! WATCH in the shell: polls and prints until Ctrl-C, then shows the statement that resumes.

use super::classify::ShellStatementClass;
use super::failure::{ExecutionStatus, StatementContext};
use super::response::{ResponsePrinter, watch_types};
use super::session::StatementFailure;
use super::state::ShellState;
use dunlin_client::StatementReply;
use dunlin_cql::Statement;
use dunlin_cql::limits::WATCH_WAIT_MAX;
use dunlin_cql::syntax::statement::{Bindable, SelectStatement, Since};
use dunlin_cql::text::watch::{TOKEN_COLUMN, WatchChange};
use dunlin_terminal::errln;
use dunlin_types::Backoff;
use std::time::Duration;

/// Delay before a failed poll is repeated.
const BACKOFF: Backoff = Backoff { initial: Duration::from_millis(250), max: Duration::from_secs(4) };

const NO_WAIT: Option<Bindable<Duration>> = Some(Bindable::Given(Duration::ZERO));

impl ShellState {
    /// Prints changes until Ctrl-C or a permanent error. With `WAIT 0s`, stops once it has caught up.
    pub(super) async fn watch(
        &mut self,
        ctx: &StatementContext<'_>,
        mut watch: SelectStatement,
    ) -> anyhow::Result<ExecutionStatus> {
        let start = watch.using.since.clone();
        let status = self.follow(ctx, &mut watch).await?;
        let has_token = matches!(watch.using.since, Some(Bindable::Given(Since::Token(_))));
        if has_token && (status != ExecutionStatus::Failed || watch.using.since != start) {
            // A terminal has echoed ^C on the current line.
            let line_break = if status == ExecutionStatus::Interrupted { "\n" } else { "" };
            errln!("{line_break}to resume: {};", Statement::Watch(watch));
        }
        Ok(status)
    }

    /// Polls and prints, keeping the token of the last printed page in `watch`.
    async fn follow(
        &mut self,
        ctx: &StatementContext<'_>,
        watch: &mut SelectStatement,
    ) -> anyhow::Result<ExecutionStatus> {
        let mut printer = ResponsePrinter::new(self.style, &ShellStatementClass::default());
        let mut columns = None;
        let mut has_caught_up = false;
        let mut retries = 0;
        loop {
            let mut poll = watch.clone();
            // An excessive WAIT is sent unchanged, so that the node rejects it before any row is printed.
            let is_excessive =
                matches!(poll.using.wait, Some(Bindable::Given(wait)) if wait > WATCH_WAIT_MAX);
            if !has_caught_up && !is_excessive {
                poll.using.wait = NO_WAIT;
            }

            let text = format!("{};", Statement::Watch(poll));
            let polled = async {
                let reply = self.read(&text).await?;
                if reply.columns != columns {
                    let schema = if watch.json { None } else { self.schema_for_json(&watch.table).await? };
                    let types = schema.map(|schema| watch_types(&schema, &watch.items, &reply));
                    printer.types = types.unwrap_or_default();
                    columns.clone_from(&reply.columns);
                }
                Ok(reply)
            };

            let mut reply = match polled.await {
                Ok(reply) => reply,
                Err(failure) => {
                    let ctx = StatementContext { text: &text, ..*ctx };
                    if let Some(status) = self.recover(failure, retries, &ctx).await {
                        return Ok(status);
                    }
                    (has_caught_up, retries) = (false, retries.saturating_add(1));
                    continue;
                }
            };

            let Some((token, is_caught_up)) = take_token(&mut reply) else {
                return Ok(ctx.fail("the response to WATCH has no token"));
            };
            if !reply.rows.is_empty() {
                printer.show(&reply)?;
            }
            (watch.using.since, retries) = (Some(Bindable::Given(Since::Token(token))), 0);

            if is_caught_up && watch.using.wait == NO_WAIT {
                return Ok(ExecutionStatus::Done);
            }
            if is_caught_up && !std::mem::replace(&mut has_caught_up, true) {
                errln!("caught up; waiting for changes until Ctrl-C");
            }
        }
    }

    /// Reports a failed poll. Returns the status with which the watch ends, or `None` when it is time to retry.
    async fn recover(
        &mut self,
        failure: StatementFailure,
        retries: u32,
        ctx: &StatementContext<'_>,
    ) -> Option<ExecutionStatus> {
        let reason = match failure {
            StatementFailure::Cancelled(_) => return Some(ExecutionStatus::Interrupted),
            StatementFailure::Rejected(error) if error.is_temporary() => error.to_string(),
            StatementFailure::Unsent(message) | StatementFailure::Lost(message) => message,
            other => return Some(self.report_failure(other, &ShellStatementClass::default(), ctx)),
        };
        errln!("{reason}; retrying");
        self.session.fail_over();
        let interrupted = tokio::time::timeout(BACKOFF.delay(retries), self.interrupts.next()).await;
        interrupted.ok().map(|()| ExecutionStatus::Interrupted)
    }
}

/// Removes the last row and the token column from a page. Returns the token, and whether the page is caught up.
fn take_token(reply: &mut StatementReply) -> Option<(String, bool)> {
    reply.columns.as_mut()?.pop().filter(|name| name == TOKEN_COLUMN)?;
    let [Some(change), .., Some(token)] = &reply.rows.pop()?[..] else { return None };
    for row in &mut reply.rows {
        row.pop();
    }
    Some((token.to_string(), &**change == WatchChange::CaughtUp.name()))
}

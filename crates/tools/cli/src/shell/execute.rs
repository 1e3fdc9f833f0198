//! Executes one shell statement: classifies it, runs it and prints the result.

use super::capture::CaptureFile;
use super::classify::ShellStatementClass;
use super::command::{self, ShellCommand};
use super::failure::{ExecutionStatus, StatementContext, StatementOrigin};
use super::response::{ResponsePrinter, conditional_types, show_fields};
use super::state::ShellState;
use super::statements::ScriptReader;
use crate::output::{RowFormat, verbatim};
use crate::settings::prompt_password;
use anyhow::ensure;
use dunlin_client::StatementReply;
use dunlin_cql::Statement;
use dunlin_cql::syntax::splitter;
use dunlin_cql::syntax::splitter::{ConstructKind, ScriptSegment, Unterminated};
use dunlin_cql::syntax::statement::SessionStatement;
use dunlin_planner::{ClientProtocol, conflict_mode};
use dunlin_terminal::{StdoutError, errln, explain, outln_or_stop};
use dunlin_types::schema::role::Secret;
use std::io::IsTerminal;
use std::path::Path;
use std::time::Instant;

/// Maximum nesting depth of SOURCE files.
const DEPTH_MAX: usize = 16;

impl ShellState {
    /// Runs a statement and prints its result or error.
    ///
    /// # Errors
    ///
    /// Fails only if standard output cannot be written. A failed statement is reported through the returned
    /// status.
    pub async fn run(
        &mut self,
        piece: &ScriptSegment<'_>,
        origin: &StatementOrigin<'_>,
    ) -> anyhow::Result<ExecutionStatus> {
        let format = self.style.format;
        if let Some(open) = piece.unfinished
            && open.part != ConstructKind::Statement
        {
            let start = origin.start.locate(open.position);
            let ctx = StatementContext { text: piece.text, start, body_start: start, origin, format };
            return Ok(ctx.fail(Unterminated { position: start, ..open }.to_string()));
        }

        let Some(text) = piece.to_send() else { return Ok(ExecutionStatus::Done) };
        let start = origin.start.locate(piece.start);
        let body_start = origin.start.locate(piece.body_start);
        let ctx = StatementContext { text: &text, start, body_start, origin, format };

        let done = match command::parse(piece.body) {
            Ok(None) => self.send_captured(&ctx).await,
            Ok(Some(command)) => self.run_command(command, &ctx.at_body(), piece.body).await,
            Err(error) => Err(error),
        };
        done.or_else(
            |error| if error.is::<StdoutError>() { Err(error) } else { Ok(ctx.fail(explain(&error))) },
        )
    }

    async fn run_command(
        &mut self,
        command: ShellCommand,
        ctx: &StatementContext<'_>,
        body: &str,
    ) -> anyhow::Result<ExecutionStatus> {
        match command {
            ShellCommand::Quit => self.ended = true,
            ShellCommand::Copy => return self.copy(body, ctx).await,
            ShellCommand::Source(file) => return self.source(&file, ctx).await,
            ShellCommand::Expand(Some(on)) => self.style.expanded = on,
            ShellCommand::Expand(None) => {
                let state = if self.style.expanded { "ON" } else { "OFF" };
                show_fields(self.style.format, false, &[("expand", state)])?;
            }
            ShellCommand::Elapsed(Some(on)) => self.elapsed = Some(on),
            ShellCommand::Elapsed(None) => {
                let state = if self.shows_elapsed(ctx.origin) { "ON" } else { "OFF" };
                show_fields(self.style.format, false, &[("elapsed", state)])?;
            }
            ShellCommand::Capture(path) => {
                self.capture = path.map(CaptureFile::open).transpose()?;
                self.paused_select = None;
            }
            ShellCommand::ShowCapture => {
                let state = self.capture.as_ref().map_or("OFF", |capture| capture.path.as_str());
                show_fields(self.style.format, false, &[("capture", state)])?;
            }
            ShellCommand::History(count) => {
                let skipped = self.history.len().saturating_sub(count);
                self.history[skipped..].iter().try_for_each(|entry| outln_or_stop!("{}", verbatim(entry)))?;
            }
            ShellCommand::Login(user, password) => return self.log_in(user, password, ctx).await,
            ShellCommand::More => return self.more(ctx).await,
            ShellCommand::Clear => {
                if std::io::stdout().is_terminal() {
                    outln_or_stop!("\x1b[H\x1b[2J")?;
                }
            }
            ShellCommand::ShowHost => {
                show_fields(self.style.format, false, &[("host", self.session.host())])?;
            }
            ShellCommand::Help(text) => self.show_help(text.lines())?,
            ShellCommand::HelpOverview => return self.help(ctx).await,
        }
        Ok(ExecutionStatus::Done)
    }

    async fn log_in(
        &mut self,
        user: String,
        password: Option<String>,
        ctx: &StatementContext<'_>,
    ) -> anyhow::Result<ExecutionStatus> {
        let password = Secret(password.map_or_else(|| prompt_password(&user, "LOGIN user 'password'"), Ok)?);
        let text = format!("{};", Statement::Session(SessionStatement::Login { user, password }));
        self.send(&StatementContext { text: &text, ..*ctx }).await
    }

    /// Like [`Self::send`], but the output goes to the file of CAPTURE if there is one.
    async fn send_captured(&mut self, ctx: &StatementContext<'_>) -> anyhow::Result<ExecutionStatus> {
        let Some(capture) = &self.capture else { return self.send(ctx).await };
        let path = capture.path.clone();
        let _redirected = capture.redirect()?;
        Ok(self.send(ctx).await.unwrap_or_else(|error| ctx.fail(format!("CAPTURE '{path}': {error:#}"))))
    }

    /// Sends a statement to the cluster.
    async fn send(&mut self, ctx: &StatementContext<'_>) -> anyhow::Result<ExecutionStatus> {
        self.paused_select = None;
        let mut class = match dunlin_cql::parse(ctx.text) {
            Ok(Statement::Select(select)) => return self.select(ctx, select, 0).await,
            Ok(Statement::Watch(watch)) => return self.watch(&ctx.at_body(), watch).await,
            other => ShellStatementClass::of(other.ok()),
        };

        let schema = match &class.conditional_table {
            Some(table) => self.schema_for_json(table).await,
            None => Ok(None),
        };
        let schema = match schema {
            Ok(schema) => schema,
            Err(failure) => return Ok(self.report_failure(failure, &ShellStatementClass::default(), ctx)),
        };

        let started = Instant::now();
        let reply = match self.exchange(ctx.text, &mut class).await {
            Ok(reply) => reply,
            Err(failure) => return Ok(self.report_failure(failure, &class, ctx)),
        };

        if let Some(name) = class.setting {
            self.session.record_setting(name, ctx.text);
        }
        self.names_changed |= class.changes_schema || class.setting == Some("USE");

        let mut printer = ResponsePrinter::new(self.style, &class);
        printer.types = schema.map(|schema| conditional_types(&schema, &reply)).unwrap_or_default();
        printer.show(&reply)?;
        printer.finish(&reply, false)?;
        self.print_elapsed(ctx.origin, started);

        // The default mode depends on the definition, and cannot be changed later. If an existing table has another
        // definition, a warning has said so.
        if let Some((create, if_not_exists)) = class.created_table
            && (!if_not_exists || reply.warnings.is_empty())
            && let Ok(mode) = conflict_mode(&create, ClientProtocol::Text)
        {
            errln!("table {} has conflicts = '{}'", create.table, mode.name());
        }
        Ok(ExecutionStatus::Done)
    }

    async fn source(&mut self, file: &str, ctx: &StatementContext<'_>) -> anyhow::Result<ExecutionStatus> {
        self.paused_select = None;
        ensure!(self.depth < DEPTH_MAX, "SOURCE is nested more than {DEPTH_MAX} files deep, at {file}");
        let directory = ctx.origin.statements.and_then(|script| script.directory.as_deref());
        let path = directory.unwrap_or(Path::new("")).join(file);
        let statements = ScriptReader::from_file(&path).await?;
        self.depth += 1;
        let done = Box::pin(run_script(self, statements)).await;
        self.depth -= 1;
        let status = done?;
        if status == ExecutionStatus::Failed && !ctx.origin.is_prompt() {
            ctx.fail(format!("SOURCE '{file}' stopped at the error above"));
        }
        Ok(status)
    }

    async fn help(&mut self, ctx: &StatementContext<'_>) -> anyhow::Result<ExecutionStatus> {
        match self.read(ctx.text).await {
            Ok(reply) => {
                let lines = reply.rows.iter().filter_map(|row| row.first()?.as_deref());
                self.show_help(lines.chain([""]).chain(command::help_overview().lines()))?;
                Ok(ExecutionStatus::Done)
            }
            Err(failure) => Ok(self.report_failure(failure, &ShellStatementClass::default(), ctx)),
        }
    }

    fn show_help<'t>(&self, lines: impl Iterator<Item = &'t str>) -> anyhow::Result<()> {
        let reply = StatementReply {
            columns: Some(vec!["help".to_owned()]),
            rows: lines.map(|line| vec![Some(line.into())]).collect(),
            ..StatementReply::default()
        };
        let class = ShellStatementClass { is_text: true, ..ShellStatementClass::default() };
        Ok(ResponsePrinter::new(self.style, &class).show(&reply)?)
    }
}

/// Runs statements in order until one fails. The last statement needs no `;`.
///
/// # Errors
///
/// Fails if standard output cannot be written. Failed statements are reported through the returned status.
pub async fn run_script(
    shell: &mut ShellState,
    mut statements: ScriptReader,
) -> anyhow::Result<ExecutionStatus> {
    while !shell.ended {
        let read = tokio::select! {
            biased;
            () = shell.interrupts.next() => return Ok(ExecutionStatus::Interrupted),
            read = statements.next() => read,
        };
        let chunk = match read {
            Ok(Some(chunk)) => chunk,
            Ok(None) => break,
            Err(error) => {
                // The error already includes the location.
                print_error(shell.style.format, &error);
                return Ok(ExecutionStatus::Failed);
            }
        };

        let origin = StatementOrigin::of(&statements, chunk.start);
        for piece in splitter::statements(&chunk.text) {
            let status = shell.run(&piece, &origin).await?;
            if status != ExecutionStatus::Done {
                if statements.has_more() {
                    errln!("{}: the remaining statements were not run", statements.name);
                }
                return Ok(status);
            }
        }
    }
    Ok(ExecutionStatus::Done)
}

/// Prints an error that is not tied to a statement, in the given output format.
pub fn print_error(format: RowFormat, error: &anyhow::Error) {
    let origin = &StatementOrigin::PROMPT;
    let ctx = StatementContext { text: "", start: origin.start, body_start: origin.start, origin, format };
    ctx.fail(explain(error));
}

//! The shell's COPY command: selects the input or output, runs the transfer and reports the result.

use super::failure::{ExecutionStatus, ShellError, StatementContext};
use super::response::described_table;
use super::session::ShellSession;
use super::state::ShellState;
use crate::copy::records::RecordReader;
use crate::copy::{self, CopyDirection, CopyProgress, CopyStatement};
use crate::output::RowFormat;
use crate::signals::{DeferredTermination, Signals};
use anyhow::{Context as _, anyhow, bail};
use dunlin_client::{ErrorReply, TableName, TableSchema};
use dunlin_cql::Literal;
use dunlin_cql::syntax::statement::{CreateTable, OptionValue};
use dunlin_terminal::{ProgressReporter, StdoutError, errln, explain, outln_or_stop, printable};
use dunlin_types::display::format_count;
use futures::future::OptionFuture;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use serde_json::json;
use std::io::{IsTerminal, Read as _};
use std::path::Path;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, ReadBuf};
use tokio::time::Sleep;

/// Time within which a second SIGINT is taken for a copy of the first, as from a program that forwards it.
const ECHO_INTERVAL: Duration = Duration::from_millis(200);

impl ShellState {
    /// Runs a COPY and reports what happened to its rows, even if it fails or is interrupted.
    pub(super) async fn copy(
        &mut self,
        body: &str,
        ctx: &StatementContext<'_>,
    ) -> anyhow::Result<ExecutionStatus> {
        self.paused_select = None;
        let ctx = &StatementContext { text: body, ..*ctx };
        let copy = match copy::parse(body) {
            Ok(copy) => copy,
            Err(error) => {
                let position = Some((error.line, error.column));
                return Ok(ctx.report_error(&ShellError { position, ..ShellError::new(error.message) }));
            }
        };

        let copy_progress = CopyProgress::start(&copy)?;
        let started = Instant::now();
        // An export to a stream has nothing to tidy up, and cannot notice a signal while its write is blocked.
        let defers = copy.direction == CopyDirection::From || is_atomic_output(&copy);
        let mut termination = defers.then(DeferredTermination::new).transpose()?;
        let work = run(&mut self.session, ctx, &copy, &copy_progress);
        let status =
            match until_stopped(work, &copy_progress, &mut self.interrupts, termination.as_mut()).await {
                Some(Err(error)) if error.is::<StdoutError>() => Err(error),
                end => report(ctx, &copy, &copy_progress, started.elapsed(), end),
            };
        OptionFuture::from(termination.map(DeferredTermination::end)).await;
        status
    }
}

/// Runs a COPY; `None` if a signal has stopped it. A load of counters first finishes the rows that it has read, unless
/// Ctrl-C is pressed once more.
async fn until_stopped(
    work: impl Future<Output = anyhow::Result<()>>,
    copy_progress: &CopyProgress,
    interrupts: &mut Signals,
    termination: Option<&mut DeferredTermination>,
) -> Option<anyhow::Result<()>> {
    tokio::pin!(work);
    tokio::select! {
        biased;
        () = interrupts.next() => {}
        Some(()) = OptionFuture::from(termination.map(DeferredTermination::next)) => {}
        done = &mut work => return Some(done),
    }

    copy_progress.tally.get()?.stop();
    errln!("finishing the rows that were read; Ctrl-C stops at once, and leaves some outcomes unknown");
    let insistence = async {
        tokio::time::sleep(ECHO_INTERVAL).await;
        interrupts.discard_pending().await;
        interrupts.next().await;
    };
    tokio::select! {
        biased;
        done = work => done.err().inspect(|error| errln!("COPY: {}", printable(&explain(error)))),
        () = insistence => None,
    };
    None
}

async fn run(
    session: &mut ShellSession,
    ctx: &StatementContext<'_>,
    copy: &CopyStatement,
    copy_progress: &CopyProgress,
) -> anyhow::Result<()> {
    // Open the input first, so that an unreadable file is reported before any request is sent.
    let file = match (&copy.file, copy.direction) {
        (Some(path), CopyDirection::From) => Some((open(path).await?, path)),
        _ => None,
    };
    let (schema, default_ttl_s) = schema(session, &copy.table, copy_progress).await?;
    let cluster = session.fork_for_copy();

    if copy.direction == CopyDirection::To {
        return copy::unload(cluster, schema, default_ttl_s, copy, copy_progress).await;
    }

    if let Some((file, path)) = file {
        let input = copy::checked_file(file, path).await.with_context(|| path.display().to_string())?;
        let mut records = RecordReader::new(input, &copy.format);
        return copy::load(cluster, schema, copy, &mut records, copy_progress).await;
    }

    if let Some(statements) = ctx.origin.statements.filter(|statements| statements.is_standard_input()) {
        // The data follows the statement, up to a line `\.`.
        let (input, read) = statements.take_input().await.context("STDIN")?;
        let mut records = RecordReader::until_mark(input, read, &copy.format);
        let done = copy::load(cluster, schema, copy, &mut records, copy_progress).await;
        let lines = records.lines();
        let (input, rest) = records.into_rest();
        statements.restore_input(input, rest, lines);
        return done;
    }

    if std::io::stdin().is_terminal() {
        errln!("enter the rows to load; finish with a line containing \\. or with Ctrl-D:");
        let mut records = RecordReader::until_mark(Terminal::default(), bytes::BytesMut::new(), &copy.format);
        return copy::load(cluster, schema, copy, &mut records, copy_progress).await;
    }
    let input = copy::checked_stream(tokio::io::stdin()).await.context("STDIN")?;
    let mut records = RecordReader::new(input, &copy.format);
    copy::load(cluster, schema, copy, &mut records, copy_progress).await
}

async fn open(path: &Path) -> anyhow::Result<tokio::fs::File> {
    let cannot = || format!("cannot read {}", path.display());
    let mut file = tokio::fs::File::open(path).await.with_context(cannot)?;
    file.set_max_buf_size(1 << 20);
    if file.metadata().await.with_context(cannot)?.is_dir() {
        bail!("{}: it is a directory", cannot());
    }
    Ok(file)
}

/// Fetches the table's fully qualified name and its columns, and its default TTL in seconds, if it has one.
async fn schema(
    session: &mut ShellSession,
    table: &TableName,
    copy_progress: &CopyProgress,
) -> anyhow::Result<(TableSchema, Option<i128>)> {
    let described = query_with_retry(session, &format!("DESCRIBE TABLE {table}"), copy_progress).await?;
    let CreateTable { table: qualified, options, .. } = described_table(&described)
        .with_context(|| format!("cannot parse the definition of {table} returned by the node"))?;
    let listed = query_with_retry(session, &TableSchema::query(&qualified), copy_progress).await?;
    let default_ttl_s = options.iter().find_map(|option| match option.value {
        OptionValue::Literal(Literal::Integer(seconds @ 1..)) if option.name == "default_time_to_live" => {
            Some(seconds)
        }
        _ => None,
    });
    let schema = TableSchema::find(&listed, &qualified);
    Ok((schema.with_context(|| format!("table {qualified} does not exist"))?, default_ttl_s))
}

/// Runs a query, retrying transient failures for as long as COPY retries rows.
async fn query_with_retry(
    session: &mut ShellSession,
    statement: &str,
    copy_progress: &CopyProgress,
) -> anyhow::Result<dunlin_client::StatementReply> {
    let mut progress = ProgressReporter::start();
    loop {
        let error = match session.query(statement).await {
            Ok(reply) => {
                copy_progress.clear_stall(0);
                return Ok(reply);
            }
            Err(error) => error,
        };
        let is_transient = error.downcast_ref::<ErrorReply>().is_some_and(ErrorReply::is_temporary);
        if !is_transient || copy_progress.record_stall(0, explain(&error)) > copy::STALL_TIMEOUT {
            return Err(error);
        }
        progress.show(&format!("COPY{}", copy_progress.stall_summary()), None);
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Reports how a COPY has ended; `end` is `None` if it was interrupted.
fn report(
    ctx: &StatementContext<'_>,
    copy: &CopyStatement,
    copy_progress: &CopyProgress,
    took: Duration,
    end: Option<anyhow::Result<()>>,
) -> anyhow::Result<ExecutionStatus> {
    let rejects = copy_progress.report_rejects();
    let is_saved = rejects.is_ok();
    for line in rejects.unwrap_or_else(|error| vec![explain(&error)]) {
        errln!("{}", printable(&line));
    }

    let rows = copy_progress.rows.get();
    let rejected = copy_progress.rejected();
    let is_load = copy.direction == CopyDirection::From;
    let action = if is_load { "loaded" } else { "written" };
    let seconds = took.as_secs_f64();
    let rate = rows as f64 / seconds.max(0.001);
    let mut summary = format!("{} {action} in {seconds:.1} s ({rate:.0} rows/s)", format_count(rows, "row"));
    if is_load {
        summary += &format!(", {rejected} rejected");
    }
    if let unknown @ 1.. = copy_progress.unknown.get() {
        summary += &format!(", of which {unknown} may have been added");
    }

    let tally = copy_progress.tally.get();
    let end = end.map(|done| match tally {
        Some(tally) if !tally.is_complete() => done.and(Err(anyhow!(
            "stopped, because the outcome of a row is unknown. Such a row is repeated at QUORUM, but not at this level"
        ))),
        _ => done,
    });
    match end {
        Some(Ok(())) => {}
        None => {
            errln!("cancelled: {summary}{}", settle_rest(copy, copy_progress));
            return Ok(ExecutionStatus::Interrupted);
        }
        Some(Err(error)) => {
            let prefix = if copy.file.is_none() || rows > 0 { "COPY: " } else { "" };
            ctx.fail(format!("{prefix}{}", explain(&error)));
            if rows > 0 || rejected > 0 || copy_progress.pending() > 0 || tally.is_some() {
                errln!("{summary}{}", settle_rest(copy, copy_progress));
            }
            return Ok(ExecutionStatus::Failed);
        }
    }

    let writes_stdout = copy.direction == CopyDirection::To && copy.file.is_none();
    match ctx.format {
        // Standard output carries the rows, so print the summary to standard error.
        _ if writes_stdout => errln!("{summary}"),
        RowFormat::Json if is_load => {
            outln_or_stop!("{}", json!({ "rows": rows, "rejected": rejected, "seconds": seconds }))?;
        }
        RowFormat::Json => outln_or_stop!("{}", json!({ "rows": rows, "seconds": seconds }))?,
        _ => outln_or_stop!("{summary}")?,
    }
    Ok(if is_saved && rejected == 0 { ExecutionStatus::Done } else { ExecutionStatus::Failed })
}

/// Says what a COPY that has ended early leaves undone. A load of counters saves that in a file.
fn settle_rest(copy: &CopyStatement, copy_progress: &CopyProgress) -> String {
    let (is_load, unit) = (copy.direction == CopyDirection::From, copy_progress.unit.get());
    match (copy_progress.tally.get(), copy_progress.pending()) {
        (Some(tally), _) => format!("; {}", tally.save(unit, copy.resume.as_deref())),
        _ if !is_load && is_atomic_output(copy) => "; no file was written".to_owned(),
        _ if !is_load => "; the output is incomplete".to_owned(),
        (None, 0) => String::new(),
        (None, n) => format!(
            "; every row before {unit} {} is done, {n} others were in flight and may have been written",
            copy_progress.done_before()
        ),
    }
}

/// Returns whether a COPY TO writes a regular file, which appears only when it is complete. Standard output,
/// pipes and devices receive the rows as they are read.
fn is_atomic_output(copy: &CopyStatement) -> bool {
    copy.file.as_ref().is_some_and(|path| path.is_file() || !path.exists())
}

/// Interval at which the terminal is polled for a typed line.
const POLL_INTERVAL: Duration = Duration::from_millis(30);

/// Cancel-safe reader of standard input when it is a terminal. It reads only when a line is available, so that a
/// cancelled read leaves no blocked thread to consume the next line.
#[derive(Default)]
pub struct Terminal(Option<Pin<Box<Sleep>>>);

impl AsyncRead for Terminal {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<std::io::Result<()>> {
        let mut stdin = std::io::stdin().lock();
        loop {
            if let Some(pause) = &mut self.0 {
                ready!(pause.as_mut().poll(context));
            }
            self.0 = None;
            let mut wanted = [PollFd::new(&stdin, PollFlags::IN)];
            if poll(&mut wanted, Some(&Timespec::default()))? > 0 {
                break;
            }
            self.0 = Some(Box::pin(tokio::time::sleep(POLL_INTERVAL)));
        }
        // A terminal returns the available line without waiting for another, so this read does not block.
        let mut line = [0; 4096];
        let capacity = out.remaining().min(line.len());
        let length = stdin.read(&mut line[..capacity])?;
        out.put_slice(&line[..length]);
        Poll::Ready(Ok(()))
    }
}

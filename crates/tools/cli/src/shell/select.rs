//! Paged SELECT: batch mode fetches all pages, while the prompt fetches one page at a time.

use super::classify::ShellStatementClass;
use super::failure::{ExecutionStatus, StatementContext};
use super::response::{ResponsePrinter, described_table, result_types};
use super::session::{StatementFailure, StatementOutcome};
use super::state::{PausedSelect, ShellState};
use crate::output::RowFormat;
use dunlin_client::{ColumnType, TableName, TableSchema};
use dunlin_cql::syntax::statement::{Bindable, SelectStatement};
use dunlin_terminal::errln;
use std::time::Instant;

impl ShellState {
    /// Runs a SELECT and prints all pages, or only one page at the prompt. `shown` is the number of rows that were
    /// printed before it was paused.
    pub(super) async fn select(
        &mut self,
        ctx: &StatementContext<'_>,
        mut select: SelectStatement,
        shown: u64,
    ) -> anyhow::Result<ExecutionStatus> {
        let class = ShellStatementClass::default();
        // With an explicit page token, fetch only that page.
        let has_page_token = shown == 0 && select.using.page.is_some();
        let mut printer = ResponsePrinter::new(self.style, &class);
        printer.rows = shown;
        printer.types = match self.types(&select).await {
            Ok(types) => types,
            Err(failure) => return Ok(self.report_failure(failure, &class, ctx)),
        };

        let mut text = ctx.text.to_owned();
        let started = Instant::now();
        loop {
            let fetched = if has_page_token {
                self.read(&text).await
            } else {
                self.next_rows(&text, &mut select).await
            };
            let reply = match fetched {
                Ok(reply) => reply,
                Err(failure) => {
                    let status = self.report_failure(failure, &class, ctx);
                    let rows = printer.rows;
                    if rows > shown {
                        errln!("the result is incomplete: only {rows} rows were shown, and there are more");
                    }
                    return Ok(status);
                }
            };
            printer.show(&reply)?;

            let next = reply.field("page").filter(|_| !has_page_token).map(str::to_owned);
            let has_more = next.is_some();
            let previous = std::mem::replace(&mut select.using.page, next.map(Bindable::Given));
            if !has_more || ctx.origin.is_prompt() && self.capture.is_none() {
                printer.finish(&reply, has_more)?;
                self.paused_select = has_more.then_some(PausedSelect { select, rows: printer.rows });
                self.print_elapsed(ctx.origin, started);
                return Ok(ExecutionStatus::Done);
            }

            if select.using.page == previous {
                return Ok(ctx.fail("paging does not advance: the node returned the same page token again"));
            }
            text = format!("{select};");
        }
    }

    /// Fetches and prints the next page of the paused SELECT.
    pub(super) async fn more(&mut self, ctx: &StatementContext<'_>) -> anyhow::Result<ExecutionStatus> {
        let Some(paused) = self.paused_select.take() else {
            return Ok(ctx.fail("there is no paused SELECT to continue"));
        };
        let text = format!("{};", paused.select);
        let ctx =
            StatementContext { text: &text, start: ctx.origin.start, body_start: ctx.origin.start, ..*ctx };
        let status = self.select(&ctx, paused.select.clone(), paused.rows).await?;
        if status != ExecutionStatus::Done {
            errln!("to retry this page, press Enter or type MORE;");
            self.paused_select = Some(paused);
        }
        Ok(status)
    }

    /// Sends `text`, which is the text of `select`, and skips the empty pages that a filter or GROUP BY returns
    /// while it scans. The timeout applies to each page. Leaves the token of the returned page in `select`.
    async fn next_rows(&mut self, text: &str, select: &mut SelectStatement) -> StatementOutcome {
        let mut reply = self.read(text).await?;
        while reply.skip_empty_page(select) {
            let next = self.read(&format!("{select};")).await?;
            reply.continue_with(next);
        }
        Ok(reply)
    }

    /// Returns the types of a SELECT's columns, where known; empty unless the output format is JSON.
    async fn types(&mut self, select: &SelectStatement) -> Result<Vec<ColumnType>, StatementFailure> {
        let schema = if select.json { None } else { self.schema_for_json(&select.table).await? };
        Ok(schema.map(|schema| result_types(&schema, &select.items)).unwrap_or_default())
    }

    /// Returns a table's schema if the output format is JSON, which needs the types of its columns.
    pub(super) async fn schema_for_json(
        &mut self,
        table: &TableName,
    ) -> Result<Option<TableSchema>, StatementFailure> {
        if self.style.format != RowFormat::Json {
            return Ok(None);
        }
        match self.fetch_schema(table).await {
            // Ignore the error: if it matters, the statement itself reports it.
            Err(StatementFailure::Rejected(_)) => Ok(None),
            other => other,
        }
    }

    async fn fetch_schema(&mut self, table: &TableName) -> Result<Option<TableSchema>, StatementFailure> {
        // The definition qualifies the name with the session's keyspace.
        let reply = self.read(&format!("DESCRIBE TABLE {table};")).await?;
        let Some(table) = described_table(&reply).map(|create| create.table) else { return Ok(None) };
        Ok(TableSchema::find(&self.read(&TableSchema::query(&table)).await?, &table))
    }
}

//! Paged SELECT: batch mode fetches all pages, while the prompt fetches one page at a time.

use super::classify::StatementClass;
use super::failure::{ExecutionStatus, StatementContext};
use super::response::{ResponsePrinter, result_types};
use super::session::{StatementFailure, StatementOutcome};
use super::state::{PausedSelect, ShellState};
use crate::output::RowFormat;
use dunlin_client::{ColumnType, TableName, TableSchema};
use dunlin_cql::Statement;
use dunlin_cql::syntax::statement::{Bindable, CreateTable, SchemaStatement, SelectStatement};
use dunlin_terminal::errln;
use std::time::Instant;

impl ShellState {
    /// Runs a SELECT and prints all pages, or only the first page at the prompt.
    pub(super) async fn select(
        &mut self,
        ctx: &StatementContext<'_>,
        mut select: SelectStatement,
    ) -> anyhow::Result<ExecutionStatus> {
        let class = StatementClass::default();
        // With an explicit page token, fetch only that page.
        let has_page_token = select.using.page.is_some();
        let types = match self.types(&select).await {
            Ok(types) => types,
            Err(failure) => return Ok(self.report_failure(failure, &class, ctx)),
        };
        let mut printer = ResponsePrinter::new(self.style, &class, types, 0);
        let mut text = ctx.text.to_owned();
        let started = Instant::now();
        loop {
            let fetched = match has_page_token {
                true => self.exchange(&text, &class).await,
                false => self.next_rows(&text, &mut select).await,
            };
            let reply = match fetched {
                Ok(reply) => reply,
                Err(failure) => {
                    let status = self.report_failure(failure, &class, ctx);
                    if let rows @ 1.. = printer.rows() {
                        errln!("the result is incomplete: only {rows} rows were shown, and there are more");
                    }
                    return Ok(status);
                }
            };
            printer.show(&reply)?;
            let next = reply.field("page").filter(|_| !has_page_token).map(str::to_owned);
            if next.is_none() || ctx.origin.is_prompt() && self.capture.is_none() {
                printer.finish(&reply, next.is_some())?;
                self.paused_select = next.map(|page| PausedSelect { select, page, rows: printer.rows() });
                self.print_elapsed(ctx.origin, started);
                return Ok(ExecutionStatus::Done);
            }
            let next = next.map(Bindable::Given);
            if next == select.using.page {
                let message = "paging does not advance: the node returned the same page token again";
                return Ok(ctx.fail(message));
            }
            select.using.page = next;
            text = format!("{select};");
        }
    }

    /// Fetches and prints the next page of the paused SELECT.
    pub(super) async fn more(&mut self, ctx: &StatementContext<'_>) -> anyhow::Result<ExecutionStatus> {
        let Some(PausedSelect { mut select, page, rows }) = self.paused_select.take() else {
            return Ok(ctx.fail("there is no paused SELECT to continue"));
        };
        select.using.page = Some(Bindable::Given(page.clone()));
        let text = format!("{select};");
        let class = StatementClass::default();
        let started = Instant::now();
        let fetched = match self.types(&select).await {
            Ok(types) => self.next_rows(&text, &mut select).await.map(|reply| (types, reply)),
            Err(failure) => Err(failure),
        };
        let (types, reply) = match fetched {
            Ok(result) => result,
            Err(failure) => {
                let ctx = StatementContext { text: &text, start: (1, 1), body_start: (1, 1), ..*ctx };
                let status = self.report_failure(failure, &class, &ctx);
                errln!("to retry this page, press Enter or type MORE;");
                self.paused_select = Some(PausedSelect { select, page, rows });
                return Ok(status);
            }
        };
        let mut printer = ResponsePrinter::new(self.style, &class, types, rows);
        printer.show(&reply)?;
        let next = reply.field("page").map(str::to_owned);
        printer.finish(&reply, next.is_some())?;
        self.paused_select = next.map(|page| PausedSelect { select, page, rows: printer.rows() });
        self.print_elapsed(ctx.origin, started);
        Ok(ExecutionStatus::Done)
    }

    /// Sends `text`, which is the text of `select`, and skips the empty pages that a filter or GROUP BY returns
    /// while it scans. The timeout applies to each page. Leaves the token of the returned page in `select`.
    async fn next_rows(&mut self, text: &str, select: &mut SelectStatement) -> StatementOutcome {
        let class = StatementClass::default();
        let mut reply = self.exchange(text, &class).await?;
        while reply.skip_empty_page(select) {
            let next = self.exchange(&format!("{select};"), &class).await?;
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
        let class = StatementClass::default();
        // The definition qualifies the name with the session's keyspace.
        let reply = self.exchange(&format!("DESCRIBE TABLE {table};"), &class).await?;
        let text = reply.rows.first().and_then(|row| row.first()?.as_deref()).unwrap_or_default();
        let Ok(Statement::Schema {
            statement: SchemaStatement::CreateTable(CreateTable { table, .. }), ..
        }) = dunlin_cql::parse(text)
        else {
            return Ok(None);
        };
        Ok(TableSchema::find(&self.exchange(&TableSchema::query(&table), &class).await?, &table))
    }
}

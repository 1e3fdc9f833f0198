//! Planning of `WATCH`: a `SELECT` that is restricted to what can be followed row by row.

use super::planner::{Markers, Planner, SessionState};
use super::select::PreparedSelect;
use super::using::{self, declare};
use crate::ClientProtocol;
use crate::error::{PlanResult, invalid};
use crate::expression::{Environment, Typer};
use crate::operation::WatchOperation;
use dunlin_cql::limits::WATCH_WAIT_DEFAULT;
use dunlin_cql::syntax::name::Quoted;
use dunlin_cql::syntax::statement::{Bindable, SelectStatement, Since, UsingOptions};
use dunlin_cql::syntax::term::{Selector, Term};
use dunlin_cql::system;
use dunlin_cql::text::watch::{CHANGE_COLUMN, TOKEN_COLUMN};
use dunlin_types::schema::ColumnType;
use dunlin_types::{ColumnSpec, TableDef};
use std::time::Duration;

/// Default `WAIT` in the native protocol. The shortest default timeout of a driver is 600 ms, in older versions of gocql.
const NATIVE_WAIT_DEFAULT: Duration = Duration::from_millis(500);

/// A validated `WATCH` that lacks only its bound values.
#[derive(Debug)]
pub(super) struct PreparedWatch {
    pub select: PreparedSelect,
    /// All result columns.
    pub columns: Vec<ColumnSpec>,
    since: Option<Bindable<Since>>,
    wait: Option<Bindable<Duration>>,
}

impl Planner<'_> {
    /// Validates a `WATCH`, and adds its bind markers to `markers`.
    pub fn watch(&self, mut statement: SelectStatement, markers: &mut Markers) -> PlanResult<PreparedWatch> {
        if system::is_keyspace(self.keyspace_of(&statement.table)) {
            return Err(invalid("WATCH does not support system tables: use SELECT"));
        }
        let since = statement.using.since.take();
        let wait = statement.using.wait.take();
        check_clauses(&statement)?;

        let table = self.table(&statement.table)?;
        let mut typer = Typer::new(self.schema, table, self.session.protocol);
        declare(&mut typer, since.as_ref(), "[since]", &ColumnType::Text)?;
        declare(&mut typer, wait.as_ref(), "[wait]", &ColumnType::Duration)?;
        markers.extend(typer.into_markers());

        let items = with_primary_key(table, statement.items)?;
        // Filters are rejected below, by an error that does not recommend `ALLOW FILTERING`.
        let select = self.select(SelectStatement { items, allow_filtering: true, ..statement }, markers)?;

        if let Some(reason) = select.restrictions.filtering_reason(table, false) {
            return Err(invalid(format!("WATCH does not support filters: {reason}; filter in the client")));
        }
        if select.restrictions.has_in() {
            return Err(invalid(
                "WATCH does not support IN: watch each key separately, or a range that has them all",
            ));
        }
        if !select.restrictions.partition.is_empty() && !select.restrictions.tokens.is_empty() {
            return Err(invalid("WATCH accepts a partition key or a token range, but not both"));
        }
        if select.projection.is_aggregate() {
            return Err(invalid("WATCH does not support aggregates: it returns each changed row"));
        }

        let text = |name: &str| [ColumnSpec { name: name.to_owned(), ty: ColumnType::Text }];
        let columns =
            [&text(CHANGE_COLUMN)[..], select.projection.columns(), &text(TOKEN_COLUMN)[..]].concat();
        Ok(PreparedWatch { select, columns, since, wait })
    }
}

impl PreparedWatch {
    /// Returns the operation for one poll.
    pub fn bind(&self, environment: &Environment<'_>, session: &SessionState) -> PlanResult<WatchOperation> {
        let select = self.select.bind(environment, session)?;
        if select.consistency.serial().is_some() {
            let level = select.consistency;
            return Err(invalid(format!("WATCH does not support consistency level {level}: use QUORUM")));
        }
        if !select.filters.is_empty() {
            return Err(invalid(
                "WATCH does not support a pattern that starts with %: use LIKE 'prefix%' or a range",
            ));
        }

        let is_native = session.protocol == ClientProtocol::Native;
        let default_wait = if is_native { NATIVE_WAIT_DEFAULT } else { WATCH_WAIT_DEFAULT };
        Ok(WatchOperation {
            since: using::since(self.since.as_ref(), environment.values)?,
            wait: using::wait(self.wait.as_ref(), environment.values)?.unwrap_or(default_wait),
            is_paged: is_native && select.page_rows.is_some(),
            select,
        })
    }
}

fn check_clauses(statement: &SelectStatement) -> PlanResult<()> {
    let clauses = [
        ("DISTINCT", statement.distinct),
        ("GROUP BY", !statement.group_by.is_empty()),
        ("ORDER BY", !statement.order.is_empty()),
        ("PER PARTITION LIMIT", statement.per_partition_limit.is_some()),
        ("ALLOW FILTERING", statement.allow_filtering),
    ];
    if let Some((clause, _)) = clauses.into_iter().find(|(_, is_given)| *is_given) {
        return Err(invalid(format!(
            "WATCH does not support {clause}: it returns each changed row, in no particular order"
        )));
    }
    let UsingOptions { consistency, timeout, .. } = statement.using;
    if statement.using != (UsingOptions { consistency, timeout, ..UsingOptions::default() }) {
        return Err(invalid("the options of WATCH are SINCE, WAIT, CONSISTENCY and TIMEOUT"));
    }
    Ok(())
}

/// Prepends the primary key columns that are not selected under their own names, so that each change identifies its row.
fn with_primary_key(table: &TableDef, items: Vec<Selector>) -> PlanResult<Vec<Selector>> {
    if items.is_empty() {
        return Ok(items);
    }
    let mut all = Vec::new();
    for column in table.primary_key() {
        if items.iter().any(|item| item.alias.as_ref() == Some(&column.name)) {
            let name = Quoted(&column.name);
            return Err(invalid(format!("WATCH always returns key column {name}: choose another alias")));
        }
        let key = Selector { term: Term::Column(column.name.clone()), alias: None };
        if !items.contains(&key) {
            all.push(key);
        }
    }
    all.extend(items);
    Ok(all)
}

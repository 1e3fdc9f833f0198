//! Planning of the statements of HTTP requests, through the worker's cache of plans.

use super::statement::BoundStatement;
use dunlin_cql::{Statement, parse_with_markers, system};
use dunlin_planner::{InMemorySelect, Meter, Operation, PreparedStatement, SessionState, plan_metered};
use dunlin_query::entrance::RequestTexts;
use dunlin_query::{Entrance, LONG_BYTES, QueryError, RequestBudget};
use dunlin_types::runtime::boxed;
use dunlin_types::schema::Schema;
use dunlin_types::{BoundValue, ColumnSpec};
use std::borrow::Cow;
use std::iter::once;
use std::sync::Arc;

/// A text with bind markers, and the source of their values.
pub(super) trait HttpStatement: Clone + Send + Sync + 'static {
    fn text(&self) -> &str;

    /// Returns the approximate memory of the text and the values, in bytes.
    fn bytes(&self) -> usize;

    /// Returns a value for each marker.
    fn values(&self, markers: &[ColumnSpec]) -> Result<Cow<'_, [BoundValue]>, QueryError>;

    /// Applies the options of the request that the text does not have. Fails if they do not fit the operation.
    fn apply_options(&self, _operation: &mut Operation, _state: &SessionState) -> Result<(), QueryError> {
        Ok(())
    }
}

impl HttpStatement for BoundStatement {
    fn text(&self) -> &str {
        &self.text
    }

    fn bytes(&self) -> usize {
        BoundStatement::bytes(self)
    }

    fn values(&self, _: &[ColumnSpec]) -> Result<Cow<'_, [BoundValue]>, QueryError> {
        Ok(Cow::Borrowed(&self.values))
    }
}

/// A statement that is planned on another thread.
struct LargeStatement<S>(S);

impl<S: HttpStatement> RequestTexts for LargeStatement<S> {
    fn all(&self) -> impl Iterator<Item = &str> + Clone {
        once(self.0.text())
    }
}

/// Plans a statement under the current schema. An error is already in the metrics and the audit log.
pub(super) async fn plan(
    entrance: &Entrance,
    state: &SessionState,
    statement: &impl HttpStatement,
) -> Result<(Box<Operation>, RequestBudget), QueryError> {
    let (text, bytes) = (statement.text(), statement.bytes());
    let schema = Arc::clone(&entrance.services.view().schema);
    let plans = &entrance.services.plans;
    let cached = plans.lock().get_text(&state.keyspace, text, &schema);

    if bytes < LONG_BYTES {
        let keep = |plan: &_| plans.lock().insert_text(&state.keyspace, text, &schema, plan);
        return entrance
            .plan_small(text, bytes, |meter| bind(statement, cached, keep, &schema, state, meter));
    }

    let (services, state) = (Arc::clone(&entrance.services), state.clone());
    let large = Arc::new(LargeStatement(statement.clone()));
    boxed(entrance.plan_large(large, bytes, move |LargeStatement(statement), meter| {
        let keep =
            |plan: &_| services.plans.lock().insert_text(&state.keyspace, statement.text(), &schema, plan);
        bind(statement, cached.clone(), keep, &schema, &state, meter)
    }))
    .await
}

/// Returns the operation of a statement, from its `cached` plan or else from its text. `keep` gets the new plan of a read
/// or a write of user tables. No other statement is kept, and so no password.
fn bind(
    statement: &impl HttpStatement,
    cached: Option<Arc<PreparedStatement>>,
    keep: impl FnOnce(&Arc<PreparedStatement>),
    schema: &Schema,
    state: &SessionState,
    meter: &Meter<'_>,
) -> Result<Box<Operation>, QueryError> {
    let bind_data = |plan: &PreparedStatement| -> Result<Operation, QueryError> {
        Ok(plan.bind(&statement.values(plan.markers())?, schema, state, meter)?)
    };

    let mut operation = Box::new(match cached {
        Some(plan) => bind_data(&plan)?,
        None => match parse_with_markers(statement.text())? {
            Statement::Select(ref select)
                if let keyspace = select.table.keyspace.as_ref().unwrap_or(&state.keyspace)
                    && system::is_keyspace(keyspace) =>
            {
                let plan = InMemorySelect::new(keyspace, select)?;
                Operation::System(Box::new(plan.bind(&statement.values(plan.markers())?, state, meter)?))
            }
            parsed @ (Statement::Select(_)
            | Statement::Watch(_)
            | Statement::Write(_)
            | Statement::Batch { .. }) => {
                let plan = Arc::new(PreparedStatement::new(parsed, schema, state)?);
                keep(&plan);
                bind_data(&plan)?
            }
            parsed => {
                let operation = plan_metered(parsed, schema, state, meter)?;
                statement.values(&[])?;
                operation
            }
        },
    });
    statement.apply_options(&mut operation, state)?;
    Ok(operation)
}

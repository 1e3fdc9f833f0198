//! Planner: turns statements into operations and performs every check that does not need stored data.

mod assignment;
mod batch;
mod binder;
mod cache;
mod changes;
mod combinations;
mod conditions;
mod filters;
mod in_memory;
mod indexes;
mod keys;
mod operand;
mod pattern;
mod planner;
mod prepared;
mod restrictions;
mod role;
mod schema;
mod select;
mod using;
mod watch;
mod wording;
mod write;

#[cfg(test)]
mod tests;

use crate::ClientProtocol;
use crate::error::{PlanResult, invalid};
use crate::expression::Environment;
use crate::meter::Meter;
use crate::operation::{Describe, Operation};
use crate::schema::system_tables;
use dunlin_cql::syntax::name::TableName;
use dunlin_cql::syntax::statement::{DescribeStatement, SelectStatement, Statement};
use dunlin_cql::system;
use dunlin_cql::text::help;
use dunlin_types::schema::Schema;
use dunlin_types::{TableDef, Token};
use planner::{Planner, system_table};
use std::sync::Arc;
use wording::ErrorWording;

pub use crate::error::PlanError;
pub use crate::expression::FunctionSources;
pub use batch::BatchBuilder;
pub use cache::{PlanCache, StatementShape};
pub use in_memory::InMemorySelect;
pub use planner::SessionState;
pub use prepared::PreparedStatement;
pub use schema::{conflict_mode, prefix_index_statement};

/// Validates a statement against the schema and the session, and fills in its defaults.
///
/// # Errors
///
/// Fails if the statement refers to an unknown object, creates one that already exists, has an invalid value
/// or option, or exceeds a size limit.
pub fn plan(statement: Statement, schema: &Schema, session: &SessionState) -> Result<Operation, PlanError> {
    plan_metered(statement, schema, session, &Meter::unlimited())
}

/// Like [`plan()`], for a statement from a client.
///
/// # Errors
///
/// Also fails if the meter is exhausted.
pub fn plan_metered(
    statement: Statement,
    schema: &Schema,
    session: &SessionState,
    meter: &Meter<'_>,
) -> Result<Operation, PlanError> {
    let planner = Planner { schema, session, wording: ErrorWording::of(&statement) };
    match statement {
        Statement::Select(select) if system::is_keyspace(planner.keyspace_of(&select.table)) => {
            let select = InMemorySelect::new(planner.keyspace_of(&select.table), &select)?;
            Ok(Operation::System(Box::new(select.bind(&[], session, meter)?)))
        }
        Statement::Select(_) | Statement::Watch(_) | Statement::Write(_) | Statement::Batch { .. } => {
            PreparedStatement::new(statement, schema, session)?.bind(&[], schema, session, meter)
        }
        Statement::Explain(statement) => planner.explain(statement, meter),
        Statement::Schema { statement, if_needed } => planner.schema_statement(statement, if_needed),
        Statement::Use { keyspace } => {
            if !system::is_keyspace(&keyspace) {
                planner.keyspace(&keyspace)?;
            }
            Ok(Operation::Use(keyspace))
        }
        Statement::Session(statement) => Ok(Operation::Session(statement)),
        Statement::Role(statement) => planner.role_statement(statement),
        Statement::Describe(what) => planner.describe(what).map(Operation::Describe),
        Statement::ShowVersion => Ok(Operation::ShowVersion),
        Statement::Help(topic) => match help::text(topic.as_deref()) {
            Some(text) => Ok(Operation::Help(text)),
            None => Err(invalid(format!(
                "unknown help topic {}; available topics: {}",
                topic.unwrap_or_default(),
                help::topics().collect::<Vec<_>>().join(", ")
            ))),
        },
    }
}

/// Looks up a user table.
///
/// # Errors
///
/// Fails if it does not exist, with the message that a statement would get.
pub fn user_table(schema: &Schema, keyspace: &str, table: &str) -> Result<Arc<TableDef>, PlanError> {
    if system::is_keyspace(keyspace) {
        return Err(invalid(format!("{keyspace} is a system keyspace: read it with SELECT")));
    }
    if let Some(table) = schema.shared_table(keyspace, table) {
        return Ok(Arc::clone(table));
    }
    // The planner words the error.
    let name = TableName { keyspace: Some(keyspace.to_owned()), table: table.to_owned() };
    Planner { schema, session: &SessionState::default(), wording: ErrorWording::Data }.table(&name).cloned()
}

impl Planner<'_> {
    fn explain(&self, statement: SelectStatement, meter: &Meter<'_>) -> PlanResult<Operation> {
        let mut markers = Vec::new();
        let select = self.select(statement, &mut markers)?;
        if !markers.is_empty() {
            return Err(invalid("bind markers are not supported in EXPLAIN"));
        }
        let select =
            select.bind(&Environment::new(&[], self.session.sources.as_ref(), meter), self.session)?;
        let key = select.single_partition().cloned();
        let key = key.ok_or_else(|| invalid("EXPLAIN requires a single-key read: WHERE k = key"))?;
        Ok(Operation::Explain { table: select.table, key, consistency: select.consistency })
    }

    fn describe(&self, what: DescribeStatement) -> PlanResult<Describe> {
        let SessionState { protocol, keyspace, .. } = self.session;
        let scope = (*protocol == ClientProtocol::Native && !keyspace.is_empty()).then(|| keyspace.clone());

        Ok(match what {
            DescribeStatement::Keyspaces => Describe::Keyspaces,
            DescribeStatement::Tables => Describe::Tables(scope),
            DescribeStatement::Types => Describe::Types(scope),
            DescribeStatement::Type(name) => Describe::Type(self.user_type(&name)?.clone()),
            DescribeStatement::WithInternals(what) => {
                Describe::WithInternals(Box::new(self.describe(*what)?))
            }
            DescribeStatement::Cluster => Describe::Cluster,
            DescribeStatement::Replicas { token, keyspace: name } => {
                let name = self.keyspace(name.as_ref().unwrap_or(keyspace))?.name.clone();
                let token = i64::try_from(token)
                    .map_err(|_| invalid(format!("token {token} is out of range (-2^63 to 2^63 - 1)")))?;
                Describe::Replicas(name, Token(token.abs_diff(i64::MIN)))
            }
            DescribeStatement::Schema => Describe::Schema,
            DescribeStatement::Keyspace { name, only } => {
                let name = name.unwrap_or_else(|| keyspace.clone());
                if system::is_keyspace(&name) {
                    let tables = system_tables::of_keyspace(&name).filter(|_| !only).cloned().collect();
                    return Ok(Describe::SystemKeyspace { name, tables });
                }
                let def = self.keyspace(&name)?.clone();
                if only { Describe::OnlyKeyspace(def) } else { Describe::Keyspace(def.name) }
            }
            DescribeStatement::Unsupported(_) => Describe::NoObjects,
            DescribeStatement::Named(name)
                if name.keyspace.is_none()
                    && (keyspace.is_empty()
                        || system::is_keyspace(&name.table)
                        || self.keyspace(&name.table).is_ok()) =>
            {
                self.describe(DescribeStatement::Keyspace { name: Some(name.table), only: false })?
            }
            DescribeStatement::Table(name) | DescribeStatement::Named(name)
                if system::is_keyspace(self.keyspace_of(&name)) =>
            {
                Describe::Table(system_table(self.keyspace_of(&name), &name.table, self.wording)?.clone())
            }
            DescribeStatement::Named(name) if self.table(&name).is_err() && self.index(&name).is_ok() => {
                self.describe(DescribeStatement::Index(name))?
            }
            DescribeStatement::Index(name) => {
                let (table, index) = self.index(&name)?;
                Describe::Index(table.clone(), index.clone())
            }
            DescribeStatement::Table(name) | DescribeStatement::Named(name) => {
                Describe::Table(self.table(&name)?.clone())
            }
        })
    }
}

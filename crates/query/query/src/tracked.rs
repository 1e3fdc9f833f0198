//! Follows statements and logins from their arrival to their outcome, for the list of running statements, the audit
//! log and the slow query log.

use crate::error::{QueryError, ReplicaFailure};
use crate::services::ClientServices;
use crate::tracking::audit::{AuditCategory, AuditRecord, AuditStream, PendingRecord, is_rejection};
use crate::tracking::connected::ConnectedClient;
use crate::tracking::running::{RunningGuard, StatementTimes};
use dunlin_cql::syntax::redact::{REDACTED_BYTES_MAX, redact, redact_unparsed};
use dunlin_planner::Operation;
use dunlin_planner::operation::authorization::{AuthRequirement, requirements};
use dunlin_types::schema::role::{Resource, SUPERUSER};
use dunlin_types::{ErrorCode, MonoTime};
use serde::Serialize;
use std::collections::BTreeSet;
use std::time::Duration;

/// Maximum number of statements of a driver's batch that a record shows.
const BATCH_STATEMENTS_MAX: usize = 128;

/// A line of the slow query log.
#[derive(Serialize)]
struct SlowRecord {
    #[serde(flatten)]
    record: AuditRecord,
    #[serde(flatten)]
    times: StatementTimes,
    /// The outcome at each replica, if the statement failed there.
    replicas: Option<String>,
}

/// A statement that was planned and has not been answered.
pub struct TrackedStatement {
    /// Its entry in the list of its connection.
    pub running: RunningGuard,
    /// Its record, if the audit log selects it whatever its outcome.
    audit: Option<Box<PendingRecord>>,
}

impl TrackedStatement {
    /// Begins to track a request that arrived at `received`. `texts` has several statements if it is a driver's batch,
    /// and `operation` is `None` if a front end reads the node's own state.
    #[inline]
    pub fn begin<'t>(
        services: &ClientServices,
        client: &ConnectedClient,
        texts: impl Iterator<Item = &'t str> + Clone,
        operation: Option<&Operation>,
        received: MonoTime,
    ) -> TrackedStatement {
        let first = texts.clone().next().unwrap_or_default();
        let now = services.runtime().mono();
        let running = client.running.enlist(client.statements(), first, operation, (received, now));

        let data = |category| services.audit.records(category).then(|| (category, join(texts.map(redact))));
        let event = match operation {
            Some(Operation::Write(_) | Operation::Batch(_)) => data(AuditCategory::Write),
            None | Some(Operation::Select(_) | Operation::Watch(_) | Operation::System(_)) => {
                data(AuditCategory::Read)
            }
            // A login has a record of its own.
            Some(Operation::Session(_)) => None,
            Some(_) => {
                let statement = redact(first);
                AuditCategory::of(&statement).map(|category| (category, statement))
            }
        };

        let record = event.map(|(category, statement)| record_of(client, category, statement, operation));
        let audit = record.filter(|record| is_selected(services, client, record)).map(|record| {
            let mut pending = services.audit.begin(record);
            // Any role can send a change and disconnect, or drop an absent table. That must not displace real changes.
            if pending.stream == AuditStream::Changes {
                pending.stream = AuditStream::Rejected;
            }
            Box::new(pending)
        });
        TrackedStatement { running, audit }
    }

    /// Records that an authorised operation begins to execute. From then on, a change may take effect.
    pub(crate) fn start(&mut self, operation: &Operation) {
        if let Some(pending) = &mut self.audit
            && matches!(
                operation,
                Operation::Schema(_) | Operation::SchemaIfNeeded(_) | Operation::SetRole { .. }
            )
        {
            pending.stream = AuditStream::Changes;
        }
    }

    /// Records the outcome of a statement that was answered after `took`.
    #[inline]
    pub fn finish(
        &mut self,
        services: &ClientServices,
        client: &ConnectedClient,
        operation: Option<&Operation>,
        took: Duration,
        error: Option<&QueryError>,
    ) {
        let describe = || {
            let statement = self.running.entry().statement();
            let category = match operation {
                Some(Operation::Write(_)) => Some(AuditCategory::Write),
                _ => AuditCategory::of(&statement),
            };
            record_of(client, category.unwrap_or(AuditCategory::Rejected), statement, operation)
        };

        let threshold = services.settings.slow_query.get();
        // A `WATCH` waits on purpose.
        if took >= threshold && !threshold.is_zero() && !matches!(operation, Some(Operation::Watch(_))) {
            let slow = SlowRecord {
                record: AuditRecord { outcome: error.map_or("OK", |error| error.code.name()), ..describe() },
                times: self.running.entry().times(services.runtime().mono()),
                replicas: error.and_then(QueryError::replicas).and_then(ReplicaFailure::outcomes_text),
            };
            services.audit.push(AuditStream::Slow, &slow);
        }

        if let Some(pending) = self.audit.take() {
            pending.finish(error);
        } else if error.is_some_and(|error| records_rejection(services, error)) {
            services.audit.begin(describe()).finish(error);
        }
    }
}

/// Records a request that failed before it had a plan.
pub(crate) fn audit_unplanned<'t>(
    services: &ClientServices,
    client: &ConnectedClient,
    texts: impl IntoIterator<Item = &'t str>,
    error: &QueryError,
) {
    let audit = &services.audit;
    let is_rejected = records_rejection(services, error);
    // A statement that is shed under load is not parsed, unless reads or writes are recorded.
    if error.code == ErrorCode::Overloaded
        && !audit.records(AuditCategory::Read)
        && !audit.records(AuditCategory::Write)
    {
        return;
    }
    let statement = join(texts.into_iter().map(redact_unparsed));
    let category = AuditCategory::of(&statement).unwrap_or(AuditCategory::Rejected);
    let record = record_of(client, category, statement, None);
    if is_rejected || is_selected(services, client, &record) {
        audit.begin(record).finish(Some(error));
    }
}

/// Begins the record of a login as `name`, if the audit log selects logins.
pub(crate) fn begin_login(
    services: &ClientServices,
    client: &ConnectedClient,
    name: &str,
    statement: &str,
) -> Option<PendingRecord> {
    // Any other name may be a password that was typed in the wrong place.
    let role = (name == SUPERUSER || services.view().schema.role(name).is_some()).then(|| name.to_owned());
    let record = AuditRecord { role, ..record_of(client, AuditCategory::Login, statement.to_owned(), None) };
    services.audit.records(AuditCategory::Login).then(|| services.audit.begin(record))
}

fn records_rejection(services: &ClientServices, error: &QueryError) -> bool {
    is_rejection(error.code) && services.audit.records(AuditCategory::Rejected)
}

fn is_selected(services: &ClientServices, client: &ConnectedClient, record: &AuditRecord) -> bool {
    services.audit.filter().selects(record, || client.details.lock().keyspace.clone())
}

fn record_of(
    client: &ConnectedClient,
    category: AuditCategory,
    statement: String,
    operation: Option<&Operation>,
) -> AuditRecord {
    let name = |need| match need {
        AuthRequirement::Permission(_, Resource::Keyspace(keyspace) | Resource::AllTables(keyspace)) => {
            Some(keyspace)
        }
        AuthRequirement::Permission(_, Resource::Table(keyspace, table)) => Some(keyspace + "." + &table),
        _ => None,
    };
    let on: BTreeSet<String> = operation.into_iter().flat_map(requirements).filter_map(name).collect();
    let role = client.role();
    let address = client.peer.get().copied();
    AuditRecord { category, role, address, statement, on: Vec::from_iter(on), outcome: AuditRecord::UNKNOWN }
}

/// Joins the redacted statements of a batch, up to the first that exceeds the limit for one statement.
fn join(mut statements: impl Iterator<Item = String>) -> String {
    let mut joined = statements.next().unwrap_or_default();
    for (count, statement) in (1..).zip(statements) {
        if count == BATCH_STATEMENTS_MAX || joined.len() + statement.len() > REDACTED_BYTES_MAX {
            return joined + "; ...";
        }
        joined = joined + "; " + &statement;
    }
    joined
}

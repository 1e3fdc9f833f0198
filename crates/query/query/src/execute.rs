//! Statement execution: turns planned operations into coordinator calls, and their outcomes into typed results.

use crate::diagnostics::{self, StatementDiagnostics};
use crate::error::QueryError;
use crate::limits::admission::{AdmissionPermit, QueueWait};
use crate::limits::large_writes::LargeWritePermit;
use crate::limits::role_limits::{RoleLimiter, StatementCost};
use crate::limits::statement_class::StatementClass;
use crate::logins::AuthenticatedUser;
use crate::request_budget::Metering;
use crate::result::{QueryResponse, QueryResult, QueryRows};
use crate::services::ClientServices;
use crate::statement::PlannedStatement;
use crate::system::roles;
use crate::tracking::connected::ConnectedClient;
use crate::tracking::running::interruptible;
use crate::tracking::table_access::TableAccess;
use crate::{cas, routing, schema, select, system, watch, write};
use dunlin_cql::syntax::statement::RoleListing;
use dunlin_planner::Operation;
use dunlin_planner::operation::authorization::requirements;
use dunlin_planner::operation::{Partitions, SelectOperation};
use dunlin_replication::load::backpressure::delay_max;
use dunlin_replication::trace::within;
use dunlin_types::error::NotReadyReason;
use dunlin_types::mutation::ChangeKind;
use dunlin_types::runtime::boxed;
use dunlin_types::{Consistency, ErrorCode};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

/// Executes a statement that does not change its session, consuming the contents of `prepared`.
///
/// The statement is passed by reference from here on: a by-value argument of an `async fn` is stored twice in
/// its future, and a node has thousands of these futures.
pub async fn run(
    services: &Arc<ClientServices>,
    prepared: &mut PlannedStatement,
    tracing: bool,
) -> QueryResponse {
    let (name, consistency) = name_of(&prepared.operation);
    let started = prepared.started;
    let mut access = TableAccess::of(&prepared.operation);
    let mut diagnostics = StatementDiagnostics::new(started, tracing);
    diagnostics.trace(services, || format!("parsed and planned as {name}"));
    let traced = diagnostics::begin(services, &prepared.operation, (name, consistency), started, tracing);

    let outcome = {
        let interruption = prepared.tracked.running.interruption();
        let work = std::pin::pin!(dispatch(services, prepared, &mut diagnostics));
        let work = std::pin::pin!(interruptible(interruption, &**services.runtime(), work));
        within(traced.as_ref().map(|traced| &traced.trace), work).await
    };

    let code = outcome.as_ref().err().map(|error| error.code);
    if let Some(traced) = traced {
        traced.end(services, code, diagnostics.lines.as_mut());
    }
    diagnostics.trace(services, || "response ready".to_owned());

    access.tombstones = prepared.budget.tombstones();
    let took = diagnostics.ended.unwrap_or_else(|| services.runtime().mono()).since(started);
    services.backend.observe(name, consistency, took, code, &access);
    prepared.tracked.finish(
        services,
        &prepared.client,
        Some(&prepared.operation),
        took,
        outcome.as_ref().err(),
    );
    let StatementDiagnostics { fallbacks, warnings, lines, .. } = diagnostics;
    QueryResponse { outcome, fallbacks, warnings, trace: lines.unwrap_or_default() }
}

/// Returns the operation's name and consistency level, for metrics.
fn name_of(operation: &Operation) -> (&'static str, Option<Consistency>) {
    match operation {
        Operation::Write(write) if write.cas.is_some() => {
            (if write.is_conditional() { "cas" } else { "counter" }, Some(write.consistency))
        }
        Operation::Write(write) => {
            let deletes =
                write.mutation.changes.iter().any(|change| !matches!(change.kind, ChangeKind::Write { .. }));
            (if deletes { "delete" } else { "put" }, Some(write.consistency))
        }
        Operation::Select(select) => {
            let name = match &select.partitions {
                _ if select.serial().is_some() => "serial_read",
                _ if select.is_single_row => "get",
                Partitions::Keys(keys) if keys.len() == 1 => "slice",
                Partitions::Keys(_) => "get_many",
                Partitions::Tokens(_) => "scan",
            };
            (name, Some(select.consistency))
        }
        Operation::Watch(watch) => ("watch", Some(watch.select.consistency)),
        Operation::Batch(_) => ("batch", None),
        Operation::Schema(_) | Operation::SchemaIfNeeded(_) | Operation::SetRole { .. } => ("schema", None),
        _ => ("other", None),
    }
}

/// Returns whether a statement reads `system.nodes` on a node that is leaving or joining. That may be the only node that
/// its client knows.
fn asks_the_way(services: &ClientServices, operation: &Operation) -> bool {
    let is_outside = |reason| matches!(reason, NotReadyReason::Left | NotReadyReason::Joining);
    matches!(operation, Operation::System(query) if query.table.keyspace == "system" && query.table.name == "nodes")
        && services.backend.readiness().not_ready_reason().is_some_and(is_outside)
}

async fn dispatch(
    services: &Arc<ClientServices>,
    prepared: &mut PlannedStatement,
    diagnostics: &mut StatementDiagnostics,
) -> Result<QueryResult, QueryError> {
    if let Some(result) = static_result(&prepared.operation) {
        return Ok(result);
    }

    let is_large = prepared.budget.large_bytes() > 0;
    let _turn = if is_large { boxed(wait_as_large_write(services, prepared)).await? } else { None };

    // The statement was planned under a schema that may have changed, and the node may be draining.
    services.runtime().preemption_point("statement_planned");
    if !asks_the_way(services, &prepared.operation) {
        services.check_serving()?;
    }
    let (mut class, limiter) = check_statement(services, prepared, diagnostics)?;
    if let Some(limiter) = limiter {
        boxed(wait_for_role(services, prepared, limiter)).await?;
        class = StatementClass::of(&prepared.operation, &services.view());
    }

    let operation = &mut *prepared.operation;
    prepared.budget.reserve_for_keys(services, operation)?;
    let login = prepared.login.as_deref();
    let wait = queue_wait(services, operation, prepared.wait);
    let permit = services.admission.acquire(prepared.session, class, wait).await;
    // Taken after admission: if queueing counted as latency, a lower limit would lower itself further.
    let started = services.runtime().mono();
    let permit = prepared.tracked.running.admit(started).and(permit)?;
    // Time spent queueing counts against the statement's timeout.
    if !permit.waited.is_zero()
        && let Some(timeout) = timeout_of(services, operation)
    {
        *timeout = timeout.saturating_sub(permit.waited);
    }

    let metering = Metering::new(services, &prepared.client, &prepared.budget);
    let outcome = match operation {
        // The latency of Paxos is not recorded: it includes the wait for other statements on the partition, which a
        // lower limit would not shorten. Rounds would only decide fewer statements each.
        Operation::Write(write) if write.cas.is_some() => {
            return boxed(cas::execute(services, write, started)).await;
        }
        Operation::Write(write) => write::put(services, write, started, diagnostics).await,
        Operation::Select(request) if let Some(long_after) = long_after(services, request) => {
            let read = std::pin::pin!(select::select(&metering, request, started, diagnostics));
            let supervised = supervise(services, &prepared.client, permit, long_after, read);
            return boxed(supervised).await.map(QueryResult::Rows);
        }
        Operation::Select(request) => {
            let outcome =
                select::select(&metering, request, started, diagnostics).await.map(QueryResult::Rows);
            if !request.is_single_row || request.serial().is_some() {
                return outcome;
            }
            outcome
        }
        Operation::Watch(request) => {
            // A poll is shed under overload, but must not keep other statements from running while it waits.
            drop(permit);
            watch::release_memory(services, &mut prepared.budget)?;
            let metering = Metering::new(services, &prepared.client, &prepared.budget);
            return boxed(watch::poll(&metering, request, &prepared.client, login))
                .await
                .map(QueryResult::Rows);
        }
        other => {
            prepared.tracked.start(other);
            let operation = std::mem::replace(other, Operation::Nothing);
            // Boxed to keep the future of single-key statements small. No latency is recorded, because the
            // duration of a slice, scan, batch or schema change depends on its size rather than on load.
            return boxed(execute_other(services, operation, login, diagnostics)).await;
        }
    };

    // A timed-out statement indicates load just as a slow one does.
    let code = outcome.as_ref().err().map(|error| error.code);
    if matches!(code, None | Some(ErrorCode::WriteTimeout | ErrorCode::ReadTimeout)) {
        let now = services.runtime().mono();
        permit.record_latency(now, now.since(started));
        diagnostics.ended = Some(now);
    }
    outcome
}

/// Waits for the turn of a large statement, if it is a write.
async fn wait_as_large_write<'a>(
    services: &'a ClientServices,
    prepared: &mut PlannedStatement,
) -> Result<Option<LargeWritePermit<'a>>, QueryError> {
    let (wait, timeout) = (services.settings.stall_timeout, services.write_timeout(None));
    services.large_writes.enter(&mut prepared.operation, prepared.budget.large_bytes(), wait, timeout).await
}

/// Checks the permissions of the statement's role under the current view. Returns the statement's class, and the
/// limiter of its role if that has limits.
fn check_statement(
    services: &ClientServices,
    prepared: &PlannedStatement,
    diagnostics: &mut StatementDiagnostics,
) -> Result<(StatementClass, Option<Arc<RoleLimiter>>), QueryError> {
    let view = services.coordinator.core().views.peek();
    if view.is_lone {
        diagnostics.warnings.push(diagnostics::LONE_WARNING.to_owned());
    }
    let login = prepared.login.as_deref();
    services.authorize_under(&view.schema, login, || requirements(&prepared.operation))?;
    let limiter = login.and_then(|login| services.role_limiters.limiter(&login.name, &view.schema));
    Ok((StatementClass::of(&prepared.operation, &view), limiter))
}

/// Waits for the limits of the statement's role. Like the check of its permissions this precedes admission, so that a
/// statement that may not run takes no permit or place in the queue.
async fn wait_for_role(
    services: &ClientServices,
    prepared: &mut PlannedStatement,
    limiter: Arc<RoleLimiter>,
) -> Result<(), QueryError> {
    let runtime = &**services.runtime();
    let cost = StatementCost::of(&prepared.operation);
    let turn = services.role_limiters.wait_for_turn(runtime, limiter, cost, &prepared.client).await;
    if turn.is_err() {
        // The statement leaves the queue here, and may have been cancelled in it.
        prepared.tracked.running.admit(runtime.mono())?;
    }
    prepared.budget.role = Some(Box::new(turn?));
    Ok(())
}

/// Returns the result of `HELP` or `SHOW VERSION`, which need neither the cluster nor a login, and `None` for
/// any other statement.
fn static_result(operation: &Operation) -> Option<QueryResult> {
    match operation {
        Operation::Help(text) => {
            Some(QueryResult::Rows(QueryRows::of_texts(["help"], text.lines().map(|line| [line]))))
        }
        Operation::ShowVersion => Some(QueryResult::Version(env!("CARGO_PKG_VERSION"))),
        _ => None,
    }
}

/// Returns how long a statement may wait for admission. While replicas delay writes, a queue of writes is no sign of
/// overload, so they may wait here for as long as on a replica.
fn queue_wait(services: &ClientServices, operation: &mut Operation, usual: Duration) -> QueueWait {
    let timeout = timeout_of(services, operation).copied();
    let is_write = matches!(operation, Operation::Write(_) | Operation::Batch(_));
    if is_write && services.coordinator.core().foreground.has_backpressure() {
        let max = delay_max(timeout.unwrap_or_else(|| services.write_timeout(None)));
        // The recent pace predicts little: it jumps whenever a flush or compaction ends.
        return QueueWait { max, expected_max: Duration::MAX };
    }
    timeout.map_or(usual, |timeout| usual.min(timeout)).into()
}

/// Returns the operation's timeout, if it has one. Fills in the default for single-key operations that
/// specify none.
fn timeout_of<'a>(services: &ClientServices, operation: &'a mut Operation) -> Option<&'a mut Duration> {
    let settings = &services.settings;
    match operation {
        Operation::Write(write) => Some(write.timeout.insert(services.write_timeout(write.timeout))),
        Operation::Select(read) => {
            if read.is_single_row {
                let timeout = read.timeout.unwrap_or(settings.read_timeout.get());
                read.timeout = Some(timeout.min(services.time().bounds.timeout));
            }
            read.timeout.as_mut()
        }
        _ => None,
    }
}

/// Executes any operation other than a read of a user table or a write to one partition.
async fn execute_other(
    services: &Arc<ClientServices>,
    operation: Operation,
    login: Option<&AuthenticatedUser>,
    diagnostics: &mut StatementDiagnostics,
) -> Result<QueryResult, QueryError> {
    let rows = match operation {
        Operation::Batch(batch) => return write::batch(services, batch, diagnostics).await,
        Operation::Schema(change) => {
            return schema::change_schema(services, login, change, false, diagnostics).await;
        }
        Operation::SchemaIfNeeded(change) => {
            return schema::change_schema(services, login, change, true, diagnostics).await;
        }
        Operation::SetRole { role, password, if_needed } => {
            let change = schema::role_change(services, role, password).await?;
            return schema::change_schema(services, login, change, if_needed, diagnostics).await;
        }
        Operation::Nothing => return Ok(QueryResult::Done),
        Operation::System(query) => system::read(services, query, login, |rows| rows).await?,
        Operation::List(RoleListing::Roles { of, is_recursive }) => {
            let of = of.or_else(|| roles::restricted_to(services, login));
            system::read_catalog(services, move |services| roles::list_roles(services, of, is_recursive))
                .await?
        }
        Operation::List(RoleListing::Users) => {
            let of = roles::restricted_to(services, login);
            system::read_catalog(services, move |services| roles::list_users(services, of)).await?
        }
        Operation::List(RoleListing::Permissions { permissions, on, of, is_recursive }) => {
            roles::check_visible_role(services, login, on.as_ref())?;
            let list = move |services: &ClientServices| {
                roles::list_permissions(services, &permissions, on, of, is_recursive)
            };
            return system::read_catalog(services, list).await;
        }
        Operation::Describe(what) => {
            system::read_catalog(services, move |services| Ok(schema::describe(services, what))).await?
        }
        Operation::Explain { table, key, consistency } => {
            routing::explain(services, &table, &key, consistency)?
        }
        // Session statements are handled by the front end and never get here.
        _ => {
            let message = "internal error: a session statement reached the executor";
            return Err(QueryError::new(ErrorCode::Internal, message));
        }
    };
    Ok(QueryResult::Rows(rows))
}

/// Interval at which a long read checks whether to stop.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Returns the time after which a read counts as long, if it may take any length of time.
fn long_after(services: &ClientServices, read: &SelectOperation) -> Option<Duration> {
    if read.is_unbounded() {
        return Some(CHECK_INTERVAL);
    }
    // Any number of tombstones may precede the rows that fill a page. That is rare, and ordinary reads must not use
    // up the permits of long ones merely because a replica is slow or distant.
    (read.fills_pages && !read.is_single_row).then(|| services.settings.read_timeout.get() + CHECK_INTERVAL)
}

/// Runs a read until it ends or, once it has taken `long_after`, its client disconnects or the node stops serving.
///
/// A long read exchanges its admission permit for one of a separate pool. The adaptive limit may be low, and long
/// reads would otherwise take all of it from short statements.
pub(crate) async fn supervise<T>(
    services: &ClientServices,
    client: &ConnectedClient,
    permit: AdmissionPermit,
    long_after: Duration,
    read: impl Future<Output = Result<T, QueryError>> + Send,
) -> Result<T, QueryError> {
    tokio::select! {
        biased;
        Err(error) = hold_permit(services, client, permit, long_after) => Err(error),
        outcome = read => outcome,
    }
}

/// Holds the read's permit, and fails when the read must stop.
async fn hold_permit(
    services: &ClientServices,
    client: &ConnectedClient,
    permit: AdmissionPermit,
    long_after: Duration,
) -> Result<Infallible, QueryError> {
    let runtime = services.runtime();
    runtime.sleep(long_after).await;
    let _permit = services.long_reads.try_acquire().map_err(|_| {
        let message = "too many long-running reads on this node; retry later";
        QueryError::overloaded(message, Duration::from_secs(1))
    })?;
    drop(permit);
    while !client.is_gone(runtime.mono()) {
        runtime.sleep(CHECK_INTERVAL).await;
        services.check_serving()?;
    }
    Err(QueryError::client_gone())
}

//! Execution of writes that Paxos decides: statements and batches with `IF`, and changes of counters.
//!
//! The node that receives a write encodes it as a [`statement`]. The partition's proposer, which may be another node,
//! calls [`evaluate`] with the [`stored`] rows. That returns the changes, or the [`result`] of a failed condition.
//! After the changes, it may add a [`report`] on the row.

pub(crate) mod evaluate;
#[cfg(feature = "testing")]
mod fuzzing;
mod report;
mod result;
mod statement;
mod stored;

#[cfg(feature = "testing")]
pub use fuzzing::{condition_seeds, fuzz_condition};
pub use statement::CasStatement;

use crate::error::QueryError;
use crate::replan::follow_truncation;
use crate::result::{ConditionResult, QueryResult, WrittenVersion};
use crate::select::key_too_long;
use crate::services::ClientServices;
use bytes::Bytes;
use dunlin_cas::{CasOutcome, CasRequest};
use dunlin_planner::expression::condition::RowCondition;
use dunlin_planner::operation::{CasOperation, WriteOperation};
use dunlin_types::{Micros, MonoTime};
use report::RowReport;
use std::sync::Arc;
use std::time::Duration;

/// Executes a write that has a [`WriteOperation::cas`], and consumes its changes. Its timeout counts from `started`.
pub(crate) async fn execute(
    services: &ClientServices,
    write: &mut WriteOperation,
    started: MonoTime,
) -> Result<QueryResult, QueryError> {
    let is_conditional = write.is_conditional();
    let mut cas = write.cas.take().unwrap_or_default();
    cas.generated.append(&mut write.generated);
    check_contexts(services, write, &cas)?;

    let statement = CasStatement::take_from(write, &cas);
    // A `TRUNCATE` changes none of these.
    let reads = statement.reads(&write.table);
    let shard_deletions = if write.table.has_counters() { statement.encode_deletions() } else { None };
    let (encoded, fingerprint) = statement.encode(&cas.generated);

    let partition = &write.mutation.partition;
    let timeout = services.write_timeout(write.timeout);
    let mut elapsed = Duration::ZERO;
    let outcome = loop {
        let request = CasRequest {
            table: Arc::clone(&write.table),
            partition: partition.clone(),
            reads: reads.clone(),
            statement: encoded.clone(),
            shard_deletions: shard_deletions.clone(),
            fingerprint,
            request_id: write.request.map(|id| id.into_bytes()),
            serial: cas.serial,
            consistency: write.consistency,
            wants_report: cas.returns_version(),
            timeout: timeout.saturating_sub(elapsed),
        };
        let outcome = services.proposer.compare_and_set(request).await;
        if outcome.is_ok() || !follow_truncation(services, &mut write.table) {
            break outcome;
        }
        // All attempts share one timeout.
        elapsed = services.runtime().mono().since(started);
    };

    let table = &write.table;
    let result = match outcome
        .map_err(|error| services.key_error(*error, table, partition).with_request(write.request))?
    {
        CasOutcome::Applied { .. } if !is_conditional => return Ok(QueryResult::Written { context: None }),
        CasOutcome::Applied { written, report } => ConditionResult {
            version: report.and_then(|report| written_version(services, write, &cas, written, &report)),
            ..result::outcome_only(table, Some(written))
        },
        CasOutcome::NotApplied { result } => {
            result::decode(table, partition, &cas.result_columns(table), &result)?
        }
    };
    Ok(QueryResult::Conditional(Box::new(result)))
}

/// Returns the version in the proposer's report. The write is applied, so nothing here may make it fail.
fn written_version(
    services: &ClientServices,
    write: &WriteOperation,
    cas: &CasOperation,
    written: Micros,
    report: &Bytes,
) -> Option<WrittenVersion> {
    let report = RowReport::decode(report).ok()?;
    let key = write.table.storage_key(&write.mutation.partition, cas.conditions.keys().next()?).ok()?;
    Some(WrittenVersion {
        context: services.tokens()?.seal_read(&write.table, &key, &report.context, report.digest),
        fencing_token: if cas.renewal.is_some() { report.written } else { written },
    })
}

/// Checks that each token of `IF CONTEXT` is from a read of the row that it tests.
fn check_contexts(
    services: &ClientServices,
    write: &WriteOperation,
    cas: &CasOperation,
) -> Result<(), QueryError> {
    for (suffix, condition) in &cas.conditions {
        if let RowCondition::Context(token) = condition {
            let key = write.table.storage_key(&write.mutation.partition, suffix).map_err(key_too_long)?;
            services.tokens().ok_or_else(QueryError::no_cluster)?.check_read(&write.table, &key, token)?;
        }
    }
    Ok(())
}

//! Evaluation of a batch of operations, each on the state that those before it leave.

use super::Proposer;
use super::queue::Submission;
use super::read_plan::{MergedRows, QuorumReads};
use super::voters::{PartitionVoters, corrupt};
use crate::request::{CasDecision, CasEvaluator, CasInput};
use bytes::Bytes;
use dunlin_paxos::NextProposal;
use dunlin_peers::core::count;
use dunlin_peers::message::paxos::{ProposeOutcome, ProposedOperation, ProposedWrite};
use dunlin_replication::coordinator::{PutRequest, WriteTime};
use dunlin_replication::quorum::errors::{rejection_error, with_applied};
use dunlin_types::codec::DecodeError;
use dunlin_types::error::WriteApplied;
use dunlin_types::limits::{MUTATION_BYTES_MAX, MUTATION_CHANGES_MAX};
use dunlin_types::mutation::{Change, ChangeKind, Mutation};
use dunlin_types::paxos::{ChangeVersion, PaxosScope};
use dunlin_types::record::{PartitionChanges, Receipt, ReceiptOutcome};
use dunlin_types::{ClusterError, Durability, ErrorCode, Micros, Record, RecordBytes};
use std::time::Duration;

/// Size of a proposal's pending changes and results, in bytes, from which no operation is added.
const PROPOSAL_BYTES_MAX: usize = 1 << 20;
/// Size of the rows, in bytes, after whose evaluation the proposer yields.
const YIELD_BYTES: usize = 256 << 10;
/// Maximum size in bytes of a result that a receipt keeps.
const RECEIPT_RESULT_BYTES_MAX: usize = 64 << 10;
/// Approximate size in bytes of a receipt without a result.
const RECEIPT_BYTES: usize = 80;
/// Minimum lifetime of a receipt, in microseconds: the two minutes in which a client may retry, and a margin
/// for clocks.
const RECEIPT_LIFETIME_US: u64 = 300_000_000;
/// Timeout of the checks that need a read of their own.
const CHECK_TIMEOUT: Duration = Duration::from_millis(400);

/// Adds operations to a proposal.
pub(super) struct BatchEvaluation<'a> {
    proposer: &'a Proposer,
    voters: &'a PartitionVoters,
    proposal: &'a mut NextProposal<PartitionChanges>,
    /// The quorum's rows and receipts, merged with all changes of the proposal.
    state: QuorumReads,
    /// The rows that this batch writes.
    added: MergedRows,
    /// Time by which TTLs are evaluated.
    now: Micros,
    bytes: usize,
    bytes_since_yield: usize,
}

impl<'a> BatchEvaluation<'a> {
    pub fn new(
        proposer: &'a Proposer,
        voters: &'a PartitionVoters,
        proposal: &'a mut NextProposal<PartitionChanges>,
        mut state: QuorumReads,
        now: Micros,
    ) -> Result<BatchEvaluation<'a>, DecodeError> {
        let pending = proposal.pending();
        state.rows.merge_encoded(proposal.committed().rows.as_ref())?;
        state.rows.merge_encoded(pending.rows.as_ref())?;
        let receipts: usize = pending.receipts.iter().map(|receipt| receipt_size(&receipt.outcome)).sum();
        let bytes = receipts + pending.rows.as_ref().map_or(0, RecordBytes::length);
        let added = MergedRows::default();
        Ok(BatchEvaluation { proposer, voters, proposal, state, added, now, bytes, bytes_since_yield: 0 })
    }

    /// Returns whether further operations must wait for the next proposal.
    pub fn is_full(&self) -> bool {
        self.bytes >= PROPOSAL_BYTES_MAX
    }

    /// Returns whether all rows that an operation needs were read.
    pub fn covers(&self, operation: &ProposedOperation) -> bool {
        operation.write().is_none_or(|write| self.state.covers(write))
    }

    /// Evaluates an operation. The outcome holds once a quorum has accepted the proposal.
    ///
    /// # Errors
    ///
    /// Fails, and adds nothing, if the operation is too late or this node cannot take it.
    pub async fn add(&mut self, submission: &Submission) -> Result<ProposeOutcome, Box<ClusterError>> {
        if self.bytes_since_yield >= YIELD_BYTES {
            self.bytes_since_yield = 0;
            self.proposer.core.runtime.yield_now().await;
        }
        match &submission.request.operation {
            ProposedOperation::Finish => Ok(ProposeOutcome::Finished),
            ProposedOperation::Read(slice) => {
                let record = self.state.for_read(slice.as_ref()).as_ref().map(RecordBytes::from_record);
                self.bytes += record.as_ref().map_or(0, RecordBytes::length);
                Ok(ProposeOutcome::Read { record, now: self.now })
            }
            ProposedOperation::Write(write) | ProposedOperation::ReportedWrite(write) => {
                self.add_write(submission, write).await
            }
        }
    }

    async fn add_write(
        &mut self,
        submission: &Submission,
        write: &ProposedWrite,
    ) -> Result<ProposeOutcome, Box<ClusterError>> {
        let core = &*self.proposer.core;
        let voters = self.voters;
        let scope = &submission.request.scope;
        let evaluator = &*self.proposer.evaluator;
        let current = self.state.for_write(write);
        self.bytes_since_yield +=
            write.statement.len() + current.as_ref().map_or(0, Record::approximate_size);
        let input = CasInput {
            table: voters.table(),
            partition: &voters.partition,
            statement: &write.statement,
            current: current.as_ref(),
            now: self.now,
            request_id: write.id.to_request_id(),
            scope,
        };

        let wants_report = matches!(submission.request.operation, ProposedOperation::ReportedWrite(_));
        let receipts =
            [&self.state.receipts, &self.proposal.committed().receipts, &self.proposal.pending().receipts];
        if let Some(receipt) = receipts.into_iter().flatten().find(|receipt| receipt.id == write.id) {
            // Invariant P4: if this attempt fails, it must not deny what an earlier one has done.
            submission.mark_proposed();
            let mut outcome = self.repeat(receipt, write, evaluator, input);
            if write.returns_rows
                && let ProposeOutcome::Applied { written, rows } = &mut outcome
            {
                self.repeat_deletions(write, *written, scope).add_to(rows).map_err(corrupt)?;
            }
            return Ok(match &receipt.outcome {
                ReceiptOutcome::Reported(report) if wants_report => with_report(outcome, report.clone()),
                _ => outcome,
            });
        }

        let seen = input.current.map(Record::written_max).unwrap_or_default().max(self.state.written);
        let version = self.proposal.next_version(core.node.clock.tick_after(seen, self.now));
        debug_assert!(
            version.written > seen || seen.0 == u64::MAX,
            "invariant P6: a write is later than all that it has read"
        );
        let decision =
            if self.state.covers(write) { evaluator.evaluate(input) } else { Err(too_many_rows()) };
        let (outcome, mut record) = self.execute(decision, input.current, version, scope);
        if let Some(whole) = record.take_if(|_| !write.deleted.is_empty()) {
            let coordinator = &self.proposer.coordinator;
            let at = (voters.table(), &voters.partition);
            let split = coordinator.split_nested_ranges(at, whole, voters.target.level, submission.deadline);
            record = Some(Box::pin(split).await);
        }

        // These checks come first: once the statement is marked, no error can say that it was not applied.
        record.iter().try_for_each(|record| self.check_space(record))?;
        if core.remaining(submission.deadline).is_zero() || !submission.mark_proposed() {
            return Err(
                voters.timed_out("the statement timed out while it waited for the partition's proposer")
            );
        }
        Ok(self.propose(write, version, outcome, record, wants_report.then_some(input)))
    }

    /// Adds an evaluated write to the proposal, and to the state on which the next one is evaluated. `to_report` is its
    /// input, if it asks for a report.
    fn propose(
        &mut self,
        write: &ProposedWrite,
        version: ChangeVersion,
        mut outcome: ProposeOutcome,
        record: Option<Record>,
        to_report: Option<CasInput<'_>>,
    ) -> ProposeOutcome {
        if matches!(outcome, ProposeOutcome::Applied { .. }) {
            self.proposal.use_version(version);
        }

        if let Some(record) = record {
            if write.returns_rows
                && let ProposeOutcome::Applied { rows, .. } = &mut outcome
            {
                *rows = Some(RecordBytes::from_record(&record));
            }
            self.bytes += record.approximate_size();
            self.state.rows.merge(record.clone());
            self.added.merge(record);
        }

        if let (Some(input), ProposeOutcome::Applied { .. }) = (to_report, &outcome) {
            let after = self.state.for_write(write);
            let report = self.proposer.evaluator.report(CasInput { current: after.as_ref(), ..input });
            if let Some(report) = report.filter(|report| report.len() <= RECEIPT_RESULT_BYTES_MAX) {
                outcome = with_report(outcome, report);
            }
        }

        self.add_receipt(write, version.written, &outcome);
        outcome
    }

    /// Returns the outcome of a decision, and the record that it writes.
    fn execute(
        &self,
        decision: Result<CasDecision, Box<ClusterError>>,
        current: Option<&Record>,
        version: ChangeVersion,
        scope: &PaxosScope,
    ) -> (ProposeOutcome, Option<Record>) {
        let request = |changes| PutRequest {
            table: self.voters.table().clone(),
            mutation: Mutation { partition: self.voters.partition.clone(), changes },
            request_id: None,
            consistency: self.voters.target.level,
            timeout: CHECK_TIMEOUT,
            durability: Durability::Synced,
            is_strict: true,
        };
        let time = WriteTime { wall: self.now, written: version.written };
        let dot = (scope, version.counter);

        let coordinator = &self.proposer.coordinator;
        let record = match decision {
            Ok(CasDecision::Apply(changes)) => {
                coordinator.conditional_record(request(changes), current, time, dot)
            }
            Ok(CasDecision::Renew { row, ttl_s }) => {
                coordinator.renewed_record(self.voters.table(), (row, ttl_s), current, time, dot)
            }
            Ok(CasDecision::Reject(result)) => return (ProposeOutcome::NotApplied(result), None),
            Err(error) => Err(error),
        };
        match record {
            Ok(record) => (ProposeOutcome::Applied { written: version.written, rows: None }, record),
            Err(error) => (failed(error), None),
        }
    }

    fn check_space(&self, record: &Record) -> Result<(), Box<ClusterError>> {
        let checked = self.proposer.core.local.check_space_for(|| record.is_deletion());
        checked.map_err(|error| rejection_error(&error.into(), self.voters.target.level))
    }

    /// Invariant P5: a statement that is not applied gets a receipt too. A delayed attempt of it might otherwise be.
    fn add_receipt(&mut self, write: &ProposedWrite, written: Micros, outcome: &ProposeOutcome) {
        debug_assert!(
            self.proposal.pending().receipts.iter().all(|earlier| earlier.id != write.id),
            "invariant P5: a statement is decided once"
        );
        let mut outcome = match outcome {
            ProposeOutcome::NotApplied(result) => ReceiptOutcome::NotApplied(Some(result.clone())),
            ProposeOutcome::Failed(error) => ReceiptOutcome::Failed(encode_error(error)),
            ProposeOutcome::Reported { report, .. } => ReceiptOutcome::Reported(report.clone()),
            _ => ReceiptOutcome::Applied,
        };
        self.bytes += receipt_size(&outcome);
        if let ReceiptOutcome::NotApplied(result) = &mut outcome {
            result.take_if(|result| result.len() > RECEIPT_RESULT_BYTES_MAX);
        }

        let expires = Micros(self.now.max(written).0.saturating_add(RECEIPT_LIFETIME_US));
        let receipt = Receipt { id: write.id, written, expires, fingerprint: write.fingerprint, outcome };
        self.proposal.pending_mut().receipts.push(receipt);
    }

    /// Returns the outcome of an earlier attempt.
    fn repeat(
        &self,
        receipt: &Receipt,
        write: &ProposedWrite,
        evaluator: &dyn CasEvaluator,
        input: CasInput<'_>,
    ) -> ProposeOutcome {
        let invalid = |message: &str| Box::new(ClusterError::new(ErrorCode::Invalid, message));
        if receipt.fingerprint != write.fingerprint {
            return failed(invalid("the request id was already used for another statement: use a new id"));
        }

        count(&self.proposer.stats.duplicates);
        self.proposer.core.runtime.event("paxos_duplicate", self.voters.target.token.0, 0);
        match &receipt.outcome {
            ReceiptOutcome::Applied | ReceiptOutcome::Reported(_) => {
                let rows = input.current.filter(|_| write.returns_rows).map(RecordBytes::from_record);
                ProposeOutcome::Applied { written: receipt.written, rows }
            }
            ReceiptOutcome::NotApplied(Some(result)) => ProposeOutcome::NotApplied(result.clone()),
            ReceiptOutcome::NotApplied(None) => ProposeOutcome::NotApplied(match evaluator.evaluate(input) {
                Ok(CasDecision::Reject(result)) => result,
                _ => Bytes::new(),
            }),
            ReceiptOutcome::Failed(error) => failed(
                decode_error(error).unwrap_or_else(|| invalid("an earlier attempt of the statement failed")),
            ),
        }
    }

    /// Rebuilds the range tombstones of a statement that was already applied at `written`: the rows that were read do
    /// not include them. They are dated just before it, so they delete all that it superseded, and none of its rows.
    fn repeat_deletions(&self, write: &ProposedWrite, written: Micros, scope: &PaxosScope) -> MergedRows {
        let version = ChangeVersion { written: Micros(written.0.saturating_sub(1)), counter: 0 };
        let mut all = MergedRows::default();
        for range in &write.deleted {
            let deletion = CasDecision::Apply([Change::from(ChangeKind::DeleteRange(range.clone()))].into());
            let (_, record) = self.execute(Ok(deletion), None, version, scope);
            if let Some(record) = record {
                all.merge(record);
            }
        }
        all
    }

    /// Adds the rows of the batch to the proposal's pending changes, and the read repairs to its committed ones.
    pub fn finish(self) -> Result<(), DecodeError> {
        assert!(
            self.added.is_empty() || !self.proposal.pending().receipts.is_empty(),
            "invariant P5: every change is proposed with its receipt"
        );
        self.state.repairs.add_to(&mut self.proposal.committed_mut().rows)?;

        // Invariant P6: a cell that was seen expired stays so for a proposer with an earlier time. These tombstones
        // are not committed yet, because the rows include undecided changes.
        let expired = self.state.rows.expired(self.now);
        expired.add_to(&mut self.proposal.pending_mut().rows)?;
        self.added.add_to(&mut self.proposal.pending_mut().rows)
    }
}

/// Adds a report to the outcome of a write that was applied.
fn with_report(outcome: ProposeOutcome, report: Bytes) -> ProposeOutcome {
    match outcome {
        ProposeOutcome::Applied { written, rows } => ProposeOutcome::Reported { written, rows, report },
        other => other,
    }
}

fn failed(error: Box<ClusterError>) -> ProposeOutcome {
    ProposeOutcome::Failed(with_applied(error, WriteApplied::No))
}

/// Encodes an error for a receipt (`design/formats.md`).
fn encode_error(error: &ClusterError) -> Bytes {
    format!("{} {}", error.code.name(), error.message).into()
}

/// Reverses [`encode_error`]; `None` if the code is unknown to this build.
fn decode_error(bytes: &[u8]) -> Option<Box<ClusterError>> {
    let (code, message) = str::from_utf8(bytes).ok()?.split_once(' ')?;
    Some(Box::new(ClusterError::new(ErrorCode::from_name(code)?, message)))
}

fn receipt_size(outcome: &ReceiptOutcome) -> usize {
    match outcome {
        ReceiptOutcome::NotApplied(Some(bytes))
        | ReceiptOutcome::Failed(bytes)
        | ReceiptOutcome::Reported(bytes) => RECEIPT_BYTES + bytes.len(),
        ReceiptOutcome::NotApplied(None) | ReceiptOutcome::Applied => RECEIPT_BYTES,
    }
}

fn too_many_rows() -> Box<ClusterError> {
    let message = format!(
        "the conditional statement must read more than {MUTATION_CHANGES_MAX} rows or {MUTATION_BYTES_MAX} bytes, \
         including deleted rows: change fewer rows at once"
    );
    Box::new(ClusterError::new(ErrorCode::TooLarge, message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn receipt_stores_an_error_as_text() {
        let error = ClusterError::new(ErrorCode::TooLarge, "too many rows");
        assert_eq!(encode_error(&error), "TOO_LARGE too many rows");
        assert_eq!(decode_error(b"TOO_LARGE too many rows"), Some(Box::new(error)));
        assert_eq!(decode_error(b"LATER_CODE text"), None);
    }
}

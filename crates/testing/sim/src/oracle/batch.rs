//! Atomicity of batches whose rows no other statement writes or deletes.

use dunlin_check::oracle::{Rule, Violation, WriteOutcome};

/// A batch that must be applied completely or not at all.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AtomicBatch {
    /// Number by which reports name the batch.
    pub number: usize,
    /// Number of rows that the batch inserts.
    pub rows: usize,
    /// Whether it is a logged batch over several partitions, rather than a batch on one partition.
    pub is_logged: bool,
    /// The outcome that the client had seen when the observation began.
    pub outcome: WriteOutcome,
}

/// Guarantees of one observation of a batch's rows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BatchGuarantees {
    /// Whether the observation includes every acknowledged write.
    pub sees_acknowledged: bool,
    /// Whether it cannot see the batch half-way through repair or replay, which copy it in parts.
    pub is_isolated: bool,
}

impl AtomicBatch {
    /// Checks an observation in which `present` of the batch's rows exist.
    ///
    /// # Errors
    ///
    /// Returns a violation if that contradicts the batch's outcome or its atomicity.
    pub fn check(&self, present: usize, guarantees: BatchGuarantees) -> Result<(), Violation> {
        let is_required =
            guarantees.sees_acknowledged && matches!(self.outcome, WriteOutcome::Acknowledged(_));
        let is_torn = present != self.rows && (is_required || guarantees.is_isolated);
        let rule = match present {
            0 if is_required => Rule::ACKNOWLEDGED_WRITE_LOST,
            1.. if self.outcome == WriteOutcome::NotApplied => Rule::UNWRITTEN_VALUE,
            1.. if is_torn && self.is_logged => Rule::LOGGED_BATCH_INCOMPLETE,
            1.. if is_torn => Rule::BATCH_TORN,
            _ => return Ok(()),
        };
        Err(Violation { rule, message: format!("{present} rows exist of {self:?}") })
    }
}

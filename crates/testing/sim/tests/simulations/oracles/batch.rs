//! Verdicts on the atomicity of batches.

use WriteOutcome::{Acknowledged, NotApplied, Unknown};
use dunlin_check::oracle::{Rule, WriteOutcome};
use dunlin_sim::oracle::{AtomicBatch, BatchGuarantees};

#[test]
fn verdicts_for_none_some_and_all_of_the_rows() {
    for (outcome, is_logged, sees_acknowledged, is_isolated, expected) in [
        (
            Acknowledged(1),
            false,
            true,
            false,
            [Some(Rule::ACKNOWLEDGED_WRITE_LOST), Some(Rule::BATCH_TORN), None],
        ),
        (Acknowledged(1), false, false, true, [None, Some(Rule::BATCH_TORN), None]),
        (Acknowledged(1), false, false, false, [None; 3]),
        (Unknown, false, true, false, [None; 3]),
        (Unknown, true, true, true, [None, Some(Rule::LOGGED_BATCH_INCOMPLETE), None]),
        (NotApplied, true, false, false, [None, Some(Rule::UNWRITTEN_VALUE), Some(Rule::UNWRITTEN_VALUE)]),
    ] {
        let batch = AtomicBatch { number: 0, rows: 2, is_logged, outcome };
        let guarantees = BatchGuarantees { sees_acknowledged, is_isolated };
        let found = [0, 1, 2].map(|present| batch.check(present, guarantees).err().map(|v| v.rule));
        assert_eq!(found, expected, "{batch:?} {guarantees:?}");
    }
}

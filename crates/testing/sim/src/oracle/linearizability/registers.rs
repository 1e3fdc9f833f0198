//! Checks the conditional statements and serial reads of one partition.

use super::history::{RegisterCondition, RegisterOperation, RegisterResponse};
use super::register_model::RegisterStep;
use super::search::linearize;
use dunlin_check::oracle::{Rule, Violation};
use dunlin_types::time::Nanos;
use std::collections::BTreeSet;

/// Rules that the model has beyond those of a plain register.
const REFINEMENTS: [Rule; 4] =
    [Rule::FENCING_TOKEN_ORDER, Rule::APPLIED_LATE, Rule::LEASE_DURATION, Rule::LEASE_REVIVED];

pub(super) fn check(operations: &[&RegisterOperation], clocks_apart: Nanos) -> Result<(), Violation> {
    let mut steps = Vec::new();
    for &operation in operations {
        let result = first_result(operation)?;
        let responses = &operation.responses;
        if responses.is_empty()
            || responses.iter().any(|(_, response)| *response != RegisterResponse::Rejected)
        {
            steps.push(RegisterStep { operation, result, clocks_apart, ignored: None });
        }
    }
    check_rejected_values(operations, &steps)?;
    remove_unobserved(&mut steps);
    let Err(mut violation) = linearize(&steps, Rule::NOT_LINEARIZABLE) else { return Ok(()) };
    let passes_without = |rule: &Rule| {
        let relaxed: Vec<_> =
            steps.iter().map(|step| RegisterStep { ignored: Some(*rule), ..*step }).collect();
        linearize(&relaxed, *rule).is_ok()
    };
    if violation.rule == Rule::NOT_LINEARIZABLE {
        violation.rule = REFINEMENTS.into_iter().find(passes_without).unwrap_or(violation.rule);
    }
    Err(violation)
}

/// Returns the first response that is not an error, after checking that the retries got the same.
fn first_result(operation: &RegisterOperation) -> Result<Option<&(Nanos, RegisterResponse)>, Violation> {
    let is_error = |response: &_| matches!(response, RegisterResponse::Rejected | RegisterResponse::Unknown);
    let mut results = operation.responses.iter().filter(|(_, response)| !is_error(response));
    let first = results.next();
    if first.is_some_and(|(_, first)| results.any(|(_, later)| later != first)) {
        Err(Violation { rule: Rule::DECIDED_TWICE, message: format!("the results differ: {operation:?}") })
    } else {
        Ok(first)
    }
}

/// Checks that no response shows a value of which every writer was rejected or had a failed condition.
fn check_rejected_values(
    operations: &[&RegisterOperation],
    steps: &[RegisterStep<'_>],
) -> Result<(), Violation> {
    let applied = steps.iter().filter(|step| !step.condition_failed());
    let written: BTreeSet<_> = applied.flat_map(|step| &step.operation.writes).collect();
    let unwritten =
        steps.iter().flat_map(RegisterStep::shown).find(|row| row.1.is_some() && !written.contains(row));
    match unwritten.and_then(|row| operations.iter().find(|operation| operation.writes.contains(row))) {
        Some(writer) => {
            Err(Violation { rule: Rule::REJECTED_VALUE_SEEN, message: format!("{writer:?} took effect") })
        }
        None => Ok(()),
    }
}

/// Removes the statements with an unknown outcome that no other operation can depend on. Each would double the
/// search. Assuming that they never took effect cannot hide a violation.
fn remove_unobserved(steps: &mut Vec<RegisterStep<'_>>) {
    // Values that an operation names, and rows of which any value may have decided a condition.
    let (mut values, mut rows) = (BTreeSet::new(), BTreeSet::new());
    for step in steps.iter() {
        values.extend(step.shown().iter().copied());
        for &(row, condition) in &step.operation.conditions {
            match condition {
                _ if step.shown().iter().any(|(shown, _)| *shown == row) => {}
                RegisterCondition::Absent if !step.condition_failed() => {}
                RegisterCondition::Equals(value) if !step.condition_failed() => {
                    values.extend([(row, Some(value))])
                }
                _ => rows.extend([row]),
            }
        }
    }
    steps.retain(|RegisterStep { operation, result, .. }| {
        result.is_some()
            || operation.writes.iter().any(|&(row, value)| {
                let may_replace = !operation.conditions.contains(&(row, RegisterCondition::Absent));
                let may_remove = value.is_none() || (operation.ttl.is_some() && may_replace);
                may_remove || rows.contains(&row) || values.contains(&(row, value))
            })
    });
}

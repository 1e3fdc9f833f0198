//! Order and extent of a slice, which counts as a read of every row that it passed, including absent ones.

use dunlin_check::oracle::{KeyId, Rule, Violation};

/// Returns the rows about which the result of a slice makes a statement: all of `selected`, or those up to
/// the last one returned if the result reached `limit`.
///
/// `selected` lists the rows that match the statement, in the requested order. `returned` has the row and the
/// value of each result row; the siblings of a row count as one towards the limit.
///
/// # Errors
///
/// Returns a [`Rule::SLICE_ORDER`] violation if a row is out of order, repeated, not selected, or beyond the
/// limit.
pub fn rows_read<'a>(
    selected: &'a [KeyId],
    returned: &[(KeyId, String)],
    limit: Option<usize>,
) -> Result<&'a [KeyId], Violation> {
    let violation = |problem: &str| Violation {
        rule: Rule::SLICE_ORDER,
        message: format!(
            "a slice of rows {selected:?} with limit {limit:?} returned {returned:?}: {problem}"
        ),
    };
    let (mut passed, mut count) = (0, 0);
    for siblings in returned.chunk_by(|a, b| a.0 == b.0) {
        let absent = selected[passed..].iter().position(|row| *row == siblings[0].0);
        passed += 1 + absent.ok_or_else(|| violation("a row is out of order or was not selected"))?;
        count += 1;
        if (1..siblings.len()).any(|at| siblings[..at].contains(&siblings[at])) {
            return Err(violation("a row is repeated"));
        }
    }
    match limit {
        Some(limit) if count > limit => Err(violation("too many rows")),
        Some(limit) if count == limit => Ok(&selected[..passed]),
        _ => Ok(selected),
    }
}

//! Order and extent of a slice, which counts as a read of every row that it passed, including absent ones.

use super::history::KeyId;
use super::rule::{Rule, Violation};

/// Returns the rows about which the result of a slice makes a statement: all of `selected`, or those up to
/// the last one returned if the result reached `limit`.
///
/// `selected` lists the rows that match the statement, in the requested order. `returned` has the row and the
/// value of each result row; the siblings of a row count as one towards the limit.
///
/// # Errors
///
/// Returns a [`Rule::SliceOrder`] violation if a row is out of order, repeated, not selected, or beyond the
/// limit.
pub fn rows_read<'a>(
    selected: &'a [KeyId],
    returned: &[(KeyId, String)],
    limit: Option<usize>,
) -> Result<&'a [KeyId], Violation> {
    let violation = |problem: &str| Violation {
        rule: Rule::SliceOrder,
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

#[cfg(test)]
mod tests {
    use super::*;

    const SELECTED: &[KeyId] = &[7, 5, 4, 2];

    fn read(returned: &[(KeyId, &str)], limit: Option<usize>) -> Result<&'static [KeyId], Rule> {
        let returned: Vec<_> = returned.iter().map(|(row, value)| (*row, (*value).to_owned())).collect();
        rows_read(SELECTED, &returned, limit).map_err(|violation| violation.rule)
    }

    #[test]
    fn only_a_reached_limit_ends_the_read_early() {
        assert_eq!(read(&[], Some(1)), Ok(SELECTED));
        assert_eq!(read(&[(5, "a")], None), Ok(SELECTED));
        assert_eq!(read(&[(5, "a"), (5, "b")], Some(2)), Ok(SELECTED));
        assert_eq!(read(&[(5, "a"), (5, "b"), (4, "c")], Some(2)), Ok(&SELECTED[..3]));
    }

    #[test]
    fn misplaced_repeated_and_excess_rows_are_violations() {
        assert_eq!(read(&[(4, "a"), (5, "b")], None), Err(Rule::SliceOrder));
        assert_eq!(read(&[(6, "a")], None), Err(Rule::SliceOrder));
        assert_eq!(read(&[(5, "a"), (5, "b"), (5, "a")], None), Err(Rule::SliceOrder));
        assert_eq!(read(&[(5, "a"), (4, "b")], Some(1)), Err(Rule::SliceOrder));
    }
}

//! Verdicts on the order and extent of slices.

use dunlin_check::oracle::{KeyId, Rule};
use dunlin_sim::oracle::rows_read;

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
    assert_eq!(read(&[(4, "a"), (5, "b")], None), Err(Rule::SLICE_ORDER));
    assert_eq!(read(&[(6, "a")], None), Err(Rule::SLICE_ORDER));
    assert_eq!(read(&[(5, "a"), (5, "b"), (5, "a")], None), Err(Rule::SLICE_ORDER));
    assert_eq!(read(&[(5, "a"), (4, "b")], Some(1)), Err(Rule::SLICE_ORDER));
}

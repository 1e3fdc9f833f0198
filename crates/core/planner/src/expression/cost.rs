//! Estimates of the work of evaluating expressions, in the units of a [`Meter`](crate::Meter).

use dunlin_cql::value::decimal::{BYTES_MAX, DIGITS_MAX};
use dunlin_types::filter::ValueTest;
use dunlin_types::schema::ColumnType;

/// Cost of a node of an expression.
pub(crate) const NODE: u64 = 50;
/// Cost of a call, without what depends on its arguments.
pub(super) const CALL: u64 = 300;
/// Cost of a calculation with a `decimal` or `varint`, without what depends on its digits.
pub(super) const EXACT_CALL: u64 = 2000;
/// Cost of taking a value with elements apart or putting it together, for each byte.
pub(super) const ELEMENTS_PER_BYTE: u64 = 8;
/// Cost of reading or writing JSON, for each byte of the input.
pub(crate) const JSON_PER_BYTE: u64 = 16;

/// Returns whether a type is a number of arbitrary precision.
pub(super) fn is_exact(ty: &ColumnType) -> bool {
    matches!(ty, ColumnType::Decimal | ColumnType::Varint)
}

/// Returns the cost of validating or comparing a value of this length.
#[inline]
pub(super) fn of_value(ty: &ColumnType, bytes: usize) -> u64 {
    let bytes = bytes as u64;
    match ty {
        ColumnType::Decimal | ColumnType::Varint => CALL + 16 * bytes,
        _ if ty.is_scalar() => bytes,
        _ => ELEMENTS_PER_BYTE * bytes,
    }
}

/// Returns the cost of a filter's test of a value of this length.
pub(crate) fn of_test(ty: &ColumnType, test: &ValueTest, bytes: usize) -> u64 {
    // A comparison of decimals encodes both, and the other one may be long.
    let comparison = || of_value(ty, bytes + if matches!(ty, ColumnType::Decimal) { BYTES_MAX } else { 0 });
    NODE + match test {
        ValueTest::Compare(..) => comparison(),
        ValueTest::In(listed) | ValueTest::NotIn(listed) => {
            comparison() * u64::from((listed.len() + 1).ilog2())
        }
        ValueTest::Contains(wanted) | ValueTest::ContainsKey(wanted) | ValueTest::Entry(wanted, _)
            if ty.children().any(is_exact) =>
        {
            16 * (wanted.len() + bytes) as u64
        }
        ValueTest::Text { .. } => 8 * bytes as u64,
        _ => 2 * bytes as u64,
    }
}

/// Returns the cost of arithmetic on `decimal` or `varint` values with so many digits, including the zeros that align
/// their scales.
pub(super) fn of_digits(digits: u64) -> u64 {
    digits.min(3 * DIGITS_MAX as u64).pow(2) / 128
}

/// Returns the approximate number of digits of an integer of this length.
pub(super) fn digits(bytes: usize) -> u64 {
    bytes as u64 * 5 / 2
}

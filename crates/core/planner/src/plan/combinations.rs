//! The values of key columns that `=` and `IN` name.

use super::restrictions::{Restriction, has_in};
use crate::error::{PlanResult, invalid, too_large};
use crate::expression::Environment;
use crate::value::key::KeyValues;
use bytes::Bytes;
use dunlin_cql::value::ordered::compare;
use dunlin_types::limits::{KEYS_PER_STATEMENT_MAX, STATEMENT_BYTES_MAX};
use dunlin_types::schema::ColumnDef;
use std::cmp::Ordering;

/// Values of the leading columns of a key, for each combination that a statement names: without duplicates, and in the
/// order of the values.
pub(super) struct Combinations {
    /// The values of one combination after another.
    values: KeyValues,
    /// Number of values of a combination.
    width: usize,
    count: usize,
}

impl Combinations {
    /// Creates a single combination of these values.
    #[inline]
    pub fn of(values: KeyValues) -> Combinations {
        Combinations { width: values.len(), count: 1, values }
    }

    /// Creates a single combination of no values, for [`Combinations::evaluate`] to extend.
    #[inline]
    pub fn new() -> Combinations {
        Combinations::of(KeyValues::new())
    }

    /// Makes a [new](Combinations::new) instance the Cartesian product of the values of `restrictions` on `key`.
    #[inline]
    pub fn evaluate(
        &mut self,
        restrictions: &[Restriction],
        key: &[ColumnDef],
        environment: &Environment<'_>,
    ) -> PlanResult<()> {
        debug_assert_eq!((self.count, self.width), (1, 0), "the combinations are new");
        if has_in(restrictions) {
            return restrictions.iter().try_for_each(|one| self.multiply(one, key, environment));
        }
        for Restriction { columns, constraint } in restrictions {
            if let Some(operand) = constraint.equal_to() {
                operand.append_values(&key[columns.clone()], environment, &mut self.values)?;
            }
            self.width = columns.end;
        }
        Ok(())
    }

    /// Extends each combination by each alternative of a restriction. The size of the product is checked first.
    fn multiply(
        &mut self,
        Restriction { columns, constraint }: &Restriction,
        key: &[ColumnDef],
        environment: &Environment<'_>,
    ) -> PlanResult<()> {
        let columns = &key[columns.clone()];
        let mut alternatives = constraint.alternatives(columns, environment)?;
        alternatives.sort_by(|a, b| compare_tuples(columns, a, b).then_with(|| a.cmp(b)));
        alternatives.dedup();

        let size =
            |values: &KeyValues| values.iter().map(|value| size_of::<Bytes>() + value.len()).sum::<usize>();
        let count = self.count * alternatives.len();
        let bytes = size(&self.values) * alternatives.len()
            + alternatives.iter().map(size).sum::<usize>() * self.count;
        check_expansion(count, bytes)?;

        let pairs = self.iter().flat_map(|head| alternatives.iter().map(move |tail| (head, tail)));
        let values = pairs.flat_map(|(head, tail)| head.iter().chain(tail)).cloned().collect();
        *self = Combinations { values, width: self.width + columns.len(), count };
        Ok(())
    }

    #[inline]
    pub fn count(&self) -> usize {
        self.count
    }

    /// Returns the values of the combination at `index`, which must be less than [`Combinations::count`].
    #[inline]
    pub fn get(&self, index: usize) -> &[Bytes] {
        &self.values[index * self.width..][..self.width]
    }

    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = &[Bytes]> {
        (0..self.count).map(|index| self.get(index))
    }
}

fn compare_tuples(columns: &[ColumnDef], a: &[Bytes], b: &[Bytes]) -> Ordering {
    let mut orders = columns.iter().zip(a).zip(b).map(|((column, a), b)| compare(&column.ty, a, b));
    orders.find(|order| order.is_ne()).unwrap_or(Ordering::Equal)
}

/// Limits what a statement expands to, since each `IN` multiplies the number of keys.
pub(super) fn check_expansion(keys: usize, bytes: usize) -> PlanResult<()> {
    if keys > KEYS_PER_STATEMENT_MAX {
        return Err(invalid(format!(
            "the statement names more than {KEYS_PER_STATEMENT_MAX} keys: split it"
        )));
    }
    if bytes > STATEMENT_BYTES_MAX {
        return Err(too_large(format!(
            "the statement expands to more than {STATEMENT_BYTES_MAX} bytes: split it"
        )));
    }
    Ok(())
}

//! The part of a planned write that depends on the stored rows, and therefore needs Paxos.

use crate::error::{PlanError, PlanResult, invalid, too_large};
use crate::expression::condition::RowCondition;
use crate::expression::function::checked_add;
use crate::syntax::name::Quoted;
use bytes::Bytes;
use dunlin_types::schema::{ColumnDef, ColumnId};
use dunlin_types::{SerialConsistency, TableDef};
use serde::{Deserialize, Serialize};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

/// Conditions and read-modify-write assignments of a write to one partition.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct CasOperation {
    /// Conditions by the key suffix of their row. Empty for a write to a counter table.
    pub conditions: BTreeMap<Bytes, RowCondition>,
    /// Assignments of the form `c = c + value`, sorted by change and column.
    pub additions: Vec<Addition>,
    /// Replicas that take part in Paxos.
    pub serial: SerialConsistency,
    /// Columns whose assignments or conditions call a function such as `now()`, and so differ in a retry.
    pub generated: BTreeSet<ColumnId>,
    /// Whether a statement with `IF` assigns to a static column. A failure then shows the static row.
    pub writes_statics: bool,
    /// Columns of the conditions in the order of the result, with repetitions.
    pub(crate) tested: Vec<ColumnId>,
    /// Whether the write is a conditional batch, whose result includes the primary key.
    pub(crate) is_batch: bool,
}

/// The assignment `c = c + value` for a column that is not a collection. It is sent between nodes.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Addition {
    /// Index of the change in the mutation that names the row, and receives the result.
    pub change: usize,
    /// Column to change.
    pub column: ColumnId,
    /// Number to add or text to append, of the column's type.
    pub value: Bytes,
    /// Maximum size of the result, in bytes.
    pub(crate) bytes_max: usize,
}

impl CasOperation {
    /// Returns the columns that follow `[applied]` in the result of a failed condition.
    pub fn result_columns<'a>(&self, table: &'a TableDef) -> Vec<&'a ColumnDef> {
        if self.conditions.values().any(|condition| condition.columns().is_empty()) {
            return table.columns().iter().collect();
        }
        let mut seen = BTreeSet::new();
        let tested =
            self.tested.iter().filter(|id| seen.insert(**id)).filter_map(|id| table.column_by_id(*id));
        table.primary_key().iter().filter(|_| self.is_batch).chain(tested).collect()
    }

    /// Adds a condition to those of a row.
    pub(crate) fn require(&mut self, row: Bytes, condition: RowCondition) -> PlanResult<()> {
        match self.conditions.entry(row) {
            Entry::Vacant(entry) => _ = entry.insert(condition),
            Entry::Occupied(entry) => match (entry.into_mut(), condition) {
                (RowCondition::Columns(all), RowCondition::Columns(more)) => all.extend(more),
                (earlier, condition) if *earlier == condition => {}
                _ => {
                    return Err(invalid(
                        "IF EXISTS, IF NOT EXISTS and conditions on columns cannot be mixed for one row",
                    ));
                }
            },
        }
        Ok(())
    }

    /// Adds a later statement of the batch, whose first change has the index `offset`.
    pub(crate) fn append(&mut self, next: CasOperation, offset: usize) -> PlanResult<()> {
        if self.serial != next.serial {
            return Err(invalid("the statements of a batch must have the same SERIAL CONSISTENCY"));
        }
        self.additions
            .extend(next.additions.into_iter().map(|one| Addition { change: offset + one.change, ..one }));
        self.generated.extend(next.generated);
        self.writes_statics |= next.writes_statics;
        self.tested.extend(next.tested);
        next.conditions.into_iter().try_for_each(|(row, condition)| self.require(row, condition))
    }
}

impl Addition {
    /// Returns the new value of a number or text column whose value is `current`.
    ///
    /// # Errors
    ///
    /// Fails if the result is too large or out of the range of the type, or if a number is the empty value.
    pub fn apply(&self, column: &ColumnDef, current: &[u8]) -> Result<Bytes, PlanError> {
        let name = Quoted(&column.name);
        let ty = &column.ty;
        let max = self.bytes_max;
        match checked_add(ty, current, &self.value) {
            Some(sum) if sum.len() <= max => Ok(sum),
            Some(_) => Err(too_large(format!("column {name} would exceed the maximum of {max} bytes"))),
            None if current.is_empty() || self.value.is_empty() => {
                Err(invalid(format!("cannot add to column {name}: an operand is the empty value")))
            }
            None => Err(invalid(format!("overflow in column {name}: the sum is out of range for {ty}"))),
        }
    }
}

//! Planned writes and batches, with the parts of a write that depend on the stored rows, and therefore need Paxos.

use crate::error::{PlanError, PlanResult, invalid, too_large};
use crate::expression::condition::RowCondition;
use crate::expression::function::checked_add;
use bytes::Bytes;
use dunlin_cql::syntax::name::Quoted;
use dunlin_types::mutation::{Change, ChangeKind, Mutation};
use dunlin_types::schema::{ColumnDef, ColumnId};
use dunlin_types::{Consistency, Durability, Micros, SerialConsistency, TableDef};
use serde::{Deserialize, Serialize};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use uuid::Uuid;

/// Planned write to one partition.
#[derive(Debug, Clone, PartialEq)]
pub struct WriteOperation {
    /// Target table.
    pub table: Arc<TableDef>,
    /// Partition key and changes, in statement order. There are no changes if, for example, every value is
    /// unset.
    pub mutation: Mutation,
    /// Causal context tokens from `USING CONTEXT`, not yet decoded, each with the index of its change.
    pub contexts: Vec<(usize, String)>,
    /// Changes to lists, whose cells are determined during execution. They are sorted by change and column, and
    /// then in statement order.
    pub lists: Vec<ListChange>,
    /// Conditions and additions, if the write is decided by Paxos.
    pub cas: Option<Box<CasOperation>>,
    /// Id from `USING REQUEST`, by which retries of this write are deduplicated.
    pub request: Option<Uuid>,
    /// Whether a key comes from a function such as `uuid()`, so that a retry would write elsewhere.
    pub has_generated_key: bool,
    /// Columns whose assignments call a function such as `now()`, and so differ in a retry.
    pub generated: BTreeSet<ColumnId>,
    /// The timestamp that a driver has sent, if it orders the write or the request id is derived from it.
    pub stamp: Option<DriverStamp>,
    /// Consistency level from the statement, the enclosing batch or the session, in that order.
    pub consistency: Consistency,
    /// Whether only owners count for the level, even in a keyspace with sloppy quorums.
    pub is_strict: bool,
    /// Timeout from `USING TIMEOUT`; `None` means the node's default.
    pub timeout: Option<Duration>,
    /// Durability from the statement, or else from the keyspace's `durable_writes` option.
    pub durability: Durability,
}

/// The timestamp of a driver's request. In a `last_write_wins` table, the changes without `USING TIMESTAMP` get it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DriverStamp {
    /// The timestamp.
    pub micros: Micros,
    /// Hash of the client's identity.
    pub client: u64,
}

impl WriteOperation {
    /// Makes the write supersede only what a context token covers. The empty token covers nothing.
    ///
    /// # Errors
    ///
    /// Fails if the write deletes a range, or has several rows and the token is not empty. The static columns count
    /// as a row. Also fails for counters.
    pub fn set_context(&mut self, token: String) -> Result<(), PlanError> {
        if self.table.has_counters() {
            return Err(invalid("a context cannot be used with counters: concurrent increments add up"));
        }
        self.contexts = contexts_of(&self.mutation.changes, token)?;
        Ok(())
    }

    /// Returns whether the write only adds to counters, and so commutes with others that do.
    pub fn is_increment(&self) -> bool {
        let deletes = |change: &Change| match &change.kind {
            ChangeKind::Write { cells, .. } => cells.iter().any(|(_, value)| value.is_none()),
            _ => true,
        };
        self.table.has_counters() && !self.mutation.changes.iter().any(deletes)
    }

    /// Returns whether a request id can deduplicate retries of the write. It cannot if a retry names another key, or
    /// may find another element at a list index. The planner makes the same checks for `USING REQUEST`.
    pub fn accepts_request_id(&self) -> bool {
        let has_index = |list: &ListChange| {
            matches!(list.operation, ListOperation::SetAt(..) | ListOperation::DeleteAt(_))
        };
        !self.has_generated_key && (self.cas.is_some() || !self.lists.iter().any(has_index))
    }

    /// Returns whether the write has an `IF` clause.
    pub fn is_conditional(&self) -> bool {
        self.cas.as_ref().is_some_and(|cas| !cas.conditions.is_empty())
    }
}

/// Returns the [contexts](WriteOperation::contexts) of changes that supersede only what a token covers.
pub(crate) fn contexts_of(changes: &[Change], token: String) -> PlanResult<Vec<(usize, String)>> {
    if changes.iter().any(|change| matches!(change.kind, ChangeKind::DeleteRange(_))) {
        return Err(invalid("a context applies to a single row, not to a range"));
    }
    if changes.len() > 1 && !token.is_empty() {
        return Err(invalid(
            "a context applies to a single row, and static columns have their own: write each in a statement \
             of its own, in a batch if they must change together",
        ));
    }
    Ok(std::iter::repeat_n(token, changes.len()).enumerate().collect())
}

/// A change to a list that is not frozen. A conditional write sends it to another node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ListChange {
    /// Index of the change in the mutation that names the row, and receives the cells.
    pub change: usize,
    /// Column of the list.
    pub column: ColumnId,
    /// What happens to the list.
    pub operation: ListOperation,
}

/// What a [`ListChange`] does. Indexes start at 0.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum ListOperation {
    /// Adds values at the end.
    Append(Vec<Bytes>),
    /// Adds values at the start.
    Prepend(Vec<Bytes>),
    /// Deletes all elements that equal one of the values.
    Remove(Vec<Bytes>),
    /// Replaces an element. Without a value, because it is unset, only the index is checked.
    SetAt(i32, Option<Bytes>),
    /// Deletes an element.
    DeleteAt(i32),
    /// Hides the elements from later operations, because the statement deletes the column.
    DeleteAll,
}

impl ListChange {
    /// Returns the values that the change adds, sets or looks for.
    pub fn values(&self) -> &[Bytes] {
        match &self.operation {
            ListOperation::Append(values)
            | ListOperation::Prepend(values)
            | ListOperation::Remove(values) => values,
            ListOperation::SetAt(_, value) => value.as_slice(),
            ListOperation::DeleteAt(_) | ListOperation::DeleteAll => &[],
        }
    }

    /// Returns whether the effect depends on the elements that the list has.
    pub fn needs_read(&self) -> bool {
        matches!(
            self.operation,
            ListOperation::Remove(_) | ListOperation::SetAt(..) | ListOperation::DeleteAt(_)
        )
    }

    /// Passes an unambiguous encoding of the change to a hash function. It is the same on every node.
    pub fn hash_with(&self, mut update: impl FnMut(&[u8])) {
        let (kind, index) = match self.operation {
            ListOperation::Append(_) => (0, 0),
            ListOperation::Prepend(_) => (1, 0),
            ListOperation::Remove(_) => (2, 0),
            ListOperation::SetAt(index, _) => (3, index),
            ListOperation::DeleteAt(index) => (4, index),
            ListOperation::DeleteAll => (5, 0),
        };
        let header = [
            self.change as u64,
            self.column.into(),
            kind,
            index.cast_unsigned().into(),
            self.values().len() as u64,
        ];
        update(header.map(u64::to_le_bytes).as_flattened());
        for value in self.values() {
            update(&(value.len() as u64).to_le_bytes());
            update(value);
        }
    }

    /// Returns the approximate size in memory, in bytes.
    pub(crate) fn size(&self) -> usize {
        size_of::<ListChange>()
            + size_of_val(self.values())
            + self.values().iter().map(Bytes::len).sum::<usize>()
    }
}

/// Planned batch, or a statement that writes to several partitions with `IN`.
#[derive(Debug, Clone, PartialEq)]
pub struct BatchOperation {
    /// One write for each partition, in the order of their first statements.
    pub writes: Vec<WriteOperation>,
    /// For each write, the statements that it comes from.
    pub origins: Vec<WriteOrigin>,
    /// Whether all writes must eventually be applied if any is.
    pub logged: bool,
    /// Approximate size of the writes in memory, in bytes. `IN` can make it far exceed that of the statement.
    pub bytes: usize,
    /// The part of `bytes` that is keys and cells.
    pub data_bytes: usize,
}

impl BatchOperation {
    /// Returns whether the batch writes to counter tables. It then writes to no others.
    pub fn has_counters(&self) -> bool {
        self.writes.first().is_some_and(|write| write.table.has_counters())
    }
}

/// The statements of a batch that were combined into one write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WriteOrigin {
    /// Position of the first statement in the batch, starting at 1.
    pub position: usize,
    /// Number of statements.
    pub statements: u64,
}

/// Conditions and read-modify-write assignments of a write to one partition.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct CasOperation {
    /// Conditions by the key suffix of their row. Empty for a write to a counter table.
    pub conditions: BTreeMap<Bytes, RowCondition>,
    /// Assignments of the form `c = c + value`, sorted by change and column.
    pub additions: Vec<Addition>,
    /// The effect of an `UPDATE` without `SET`. Such a write has no changes, and is not part of a batch.
    pub renewal: Option<Renewal>,
    /// Replicas that take part in Paxos.
    pub serial: SerialConsistency,
    /// Columns whose conditions call a function such as `now()`, and so differ in a retry.
    pub generated: BTreeSet<ColumnId>,
    /// Whether a statement with `IF` assigns to a static column. A failure then shows the static row.
    pub writes_statics: bool,
    /// Whether conditions and their result see the siblings of a row as one row with the latest values, as the
    /// client's reads do.
    pub reduces_siblings: bool,
    /// Columns of the conditions in the order of the result, with repetitions.
    pub(crate) tested: Vec<ColumnId>,
    /// Whether the write is a conditional batch, whose result includes the primary key.
    pub(crate) is_batch: bool,
    /// Whether the client's protocol has context tokens in the results of writes.
    pub(crate) has_contexts: bool,
}

/// A new time to live for all live cells of a row. It is sent between nodes.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Renewal {
    /// Key suffix of the row.
    pub row: Bytes,
    /// Time to live in seconds; 0 means no expiry.
    pub ttl_s: u32,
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
    /// Returns whether the result has the new version of the row, which is the only one with a condition.
    pub fn returns_version(&self) -> bool {
        self.has_contexts && !self.is_batch && self.conditions.len() == 1
    }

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
                (RowCondition::Context(_), _) | (_, RowCondition::Context(_)) => {
                    return Err(invalid("IF CONTEXT cannot be mixed with another condition for one row"));
                }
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
        self.reduces_siblings |= next.reduces_siblings;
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

//! Inputs of an expression: the bound values, time and randomness of one execution, and the row from which it is
//! selected.

use super::cost;
use crate::error::{PlanError, PlanResult, invalid};
use crate::meter::Meter;
use crate::value::key::needs_cell;
use bytes::Bytes;
use dunlin_cql::value::nested::entry_width;
use dunlin_cql::value::validate::OmittedFields;
use dunlin_cql::value::{elements, join_elements};
use dunlin_types::cluster_time::{ClusterTime, Confirmed};
use dunlin_types::runtime::{Rng, SharedRuntime};
use dunlin_types::schema::{ColumnDef, ColumnId, ColumnKind, ColumnType};
use dunlin_types::{BoundValue, Key, Micros, Token};
use smallvec::SmallVec;
use std::cell::{Cell, OnceCell, RefCell};
use std::fmt;
use std::sync::Arc;

/// Clock and random number generator for functions such as `now()` and `uuid()`. The server supplies them, so
/// this crate stays pure.
#[derive(Clone)]
pub struct FunctionSources {
    pub(super) time: Arc<ClusterTime>,
    pub(super) rng: Arc<dyn Rng>,
}

impl FunctionSources {
    /// Creates sources backed by a node's runtime and time.
    pub fn new(runtime: SharedRuntime, time: ClusterTime) -> FunctionSources {
        FunctionSources { time: Arc::new(time), rng: runtime }
    }
}

impl PartialEq for FunctionSources {
    fn eq(&self, other: &FunctionSources) -> bool {
        Arc::ptr_eq(&self.time, &other.time) && Arc::ptr_eq(&self.rng, &other.rng)
    }
}

impl fmt::Debug for FunctionSources {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("FunctionSources")
    }
}

/// Maximum number of assembled values of a row that are kept for further references.
const ASSEMBLED_MAX: usize = 16;

/// The value of a multi-cell column, or one of the times of its cells.
type AssembledPart = (ColumnId, Option<CellTime>);

/// Bound values, time, randomness and meter for binding a statement, or for one row.
#[derive(Debug)]
pub struct Environment<'a> {
    pub(crate) values: &'a [BoundValue],
    pub(crate) sources: Option<&'a FunctionSources>,
    pub(crate) meter: &'a Meter<'a>,
    pub(super) omitted: OmittedFields,
    /// Values and times of the multi-cell columns that were read from the row.
    assembled: RefCell<SmallVec<(AssembledPart, Option<Bytes>), 4>>,
    now: OnceCell<Option<Micros>>,
    /// Number of `timeuuid` values generated so far.
    timeuuids: Cell<u64>,
}

impl<'a> Environment<'a> {
    /// Creates an environment with one value for each bind marker, in the order of the text. Without
    /// `sources`, functions such as `now()` fail.
    #[inline]
    pub fn new(
        values: &'a [BoundValue],
        sources: Option<&'a FunctionSources>,
        meter: &'a Meter<'a>,
    ) -> Environment<'a> {
        Environment {
            values,
            sources,
            meter,
            omitted: OmittedFields::default(),
            assembled: RefCell::default(),
            now: OnceCell::new(),
            timeuuids: Cell::new(0),
        }
    }

    /// Returns the result of `build`, which costs `units`. A clause that selects many elements of `part` builds it once.
    fn assemble(
        &self,
        part: AssembledPart,
        units: u64,
        build: impl FnOnce() -> Option<Bytes>,
    ) -> PlanResult<Option<Bytes>> {
        let mut assembled = self.assembled.borrow_mut();
        if let Some((_, value)) = assembled.iter().find(|(known, _)| *known == part) {
            return Ok(value.clone());
        }
        self.meter.charge(units)?;
        let value = build();
        if assembled.len() < ASSEMBLED_MAX {
            assembled.push((part, value.clone()));
        }
        Ok(value)
    }

    fn required_sources(&self) -> PlanResult<&FunctionSources> {
        self.sources
            .ok_or_else(|| invalid("functions such as now() and uuid() can only be evaluated on a node"))
    }

    pub(super) fn random(&self) -> PlanResult<[u8; 16]> {
        let rng = &self.required_sources()?.rng;
        Ok((u128::from(rng.random()) << 64 | u128::from(rng.random())).to_be_bytes())
    }

    /// Returns the statement's time. The clock is read once, so all calls in a statement see the same value.
    /// Fails if it is not confirmed (invariant T1).
    pub(super) fn now(&self) -> PlanResult<Micros> {
        let sources = self.required_sources()?;
        self.now
            .get_or_init(|| sources.time.confirmed().map(Confirmed::micros))
            .ok_or_else(PlanError::unconfirmed_time)
    }

    /// Returns the time for a new `timeuuid`, in units of 100 ns since 1970. It increases with each call, so
    /// the rows of a batch that are keyed by `now()` sort in the order of their statements.
    pub(super) fn next_tick(&self) -> PlanResult<u64> {
        let earlier = self.timeuuids.replace(self.timeuuids.get() + 1);
        Ok(self.now()?.0.saturating_mul(10).saturating_add(earlier))
    }
}

/// One row of a table, including the static columns of its partition. `None` means null. The defaults suit a row that
/// has only values, and no key, write times or causal context.
pub trait RowSource {
    /// Returns the value of the partition key column at `position`.
    fn partition_value(&self, _position: usize) -> Option<&Bytes> {
        None
    }
    /// Returns the value of the clustering column at `position`; null in a partition that has only statics.
    fn clustering_value(&self, _position: usize) -> Option<&[u8]> {
        None
    }
    /// Returns the value of a column that has a single cell, if that is live.
    fn cell_value(&self, column: &ColumnDef) -> Option<&Bytes>;
    /// Returns one of the row's values without a copy, if it [is worth sharing](dunlin_types::codec::is_worth_sharing).
    fn share(&self, _value: &[u8]) -> Option<Bytes> {
        None
    }
    /// Like [`RowSource::cell_value`], but also returns the value that the live cells of a multi-cell column form.
    fn value(&self, column: &ColumnDef) -> Option<Bytes> {
        self.cell_value(column).cloned()
    }
    /// Returns the size of a column's cells, including tombstones, if its value has to be assembled from them.
    fn stored_bytes(&self, _column: &ColumnDef) -> usize {
        0
    }
    /// Returns the write timestamp of a live cell.
    fn write_time(&self, _column: &ColumnDef) -> Option<Micros> {
        None
    }
    /// Returns the remaining time to live of a live cell, in seconds.
    fn ttl_s(&self, _column: &ColumnDef) -> Option<u64> {
        None
    }
    /// Returns the remaining time to live of the row marker in seconds, which is `Some(None)` if it does not expire. Returns
    /// `None` if the row has no live marker that could outlive its values.
    fn marker_ttl_s(&self) -> Option<Option<u64>> {
        None
    }
    /// Returns the write timestamp and the remaining time to live in seconds of each entry of a multi-cell
    /// collection, in the order of [`RowSource::value`], or of each field of a multi-cell user-defined type.
    fn element_times(&self, _column: &ColumnDef) -> Vec<Option<(Micros, Option<u64>)>> {
        Vec::new()
    }
    /// Returns the token of a serialised partition key of the table, which need not be this row's.
    fn token(&self, _partition: &Key) -> Option<Token> {
        None
    }
    /// Returns the causal context of the row, or of the statics if `column` is static.
    fn context(&self, _column: &ColumnDef) -> Option<String> {
        None
    }
    /// Returns whether this sibling is a deletion of the row.
    fn is_deletion(&self) -> bool {
        false
    }
}

/// Part of a row that an expression reads.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum RowInput {
    /// Value of a column. The number is its position in the partition key or among the clustering columns.
    Value(ColumnDef, usize),
    WriteTime(ColumnDef),
    Ttl(ColumnDef),
    /// Time until the marker and all cells of these columns have expired.
    RowTtl(Vec<ColumnDef>),
    Context(ColumnDef),
    Deleted,
    /// Times of the cells of a multi-cell column, as a value of the given type: a map from the keys of a set or
    /// map, otherwise a list.
    ElementTimes(ColumnDef, CellTime, ColumnType),
}

/// One of the two times of a cell.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CellTime {
    WriteTime,
    Ttl,
}

impl CellTime {
    pub fn ty(self) -> ColumnType {
        match self {
            CellTime::WriteTime => ColumnType::Bigint,
            CellTime::Ttl => ColumnType::Int,
        }
    }
}

impl RowInput {
    #[inline]
    pub fn read(
        &self,
        row: &(impl RowSource + ?Sized),
        environment: &Environment<'_>,
    ) -> PlanResult<Option<Bytes>> {
        let meter = environment.meter;
        Ok(match self {
            RowInput::Value(column, _) if column.is_multi_cell => {
                environment.assemble((column.id, None), assembly_cost(row, column), || row.value(column))?
            }
            RowInput::Value(column, position) => match column.kind {
                ColumnKind::Static | ColumnKind::Regular => row.value(column),
                ColumnKind::PartitionKey => row.partition_value(*position).cloned(),
                ColumnKind::Clustering(_) => {
                    let value = column_value(row, column, *position);
                    meter.charge(value.map_or(0, <[u8]>::len) as u64)?;
                    value.map(Bytes::copy_from_slice)
                }
            },
            RowInput::WriteTime(column) => {
                meter.charge(assembly_cost(row, column))?;
                row.write_time(column).map(write_time_bytes)
            }
            RowInput::Ttl(column) => row.ttl_s(column).map(ttl_bytes),
            RowInput::RowTtl(columns) => {
                meter.charge(columns.iter().map(|column| 1 + assembly_cost(row, column)).sum())?;
                row_ttl_s(row, columns).map(ttl_bytes)
            }
            RowInput::ElementTimes(column, kind, ty) => {
                let build = || element_times(row, column, *kind, ty);
                environment.assemble((column.id, Some(*kind)), 2 * assembly_cost(row, column), build)?
            }
            RowInput::Deleted => Some(Bytes::from_static(if row.is_deletion() { &[1] } else { &[0] })),
            RowInput::Context(column) => {
                meter.charge(8 * cost::CALL)?;
                row.context(column).map(Bytes::from)
            }
        })
    }
}

/// Returns the cost of reading all cells of a column.
#[inline]
pub(super) fn assembly_cost(row: &(impl RowSource + ?Sized), column: &ColumnDef) -> u64 {
    cost::ELEMENTS_PER_BYTE * row.stored_bytes(column) as u64
}

/// Returns the value of a key column, or of one with a single cell. `position` is that of a key column in the partition
/// key or the clustering key.
#[inline(always)]
pub(crate) fn column_value<'r>(
    row: &'r (impl RowSource + ?Sized),
    column: &ColumnDef,
    position: usize,
) -> Option<&'r [u8]> {
    match column.kind {
        ColumnKind::Static | ColumnKind::Regular => row.cell_value(column).map(Bytes::as_ref),
        ColumnKind::PartitionKey => row.partition_value(position).map(Bytes::as_ref),
        ColumnKind::Clustering(_) if needs_cell(column) => {
            row.cell_value(column).map(Bytes::as_ref).or_else(|| row.clustering_value(position))
        }
        ColumnKind::Clustering(_) => row.clustering_value(position),
    }
}

/// Returns the longest time to live of the marker and the cells of `columns`; `None` if one does not expire.
fn row_ttl_s(row: &(impl RowSource + ?Sized), columns: &[ColumnDef]) -> Option<u64> {
    let mut longest = row.marker_ttl_s().unwrap_or(Some(0))?;
    for column in columns {
        if column.is_multi_cell {
            for (_, ttl) in row.element_times(column).into_iter().flatten() {
                longest = longest.max(ttl?);
            }
        } else if row.cell_value(column).is_some() {
            longest = longest.max(row.ttl_s(column)?);
        }
    }
    (longest > 0).then_some(longest)
}

fn element_times(
    row: &(impl RowSource + ?Sized),
    column: &ColumnDef,
    kind: CellTime,
    ty: &ColumnType,
) -> Option<Bytes> {
    let value = row.value(column)?;
    let times = row.element_times(column).into_iter().map(|times| match kind {
        CellTime::WriteTime => Some(write_time_bytes(times?.0)),
        CellTime::Ttl => times?.1.map(ttl_bytes),
    });
    let times: Vec<_> = if matches!(ty, ColumnType::Map(_)) {
        let keys = elements(&column.ty, &value)?.into_iter().step_by(entry_width(&column.ty));
        keys.zip(times).flat_map(<[_; 2]>::from).collect()
    } else {
        times.collect()
    };
    Some(join_elements(ty, &times))
}

fn write_time_bytes(at: Micros) -> Bytes {
    Bytes::copy_from_slice(&at.0.to_be_bytes())
}

fn ttl_bytes(seconds: u64) -> Bytes {
    Bytes::copy_from_slice(&i32::try_from(seconds).unwrap_or(i32::MAX).to_be_bytes())
}

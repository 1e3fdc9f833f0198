//! Decoding of stored records into the cells that a read returns.

use crate::error::QueryError;
use crate::row_state::RowState;
use bytes::Bytes;
use dunlin_planner::PlanError;
use dunlin_planner::value::document::alternatives;
use dunlin_planner::value::multi_cell::{assemble_block, has_live_element, ordered_cells};
use dunlin_types::cluster_time::UNCONFIRMED_TIME;
use dunlin_types::codec::{DecodeError, is_worth_sharing};
use dunlin_types::record::raw::{latest_value, only_sibling};
use dunlin_types::record::row::{RawColumn, RawElements, RawRow, Row, RowCell, counter, list, single_cell};
use dunlin_types::record::{Origin, RawValue};
use dunlin_types::schema::{ColumnDef, ColumnId, ColumnType, MARKER};
use dunlin_types::{Context, ErrorCode, Hlc, Micros, Record, RecordValue, TableDef};
use smallvec::SmallVec;

/// The cells of one version of a row that are neither deleted nor expired, without the row marker.
/// A multi-cell column with a live element has its [block](RawColumn::Elements), which is decoded only on demand.
#[derive(Default)]
pub(crate) struct LiveCells {
    entries: SmallVec<(ColumnId, RecordValue), 2>,
    /// Expiry of the row marker, if that is live and the row is not a single cell, which has the same.
    pub marker: Option<Option<Micros>>,
    /// Whether this version is a deletion of the row.
    pub is_deletion: bool,
}

impl LiveCells {
    #[inline]
    pub fn get(&self, column: ColumnId) -> Option<&RecordValue> {
        self.entries.binary_search_by_key(&column, |cell| cell.0).ok().map(|at| &self.entries[at].1)
    }

    /// Returns the size of the values and blocks.
    #[inline]
    pub fn bytes(&self) -> usize {
        self.entries.iter().map(|(_, value)| value.data.as_ref().map_or(0, Bytes::len)).sum()
    }

    pub fn written_max(&self) -> Option<Hlc> {
        self.entries.iter().map(|(_, value)| value.written).max()
    }

    /// Returns whether both versions have the same values at `now`, whenever they were written.
    fn has_same_values(&self, other: &LiveCells, table: &TableDef, now: Micros) -> bool {
        let is_same = |((column, one), (id, other)): (&(ColumnId, RecordValue), &(ColumnId, RecordValue))| {
            let collection = || table.column_by_id(*id).filter(|column| column.is_multi_cell);
            column == id
                && (one.data == other.data
                    || collection().is_some_and(|column| have_same_elements(&column.ty, [one, other], now)))
        };
        self.entries.len() == other.entries.len() && self.entries.iter().zip(&other.entries).all(is_same)
    }
}

/// Returns whether two blocks of live elements have the same value. An append that was applied twice has two places in its
/// list, but is no conflict.
fn have_same_elements(ty: &ColumnType, blocks: [&RecordValue; 2], now: Micros) -> bool {
    let is_list = matches!(ty, ColumnType::List(_));
    let blocks = blocks.map(|block| RawValue::new(Origin::Client, block));
    let value = |cell| {
        let RawValue { data, .. } = cell;
        if is_list { data.and_then(list::split).map(|(_, value)| value) } else { data }
    };
    let [one, other] = blocks.map(|block| {
        let mut elements = RawElements::new(block);
        std::iter::from_fn(move || elements.next_element().ok()?).map(|(path, cell)| (path, value(cell)))
    });
    let in_order = |block| ordered_cells(ty, block, now).into_iter().flatten().map(|(_, cell)| value(cell));
    one.eq(other) || is_list && in_order(blocks[0]).eq(in_order(blocks[1]))
}

/// Returns the value of a column, given its entry in [`LiveCells`].
#[inline]
pub(crate) fn cell_value(column: &ColumnDef, cell: &RecordValue, now: Micros) -> Option<Bytes> {
    if column.is_multi_cell {
        assemble_block(&column.ty, RawValue::new(Origin::Client, cell), now)
    } else {
        cell.data.clone()
    }
}

/// A stored row as a read sees it.
#[derive(Default)]
pub(crate) struct DecodedRow {
    /// Distinct live siblings; none if the row is deleted or has expired.
    pub versions: SmallVec<LiveCells, 1>,
    /// Number of siblings that were reduced to the single entry of `versions`, if there were several.
    pub reduced: usize,
    /// Causal context, if the result needs it.
    pub context: Option<Box<Context>>,
    /// Set only together with `context`.
    pub state: RowState,
    /// Highest id of a column with a cell, live or not. It may belong to a later definition of the table.
    pub last_column: ColumnId,
    /// The buffer that the record is a part of, if a result may share its values.
    pub large_buffer: Option<Bytes>,
}

impl DecodedRow {
    /// Makes this a row with one version that has no cells, and keeps the memory for them.
    #[inline]
    fn reset(&mut self) {
        let DecodedRow { versions, reduced, context, state, last_column, large_buffer: _ } = self;
        if versions.len() != 1 {
            versions.resize_with(1, LiveCells::default);
        }
        let LiveCells { entries, marker, is_deletion } = &mut versions[0];
        entries.clear();
        (*marker, *is_deletion, *reduced, *context, *state, *last_column) = Default::default();
    }

    /// Adds the deletion of the row as its last version, if it has one.
    pub fn show_deletion(&mut self) {
        if self.state.has_deletion {
            self.versions.push(LiveCells { is_deletion: true, ..LiveCells::default() });
        }
    }

    /// Gives all siblings the latest written form of each clustering value, such as `1.50` where one has `1.5`. Clients
    /// recognise the siblings of a row by their equal keys.
    #[inline]
    pub fn unify_key(&mut self, table: &TableDef) {
        if self.versions.len() > 1 {
            for column in table.clustering() {
                self.unify_key_value(column.id);
            }
        }
    }

    fn unify_key_value(&mut self, column: ColumnId) {
        let forms = self.versions.iter().filter_map(|cells| cells.get(column));
        let Some(latest) = forms.max_by_key(|form| form.written).cloned() else { return };
        for LiveCells { entries: cells, .. } in &mut self.versions {
            match cells.binary_search_by_key(&column, |cell| cell.0) {
                Ok(at) => cells[at].1 = latest.clone(),
                Err(at) => cells.insert(at, (column, latest.clone())),
            }
        }
    }
}

/// Settings with which one statement decodes records.
#[derive(Clone, Copy)]
pub(crate) struct RowDecoder<'a> {
    pub table: &'a TableDef,
    /// Time by which values expire, or [`UNCONFIRMED_TIME`].
    pub now: Micros,
    pub needs_context: bool,
    /// Whether siblings are reduced to one row with the latest live cell of each place. That affects only the
    /// response: the stored siblings stay until a write supersedes them.
    pub reduces: bool,
}

impl RowDecoder<'_> {
    /// Decodes `record`, which is a part of `buffer`, with all its siblings.
    ///
    /// Fails if the record is corrupt, or has a value with a TTL while the time is not confirmed (invariant T1).
    pub fn decode(&self, buffer: &Bytes, record: &[u8]) -> Result<DecodedRow, QueryError> {
        let mut row = DecodedRow::default();
        self.decode_into(&mut row, buffer, record, |_| true).map(|()| row)
    }

    /// Like [`Self::decode`], but replaces the contents of `row`, and keeps only the siblings that `matches` accepts. A
    /// causal context covers all siblings, so with one they are all kept if any matches.
    #[inline]
    pub fn decode_into(
        &self,
        row: &mut DecodedRow,
        buffer: &Bytes,
        record: &[u8],
        matches: impl Fn(&LiveCells) -> bool,
    ) -> Result<(), QueryError> {
        if self.now == UNCONFIRMED_TIME && Record::decode_slice(record).map_err(corrupt_record)?.has_ttl() {
            return Err(PlanError::unconfirmed_time().into());
        }
        self.decode_versions(row, buffer, record, matches).map_err(corrupt_record)?;
        row.large_buffer = is_worth_sharing(record, buffer).then(|| buffer.clone());
        Ok(())
    }

    #[inline]
    fn decode_versions(
        &self,
        row: &mut DecodedRow,
        buffer: &Bytes,
        record: &[u8],
        matches: impl Fn(&LiveCells) -> bool,
    ) -> Result<(), DecodeError> {
        // Only a context, a document and several stored rows need the whole record decoded.
        let single = match latest_value(record)? {
            None if self.table.members_column().is_some() => None,
            None => only_sibling(record)?,
            view => view,
        };
        let Some(view) = single else {
            *row = self.decode_siblings(&buffer.slice_ref(record), &matches)?;
            return Ok(());
        };

        row.reset();
        let cells = &mut row.versions[0];
        if !self.read_cells(buffer, view, cells, &mut row.last_column)? || !matches(cells) {
            row.versions.clear();
        }

        if self.needs_context {
            let record = Record::decode(&buffer.slice_ref(record))?;
            row.state = RowState::of_record(self.table, &record, self.now)?;
            row.context = Some(Box::new(record.context()));
        }
        Ok(())
    }

    fn decode_siblings(
        &self,
        record: &Bytes,
        matches: &dyn Fn(&LiveCells) -> bool,
    ) -> Result<DecodedRow, DecodeError> {
        let Record::Siblings(set) = Record::decode(record)? else {
            return Err(DecodeError { what: "record kind", offset: 0 });
        };

        let mut row = DecodedRow::default();
        let cells = set.cells(self.now)?;
        row.last_column = cells.iter().fold(0, |last, (_, cell)| last.max(cell.column));
        if self.needs_context {
            row.context = Some(Box::new(set.seen().clone()));
            row.state = RowState::of_siblings(self.table, &set, &cells, self.now);
        }

        // A context covers all siblings, so with one the filter keeps all of them or none.
        let mut siblings = cells.into_rows(self.now);
        if let Some(members) = self.table.members_column() {
            siblings = alternatives(siblings, members.id, self.now);
        }
        let mut ends = SmallVec::<Micros, 4>::new();
        siblings.retain(|sibling| {
            let Some(cells) = self.cells_of_row(sibling).filter(|cells| self.needs_context || matches(cells))
            else {
                return false;
            };
            // Equal siblings are shown once, with the TTL of the one that lives longest.
            let end = sibling.end_of_life();
            match row.versions.iter().position(|other| other.has_same_values(&cells, self.table, self.now)) {
                None => {
                    row.versions.push(cells);
                    ends.push(end);
                }
                Some(at) if end > ends[at] => (row.versions[at], ends[at]) = (cells, end),
                Some(_) => {}
            }
            true
        });
        if self.needs_context && !row.versions.iter().any(matches) {
            row.versions.clear();
        }

        if self.reduces && row.versions.len() > 1 {
            row.reduced = row.versions.len();
            row.versions = self.cells_of_row(&Row::reduce(siblings, self.now)).into_iter().collect();
        }

        Ok(row)
    }

    /// Adds the live cells of a row to `cells`, and returns whether the row exists. Sets [`DecodedRow::last_column`] in
    /// the same pass.
    #[inline]
    fn read_cells(
        &self,
        buffer: &Bytes,
        view: RawValue<'_>,
        cells: &mut LiveCells,
        last_column: &mut ColumnId,
    ) -> Result<bool, DecodeError> {
        if !view.is_live(self.now) {
            return Ok(false);
        }

        let owned = |RawValue { written, expires, data, .. }| RecordValue {
            written,
            expires,
            data: data.map(|data| buffer.slice_ref(data)),
        };
        if let Some(only) = single_cell(view) {
            *last_column = only.column;
            cells.entries.push((only.column, owned(only.value)));
            return Ok(true);
        }

        let mut exists = false;
        let mut row = RawRow::open(view)?;
        while let Some((column, entry)) = row.next_column()? {
            *last_column = column;
            let (cell, is_live) = match entry {
                RawColumn::Cell(cell) => (cell, cell.is_live(self.now)),
                RawColumn::Elements(block) => (block, has_live_element(block, self.now)?),
            };
            if is_live {
                exists = exists || self.table.makes_row_exist(column);
                match column {
                    MARKER => cells.marker = Some(cell.expires),
                    _ => cells.entries.push((column, owned(cell))),
                }
            } else if matches!(entry, RawColumn::Elements(_)) && self.is_key(column) {
                cells.entries.extend(written_key_value(cell)?.map(|value| (column, owned(value))));
            }
        }
        Ok(exists)
    }

    fn is_key(&self, column: ColumnId) -> bool {
        self.table.column_by_id(column).is_some_and(|column| column.kind.is_key())
    }

    fn cells_of_row(&self, row: &Row) -> Option<LiveCells> {
        // Siblings that differ only in a dropped column must compare as equal.
        let is_shown = |cell: &&RowCell| {
            self.table.column_by_id(cell.column).is_some_and(|column| {
                // An offset is a null, but a part of its counter's value.
                cell.value.visible(self.now).is_some()
                    || column.ty == ColumnType::Counter && counter::is_offset(&cell.path)
            })
        };
        let shown = row.cells().iter().filter(is_shown);
        row.exists_in(self.table, self.now).then(|| {
            let simple = shown.clone().filter(|cell| cell.path.is_empty());
            let entries = simple.map(|cell| (cell.column, cell.value.clone())).collect();
            let marker = row.cells().first().filter(|cell| cell.column == MARKER).map(|cell| &cell.value);
            let marker =
                marker.filter(|marker| marker.visible(self.now).is_some()).map(|marker| marker.expires);
            let mut cells = LiveCells { entries, marker, is_deletion: false };

            // Timestamp zero leaves the order of the siblings to their simple cells.
            let elements: Row = shown.filter(|cell| !cell.path.is_empty()).cloned().collect();
            let blocks = (!elements.cells().is_empty()).then(|| elements.to_value(Micros(0), Origin::Client));
            if let Some(blocks @ RecordValue { data: Some(buffer), .. }) = &blocks {
                let read = self.read_cells(buffer, RawValue::new(Origin::Client, blocks), &mut cells, &mut 0);
                debug_assert!(read.is_ok(), "an encoded row is well-formed");
            }

            let columns = row.cells().chunk_by(|a, b| a.column == b.column);
            let with_elements = columns.filter(|cells| cells.iter().any(|cell| !cell.path.is_empty()));
            for of_key in with_elements.filter(|cells| self.is_key(cells[0].column)) {
                let forms = of_key.iter().filter(|cell| !cell.path.is_empty());
                cells.entries.extend(forms.max_by_key(|cell| cell.value.written).map(|cell| {
                    (cell.column, RecordValue { data: Some(cell.path.clone()), ..cell.value.clone() })
                }));
            }
            cells.entries.sort_by_key(|(column, _)| *column);
            cells
        })
    }
}

/// Returns a clustering value as it was last written, which is the path of the latest tombstone in its block.
fn written_key_value(block: RawValue<'_>) -> Result<Option<RawValue<'_>>, DecodeError> {
    let mut elements = RawElements::new(block);
    let mut latest = None::<RawValue<'_>>;
    while let Some((path, tombstone)) = elements.next_element()? {
        if latest.is_none_or(|latest| latest.written <= tombstone.written) {
            latest = Some(RawValue { data: Some(path), ..tombstone });
        }
    }
    Ok(latest)
}

/// Returns the error for data that passed its checksum but cannot be decoded.
pub(crate) fn corrupt_record(error: impl std::fmt::Display) -> QueryError {
    QueryError::not_applied(
        ErrorCode::ReadFailure,
        format!("corrupt record: cannot decode the data stored for a key: {error}"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_types::mutation::ElementChange;
    use dunlin_types::record::SiblingSet;
    use dunlin_types::schema::{ColumnKind, Columns};
    use dunlin_types::{Actor, ConflictMode, Dot, Generation, HostId, TableId};

    #[test]
    fn offsets_of_concurrent_deletions_lower_a_counter_once_and_change_its_digest() {
        let columns = [
            ("k", ColumnType::Int, ColumnKind::PartitionKey),
            ("n", ColumnType::Counter, ColumnKind::Regular),
        ];
        let table =
            &TableDef::new(TableId(1), "ks", "t", Columns::new(columns).unwrap(), ConflictMode::Siblings);
        let write = |set: &SiblingSet, host, counter, amount: Option<i64>| {
            let dot = Dot { actor: Actor { host: HostId([host; 16]), generation: Generation(1) }, counter };
            let (mut set, mut changes) = (set.clone(), Row::default());
            if let Some(amount) = amount {
                let element = ElementChange { column: 1, operation: counter::increment(amount) };
                changes.add_elements(Origin::Client, Micros(0), None, &[element]);
                set.increment(table, (dot, Micros(counter)), &changes).unwrap();
            } else {
                set.delete_counters(table, (dot, Micros(counter)), |_| true).unwrap();
            }
            set.cover(dot.into());
            set
        };
        let read = |set: &SiblingSet| {
            let bytes = Record::Siblings(set.clone()).to_bytes();
            let decoder = RowDecoder { table, now: Micros(9), needs_context: true, reduces: false };
            let row = decoder.decode(&bytes, &bytes).unwrap();
            let [cells] = &row.versions[..] else { panic!("a counter has one version") };
            let column = ColumnDef { is_multi_cell: true, ..table.regulars()[0].clone() };
            let value = cell_value(&column, cells.get(1).unwrap(), Micros(9)).unwrap();
            (counter::decode_number(&value).unwrap(), row.state.digest)
        };

        let five = write(&SiblingSet::default(), 1, 1, Some(5));
        let mut set = write(&five, 1, 2, Some(1));
        let (value, digest) = read(&set);
        assert_eq!(value, 6);
        for host in [2, 3] {
            set.merge(&write(&five, host, 3, None));
            assert_eq!(read(&set).0, 1);
            assert_ne!(read(&set).1, digest);
        }
    }

    #[test]
    fn siblings_get_the_latest_form_of_a_key_value() {
        let form = |written: u64, text: &'static str| {
            let value =
                RecordValue { written: Micros(written), expires: None, data: Some(Bytes::from(text)) };
            LiveCells { entries: [(2, value)].into_iter().collect(), ..LiveCells::default() }
        };
        let versions = [form(1, "1.500"), form(2, "1.50"), LiveCells::default()].into_iter().collect();
        let mut row = DecodedRow { versions, ..DecodedRow::default() };
        row.unify_key_value(2);
        for cells in &row.versions {
            assert_eq!(cells.get(2).unwrap().data, Some(Bytes::from("1.50")));
        }
    }
}

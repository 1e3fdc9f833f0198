//! Reading the cells of an encoded row without allocating.

use crate::codec::{ByteReader, DecodeError, unzigzag};
use crate::limits::{ROW_BYTES_HARD_MAX, ROW_BYTES_MAX};
use crate::record::range_tombstones::{RangeTombstones, TOMBSTONES_KIND};
use crate::record::value::{Origin, RawValue};
use crate::schema::MARKER;
use crate::time::{Hlc, Micros};

/// Values of the varint that begins a row.
///
/// Most rows of a key-value table have just the marker and [`FIRST_COLUMN`], both from the write of the record. Such
/// a row has a *short form*: [`header::SINGLE_CELL`] and the data of that column, or no bytes at all if both cells
/// are tombstones or trimmed. Invariant V4: the form depends only on the cells, never on the definition of the table.
pub(super) mod header {
    /// The row has no row tombstone.
    pub const NO_TOMBSTONE: u8 = 0;
    /// The row is in the short form.
    pub const SINGLE_CELL: u8 = 1;
    /// Added to the time of a row tombstone.
    pub const TOMBSTONE_BASE: u64 = 2;
}

/// Id of the first value column that a table is created with.
pub(super) const FIRST_COLUMN: u16 = 1;

/// Flag bits of an encoded cell.
pub(super) mod flags {
    pub const DATA: u8 = 1;
    /// The cell stores its own timestamp and origin, because they differ from the record's.
    pub const OWN_WRITE: u8 = 2;
    pub const EXPIRES: u8 = 4;
    /// The cell stores its own expiry time, because it differs from the record's.
    pub const OWN_EXPIRY: u8 = 8;
    /// All flags of a simple cell.
    pub const CELL: u8 = DATA | OWN_WRITE | EXPIRES | OWN_EXPIRY;
    /// Not a cell, but the block of a column's elements. No other flag is set.
    pub const BLOCK: u8 = 16;
    /// The element's timestamp differs from that of the previous one.
    pub const NEW_TIME: u8 = 32;
    /// The element's origin differs from that of the previous one.
    pub const NEW_ORIGIN: u8 = 64;
    /// All flags of an element.
    pub const ELEMENT: u8 = DATA | EXPIRES | OWN_EXPIRY | NEW_TIME | NEW_ORIGIN;
}

/// Origin reference of an element that is followed by the origin. A reference other than this and
/// [`ORIGIN_OF_RECORD`] is the offset of an earlier origin in the block.
pub(super) const ORIGIN_FOLLOWS: usize = 0;
/// Origin reference of an element that has the origin of the record.
pub(super) const ORIGIN_OF_RECORD: usize = 1;

/// Returns whether an encoded row is one insertion of the first column alone, like a put to a key-value table.
#[inline]
pub fn is_single_cell(row: &[u8]) -> bool {
    row.first() == Some(&header::SINGLE_CELL)
}

/// Returns the cell other than the marker, if a row has [a single cell](is_single_cell). Faster than a [`RawRow`].
#[inline]
pub fn single_cell(row: RawValue<'_>) -> Option<RawCell<'_>> {
    let [header::SINGLE_CELL, data @ ..] = row.data? else { return None };
    Some(RawCell { column: FIRST_COLUMN, path: &[], value: RawValue { data: Some(data), ..row } })
}

/// Returns the cell with `data` of a row in the short form. Without data it is a trimmed value, or a deletion if the
/// record has the expiry zero.
#[inline(always)]
pub(super) fn short_cell<'a>(record: RawValue<'_>, data: Option<&'a [u8]>) -> RawValue<'a> {
    let expires = record.expires.filter(|at| data.is_some() || *at > Micros(0));
    RawValue { origin: record.origin, written: record.written, expires, data }
}

/// Borrowed view of a cell.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RawCell<'a> {
    /// Column id.
    pub column: u16,
    /// Identifies an element within its column; empty for a simple cell.
    pub path: &'a [u8],
    /// Value or tombstone.
    pub value: RawValue<'a>,
}

impl<'a> RawCell<'a> {
    /// Returns the key by which the cells of a row are sorted.
    #[inline]
    pub(in crate::record) fn key(&self) -> (u16, &'a [u8]) {
        (self.column, self.path)
    }
}

/// An entry of an encoded row. A multi-cell column can have both: its tombstone, and then its elements.
#[derive(Clone, Copy, Debug)]
pub enum RawColumn<'a> {
    /// The cell with the empty path.
    Cell(RawValue<'a>),
    /// The block of elements, with the origin, timestamp and expiry of the record; see [`RawElements`].
    Elements(RawValue<'a>),
}

/// Cursor over the elements of one column, including deleted and expired ones.
#[derive(Clone, Debug)]
pub struct RawElements<'a> {
    block: RawValue<'a>,
    reader: ByteReader<'a>,
    /// Path, timestamp and origin of the previous element.
    path: &'a [u8],
    written: Hlc,
    origin: Origin,
}

impl<'a> RawElements<'a> {
    /// Opens the block of a [`RawColumn::Elements`].
    #[inline]
    pub fn new(block: RawValue<'a>) -> RawElements<'a> {
        let reader = ByteReader::from_slice(block.data.unwrap_or_default());
        RawElements { block, reader, path: &[], written: block.written, origin: block.origin }
    }

    /// Returns the next element with its path, in ascending order; `None` at the end of the block.
    ///
    /// # Errors
    ///
    /// Fails if the element is malformed or out of order.
    #[inline(always)]
    pub fn next_element(&mut self) -> Result<Option<(&'a [u8], RawValue<'a>)>, DecodeError> {
        if self.reader.remaining() == 0 {
            return Ok(None);
        }
        let bits = self.reader.u8("element flags")?;
        let path = self.reader.slice("path")?;
        if bits & !flags::ELEMENT != 0 || path <= self.path {
            return Err(self.reader.error("element: out of order or with unknown flags"));
        }
        self.path = path;

        if bits & flags::NEW_TIME != 0 {
            let zigzag = self.reader.varint("write time")?;
            self.written.0 = self.written.0.wrapping_add(unzigzag(zigzag));
        }
        if bits & flags::NEW_ORIGIN != 0 {
            self.origin = self.read_origin()?;
        }

        let write = RawValue { origin: self.origin, written: self.written, ..self.block };
        Ok(Some((path, read_content(&mut self.reader, bits, write)?)))
    }

    /// Returns the bytes of the elements that have not been read.
    fn unread(&self) -> &'a [u8] {
        let block = self.block.data.unwrap_or_default();
        &block[block.len() - self.reader.remaining()..]
    }

    /// Moves two cursors whose last elements were equal past some of the next ones that have the same bytes in both.
    /// Stops before the first for which `may_skip` is false.
    #[inline]
    fn skip_shared(&mut self, other: &mut RawElements<'a>, mut may_skip: impl FnMut() -> bool) {
        let shared = shared_prefix(self.unread(), other.unread());
        let mut reader = ByteReader::from_slice(shared);
        let mut next = || {
            let bits = reader.u8("element flags").ok().filter(|bits| bits & flags::NEW_ORIGIN == 0)?;
            let path = reader.slice("path").ok()?;
            let zigzag = if bits & flags::NEW_TIME != 0 { reader.varint("write time").ok()? } else { 0 };
            read_content(&mut reader, bits, self.block).ok()?;
            may_skip().then(|| (path, unzigzag(zigzag), reader.remaining()))
        };
        let (mut path, mut written, mut left) = (self.path, self.written, shared.len());
        while let Some(element) = next() {
            (path, written.0, left) = (element.0, written.0.wrapping_add(element.1), element.2);
        }
        for cursor in [self, other] {
            cursor.reader = ByteReader::from_slice(&cursor.unread()[shared.len() - left..]);
            (cursor.path, cursor.written) = (path, written);
        }
    }

    fn read_origin(&mut self) -> Result<Origin, DecodeError> {
        let bad = self.reader.error("origin reference");
        match usize::try_from(self.reader.varint("origin reference")?) {
            Ok(ORIGIN_FOLLOWS) => Origin::read(&mut self.reader),
            Ok(ORIGIN_OF_RECORD) => Ok(self.block.origin),
            offset => offset
                .ok()
                .and_then(|at| self.block.data?.get(at..)?.first_chunk().copied())
                .map(Origin::from_bytes)
                .ok_or(bad),
        }
    }
}

/// Returns a common prefix, in whole blocks of 32 bytes. It has at most 2 KiB, so that a call takes constant time.
#[inline]
pub(in crate::record) fn shared_prefix<'a>(one: &'a [u8], other: &[u8]) -> &'a [u8] {
    let blocks = one.as_chunks::<32>().0.iter().zip(other.as_chunks::<32>().0);
    &one[..32 * blocks.take(64).take_while(|(a, b)| a == b).count()]
}

/// Reads the expiry and data of a cell. `write` has its origin and timestamp, and the expiry of the record.
#[inline(always)]
fn read_content<'a>(
    reader: &mut ByteReader<'a>,
    bits: u8,
    write: RawValue<'a>,
) -> Result<RawValue<'a>, DecodeError> {
    let has = |bit: u8| bits & bit != 0;
    let expires = match (has(flags::EXPIRES), has(flags::OWN_EXPIRY)) {
        (false, _) => None,
        (true, true) => Some(Micros(reader.varint("expiry")?)),
        (true, false) => write.expires,
    };
    let data = if has(flags::DATA) { Some(reader.slice("cell")?) } else { None };
    Ok(RawValue { expires, data, ..write })
}

/// Summary of the cells and tombstones of a row.
pub(crate) struct RowTimes {
    /// Earliest write time.
    pub earliest: Hlc,
    /// Latest local deletion time.
    pub local_deletion: Micros,
    /// Earliest expiry of a value or local deletion time of a tombstone; `None` if the row has neither.
    pub dead_min: Option<Micros>,
    pub has_elements: bool,
    pub has_floor: bool,
}

/// Cursor over the cells of an encoded row.
#[derive(Clone, Debug)]
pub struct RawRow<'a> {
    /// Time and origin of the latest row tombstone.
    pub deleted: Option<(Hlc, Origin)>,
    record: RawValue<'a>,
    reader: ByteReader<'a>,
    remaining: usize,
    /// Whether the row is in the [short form](header).
    is_short: bool,
    /// Column of the previous entry, and whether that was a block.
    previous: Option<(u16, bool)>,
    /// Block that [`RawRow::next_cell`] is reading.
    elements: Option<(u16, RawElements<'a>)>,
}

impl<'a> RawRow<'a> {
    /// Opens the row that is the payload of a record's value.
    ///
    /// # Errors
    ///
    /// Fails if the start of the row is malformed.
    #[inline]
    pub fn open(record: RawValue<'a>) -> Result<RawRow<'a>, DecodeError> {
        let reader = ByteReader::from_slice(&[]);
        let mut row = RawRow {
            deleted: None,
            record,
            reader,
            remaining: 0,
            is_short: false,
            previous: None,
            elements: None,
        };

        match record.data {
            None => row.deleted = Some((record.written, record.origin)),
            Some([] | [header::SINGLE_CELL, ..]) => {
                row.is_short = true;
                row.remaining = 2;
            }
            Some(payload) => {
                row.reader = ByteReader::from_slice(payload);
                if let Some(at) = row.reader.varint("row tombstone")?.checked_sub(header::TOMBSTONE_BASE) {
                    row.deleted = Some((Micros(at), Origin::read(&mut row.reader)?));
                }
                row.remaining = row.reader.count(2, "cells")?;
            }
        }
        Ok(row)
    }

    /// Returns the number of simple cells and blocks of elements that have not been read.
    pub fn remaining(&self) -> usize {
        self.remaining
    }

    /// Returns the next entry with its column id, without reading the elements of a block; `None` at the end.
    ///
    /// # Errors
    ///
    /// Fails if the entry is malformed or out of order, or if bytes follow the last one.
    #[inline(always)]
    pub fn next_column(&mut self) -> Result<Option<(u16, RawColumn<'a>)>, DecodeError> {
        if self.remaining == 0 {
            return match self.unread() {
                [] | [TOMBSTONES_KIND, ..] => Ok(None),
                _ => Err(self.reader.error("end of row")),
            };
        }
        if self.is_short {
            return Ok(Some(self.next_of_short_form()));
        }

        let reader = &mut self.reader;
        let bad = reader.error("cell: out of order or with unknown flags");
        let column = u16::try_from(reader.varint("column")?).ok();
        let bits = reader.u8("cell flags")?;
        let is_block = bits == flags::BLOCK;
        let is_known = is_block || bits & !flags::CELL == 0;
        let column =
            column.filter(|column| is_known && self.previous < Some((*column, is_block))).ok_or(bad)?;
        self.previous = Some((column, is_block));
        self.remaining -= 1;

        let mut write = self.record;
        if is_block {
            write.data = Some(reader.slice("elements")?);
            return Ok(Some((column, RawColumn::Elements(write))));
        }
        if bits & flags::OWN_WRITE != 0 {
            write.written = Micros(reader.varint("write time")?);
            write.origin = Origin::read(reader)?;
        }
        Ok(Some((column, RawColumn::Cell(read_content(reader, bits, write)?))))
    }

    #[inline(always)]
    fn next_of_short_form(&mut self) -> (u16, RawColumn<'a>) {
        self.remaining -= 1;
        let data = self.record.data.and_then(|payload| payload.get(1..));
        let (column, data) =
            if self.remaining == 0 { (FIRST_COLUMN, data) } else { (MARKER, data.map(|_| &[][..])) };
        (column, RawColumn::Cell(short_cell(self.record, data)))
    }

    /// Returns the next cell in order of column and path; `None` at the end of the row.
    ///
    /// # Errors
    ///
    /// Fails if the cell is malformed or out of order, or if bytes follow the last one.
    #[inline]
    pub fn next_cell(&mut self) -> Result<Option<RawCell<'a>>, DecodeError> {
        loop {
            if let Some((column, elements)) = &mut self.elements
                && let Some((path, value)) = elements.next_element()?
            {
                return Ok(Some(RawCell { column: *column, path, value }));
            }
            match self.next_column()? {
                None => return Ok(None),
                Some((column, RawColumn::Cell(value))) => {
                    return Ok(Some(RawCell { column, path: &[], value }));
                }
                Some((column, RawColumn::Elements(block))) => {
                    self.elements = Some((column, RawElements::new(block)))
                }
            }
        }
    }

    /// Moves two cursors whose last cells were equal past some of the elements that follow in both, without decoding them
    /// twice. Stops before the first for which `may_skip` is false.
    #[inline]
    pub(in crate::record) fn skip_shared(&mut self, other: &mut RawRow<'a>, may_skip: impl FnMut() -> bool) {
        if let (Some((_, own)), Some((_, others))) = (&mut self.elements, &mut other.elements)
            && own.block.expires == others.block.expires
        {
            own.skip_shared(others, may_skip);
        }
    }

    /// Returns the bytes that have not been read. After the last cell, these are the folded ranges.
    #[inline]
    pub(super) fn unread(&self) -> &'a [u8] {
        let payload = self.record.data.unwrap_or_default();
        &payload[payload.len() - self.reader.remaining()..]
    }

    /// Returns the stored size in bytes from which a row rejects this one as a client's write: [`ROW_BYTES_MAX`] if
    /// it sets an element of a column that it does not overwrite, and otherwise [`ROW_BYTES_HARD_MAX`]. Returns
    /// `None` if it has no elements or is malformed.
    pub fn size_limit(mut self) -> Option<usize> {
        let mut cleared = None;
        while let Some(RawCell { column, path, value }) = self.next_cell().ok()? {
            if path.is_empty() {
                cleared = Some(column);
            } else if value.data.is_some() && cleared != Some(column) && self.deleted.is_none() {
                return Some(ROW_BYTES_MAX);
            }
        }
        self.elements.map(|_| ROW_BYTES_HARD_MAX)
    }

    /// Reads all cells, and returns their times.
    pub(crate) fn times(mut self) -> Result<RowTimes, DecodeError> {
        let mut dead_min = self.deleted.map(|(_, origin)| origin.local_deletion_time());
        let mut local_deletion = dead_min.unwrap_or_default();
        let mut earliest = self.deleted.map_or(self.record.written, |(at, _)| at);

        while let Some(RawCell { value: cell, .. }) = self.next_cell()? {
            earliest = earliest.min(cell.written);
            let Some(at) = cell.dead_at() else { continue };
            dead_min = Some(dead_min.map_or(at, |min| min.min(at)));
            if cell.data.is_none() {
                local_deletion = local_deletion.max(at);
            }
        }

        let has_floor = !self.unread().is_empty();
        if has_floor {
            earliest = earliest.min(RangeTombstones::written_min_of(self.unread())?);
        }
        Ok(RowTimes { earliest, local_deletion, dead_min, has_elements: self.elements.is_some(), has_floor })
    }

    /// Returns the highest floor of any column, without reading the elements; `None` if the row is malformed.
    pub(crate) fn floor_max(mut self) -> Option<Hlc> {
        while self.next_column().ok()?.is_some() {}
        let folded @ [_, ..] = self.unread() else { return None };
        RangeTombstones::decode(folded).ok()?.written_max()
    }

    /// Returns whether this row has a later cell for every cell of `older`, and at least its row tombstone,
    /// so that merging the two yields this row.
    pub(super) fn overwrites(mut self, mut older: RawRow<'_>) -> Result<bool, DecodeError> {
        while let Some(old) = older.next_cell()? {
            loop {
                match self.next_cell()? {
                    Some(new) if new.key() < old.key() => {}
                    Some(new) if new.key() == old.key() && new.value.written > old.value.written => break,
                    _ => return Ok(false),
                }
            }
        }
        Ok(self.deleted >= older.deleted && older.unread().is_empty())
    }
}

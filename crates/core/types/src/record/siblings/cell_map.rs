//! The cell map: cells of any writes of one row, each with the dot of its write.
//!
//! It is the dot map of Almeida, Shoker and Baquero (2018, "Delta state replicated data types"). The cells are stored
//! as ordinary [rows](crate::record::row), with their dots beside them, so reads, filters and indexes need no other
//! decoder. The n-th cell of each place, in the order of dots, is in the n-th row. A map without concurrent cells is thus
//! one row. `design/formats.md` has the encoding.

use crate::codec::{ByteReader, DecodeError, put_bytes, put_varint, unzigzag, zigzag};
use crate::ids::{Actor, Generation, HostId};
use crate::record::row::{AsRawCell, RawCell, RawRow, encode_sorted, shared_prefix};
use crate::record::value::{Origin, RawValue, RecordValue};
use crate::version::Dot;
use bytes::Bytes;
use smallvec::SmallVec;
use std::cmp::Ordering;

/// Minimum encoded size of an actor: its host id and a varint.
const ACTOR_BYTES_MIN: usize = 17;

/// A cell with the write that set it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct DottedCell<'a> {
    pub dot: Dot,
    /// Rises with every renewal of the cell's TTL, from zero.
    pub renewal: u64,
    /// The cell, with the origin [`Origin::Client`].
    pub cell: RawCell<'a>,
}

impl<'a> DottedCell<'a> {
    pub fn new(dot: Dot, mut cell: RawCell<'a>) -> DottedCell<'a> {
        cell.value.origin = Origin::Client;
        DottedCell { dot, renewal: 0, cell }
    }

    /// Compares by place, and then by dot.
    #[inline]
    pub fn order(&self, other: &DottedCell<'_>) -> Ordering {
        self.cell.key().cmp(&other.cell.key()).then_with(|| self.dot.cmp(&other.dot))
    }

    /// Returns the key by which the greater of two copies of one cell wins a merge: the later renewal, the later
    /// expiry, and then the [trimmed](crate::record::trim) copy.
    #[inline]
    fn rank(&self) -> impl Ord + use<'a> {
        let RawValue { written, expires, data, .. } = self.cell.value;
        (self.renewal, expires, data.is_none(), written, data)
    }
}

impl AsRawCell for DottedCell<'_> {
    #[inline]
    fn as_raw(&self) -> RawCell<'_> {
        self.cell
    }
}

/// An encoded cell map, which has at least one cell.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct CellMap {
    pub bytes: Bytes,
    /// The rows in `bytes`.
    pub rows: SmallVec<RecordValue, 1>,
}

impl CellMap {
    /// Opens an encoded map; `None` if there are no bytes. Like any rows, its own are checked only when they are read.
    pub fn open(bytes: Bytes) -> Result<Option<Box<CellMap>>, DecodeError> {
        let mut rows = SmallVec::new();
        read_layers(&bytes, |RawValue { written, expires, data, .. }, _| {
            rows.push(RecordValue { written, expires, data: data.map(|data| bytes.slice_ref(data)) });
        })?;
        Ok((!bytes.is_empty()).then(|| Box::new(CellMap { bytes, rows })))
    }

    /// Returns the map of cells that are in [order](DottedCell::order); `None` if there are none.
    pub fn of(cells: &[DottedCell<'_>]) -> Option<Box<CellMap>> {
        CellMap::open(encode(cells).into()).expect("an encoded map is well-formed")
    }
}

/// Reads an encoded map, calls `visitor` with each row and its encoded dots, and returns the encoded actors.
#[inline]
pub fn read_layers<'a>(
    map: &'a [u8],
    mut visitor: impl FnMut(RawValue<'a>, &'a [u8]),
) -> Result<&'a [u8], DecodeError> {
    if map.is_empty() {
        return Ok(map);
    }
    let mut reader = ByteReader::from_slice(map);
    let actors = reader.slice("actors of cells")?;
    loop {
        let row = RawValue::read(&mut reader, Origin::Client)?;
        let dots = reader.slice("dots of cells")?;
        if row.data.is_none() || dots.is_empty() || actors.len() < ACTOR_BYTES_MIN {
            return Err(reader.error("cell map: row without cells"));
        }
        visitor(row, dots);
        if reader.remaining() == 0 {
            return Ok(actors);
        }
    }
}

/// Cursor over one row of a map.
struct Layer<'a> {
    row: RawRow<'a>,
    /// The dots that have not been read.
    dots: &'a [u8],
    /// Counter and renewal number of the last dot that was read.
    last: (u64, u64),
    /// The current cell; `None` at the end.
    cell: Option<DottedCell<'a>>,
}

/// Reads the index of a cell's actor, and its counter and renewal number, given those of the `last` cell.
#[inline(always)]
fn read_dot(dots: &mut ByteReader<'_>, last: (u64, u64)) -> Result<(u64, (u64, u64)), DecodeError> {
    let head = dots.varint("actor of a cell")?;
    let counter = last.0.wrapping_add(unzigzag(dots.varint("counter of a cell")?));
    let renewal = if head & 1 != 0 { dots.varint("renewal of a cell")? } else { last.1 };
    Ok((head >> 1, (counter, renewal)))
}

impl<'a> Layer<'a> {
    #[inline(always)]
    fn advance(&mut self, actors: &[Actor]) -> Result<(), DecodeError> {
        let mut dots = ByteReader::from_slice(self.dots);
        let Some(cell) = self.row.next_cell()? else {
            self.cell = None;
            return dots.finish("dots of cells");
        };
        let (index, last @ (counter, renewal)) = read_dot(&mut dots, self.last)?;
        let actor = usize::try_from(index).ok().and_then(|index| actors.get(index));
        let actor = *actor.ok_or_else(|| dots.error("actor of a cell"))?;
        (self.dots, self.last) = (&self.dots[self.dots.len() - dots.remaining()..], last);
        self.cell = Some(DottedCell { dot: Dot { actor, counter }, renewal, cell });
        Ok(())
    }

    /// Lets the next `advance` of two layers with the same actors and the same current element skip some more of those.
    #[inline]
    fn skip_shared(&mut self, other: &mut Layer<'a>) {
        let shared = shared_prefix(self.dots, other.dots);
        let (mut dots, mut last, mut left) = (ByteReader::from_slice(shared), self.last, shared.len());
        self.row.skip_shared(&mut other.row, || {
            read_dot(&mut dots, last).map(|(_, next)| (last, left) = (next, dots.remaining())).is_ok()
        });
        for layer in [self, other] {
            (layer.dots, layer.last) = (&layer.dots[shared.len() - left..], last);
        }
    }
}

/// Cursor over the cells of an encoded map, in [order](DottedCell::order).
struct MapCursor<'a> {
    actors: SmallVec<Actor, 4>,
    layers: Vec<Layer<'a>>,
    /// Index of the layer with the current cell.
    at: usize,
}

impl<'a> MapCursor<'a> {
    fn open(map: &'a [u8]) -> Result<MapCursor<'a>, DecodeError> {
        let mut rows = SmallVec::<_, 1>::new();
        let mut reader = ByteReader::from_slice(read_layers(map, |row, dots| rows.push((row, dots)))?);
        let mut cursor = MapCursor { actors: SmallVec::new(), layers: Vec::with_capacity(rows.len()), at: 0 };
        while reader.remaining() > 0 {
            let host = HostId(reader.array("actor: host")?);
            cursor.actors.push(Actor { host, generation: Generation(reader.varint("actor: generation")?) });
        }
        for (row, dots) in rows {
            let mut layer = Layer { row: RawRow::open(row)?, dots, last: (0, 0), cell: None };
            layer.advance(&cursor.actors)?;
            cursor.layers.push(layer);
        }
        Ok(cursor)
    }

    #[inline(always)]
    fn cell(&self) -> Option<&DottedCell<'a>> {
        self.layers.get(self.at)?.cell.as_ref()
    }

    /// Moves to the next cell. There must be a current one.
    #[inline(always)]
    fn advance(&mut self) -> Result<(), DecodeError> {
        let (layer, deeper) = self.layers[self.at..].split_first_mut().expect("there is a current cell");
        self.at = match deeper.first().and_then(|next| next.cell.as_ref().zip(layer.cell.as_ref())) {
            Some((next, own)) if next.cell.key() == own.cell.key() && next.dot > own.dot => self.at + 1,
            _ => 0,
        };
        layer.advance(&self.actors)
    }
}

/// Returns the cells of an encoded map in [order](DottedCell::order).
pub(super) fn decode(map: &[u8]) -> Result<Vec<DottedCell<'_>>, DecodeError> {
    let mut cursor = MapCursor::open(map)?;
    // A dot takes at least two bytes. The spare room is for the first cells, and for those that a write adds.
    let mut cells = Vec::with_capacity(cursor.layers.iter().map(|layer| layer.dots.len() / 2 + 3).sum());
    while let Some(cell) = cursor.cell() {
        cells.push(*cell);
        cursor.advance()?;
    }
    Ok(cells)
}

/// Returns the canonical encoding of cells that are in [order](DottedCell::order). It is empty if there are none.
fn encode(cells: &[DottedCell<'_>]) -> Vec<u8> {
    debug_assert!(cells.is_sorted_by(|a, b| a.order(b).is_le()), "invariant V6: a map has one encoding");
    let mut out = Vec::new();
    if cells.is_empty() {
        return out;
    }

    let mut actors = SmallVec::<Actor, 4>::new();
    for cell in cells {
        if let Err(at) = actors.binary_search(&cell.dot.actor) {
            actors.insert(at, cell.dot.actor);
        }
    }
    let mut table = Vec::with_capacity(actors.len() * size_of::<Actor>());
    for actor in &actors {
        table.extend_from_slice(&actor.host.0);
        put_varint(&mut table, actor.generation.0);
    }
    put_bytes(&mut out, &table);

    let is_same_place = |a: &DottedCell<'_>, b: &DottedCell<'_>| {
        // Neighbouring paths mostly differ at their ends, which saves a call.
        a.cell.path.last() == b.cell.path.last() && a.cell.key() == b.cell.key()
    };
    if !cells.windows(2).any(|pair| is_same_place(&pair[0], &pair[1])) {
        put_layer(&mut out, cells, &actors);
        return out;
    }
    let mut layers: Vec<Vec<DottedCell<'_>>> = Vec::new();
    for of_place in cells.chunk_by(is_same_place) {
        layers.resize_with(layers.len().max(of_place.len()), Vec::new);
        for (layer, cell) in layers.iter_mut().zip(of_place) {
            layer.push(*cell);
        }
    }
    for layer in &layers {
        put_layer(&mut out, layer, &actors);
    }
    out
}

fn put_layer(out: &mut Vec<u8>, cells: &[DottedCell<'_>], actors: &[Actor]) {
    let mut dots = Vec::with_capacity(4 * cells.len());
    let (mut counter, mut renewal, mut index) = (0, 0, 0);
    for cell in cells {
        if actors[index] != cell.dot.actor {
            index = actors.partition_point(|actor| *actor < cell.dot.actor);
        }
        put_varint(&mut dots, (index as u64) << 1 | u64::from(cell.renewal != renewal));
        let delta = cell.dot.counter.wrapping_sub(counter);
        put_varint(&mut dots, zigzag(delta));
        if cell.renewal != renewal {
            put_varint(&mut dots, cell.renewal);
        }
        (counter, renewal) = (cell.dot.counter, cell.renewal);
    }

    let written = cells.iter().map(|cell| cell.cell.value.written).max().unwrap_or_default();
    let row = encode_sorted(cells, written);
    out.reserve(row.data_bytes() + dots.len() + 32);
    row.encode(out);
    put_bytes(out, &dots);
}

/// The merge of two encoded maps.
pub struct MapJoin {
    /// Whether it equals the first map, and whether it equals the second.
    pub equals: [bool; 2],
    /// Its encoding, if it equals neither.
    new: Vec<u8>,
}

impl MapJoin {
    /// Returns the encoding, given the maps that were merged.
    pub fn bytes<'a>(&'a self, maps: [&'a [u8]; 2]) -> &'a [u8] {
        self.equals.iter().position(|equals| *equals).map_or(&self.new, |which| maps[which])
    }
}

/// Merges the maps of two records. A cell stays if both have it, or if the record that lacks it `spares` the cells of
/// its write: it has not seen that write, or has it as a whole row. `spares` is given the index of that record.
#[inline]
pub fn join_maps(maps: [&[u8]; 2], spares: impl Fn(usize, Dot) -> bool) -> MapJoin {
    let join = || {
        // Most merges equal one of the maps, and need no cell copied.
        let equals = merge_cells(maps, &spares, None)?;
        let mut cells = Vec::new();
        if equals == [false; 2] {
            merge_cells(maps, &spares, Some(&mut cells))?;
        }
        Ok::<_, DecodeError>(MapJoin { equals, new: encode(&cells) })
    };
    // A corrupt map is left for reads to report.
    let greater = || MapJoin { equals: [maps[0] > maps[1], maps[0] < maps[1]], new: Vec::new() };
    if maps[0] == maps[1] {
        MapJoin { equals: [true; 2], new: Vec::new() }
    } else {
        join().unwrap_or_else(|_| greater())
    }
}

/// Returns [`MapJoin::equals`] for two maps, and adds the cells of their merge to `kept`.
fn merge_cells<'a>(
    maps: [&'a [u8]; 2],
    spares: &impl Fn(usize, Dot) -> bool,
    mut kept: Option<&mut Vec<DottedCell<'a>>>,
) -> Result<[bool; 2], DecodeError> {
    let mut cursors = [MapCursor::open(maps[0])?, MapCursor::open(maps[1])?];
    // Versions of a large collection mostly have the same bytes.
    let skips = kept.is_none() && cursors[0].actors == cursors[1].actors;
    let mut keep = |cell: &DottedCell<'a>| kept.iter_mut().for_each(|cells| cells.push(*cell));
    let mut equals = [true; 2];
    loop {
        let (which, cell) = match [cursors[0].cell(), cursors[1].cell()] {
            [None, None] => return Ok(equals),
            [Some(a), None] => (0, a),
            [None, Some(b)] => (1, b),
            [Some(a), Some(b)] => match a.order(b) {
                Ordering::Less => (0, a),
                Ordering::Greater => (1, b),
                Ordering::Equal => {
                    let rank = a.rank().cmp(&b.rank());
                    keep(if rank.is_ge() { a } else { b });
                    equals = [equals[0] && rank.is_ge(), equals[1] && rank.is_le()];
                    if skips
                        && rank.is_eq()
                        && !a.cell.path.is_empty()
                        && let [one, other] = &mut cursors
                        && let ([one], [other]) = (&mut one.layers[..], &mut other.layers[..])
                    {
                        one.skip_shared(other);
                    }
                    cursors[0].advance()?;
                    cursors[1].advance()?;
                    continue;
                }
            },
        };
        if spares(1 - which, cell.dot) {
            keep(cell);
            equals[1 - which] = false;
        } else {
            equals[which] = false;
        }
        cursors[which].advance()?;
    }
}

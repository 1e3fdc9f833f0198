//! Random histories of one row on three replicas. Every record must have exactly the cells that its history leaves: a
//! write removes those that it has seen, in the places that it changes. The history is kept without dots.

use bytes::Bytes;
use dunlin_types::mutation::{ElementChange, ElementOperation};
use dunlin_types::random::SeededRng;
use dunlin_types::record::row::{Row, RowCell};
use dunlin_types::record::trim::{trim_dropped, trim_expired};
use dunlin_types::record::{Origin, SiblingSet, own_row};
use dunlin_types::schema::{ColumnKind, ColumnType, Columns};
use dunlin_types::{
    Actor, ConflictMode, Context, Dot, DotInterval, Generation, HostId, Micros, Record, RecordBytes,
    RecordValue, TableDef, TableId,
};
use std::collections::{BTreeMap, BTreeSet};

/// A column, and the path of an element or 0.
pub type Place = (u16, u8);
/// A cell, named by its write and place.
type CellId = (usize, Place);

pub const A: Place = (1, 0);
pub const B: Place = (2, 0);
/// The assignment of the map.
pub const MAP: Place = (3, 0);
pub const X: Place = (3, 1);
pub const Y: Place = (3, 2);
const PLACES: [Place; 5] = [A, B, MAP, X, Y];

pub fn table() -> TableDef {
    let regular = |name| (name, ColumnType::Text, ColumnKind::Regular);
    let columns =
        [("k", ColumnType::Text, ColumnKind::PartitionKey), regular("a"), regular("b"), regular("m")];
    TableDef::new(TableId(1), "ks", "t", Columns::new(columns).unwrap(), ConflictMode::Siblings)
}

pub fn actor(host: u8) -> Actor {
    Actor { host: HostId([host + 1; 16]), generation: Generation(1) }
}

/// Returns what a client sends to give places these values. `None` is a null, an assignment, or a removal.
pub fn changes(places: &[(Place, Option<u8>)], written: u64, expires: Option<Micros>) -> RecordValue {
    let data = |value: &Option<u8>| value.map(|byte| Bytes::from(vec![byte]));
    let (simple, elements): (Vec<_>, Vec<_>) = places.iter().partition(|((_, path), _)| *path == 0);
    let cells: Vec<_> = simple.iter().map(|((column, _), value)| (*column, data(value))).collect();
    let element = |((column, path), value): &(Place, Option<u8>)| ElementChange {
        column: *column,
        operation: ElementOperation::Set { path: vec![*path].into(), data: data(value) },
    };
    let elements: Vec<_> = elements.iter().map(element).collect();
    let row = Row::from_writes([(&cells[..], &elements[..], expires)].into_iter());
    RecordValue { written: Micros(written), ..row.to_value(Micros(0), Origin::Client) }
}

/// Returns a row of data format 6 that was written at `written`, with the value and write time of each cell.
pub fn old_row(host: u8, written: u64, cells: &[(Place, Option<u8>, u64)]) -> RecordValue {
    let origin = Origin::Node(actor(host).host);
    let cell = |&((column, path), value, at): &(Place, Option<u8>, u64)| RowCell {
        column,
        path: Vec::from_iter((path > 0).then_some(path)).into(),
        origin,
        value: RecordValue { written: Micros(at), expires: None, data: value.map(|byte| vec![byte].into()) },
    };
    cells.iter().map(cell).collect::<Row>().to_value(Micros(written), origin)
}

pub fn place_of(cell: &RowCell) -> Place {
    (cell.column, cell.path.first().copied().unwrap_or(0))
}

/// The effect of a write. The value of each of its cells is its index.
#[derive(Default)]
struct Write {
    sets: BTreeMap<Place, Option<Micros>>,
    removes: BTreeSet<CellId>,
    renews: BTreeMap<CellId, Option<Micros>>,
}

/// A record, and the writes whose effects it must have.
#[derive(Clone, Default)]
struct Copy {
    set: SiblingSet,
    history: BTreeSet<usize>,
}

impl Copy {
    fn merge(&mut self, other: &Copy) {
        let before = self.set.clone();
        self.set.merge(&other.set);
        assert_eq!(before.has_all_of(&other.set), before == self.set);
        self.history.extend(&other.history);
    }

    fn bytes(&self) -> RecordBytes {
        RecordBytes::from_record(&Record::Siblings(self.set.clone()))
    }
}

struct Run {
    rng: SeededRng,
    table: TableDef,
    now: u64,
    writes: Vec<Write>,
    replicas: [Copy; 3],
    /// Every record so far: what a client may have read, and a message that may still arrive.
    past: Vec<Copy>,
    /// The records of the renewals, each of which has read the earlier ones.
    decided: Copy,
}

impl Run {
    /// Starts with a row of data format 6 that has inherited two cells, of which a concurrent write has deleted one.
    fn new(seed: u64) -> Run {
        let (replicas, past, decided) = Default::default();
        let rng = SeededRng::new(seed, 0u64);
        let mut run = Run { rng, table: table(), now: 100, writes: Vec::new(), replicas, past, decided };
        if seed.is_multiple_of(3) {
            let update = old_row(5, 9, &[(A, Some(0), 1), (B, Some(0), 9), (X, Some(0), 1), (Y, Some(0), 1)]);
            let removal = old_row(6, 5, &[(Y, None, 5)]);
            let mut old = Copy { history: [0].into(), ..Copy::default() };
            for (host, value) in [(5, update), (6, removal)] {
                old.set.write(&Context::new(), actor(host), 1, value);
            }
            run.writes.push(Write { sets: [A, B, X].map(|place| (place, None)).into(), ..Write::default() });
            run.replicas = [(); 3].map(|()| old.clone());
        }
        run.past.push(run.replicas[0].clone());
        run
    }

    /// Returns the cells that a history leaves, with their expiries.
    fn expected(&self, history: &BTreeSet<usize>) -> BTreeMap<CellId, Option<Micros>> {
        let writes = || history.iter().map(|id| (*id, &self.writes[*id]));
        let mut cells = BTreeMap::new();
        for (id, write) in writes() {
            cells.extend(write.sets.iter().map(|(place, expires)| ((id, *place), *expires)));
        }
        for (cell, expires) in writes().flat_map(|(_, write)| &write.renews) {
            cells.entry(*cell).and_modify(|own| *own = *expires);
        }
        cells.retain(|cell, _| !writes().any(|(_, write)| write.removes.contains(cell)));
        cells
    }

    fn write(&mut self, host: u8) -> Copy {
        let (id, now) = (self.writes.len(), Micros(self.now));
        let value = Some(u8::try_from(id).unwrap());
        let is_whole = self.rng.chance(0.25);
        let places = match (is_whole, self.rng.below(8)) {
            (true, 0..3) => Vec::new(),
            (true, _) => vec![(A, value), (B, value), (MAP, None), (self.rng.pick(&[X, Y]), value)],
            (false, 0) => vec![(MAP, None), (self.rng.pick(&[X, Y]), value)],
            (false, 1) => vec![(A, value), (X, value)],
            (false, 2 | 3) => vec![(self.rng.pick(&PLACES), None)],
            (false, _) => vec![(self.rng.pick(&[A, B, X, Y]), value)],
        };
        let expires = self.rng.chance(0.3).then(|| Micros(self.now + self.rng.below(20)));
        let mut copy = self.replicas[usize::from(host)].clone();
        let read = self.past[self.rng.below(self.past.len() as u64) as usize].clone();
        let read = match self.rng.below(8) {
            0 => Copy::default(),
            1..4 => read,
            _ => copy.clone(),
        };

        let is_changed = |(column, path): Place| {
            is_whole || places.iter().any(|(place, _)| *place == (column, path) || *place == (column, 0))
        };
        let seen = read.history.iter().flat_map(|id| self.writes[*id].sets.keys().map(|place| (*id, *place)));
        let removes = seen.filter(|(_, place)| is_changed(*place)).collect();
        let sets =
            places.iter().filter(|(_, value)| value.is_some()).map(|(place, _)| (*place, expires)).collect();
        self.writes.push(Write { sets, removes, ..Write::default() });

        // The clocks of the writers are far apart.
        let changes = changes(&places, self.rng.between(10, 1000), expires);
        let dot = Dot { actor: actor(host), counter: self.now };
        if is_whole {
            let row = own_row(&self.table, dot, changes).unwrap();
            let value = if places.is_empty() { RecordValue::tombstone(row.written) } else { row };
            copy.set.convert(&self.table, read.set.seen(), now).unwrap();
            copy.set.write(read.set.seen(), dot.actor, dot.counter, value);
        } else {
            copy.merge(&read);
            copy.set.change(&self.table, read.set.seen(), (dot, &changes), (now, Micros(0))).unwrap();
            copy.set.cover(DotInterval { actor: dot.actor, first: 1, last: dot.counter });
        }
        copy.history.extend(read.history.iter().chain([&id]));
        copy
    }

    fn renew(&mut self, host: u8) -> Copy {
        let mut copy = self.replicas[usize::from(host)].clone();
        copy.merge(&self.decided);
        let (now, expires) =
            (Micros(self.now), self.rng.chance(0.8).then(|| Micros(self.now + self.rng.below(20))));
        let live = self.expected(&copy.history).into_iter().filter(|(_, own)| own.is_none_or(|at| at > now));
        copy.history.insert(self.writes.len());
        self.writes
            .push(Write { renews: live.map(|(cell, _)| (cell, expires)).collect(), ..Write::default() });
        copy.set.renew(&self.table, (Dot { actor: actor(9), counter: self.now }, now), expires, now).unwrap();
        self.decided = copy.clone();
        copy
    }

    fn step(&mut self) {
        self.now += 1;
        let host = self.rng.pick(&[0, 1, 2]);
        let record = match self.rng.below(20) {
            0..8 => self.write(host),
            8 | 9 => self.renew(host),
            10 | 11 => {
                let mut copy = self.replicas[usize::from(host)].clone();
                if let Some(trimmed) = trim_expired(copy.bytes().as_slice(), Micros(self.now)).unwrap() {
                    let Ok(Record::Siblings(set)) = Record::decode(&trimmed) else { panic!("not siblings") };
                    copy.set = set;
                }
                copy
            }
            _ => self.past[self.rng.below(self.past.len() as u64) as usize].clone(),
        };
        self.replicas[usize::from(host)].merge(&record);
        self.past.extend([record, self.replicas[usize::from(host)].clone()]);
    }

    fn check(&self, copy: &Copy, seed: u64) {
        let now = Micros(self.now);
        let mut expected = self.expected(&copy.history);
        expected.retain(|_, expires| expires.is_none_or(|at| at > now));
        let name = |cell: &RowCell| {
            Some(((usize::from(cell.value.visible(now)?[0]), place_of(cell)), cell.value.expires))
        };
        let stored = copy.set.cells(now).unwrap();
        assert_eq!(
            BTreeMap::from_iter(stored.iter().filter_map(|(_, cell)| name(cell))),
            expected,
            "seed {seed}"
        );

        let rows = copy.set.rows(now);
        assert_eq!(
            BTreeMap::from_iter(rows.iter().flat_map(Row::cells).filter_map(name)),
            expected,
            "seed {seed}"
        );
        let shares =
            |one: &RowCell| stored.iter().filter(|(_, cell)| place_of(cell) == place_of(one)).count() > 1;
        let rivals = BTreeSet::from_iter(stored.iter().filter(|(_, cell)| shares(cell)).map(|(dot, _)| dot));
        assert!(rows.len() <= rivals.len().max(1), "seed {seed}: {rows:?}");
    }
}

fn joined(a: &RecordBytes, b: &RecordBytes) -> RecordBytes {
    let mut both = a.clone();
    both.join(b).unwrap();
    both
}

#[test]
fn write_removes_exactly_the_cells_that_it_has_seen_in_its_places() {
    for seed in 0..300 {
        let mut run = Run::new(seed);
        for _ in 0..50 {
            run.step();
            run.check(run.past.last().unwrap(), seed);
        }
        let mut all = Copy::default();
        for copy in &run.past {
            all.merge(copy);
        }
        run.check(&all, seed);
    }
}

#[test]
fn merge_of_old_converted_renewed_and_trimmed_records_is_commutative_associative_and_idempotent() {
    for seed in 0..200 {
        let mut run = Run::new(seed);
        for _ in 0..40 {
            run.step();
        }
        for _ in 0..30 {
            let [a, b, c] = [(); 3].map(|()| {
                let bytes = run.past[run.rng.below(run.past.len() as u64) as usize].bytes();
                let dropped = trim_dropped(bytes.as_slice(), &[B.0]).filter(|_| run.rng.chance(0.2));
                dropped.map_or(bytes, RecordBytes::new)
            });
            let ab = joined(&a, &b);
            assert_eq!(joined(&b, &a), ab, "seed {seed}");
            assert_eq!(joined(&ab, &c), joined(&a, &joined(&b, &c)), "seed {seed}");
            assert_eq!(joined(&ab, &a), ab, "seed {seed}");

            let mut decoded = a.decode().unwrap();
            decoded.merge(&b.decode().unwrap());
            assert_eq!(RecordBytes::from_record(&decoded), ab, "seed {seed}");
            let mut out = Vec::new();
            let result = b.checked().unwrap().entries()[0].join_into(a.as_slice(), &mut out).unwrap();
            assert_eq!([a.as_slice(), b.as_slice(), &out][result as usize], ab.as_slice(), "seed {seed}");
        }
    }
}

#[test]
fn corrupt_cell_map_causes_no_panic() {
    for seed in 0..100 {
        let mut run = Run::new(seed);
        for _ in 0..20 {
            run.step();
        }
        let good = run.replicas[0].bytes();
        for _ in 0..50 {
            let mut bytes = good.as_slice().to_vec();
            let at = run.rng.below(bytes.len() as u64) as usize;
            bytes[at] = run.rng.pick(&[0, 1, 2, 16, 0x80, 0xff]);
            let bad = RecordBytes::new(bytes.into());
            assert_eq!(bad.check().is_ok(), bad.decode().is_ok(), "seed {seed}");
            if let Ok(Record::Siblings(set)) = bad.decode() {
                set.rows(Micros(0));
                assert!(joined(&good, &bad).check().is_ok(), "seed {seed}");
            }
        }
    }
}

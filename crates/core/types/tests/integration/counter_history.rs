//! Random histories of a row of two counters on three replicas. Each increment is another power of two, so a value names
//! the increments that count. They must be those of the record's history that no deletion in it has seen.

use crate::cell_history::actor;
use dunlin_types::mutation::ElementChange;
use dunlin_types::random::SeededRng;
use dunlin_types::record::row::{Row, counter};
use dunlin_types::record::{IncrementError, Origin, SiblingSet};
use dunlin_types::schema::{ColumnId, ColumnKind, ColumnType, Columns};
use dunlin_types::{
    Actor, ConflictMode, Dot, DotInterval, Generation, Micros, Record, RecordBytes, TableDef, TableId,
};

const COLUMNS: [ColumnId; 2] = [1, 2];

fn table() -> TableDef {
    let counter = |name| (name, ColumnType::Counter, ColumnKind::Regular);
    let columns = [("k", ColumnType::Text, ColumnKind::PartitionKey), counter("n"), counter("m")];
    TableDef::new(TableId(1), "ks", "t", Columns::new(columns).unwrap(), ConflictMode::Siblings)
}

/// A record, and its history: for each column, the sum of the increments in it, and of those that it has deleted.
#[derive(Clone, Default)]
struct Version {
    set: SiblingSet,
    added: [i64; 2],
    deleted: [i64; 2],
}

impl Version {
    fn merge(&mut self, other: &Version) {
        self.set.merge(&other.set);
        for at in 0..COLUMNS.len() {
            self.added[at] |= other.added[at];
            self.deleted[at] |= other.deleted[at];
        }
    }

    fn add(&mut self, dot: Dot, column: ColumnId, amount: i64) -> Result<(), IncrementError> {
        let mut changes = Row::default();
        let element = ElementChange { column, operation: counter::increment(amount) };
        changes.add_elements(Origin::Client, Micros(0), None, &[element]);
        self.set.increment(&table(), (dot, Micros(dot.counter)), &changes)?;
        self.set.cover(DotInterval { first: 1, ..dot.into() });
        self.added[usize::from(column) - 1] |= amount;
        Ok(())
    }

    fn delete(&mut self, dot: Dot, columns: &[ColumnId]) {
        self.set.delete_counters(&table(), (dot, Micros(dot.counter)), |id| columns.contains(&id)).unwrap();
        self.set.cover(dot.into());
        for at in columns.iter().map(|column| usize::from(*column) - 1) {
            self.deleted[at] = self.added[at];
        }
    }

    fn values(&self) -> [Option<i64>; 2] {
        let rows = self.set.rows(Micros(0));
        assert!(rows.len() <= 1, "counters have no siblings");
        COLUMNS.map(|column| {
            let cells = rows.first()?.cells().iter().filter(|cell| cell.column == column);
            counter::value(cells.map(|cell| (&cell.path[..], cell.value.data.as_deref())))
        })
    }

    fn check(&self, seed: u64) {
        let expected = [0, 1].map(|at| Some(self.added[at] & !self.deleted[at]).filter(|sum| *sum != 0));
        assert_eq!(self.values(), expected, "seed {seed}");
        assert_eq!(self.set.has_shares(), expected != [None; 2], "seed {seed}");

        let record = Record::Siblings(self.set.clone());
        assert_eq!(Record::decode(&record.to_bytes()).unwrap(), record, "seed {seed}");
        let is_purgeable = RecordBytes::from_record(&record).view().unwrap().purgeable_at().is_some();
        assert!(self.set.seen().is_empty() || is_purgeable == (expected == [None; 2]), "seed {seed}");
    }
}

/// Runs one history with late, repeated and lost messages, and with crashes before a node has stored its own write.
fn run(seed: u64) {
    let mut rng = SeededRng::new(seed, 0_u64);
    let mut replicas = [Version::default(), Version::default(), Version::default()];
    let mut actors = [0, 1, 2].map(actor);
    let mut sent: Vec<Version> = Vec::new();
    let deletion_rate = rng.pick(&[0.1, 0.3, 0.5]);

    for counter in 1..63 {
        let node = rng.pick(&[0, 1, 2]);
        let mut version = replicas[node].clone();
        if rng.chance(deletion_rate) {
            version.merge(&replicas[rng.pick(&[node, 0, 1, 2])]);
            let columns = rng.pick(&[&COLUMNS[..], &COLUMNS[..1], &COLUMNS[1..]]);
            version.delete(Dot { actor: actors[node].non_replica_actor(), counter }, columns);
        } else {
            version.add(Dot { actor: actors[node], counter }, rng.pick(&COLUMNS), 1 << counter).unwrap();
        }
        version.check(seed);
        if rng.chance(0.05) {
            actors[node] = Actor { generation: Generation(counter + 1), ..actors[node] };
        } else {
            replicas[node].merge(&version);
        }
        sent.push(version);

        while rng.chance(0.5) {
            let age = usize::try_from(rng.heavy_tail(0, counter - 1)).unwrap();
            let replica = &mut replicas[rng.pick(&[0, 1, 2])];
            replica.merge(&sent[sent.len() - 1 - age]);
            replica.check(seed);
        }
    }

    for replica in &mut replicas {
        sent.reverse();
        for version in &sent {
            replica.merge(version);
        }
        replica.check(seed);
    }
    assert!(replicas.iter().all(|replica| replica.set == replicas[0].set), "seed {seed}");
}

#[test]
fn value_is_the_sum_of_the_increments_that_no_deletion_has_seen() {
    (0..60).for_each(run);
}

#[test]
fn increments_and_deletions_of_one_actor_do_not_accumulate() {
    let mut version = Version::default();
    for counter in 1..50 {
        version.add(Dot { actor: actor(0), counter: 2 * counter }, 1, 1).unwrap();
        version.add(Dot { actor: actor(0), counter: 2 * counter + 1 }, 1, 1).unwrap();
        assert_eq!(version.values(), [Some(2), None]);
        version.delete(Dot { actor: actor(1), counter }, &COLUMNS);
        assert_eq!((version.set.rows(Micros(0))[0].cells().len(), version.set.values().len()), (1, 1));
    }
}

#[test]
fn only_the_value_can_overflow() {
    let mut version = Version::default();
    let dot = |host, counter| Dot { actor: actor(host), counter };
    for counter in 1..4 {
        version.add(dot(0, counter), 1, i64::MAX).unwrap();
        let before = version.set.clone();
        assert_eq!(version.add(dot(2, counter), 1, 1), Err(IncrementError::Overflow(1)));
        assert_eq!((version.values(), &version.set), ([Some(i64::MAX), None], &before));
        version.add(dot(1, counter), 1, -i64::MAX).unwrap();
        assert_eq!(version.values(), [Some(0), None]);
    }
}

#[test]
fn stored_paths_do_not_change() {
    let cells = |version: &Version| {
        let rows = version.set.rows(Micros(0));
        Vec::from_iter(rows[0].cells().iter().map(|cell| (cell.path.to_vec(), cell.value.data.clone())))
    };
    let run = [&[1; 16][..], &1_u64.to_be_bytes(), &7_u64.to_be_bytes()].concat();
    let total = 5_i64.to_be_bytes();

    let mut version = Version::default();
    version.add(Dot { actor: actor(0), counter: 7 }, 1, 2).unwrap();
    version.add(Dot { actor: actor(0), counter: 9 }, 1, 3).unwrap();
    assert_eq!(cells(&version), [([&[2], &run[..]].concat(), Some(total.to_vec().into()))]);
    version.delete(Dot { actor: actor(1), counter: 1 }, &COLUMNS);
    assert_eq!(cells(&version), [([&[3], &run[..], &9_u64.to_be_bytes(), &total].concat(), None)]);
}

//! Tests of version tracking against a slow reference model that stores full causal histories: every write to
//! a key, with the exact set of writes it had seen.

use dunlin_types::codec::ByteReader;
use dunlin_types::record::SiblingSet;
use dunlin_types::{Actor, Context, Dot, Generation, HostId, Micros, Record, RecordValue, TableId};
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};

type CausalHistory = BTreeSet<Dot>;

const REPLICAS: usize = 3;

#[derive(Clone, Debug)]
enum Op {
    /// A write at a replica, with an earlier context (indexed from the most recent) or none.
    Write { replica: usize, context: Option<usize> },
    /// A write coordinated without a local replica, then merged into a replica.
    Detached { replica: usize, context: usize },
    /// One replica's record is merged into another's.
    Merge { from: usize, to: usize },
    /// A client reads some replicas and keeps the merged context.
    Read { replicas: usize },
    /// A replica crashes, reverts to its last synced state and starts a new incarnation.
    Crash { replica: usize },
    /// A replica makes its current state durable; a later crash reverts to that state.
    Sync { replica: usize },
    /// All replicas are repaired and synced, and then one replica closes its earlier incarnations.
    Close { replica: usize },
}

fn ops() -> impl Strategy<Value = Vec<Op>> {
    let replica = 0..REPLICAS;
    let op = prop_oneof![
        4 => (replica.clone(), prop::option::of(0..6usize)).prop_map(|(replica, context)| Op::Write { replica, context }),
        1 => (replica.clone(), 0..6usize).prop_map(|(replica, context)| Op::Detached { replica, context }),
        4 => (replica.clone(), replica.clone()).prop_map(|(from, to)| Op::Merge { from, to }),
        3 => (1..1usize << REPLICAS).prop_map(|replicas| Op::Read { replicas }),
        1 => replica.clone().prop_map(|replica| Op::Crash { replica }),
        1 => replica.clone().prop_map(|replica| Op::Sync { replica }),
        1 => replica.prop_map(|replica| Op::Close { replica }),
    ];
    prop::collection::vec(op, 1..40)
}

/// State of one replica, in both the implementation and the reference model.
#[derive(Clone, Debug, Default)]
struct ModelReplica {
    set: SiblingSet,
    known: CausalHistory,
}

#[derive(Default)]
struct VersionModel {
    replicas: Vec<ModelReplica>,
    synced: Vec<ModelReplica>,
    generations: Vec<u64>,
    counters: Vec<u64>,
    /// Writes that each write had seen, excluding itself.
    pasts: BTreeMap<Dot, CausalHistory>,
    /// Contexts held by clients, each with the set of writes it represents.
    contexts: Vec<(Context, CausalHistory)>,
    /// Writes that were lost in a crash before being replicated, and whose incarnations have since been
    /// closed.
    lost: CausalHistory,
}

fn value(dot: Dot) -> RecordValue {
    RecordValue {
        written: Micros(dot.counter),
        expires: None,
        data: Some(format!("{dot:?}").into_bytes().into()),
    }
}

impl VersionModel {
    fn new() -> VersionModel {
        let copies = vec![ModelReplica::default(); REPLICAS];
        VersionModel {
            synced: copies.clone(),
            replicas: copies,
            generations: vec![1; REPLICAS],
            counters: vec![0; REPLICAS],
            ..VersionModel::default()
        }
    }

    fn context(&self, back: usize) -> (Context, CausalHistory) {
        self.contexts.iter().rev().nth(back).cloned().unwrap_or_default()
    }

    fn actor(&self, replica: usize) -> Actor {
        Actor { host: HostId([replica as u8 + 1; 16]), generation: Generation(self.generations[replica]) }
    }

    fn next_dot(&mut self, actor: Actor, replica: usize) -> Dot {
        // Counters are shared by all keys of an actor: this key sees gaps.
        self.counters[replica] += 1 + (self.counters[replica] % 3);
        Dot { actor, counter: self.counters[replica] }
    }

    fn apply(&mut self, op: &Op) {
        match *op {
            Op::Write { replica, context } => {
                let dot = self.next_dot(self.actor(replica), replica);
                let copy = &self.replicas[replica];
                let (given, mut seen) = match context {
                    Some(back) => self.context(back),
                    None => (copy.set.seen().clone(), copy.known.clone()),
                };
                let copy = &mut self.replicas[replica];
                copy.set.write(&given, dot.actor, dot.counter, value(dot));
                copy.known.extend(seen.iter().copied());
                copy.known.insert(dot);
                self.pasts.insert(dot, seen.clone());
                let mut returned = given;
                returned.add_dot(dot);
                seen.insert(dot);
                self.contexts.push((returned, seen));
            }
            Op::Detached { replica, context } => {
                let (given, mut seen) = self.context(context);
                let dot = self.next_dot(self.actor(replica).non_replica_actor(), replica);
                let set = SiblingSet::detached(&given, dot, value(dot));
                self.pasts.insert(dot, seen.clone());
                seen.insert(dot);
                let to = (replica + 1) % REPLICAS;
                self.replicas[to].set.merge(&set);
                self.replicas[to].known.extend(seen);
            }
            Op::Merge { from, to } => {
                let from = self.replicas[from].clone();
                self.replicas[to].set.merge(&from.set);
                self.replicas[to].known.extend(from.known);
            }
            Op::Read { replicas } => {
                let mut context = Context::new();
                let mut seen = CausalHistory::new();
                for (i, copy) in self.replicas.iter().enumerate().filter(|(i, _)| replicas & 1 << i != 0) {
                    assert!(i < REPLICAS);
                    context.join(copy.set.seen());
                    seen.extend(copy.known.iter().copied());
                }
                self.contexts.push((context, seen));
            }
            Op::Crash { replica } => {
                self.replicas[replica] = self.synced[replica].clone();
                self.generations[replica] += 1;
                self.counters[replica] = 0;
            }
            Op::Sync { replica } => self.synced[replica] = self.replicas[replica].clone(),
            Op::Close { replica } => {
                let mut all = ModelReplica::default();
                for copy in &self.replicas {
                    all.set.merge(&copy.set);
                    all.known.extend(copy.known.iter().copied());
                }
                self.replicas.fill(all);
                let now = self.actor(replica);
                let ended = |dot: &Dot| dot.actor.host == now.host && dot.actor.generation < now.generation;
                let copy = &mut self.replicas[replica];
                if now.generation.0 > 1 && !copy.set.values().iter().any(|(dot, _)| ended(dot)) {
                    let gone = self.pasts.keys().filter(|dot| ended(dot) && !copy.known.contains(dot));
                    self.lost.extend(gone.copied());
                    let last = Actor { generation: Generation(now.generation.0 - 1), ..now };
                    copy.set.close(last);
                    assert!(!copy.set.seen().is_open_before(now));
                }
                self.synced = self.replicas.clone();
            }
        }
    }

    fn check(&self) {
        for copy in &self.replicas {
            let superseded: CausalHistory =
                copy.known.iter().flat_map(|dot| self.pasts[dot].iter().copied()).collect();
            let expected: Vec<Dot> = copy.known.difference(&superseded).copied().collect();
            let found: Vec<Dot> = copy.set.values().iter().map(|(dot, _)| *dot).collect();
            assert_eq!(
                found, expected,
                "siblings must be exactly the known writes that no other known write has seen"
            );
            for (dot, found) in copy.set.values() {
                assert_eq!(*found, value(*dot));
            }
            self.check_covers(copy.set.seen(), &copy.known);
            let record = Record::Siblings(copy.set.clone());
            let bytes = record.to_bytes();
            assert_eq!(Record::decode(&bytes).as_ref(), Ok(&record));
        }
        for (context, seen) in &self.contexts {
            self.check_covers(context, seen);
        }
    }

    /// Asserts that a context covers exactly the writes it represents, and in particular no sibling that its
    /// holder never saw.
    fn check_covers(&self, context: &Context, seen: &CausalHistory) {
        for dot in self.pasts.keys().filter(|dot| !self.lost.contains(dot)) {
            assert_eq!(context.covers(*dot), seen.contains(dot), "{dot:?} and {context:?}");
        }
    }
}

#[test]
fn first_write_of_an_actor_has_counter_one() {
    let actor = Actor { host: HostId([1; 16]), generation: Generation(1) };
    let (first, second) = (Dot { actor, counter: 1 }, Dot { actor, counter: 2 });
    assert!(!Context::new().covers(first), "an empty context must not cover the first write");
    let mut set = SiblingSet::default();
    set.write(&Context::new(), actor, first.counter, value(first));
    assert!(set.seen().covers(first) && !set.seen().covers(second));
    set.write(&Context::new(), actor, second.counter, value(second));
    assert_eq!(set.values().len(), 2, "two writes by one actor with the same context must be siblings");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(512))]

    #[test]
    fn siblings_match_the_causal_history_model(ops in ops()) {
        let mut world = VersionModel::new();
        for op in &ops {
            world.apply(op);
            world.check();
        }
        // Every merge order yields the same bytes.
        let mut forward = world.replicas[0].set.clone();
        for copy in &world.replicas {
            forward.merge(&copy.set);
        }
        let mut backward = world.replicas[REPLICAS - 1].set.clone();
        for copy in world.replicas.iter().rev() {
            backward.merge(&copy.set);
        }
        prop_assert_eq!(Record::Siblings(forward).to_bytes(), Record::Siblings(backward).to_bytes());
    }
}

/// Checks all short sequences of operations on two replicas exhaustively.
#[test]
fn every_short_run_agrees_with_the_model() {
    let ops = [
        Op::Write { replica: 0, context: None },
        Op::Write { replica: 1, context: Some(0) },
        Op::Write { replica: 0, context: Some(1) },
        Op::Merge { from: 0, to: 1 },
        Op::Merge { from: 1, to: 0 },
        Op::Read { replicas: 0b01 },
        Op::Crash { replica: 0 },
        Op::Close { replica: 0 },
    ];
    let length = 5;
    for run in 0..ops.len().pow(length) {
        let mut world = VersionModel::new();
        let mut code = run;
        for _ in 0..length {
            world.apply(&ops[code % ops.len()]);
            code /= ops.len();
        }
        world.check();
    }
}

/// A node's counter is shared by all tables. A write to a recreated table must not supersede rows restored from the
/// previous one.
#[test]
fn restored_rows_become_siblings_of_later_writes() {
    let actor = Actor { host: HostId([7; 16]), generation: Generation(1) };
    let written = |table, counter| {
        let actor = actor.in_table(table);
        let mut set = SiblingSet::default();
        set.write(&Context::new(), actor, counter, value(Dot { actor, counter }));
        set
    };
    let (back, mut joined) = (written(TableId(3), 5), written(TableId(4), 9));
    joined.merge(&back);
    assert_eq!(joined.values().len(), 2);
    let before = joined.clone();
    joined.merge(&back);
    assert_eq!(joined, before, "restoring the row on several replicas must be idempotent");
    let record = Record::Siblings(joined);
    assert_eq!(Record::decode(&record.to_bytes()), Ok(record));
}

fn actor(host: u8) -> Actor {
    Actor { host: HostId([host; 16]), generation: Generation(1) }
}

fn deletion_at(micros: u64) -> RecordValue {
    RecordValue { written: Micros(micros), expires: None, data: None }
}

#[test]
fn out_of_order_write_does_not_cover_earlier_dots() {
    let write = |counter| {
        SiblingSet::detached(&Context::new(), Dot { actor: actor(1), counter }, deletion_at(counter))
    };
    let mut copy = write(3);
    for counter in [1, 2] {
        assert!(!copy.seen().covers(Dot { actor: actor(1), counter }));
        copy.merge(&write(counter));
    }
    assert_eq!(copy.values().len(), 3);
}

/// Shows why version vector entries of removed hosts are kept; see `design/decisions/closed-incarnations.md`.
#[test]
fn dropping_a_removed_hosts_entry_lets_a_restore_resurrect_overwritten_data() {
    let (gone, new_owner) = (actor(1), actor(2));
    let mut snapshot = SiblingSet::default();
    snapshot.write(&Context::new(), gone, 1, deletion_at(1));
    for (seen, siblings) in [(snapshot.seen().clone(), 1), (Context::new(), 2)] {
        let mut today = SiblingSet::default();
        today.write(&seen, new_owner, 1, deletion_at(2));
        today.merge(&snapshot);
        assert_eq!(today.values().len(), siblings);
    }
}

proptest! {
    #[test]
    fn timestamps_keep_their_order_after_a_round_trip(a: u64, b: u64) {
        let stored = |micros| {
            let record = Record::Siblings(SiblingSet::detached(&Context::new(), Dot { actor: actor(1), counter: 1 }, deletion_at(micros)));
            Record::decode(&record.to_bytes()).expect("a freshly encoded record decodes").written_max()
        };
        prop_assert_eq!((stored(a), stored(a).cmp(&stored(b))), (Micros(a), a.cmp(&b)));
    }
}

/// Two hosts that shared an actor would mistake each other's writes for their own.
#[test]
fn non_replica_actors_of_different_hosts_are_distinct() {
    let of = |bit: u32| Actor { host: HostId((1u128 << bit).to_le_bytes()), generation: Generation(1) };
    let actors = (0..128).flat_map(|bit| [of(bit), of(bit).non_replica_actor()]);
    assert_eq!(actors.collect::<BTreeSet<_>>().len(), 256);
}

#[test]
fn earlier_start_of_a_host_is_open_until_it_is_closed() {
    let restarted = Actor { generation: Generation(2), ..actor(1) };
    let (mut with_entry, mut with_dot) = (Context::new(), Context::new());
    with_entry.advance(actor(1), 1);
    with_dot.add_dot(Dot { actor: actor(1), counter: 1 });
    for mut context in [with_entry, with_dot] {
        assert!(context.is_open_before(restarted) && !context.is_open_before(actor(1)));
        context.close(actor(1));
        assert!(!context.is_open_before(restarted));
    }
}

#[test]
fn notes_of_a_context_are_not_writers() {
    let mut context = Context::new();
    context.advance(actor(1), 7);
    context.note_column(4);
    context.note_hinted(Micros(5));
    context.note_expiry();
    assert_eq!(context.vector().len(), 4);
    assert_eq!(Vec::from_iter(context.writers()), [(actor(1), 7)]);
}

#[test]
fn context_has_no_zero_counter_and_no_covered_dot() {
    let mut context = Context::new();
    context.advance(actor(1), 0);
    assert!(context.is_empty());
    let is_decoded = |entry, dot| {
        let list_of_one = |counter| [&[1][..], &actor(1).host.0, &[1, counter]].concat();
        Context::decode(&mut ByteReader::from_slice(
            &[list_of_one(entry), list_of_one(dot), vec![0]].concat(),
        ))
        .is_ok()
    };
    assert!(is_decoded(1, 3) && !is_decoded(0, 2) && !is_decoded(2, 2));
}

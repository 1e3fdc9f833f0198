//! Per-partition ordering of the statements in flight on one connection.
//!
//! The native protocol allows responses in any order, so statements run concurrently. Statements that share a
//! partition key start in arrival order, each after the earlier ones have finished, unless their order cannot
//! matter or Paxos determines it (invariant V14).

use dunlin_planner::Operation;
use dunlin_planner::operation::{ListChange, WriteOperation};
use dunlin_query::statement::{key_hash, row_hash};
use dunlin_types::mutation::{Change, ChangeKind, ElementChange, ElementOperation};
use dunlin_types::schema::ConflictMode;
use hashbrown::hash_map::{Entry, HashMap};
use smallvec::SmallVec;
use std::collections::{BTreeMap, VecDeque, btree_map};
use std::hash::{DefaultHasher, Hash, Hasher};

/// Maximum number of elements that a change holds one by one. With more, it holds the whole row.
const ELEMENT_KEYS_MAX: usize = 8;

/// The way a statement uses its keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum AccessMode {
    /// A read, a conditional statement or an increment. One Paxos round decides all concurrent statements, so reads
    /// between them must not divide them into small groups.
    ReadOrPaxos,
    /// A `last_write_wins` write with a client timestamp, which determines its order among other such writes.
    TimestampedWrite,
    /// A write to some rows of a partition, or to some elements of a row. It also holds the key of each of them.
    PartialWrite,
    Write,
}

impl AccessMode {
    fn commutes_with(self, other: AccessMode) -> bool {
        self == other && self != AccessMode::Write
    }
}

/// The hashes of the keys that a statement names. Scans and schema changes name no keys.
#[derive(Clone, Debug, Default)]
pub struct AccessedKeys {
    is_read: bool,
    /// Hashes of partitions, rows and elements, without duplicates, each with its access mode.
    keys: AccessKeys,
}

type AccessKeys = SmallVec<(u64, AccessMode), 2>;

impl AccessedKeys {
    /// Returns the keys that a statement reads or writes and how it uses them, or `None` if it accesses no
    /// rows. A `WATCH` has none either: it must not delay the writes that it waits for, or count as a running read.
    pub(super) fn of(operation: &Operation) -> Option<AccessedKeys> {
        let writes = match operation {
            Operation::Select(select) => {
                let mut keys = AccessKeys::new();
                for key in select.partitions.keys() {
                    keys.push((key_hash(&select.table, key), AccessMode::ReadOrPaxos));
                }
                return Some(AccessedKeys::new(true, keys));
            }
            Operation::Write(write) => std::slice::from_ref(write),
            Operation::Batch(batch) => &batch.writes,
            _ => return None,
        };

        // A write that reads a list first depends on the earlier writes, whatever its timestamp.
        let reads = writes.iter().flat_map(|write| &write.lists).any(ListChange::needs_read);
        let timestamped = !reads
            && writes
                .iter()
                .flat_map(|write| &write.mutation.changes)
                .all(|change| change.timestamp.is_some());

        let mut keys = AccessKeys::new();
        for write in writes {
            let partition = key_hash(&write.table, &write.mutation.partition);
            if write.cas.is_some() || write.table.has_counters() {
                let is_concurrent = write.is_conditional() || write.is_increment();
                keys.push((
                    partition,
                    if is_concurrent { AccessMode::ReadOrPaxos } else { AccessMode::Write },
                ));
                continue;
            }

            let mut mode = if timestamped { AccessMode::TimestampedWrite } else { AccessMode::PartialWrite };
            for change in write.mutation.changes.iter().filter(|_| !timestamped) {
                match (row_hash(partition, change), independent_elements(write, change)) {
                    (Some(row), []) => keys.push((row, AccessMode::Write)),
                    (None, []) => mode = AccessMode::Write,
                    (row, elements) => {
                        keys.extend(row.map(|row| (row, AccessMode::PartialWrite)));
                        let key =
                            |element| (element_hash(row.unwrap_or(partition), element), AccessMode::Write);
                        keys.extend(elements.iter().map(key));
                    }
                }
            }
            keys.push((partition, mode));
        }
        Some(AccessedKeys::new(false, keys))
    }

    fn new(is_read: bool, mut keys: AccessKeys) -> AccessedKeys {
        if keys.len() > 1 {
            // If hashes collide, the exclusive mode stays.
            keys.sort_unstable_by_key(|&(key, mode)| (key, mode != AccessMode::Write));
            keys.dedup_by_key(|(key, _)| *key);
        }
        AccessedKeys { is_read, keys }
    }

    pub(super) fn is_read(&self) -> bool {
        self.is_read
    }
}

/// Returns the elements of a change that only sets or deletes a few of them; otherwise none. Such a change commutes
/// with those of other elements.
fn independent_elements<'a>(write: &WriteOperation, change: &'a Change) -> &'a [ElementChange] {
    let ChangeKind::Write { cells, elements, .. } = &change.kind else { return &[] };
    let is_independent = cells.is_empty()
        && write.lists.is_empty()
        && write.table.conflicts != ConflictMode::Siblings
        && elements.len() <= ELEMENT_KEYS_MAX
        && elements.iter().all(|element| matches!(element.operation, ElementOperation::Set { .. }));
    if is_independent { elements } else { &[] }
}

fn element_hash(row: u64, element: &ElementChange) -> u64 {
    let mut hasher = DefaultHasher::new();
    (row, element.column, element.parts().0).hash(&mut hasher);
    hasher.finish()
}

/// Delays statements (`T`) until earlier statements on their keys have finished. Every key's queue is FIFO,
/// so statements with several keys cannot deadlock.
pub(super) struct KeyOrder<T> {
    /// Never iterated, because its order is random.
    keys: HashMap<u64, KeyQueue>,
    /// Blocked statements by arrival number, each with the number of keys that it still waits for.
    blocked: BTreeMap<u64, (T, usize)>,
    arrivals: u64,
}

/// The running and waiting statements on one key.
struct KeyQueue {
    /// Access mode and number of the statements that currently hold the key.
    mode: AccessMode,
    holders: usize,
    /// Arrival numbers and access modes of the waiting statements.
    waiting: VecDeque<(u64, AccessMode)>,
}

impl KeyQueue {
    fn admits(&self, mode: AccessMode) -> bool {
        self.waiting.is_empty() && self.mode.commutes_with(mode)
    }
}

impl<T> KeyOrder<T> {
    pub fn new() -> KeyOrder<T> {
        KeyOrder { keys: HashMap::new(), blocked: BTreeMap::new(), arrivals: 0 }
    }

    /// Returns the number of blocked statements.
    pub fn len(&self) -> usize {
        self.blocked.len()
    }

    /// Returns whether a statement that arrives now has to wait.
    pub fn blocks(&self, access: &AccessedKeys) -> bool {
        access.keys.iter().any(|&(key, mode)| self.keys.get(&key).is_some_and(|queue| !queue.admits(mode)))
    }

    /// Registers a statement, and returns it if it may start now. [`KeyOrder::finish`] must follow when it ends.
    pub fn arrive(&mut self, access: &AccessedKeys, statement: T) -> Option<T> {
        match self.acquire(access) {
            0 => return Some(statement),
            waits_on => self.blocked.insert(self.arrivals, (statement, waits_on)),
        };
        None
    }

    /// Takes each free key of a statement and joins the queue of each busy one; returns the number of keys
    /// that it must wait for. Use it instead of [`KeyOrder::arrive`] for a statement that is known not to
    /// wait.
    pub fn acquire(&mut self, access: &AccessedKeys) -> usize {
        self.arrivals += 1;
        // A statement that named a key twice would wait for itself.
        debug_assert!(access.keys.is_sorted_by(|a, b| a.0 < b.0), "the keys of a statement are distinct");
        let mut waits_on = 0;
        for &(key, mode) in &access.keys {
            match self.keys.entry(key) {
                Entry::Vacant(free) => {
                    free.insert(KeyQueue { mode, holders: 1, waiting: VecDeque::new() });
                }
                Entry::Occupied(queue) if queue.get().admits(mode) => queue.into_mut().holders += 1,
                Entry::Occupied(queue) => {
                    queue.into_mut().waiting.push_back((self.arrivals, mode));
                    waits_on += 1;
                }
            }
        }
        waits_on
    }

    /// Releases the keys of a statement that has ended, and passes those that may start now to `release`.
    pub fn finish(&mut self, access: &AccessedKeys, mut release: impl FnMut(T)) {
        for (key, mode) in &access.keys {
            let Entry::Occupied(mut entry) = self.keys.entry(*key) else { continue };
            let queue = entry.get_mut();
            debug_assert!(queue.mode == *mode, "invariant V14: statements that share a key commute");
            queue.holders -= 1;
            if queue.holders > 0 {
                continue;
            }

            // The first waiter takes the key, and shares it with those directly behind it that commute with it.
            while let Some(&(number, mode)) = queue.waiting.front()
                && (queue.holders == 0 || queue.mode.commutes_with(mode))
            {
                queue.waiting.pop_front();
                (queue.mode, queue.holders) = (mode, queue.holders + 1);
                let btree_map::Entry::Occupied(mut blocked) = self.blocked.entry(number) else { continue };
                blocked.get_mut().1 -= 1;
                if blocked.get().1 == 0 {
                    release(blocked.remove().0);
                }
            }
            if queue.holders == 0 {
                debug_assert!(queue.waiting.is_empty(), "a free key goes to the first statement that waits");
                entry.remove();
            }
        }

        debug_assert!(
            !self.keys.is_empty() || self.blocked.is_empty(),
            "a blocked statement waits for a key"
        );
    }

    /// Frees memory that an idle connection does not need.
    pub fn shrink(&mut self) {
        self.keys.shrink_to_fit();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::text::TextSession;
    use crate::text::tests::{TestNode, run};
    use proptest::prelude::*;

    fn access() -> impl Strategy<Value = AccessedKeys> {
        use AccessMode::*;
        let mode = prop::sample::select(vec![ReadOrPaxos, TimestampedWrite, PartialWrite, Write]);
        prop::collection::vec((0u64..4, mode), 0..4).prop_map(|keys| AccessedKeys::new(false, keys.into()))
    }

    fn conflict(a: &AccessedKeys, b: &AccessedKeys) -> bool {
        a.keys.iter().any(|a| b.keys.iter().any(|b| a.0 == b.0 && !a.1.commutes_with(b.1)))
    }

    #[test]
    fn only_writes_to_different_rows_of_a_partition_overlap_in_time() {
        run(async {
            let node = TestNode::start().await;
            let mut session = TextSession::new(node.services.clone());
            session.execute("CREATE TABLE t (k int, c int, PRIMARY KEY (k, c))").await;
            let first = session.prepare("INSERT INTO t (k, c) VALUES (1, 1)").await.unwrap();
            let mut order = KeyOrder::<()>::new();
            order.acquire(&AccessedKeys::of(&first.operation).unwrap());
            for (text, waits) in [
                ("INSERT INTO t (k, c) VALUES (1, 2)", false),
                ("DELETE FROM t WHERE k = 2", false),
                ("DELETE FROM t WHERE k = 1 AND c = 1", true),
                ("DELETE FROM t WHERE k = 1 AND c > 0", true),
                ("SELECT * FROM t WHERE k = 1", true),
            ] {
                let next = session.prepare(text).await.unwrap();
                assert_eq!(order.blocks(&AccessedKeys::of(&next.operation).unwrap()), waits, "{text}");
                assert_eq!(next.touched().unwrap().overlaps(first.touched().unwrap()), waits, "{text}");
            }
        });
    }

    #[test]
    fn writes_to_different_elements_overlap_in_time() {
        run(async {
            let node = TestNode::start().await;
            let mut session = TextSession::new(node.services.clone());
            for (table, key, row) in [("narrow", "k", "k = 1"), ("wide", "k, c", "k = 1 AND c = 1")] {
                let columns = format!("k int, c int, s set<int>, l list<int>, PRIMARY KEY ({key})");
                session
                    .execute(&format!("CREATE TABLE {table} ({columns}) WITH conflicts = 'last_write_wins'"))
                    .await;
                let mut accesses = Vec::new();
                for change in ["s += {1}", "s += {2}", "s -= {1, 2}", "s = {2}", "s += {2}, l += [2]"] {
                    let text = format!("UPDATE {table} SET {change} WHERE {row}");
                    accesses.extend(AccessedKeys::of(&session.prepare(&text).await.unwrap().operation));
                }
                let waits = Vec::from_iter(accesses.iter().map(|next| conflict(&accesses[0], next)));
                assert_eq!(waits, [true, false, true, true, true], "{table}");
            }
        });
    }

    #[test]
    fn statements_that_one_paxos_round_can_decide_overlap_in_time() {
        run(async {
            let mut session = TextSession::new(TestNode::start().await.services);
            session.execute("CREATE TABLE c (k int PRIMARY KEY, n counter)").await;
            session.execute("CREATE TABLE t (k int, c int, s int STATIC, PRIMARY KEY (k, c))").await;
            let (add, insert) =
                ("UPDATE c SET n += 1 WHERE k = 1", "INSERT INTO t (k, c) VALUES (1, 1) IF NOT EXISTS");
            let with_id = &*format!("{insert} USING REQUEST '{}'", uuid::Uuid::nil());
            for (first, next, waits_in_native, waits_in_text) in [
                (add, add, false, false),
                (add, "DELETE n FROM c WHERE k = 1", true, true),
                (add, "SELECT n FROM c WHERE k = 1", false, true),
                (insert, insert, false, true),
                (with_id, with_id, false, false),
                (
                    "UPDATE t SET s = 1 WHERE k = 1",
                    "DELETE FROM t WHERE k = 1 AND c = 1 IF s = 1",
                    true,
                    true,
                ),
            ] {
                let both = [session.prepare(first).await.unwrap(), session.prepare(next).await.unwrap()];
                let [a, b] = both.each_ref().map(|statement| AccessedKeys::of(&statement.operation).unwrap());
                assert_eq!(conflict(&a, &b), waits_in_native, "{next}");
                let [a, b] = both.map(|statement| statement.touched().unwrap());
                assert_eq!(a.overlaps(b), waits_in_text, "{next}");
            }
        });
    }

    proptest! {
        /// Statements arrive and finish in any order.
        #[test]
        fn statement_runs_exactly_when_no_earlier_unfinished_one_conflicts(
            steps in prop::collection::vec((prop::option::of(access()), any::<prop::sample::Index>()), 0..60),
        ) {
            let mut order = KeyOrder::new();
            let mut unfinished: BTreeMap<usize, AccessedKeys> = BTreeMap::new();
            let mut running: Vec<usize> = Vec::new();
            let drain = std::iter::repeat_n((None, None), steps.len());
            let steps = steps.into_iter().map(|(access, pick)| (access, Some(pick))).chain(drain);
            for (number, (arrival, pick)) in steps.enumerate() {
                if let Some(access) = arrival {
                    let blocks = order.blocks(&access);
                    let started = order.arrive(&access, number);
                    prop_assert_eq!(blocks, started.is_none());
                    running.extend(started);
                    unfinished.insert(number, access);
                } else if !running.is_empty() {
                    let done = running.swap_remove(pick.map_or(0, |pick| pick.index(running.len())));
                    order.finish(&unfinished.remove(&done).unwrap(), |next| running.push(next));
                }
                for (number, access) in &unfinished {
                    let waits = unfinished.range(..number).any(|(_, earlier)| conflict(earlier, access));
                    prop_assert_eq!(running.contains(number), !waits);
                }
            }
            prop_assert!(unfinished.is_empty() && order.keys.is_empty() && order.len() == 0);
        }
    }
}

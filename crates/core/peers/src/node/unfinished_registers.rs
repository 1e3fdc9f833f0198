//! In-memory index of the local Paxos registers that hold changes. Recovery uses it to find abandoned proposals, and
//! purging to keep the tombstones that are newer than their changes.
//!
//! The index may list a register that has no changes any more. It omits none of a table that has been scanned since
//! the node started and since the index was last full.

use dunlin_types::record::PaxosRecord;
use dunlin_types::{Key, KeyAddress, KeyRef, Micros, Record, RecordBytes, TableId, Token, TokenRange};
use parking_lot::Mutex;
use smallvec::SmallVec;
use std::collections::{BTreeMap, BTreeSet};

/// Number of independently locked parts of the index.
const SHARDS: usize = 16;
/// Maximum number of registers in a shard.
const SHARD_REGISTERS_MAX: usize = 8192;
/// Maximum number of rounds between two attempts to recover a register.
const RETRY_ROUNDS_MAX: u32 = 8;

/// Location of an acceptor's state in a Paxos table.
pub type RegisterAddress = KeyAddress<SmallVec<u8, 24>>;

/// A register with changes that recovery found unmodified for a whole round.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StalledRegister {
    /// The base table.
    pub table: TableId,
    /// The partition key.
    pub partition: Key,
    /// Write time of the oldest change.
    pub oldest_change: Micros,
}

struct UnfinishedEntry {
    oldest_change: Micros,
    /// Number of recovery rounds that began since the register was last written.
    idle_rounds: u32,
    stalled: Option<Box<StalledRegister>>,
}

#[derive(Default)]
#[repr(align(128))]
struct RegisterShard {
    registers: BTreeMap<RegisterAddress, UnfinishedEntry>,
    /// Tables of which the shard has omitted no register since their last scan began.
    complete: BTreeSet<TableId>,
}

impl RegisterShard {
    fn insert(&mut self, at: RegisterAddress, oldest_change: Micros) {
        if self.registers.len() < SHARD_REGISTERS_MAX || self.registers.contains_key(&at) {
            self.registers.insert(at, UnfinishedEntry { oldest_change, idle_rounds: 0, stalled: None });
        } else {
            self.complete.remove(&at.table);
        }
    }
}

/// Index of a node's Paxos registers with changes. All workers report to it; one task runs its rounds and scans, and
/// does so on the worker that computes the purge horizons.
#[derive(Default)]
pub struct UnfinishedRegisters {
    shards: [Mutex<RegisterShard>; SHARDS],
    /// Tables whose last scan has ended.
    scanned: Mutex<BTreeSet<TableId>>,
}

impl UnfinishedRegisters {
    fn shard(&self, token: Token) -> &Mutex<RegisterShard> {
        &self.shards[usize::from(token.0.to_le_bytes()[0]) % SHARDS]
    }

    /// Records the time of the oldest change that a register now holds. The caller must hold the token's mutex.
    pub fn note(&self, at: KeyRef<'_>, oldest_change: Option<Micros>) {
        let mut shard = self.shard(at.token).lock();
        match oldest_change {
            Some(oldest) => shard.insert(address(at), oldest),
            None => drop(shard.registers.remove(&address(at))),
        }
    }

    /// Lists the register at `at` if `record`, which was merged into it or read from it, is a state with changes.
    pub fn note_record(&self, at: KeyRef<'_>, record: &RecordBytes) {
        let Some(oldest) = paxos_state(record).and_then(|state| state.oldest_change()) else { return };
        let mut shard = self.shard(at.token).lock();
        let at = address(at);
        let oldest = shard.registers.get(&at).map_or(oldest, |entry| entry.oldest_change.min(oldest));
        shard.insert(at, oldest);
    }

    /// Returns the number of listed registers, including those of running statements.
    pub fn count(&self) -> usize {
        self.shards.iter().map(|shard| shard.lock().registers.len()).sum()
    }

    /// Returns at most `limit` of the registers that wait for recovery.
    pub fn stalled(&self, limit: usize) -> Vec<StalledRegister> {
        let mut all = Vec::new();
        for shard in &self.shards {
            let shard = shard.lock();
            let stalled = shard.registers.values().filter_map(|entry| entry.stalled.as_deref());
            all.extend(stalled.take(limit - all.len()).cloned());
        }
        all
    }

    /// Returns a time before which no register in a range of a Paxos table holds a change.
    pub fn finished_before(&self, table: TableId, range: TokenRange) -> Micros {
        let first = RegisterAddress { table, token: range.first, key: SmallVec::new() };
        let oldest = |shard: &Mutex<RegisterShard>| {
            let shard = shard.lock();
            let listed = shard
                .registers
                .range(&first..)
                .take_while(|(at, _)| at.table == table && at.token <= range.last);
            listed.map(|(_, entry)| entry.oldest_change).min()
        };
        let oldest = self.shards.iter().filter_map(oldest).min().unwrap_or(Micros(u64::MAX));
        if self.is_complete(table) { oldest } else { Micros(0) }
    }

    fn is_complete(&self, table: TableId) -> bool {
        let is_scanned = self.scanned.lock().contains(&table);
        is_scanned && self.shards.iter().all(|shard| shard.lock().complete.contains(&table))
    }

    /// Returns whether the index may lack registers of a Paxos table and has room for them. The caller must then pass
    /// all its records to [`Self::note_record`], and call [`Self::end_scan`].
    pub fn begin_scan(&self, table: TableId) -> bool {
        if self.is_complete(table) || self.count() > SHARDS * SHARD_REGISTERS_MAX / 2 {
            return false;
        }
        self.scanned.lock().remove(&table);
        for shard in &self.shards {
            shard.lock().complete.insert(table);
        }
        true
    }

    /// Records that the scan of a Paxos table has succeeded.
    pub fn end_scan(&self, table: TableId) {
        self.scanned.lock().insert(table);
    }

    /// Begins a round of recovery, and returns the registers that were not written during the previous one, with
    /// exponential backoff. Removes the tables for which `exists` returns `false`.
    pub fn begin_round(&self, exists: impl Fn(&TableId) -> bool) -> Vec<RegisterAddress> {
        self.scanned.lock().retain(&exists);
        let mut due = Vec::new();
        for shard in &self.shards {
            let mut shard = shard.lock();
            shard.complete.retain(&exists);
            shard.registers.retain(|at, _| exists(&at.table));
            for (at, entry) in &mut shard.registers {
                let idle = entry.idle_rounds;
                if idle.is_power_of_two() || (idle > 0 && idle.is_multiple_of(RETRY_ROUNDS_MAX)) {
                    due.push(at.clone());
                }
                entry.idle_rounds = idle.wrapping_add(1);
            }
        }
        due
    }

    /// Records what was read from a register during this round: `None` if it has no changes. Does nothing if the
    /// register was written since the round began.
    pub fn confirm(&self, at: &RegisterAddress, found: Option<StalledRegister>) {
        let registers = &mut self.shard(at.token).lock().registers;
        let Some(entry) = registers.get_mut(at).filter(|entry| entry.idle_rounds > 0) else { return };
        match found {
            Some(found) => {
                entry.oldest_change = found.oldest_change;
                entry.stalled = Some(Box::new(found));
            }
            None => drop(registers.remove(at)),
        }
    }
}

fn address(at: KeyRef<'_>) -> RegisterAddress {
    RegisterAddress { table: at.table, token: at.token, key: SmallVec::from(at.key) }
}

/// Returns the acceptor's state that `record` holds. Other kinds of records are not decoded.
pub fn paxos_state(record: &RecordBytes) -> Option<PaxosRecord> {
    match record.as_slice().starts_with(&[Record::PAXOS]).then(|| record.decode()) {
        Some(Ok(Record::Paxos(state))) => Some(state),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: TableId = TableId(1);

    fn at(token: u64) -> KeyRef<'static> {
        KeyRef { table: TABLE, token: Token(token), key: b"register" }
    }

    fn scanned() -> UnfinishedRegisters {
        let index = UnfinishedRegisters::default();
        assert!(index.begin_scan(TABLE));
        assert_eq!(index.finished_before(TABLE, TokenRange::ALL), Micros(0));
        index.end_scan(TABLE);
        index
    }

    #[test]
    fn register_written_during_a_round_stays_listed() {
        let index = scanned();
        index.note(at(1), Some(Micros(10)));
        index.note(at(2), Some(Micros(20)));
        assert_eq!(index.finished_before(TABLE, TokenRange::single(Token(2))), Micros(20));
        assert_eq!(index.begin_round(|_| true), []);
        let due = index.begin_round(|_| true);
        index.note(at(2), Some(Micros(30)));
        for at in &due {
            index.confirm(at, None);
        }
        assert_eq!(index.finished_before(TABLE, TokenRange::ALL), Micros(30));
        index.begin_round(|_| false);
        assert_eq!(index.count(), 0);
    }

    #[test]
    fn full_index_stops_purging_until_the_table_is_scanned_again() {
        let index = scanned();
        assert!(!index.begin_scan(TABLE));
        for n in 0..=SHARD_REGISTERS_MAX as u64 {
            index.note(at(n << 8), Some(Micros(10)));
        }
        assert_eq!(
            (index.count(), index.finished_before(TABLE, TokenRange::ALL)),
            (SHARD_REGISTERS_MAX, Micros(0))
        );
        assert!(index.begin_scan(TABLE));
    }
}

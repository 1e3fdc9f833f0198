//! Repair times (`repaired_at`) and purge horizons, which determine when tombstones may be purged.
//!
//! For each vnode of a table and each co-replica, this node records a repair time with this guarantee: *for
//! every local tombstone written before that time, the peer has the tombstone too, or has no data for its
//! key*. A completed exchange establishes the guarantee for its start time. Pairwise guarantees suffice: once
//! no other owner can return an older value, the tombstone may be purged.
//!
//! A tombstone may arrive late: written before the repair time, but received only now (through a hint, repair
//! with another replica, or a slow clock). The guarantee does not cover it. So **before** it is applied, all
//! times of its vnode are lowered to its write time, including those of running exchanges and the purge limit
//! for compaction. This does not depend on clock accuracy.
//!
//! The *purge horizon* of a vnode is the highest purge limit it has ever had. It never decreases, and is
//! durable before it is used. Exchanges ignore records deleted before it (see `exchange`), and a replica that
//! was rolled back uses it to work out what has been deleted (`Resync`).

use super::Mutex;
use super::atomic::{AtomicU64, Ordering, fence};
use crate::view::OwnedVnode;
use dunlin_types::{Hlc, HostId, Micros, TableId, Token, TokenRange};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;

/// Maximum number of (table, vnode) pairs tracked. Further vnodes are not tracked, so their tombstones are
/// not purged.
const VNODES_MAX: usize = 1 << 20;

/// Role of this node in a repair exchange.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ExchangeRole {
    /// This node started the exchange.
    Initiator,
    /// The peer started the exchange.
    Responder,
}

/// Identifier of a repair exchange.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ExchangeId {
    /// The other node in the exchange.
    pub peer: HostId,
    /// Role of this node.
    pub side: ExchangeRole,
    /// Exchange number chosen by the initiator.
    pub number: u64,
}

#[derive(Clone, Debug)]
struct VnodeRepairState {
    last: Token,
    by_peer: BTreeMap<HostId, Micros>,
    running: Vec<(ExchangeId, Micros)>,
    /// Current purge limit: compaction may purge tombstones written before this time.
    purge_before: Micros,
    horizon: Micros,
}

/// Times at which a vnode was last repaired against each peer, and up to which its tombstones may have been
/// purged, as persisted and displayed.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct VnodeRepairRecord {
    /// Token range of the vnode.
    pub range: TokenRange,
    /// Repair time per peer: the peer has every local tombstone written before it, or no data for that key.
    pub with: Vec<(HostId, Micros)>,
    /// Purge horizon: tombstones written before it may have been purged.
    pub horizon: Micros,
}

/// Time at which one vnode was last fully repaired, and time before which its tombstones may be purged.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct VnodeRepairStatus {
    /// Time before which the vnode's tombstones have reached all other owners, or an owner against which it
    /// has not been repaired yet ([`RepairTimes::repaired_at`]).
    pub repaired_at: Result<Micros, HostId>,
    /// Time before which compaction may purge the vnode's tombstones ([`RepairTimes::allowed_before`]).
    pub allowed_before: Micros,
}

/// Repair records of all tracked vnodes, by table.
pub type RepairRecords = BTreeMap<TableId, Vec<VnodeRepairRecord>>;

/// Receiver of a table's purge limits: for each range, the time before which compaction may purge data that
/// was deleted or has expired. It runs under the lock of the [`RepairTimes`], which it must not call.
pub type OnPurgeLimits = Box<dyn Fn(TableId, Vec<(TokenRange, Micros)>) + Send + Sync>;

type VnodeRepairStates = BTreeMap<(TableId, Token), VnodeRepairState>;

/// Tracks, for each of this node's vnodes, when it was last repaired against each peer, which tombstones
/// compaction may therefore purge (the purge limit), and which it may already have purged (the purge
/// horizon).
#[derive(Default)]
pub struct RepairTimes {
    vnodes: Mutex<VnodeRepairStates>,
    /// Upper bound of all times in `vnodes`, so that a tombstone that is not late needs no lock.
    latest: AtomicU64,
    receiver: OnceLock<OnPurgeLimits>,
    inherited: AtomicU64,
    inherited_saved: AtomicU64,
}

impl RepairTimes {
    /// Registers the receiver of purge limits. It is called whenever a limit moves back, and by
    /// [`RepairTimes::publish`]. Only the first call has an effect.
    pub fn on_purge_limits(&self, receiver: OnPurgeLimits) {
        let _ = self.receiver.set(receiver);
    }

    /// Raises the upper bound of all times. The fence pairs with that of `lower_to`: either a write sees the
    /// new bound, or whatever reads the replica after this call sees the write.
    fn raise_latest(&self, time: Micros) {
        self.latest.fetch_max(time.0, Ordering::Relaxed);
        fence(Ordering::SeqCst);
    }

    /// Records the start of an exchange. `now` must be a hybrid clock timestamp taken before the local
    /// replica is read. Replaces any unfinished exchange with the same peer in the same role.
    pub fn begin(&self, table: TableId, range: TokenRange, exchange: ExchangeId, now: Hlc) {
        let mut vnodes = self.vnodes.lock();
        let Some(vnode) = entry(&mut vnodes, table, range) else { return };
        // An exchange that failed never calls `ended`, so its entry would otherwise stay forever.
        vnode.running.retain(|(other, _)| (other.peer, other.side) != (exchange.peer, exchange.side));
        vnode.running.push((exchange, now));
        self.raise_latest(now);
    }

    /// Sets the range's repair time with the peer to the start of `exchange`, after the exchange succeeded
    /// and its records are durable on both sides. An exchange that is not running is ignored.
    pub fn ended(&self, table: TableId, range: TokenRange, exchange: ExchangeId) {
        let mut vnodes = self.vnodes.lock();
        let Some(vnode) = vnodes.get_mut(&(table, range.first)).filter(|v| v.last == range.last) else {
            return;
        };
        let Some(at) = vnode.running.iter().position(|(running, _)| *running == exchange) else { return };
        // The stored start time is used because `lower_to` may have moved it back during the exchange.
        let (_, since) = vnode.running.swap_remove(at);
        let repair_time = vnode.by_peer.entry(exchange.peer).or_default();
        // Exchanges in the two roles may overlap, and the one that started earlier may end later.
        *repair_time = since.max(*repair_time);
    }

    /// Moves a vnode's repair times and purge limit back to `oldest`, so that a late tombstone is not purged
    /// before repair has spread it. `oldest` is the write time of the earliest tombstone or expiring value in
    /// a record that is about to be, or has just been, applied.
    pub fn lower_to(&self, table: TableId, token: Token, oldest: Hlc) {
        fence(Ordering::SeqCst);
        if oldest.0 >= self.latest.load(Ordering::Relaxed) {
            return;
        }
        let mut vnodes = self.vnodes.lock();
        let found = vnodes.range_mut((table, Token(0))..=(table, token)).next_back();
        let Some((_, vnode)) = found.filter(|(_, vnode)| token <= vnode.last) else { return };
        vnode.by_peer.values_mut().for_each(|repair_time| *repair_time = oldest.min(*repair_time));
        // A running exchange may already have read past this key, so it proves nothing for the tombstone.
        vnode.running.iter_mut().for_each(|(_, since)| *since = oldest.min(*since));
        if oldest < vnode.purge_before {
            vnode.purge_before = oldest;
            self.send_limits(&vnodes, table);
        }
    }

    /// Returns the time before which all of a vnode's tombstones have reached all of `peers`; the maximum
    /// time if there are no peers.
    ///
    /// # Errors
    ///
    /// Returns a peer against which the vnode has not been repaired yet.
    pub fn repaired_at(
        &self,
        table: TableId,
        range: TokenRange,
        peers: &BTreeSet<HostId>,
    ) -> Result<Micros, HostId> {
        let vnodes = self.vnodes.lock();
        repaired_at(vnodes.get(&(table, range.first)), range, peers)
    }

    /// Returns the repair status of each vnode in `owned`, which must be sorted by token, in a single pass.
    pub fn statuses(&self, table: TableId, owned: &[OwnedVnode]) -> Vec<VnodeRepairStatus> {
        let vnodes = self.vnodes.lock();
        let mut tracked = vnodes.range((table, Token(0))..=(table, Token(u64::MAX))).peekable();
        let status = |OwnedVnode { range, peers }: &OwnedVnode| {
            while tracked.next_if(|((_, first), _)| *first < range.first).is_some() {}
            let same =
                tracked.next_if(|((_, first), vnode)| (*first, vnode.last) == (range.first, range.last));
            let vnode = same.map(|(_, vnode)| vnode);
            let allowed_before = vnode.map_or(Micros(0), |vnode| vnode.purge_before);
            VnodeRepairStatus { repaired_at: repaired_at(vnode, *range, peers), allowed_before }
        };
        owned.iter().map(status).collect()
    }

    /// Returns a vnode's purge horizon, the time before which its tombstones may have been purged; zero if
    /// none have been.
    pub fn horizon(&self, table: TableId, range: TokenRange) -> Micros {
        let vnodes = self.vnodes.lock();
        vnodes.get(&(table, range.first)).filter(|v| v.last == range.last).map_or(Micros(0), |v| v.horizon)
    }

    /// Raises a vnode's purge horizon (the time before which tombstones may have been purged) to that of a
    /// former owner whose data was streamed here. Otherwise, a replica that is rolled back after an ownership
    /// change might find no node that knows that tombstones were purged.
    pub fn inherit_horizon(&self, table: TableId, range: TokenRange, horizon: Micros) {
        if horizon > self.horizon(table, range)
            && let Some(vnode) = entry(&mut self.vnodes.lock(), table, range)
        {
            vnode.horizon = vnode.horizon.max(horizon);
            self.inherited.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Returns how often [`RepairTimes::inherit_horizon`] has adopted a former owner's purge horizon. After
    /// this count changes, the horizons must be persisted before any more tombstones are purged.
    pub fn inherited(&self) -> u64 {
        self.inherited.load(Ordering::Relaxed)
    }

    /// Returns the value that [`RepairTimes::inherited`] had when the purge horizons were last persisted.
    pub fn inherited_saved(&self) -> u64 {
        self.inherited_saved.load(Ordering::Relaxed)
    }

    /// Records that the purge horizons were persisted when [`RepairTimes::inherited`] was `count`.
    pub fn note_inherited_saved(&self, count: u64) {
        self.inherited_saved.store(count, Ordering::Relaxed);
    }

    /// Returns a vnode's purge limit: compaction may purge tombstones written before it. Zero means that none
    /// may be purged.
    pub fn allowed_before(&self, table: TableId, range: TokenRange) -> Micros {
        let vnodes = self.vnodes.lock();
        vnodes
            .get(&(table, range.first))
            .filter(|v| v.last == range.last)
            .map_or(Micros(0), |v| v.purge_before)
    }

    /// Lets compaction purge a vnode's tombstones written before `before`, but no later than its last repair
    /// against `peers`. Never lowers this limit. The limit must already be persisted as the vnode's purge
    /// horizon, and takes effect with [`RepairTimes::publish`].
    pub fn allow(&self, table: TableId, range: TokenRange, peers: &BTreeSet<HostId>, before: Micros) {
        let mut vnodes = self.vnodes.lock();
        // Checked under the lock: a late tombstone may have lowered the times since `before` was computed.
        let proved = repaired_at(vnodes.get(&(table, range.first)), range, peers);
        let (Ok(proved), Some(vnode)) = (proved, entry(&mut vnodes, table, range)) else { return };
        vnode.purge_before = vnode.purge_before.max(before.min(proved));
        vnode.horizon = vnode.horizon.max(vnode.purge_before);
        self.raise_latest(vnode.purge_before);
    }

    /// Passes the current purge limits of a table to their receiver.
    pub fn publish(&self, table: TableId) {
        self.send_limits(&self.vnodes.lock(), table);
    }

    /// Calls the receiver while the lock is held. Otherwise a second late tombstone could find the limit
    /// lowered already, and be applied before compaction knows of that.
    fn send_limits(&self, vnodes: &VnodeRepairStates, table: TableId) {
        let Some(receiver) = self.receiver.get() else { return };
        let of_table = vnodes.range((table, Token(0))..=(table, Token(u64::MAX)));
        let limits =
            of_table.filter(|(_, vnode)| vnode.purge_before > Micros(0)).map(|((_, first), vnode)| {
                assert!(
                    vnode.purge_before <= vnode.horizon,
                    "the purge limit must not exceed the purge horizon"
                );
                (TokenRange { first: *first, last: vnode.last }, vnode.purge_before)
            });
        receiver(table, limits.collect());
    }

    /// Discards the repair times of ranges in which this replica lost data or is stale, which stops the
    /// purging of their tombstones. The record of what may already have been purged (the purge horizon) is
    /// retained.
    pub fn invalidate(&self, table: TableId, ranges: &[TokenRange]) {
        let mut vnodes = self.vnodes.lock();
        for range in ranges {
            for (_, vnode) in vnodes
                .range_mut((table, Token(0))..=(table, range.last))
                .filter(|(_, vnode)| vnode.last >= range.first)
            {
                vnode.by_peer.clear();
                // A running exchange may have compared the data that was lost, so it must not set a time.
                vnode.running.clear();
                vnode.purge_before = Micros(0);
            }
        }
        self.send_limits(&vnodes, table);
    }

    /// Returns the tables that have tracked vnodes.
    pub fn tables(&self) -> Vec<TableId> {
        tables_of(&self.vnodes.lock())
    }

    /// Stops tracking the vnodes of a table for which `wanted` returns `false`, because the table was dropped
    /// or the vnode is no longer owned.
    pub fn retain(&self, table: TableId, wanted: impl Fn(TokenRange) -> bool) {
        let mut vnodes = self.vnodes.lock();
        let of_table = vnodes.range((table, Token(0))..=(table, Token(u64::MAX)));
        let range = |first: Token, vnode: &VnodeRepairState| TokenRange { first, last: vnode.last };
        let gone = of_table.filter(|((_, first), vnode)| !wanted(range(*first, vnode)));
        let mut had_limit = false;
        for at in gone.map(|(at, _)| *at).collect::<Vec<_>>() {
            had_limit |= vnodes.remove(&at).is_some_and(|vnode| vnode.purge_before > Micros(0));
        }
        // Nothing would lower the limit of a vnode that is not tracked.
        if had_limit {
            self.send_limits(&vnodes, table);
        }
    }

    /// Discards a table's repair times and unfinished exchanges with nodes for which `is_member` returns `false`.
    /// Purge limits and purge horizons stay as they are.
    pub fn retain_peers(&self, table: TableId, is_member: impl Fn(&HostId) -> bool) {
        for (_, vnode) in self.vnodes.lock().range_mut((table, Token(0))..=(table, Token(u64::MAX))) {
            vnode.by_peer.retain(|peer, _| is_member(peer));
            vnode.running.retain(|(exchange, _)| is_member(&exchange.peer));
        }
    }

    /// Returns the repair records of all tracked vnodes.
    pub fn records(&self) -> RepairRecords {
        let mut records = RepairRecords::new();
        for ((table, first), vnode) in &*self.vnodes.lock() {
            records.entry(*table).or_default().push(VnodeRepairRecord {
                range: TokenRange { first: *first, last: vnode.last },
                with: vnode.by_peer.iter().map(|(host, at)| (*host, *at)).collect(),
                horizon: vnode.horizon,
            });
        }
        records
    }

    /// Loads the repair records saved by an earlier run of this node.
    pub fn restore(&self, records: RepairRecords) {
        let mut vnodes = self.vnodes.lock();
        for (table, saved) in records {
            for record in saved {
                let Some(vnode) = entry(&mut vnodes, table, record.range) else { continue };
                vnode.by_peer = record.with.into_iter().collect();
                self.raise_latest(vnode.by_peer.values().copied().max().unwrap_or_default());
                vnode.horizon = vnode.horizon.max(record.horizon);
            }
        }
    }
}

fn entry(vnodes: &mut VnodeRepairStates, table: TableId, range: TokenRange) -> Option<&mut VnodeRepairState> {
    let at = (table, range.first);
    if vnodes.len() >= VNODES_MAX && !vnodes.contains_key(&at) {
        return None;
    }
    let new = VnodeRepairState {
        last: range.last,
        by_peer: BTreeMap::new(),
        running: Vec::new(),
        purge_before: Micros(0),
        horizon: Micros(0),
    };
    // An entry with the same start but a different end describes another range and must not be reused.
    Some(vnodes.entry(at).or_insert(new)).filter(|vnode| vnode.last == range.last)
}

fn repaired_at(
    vnode: Option<&VnodeRepairState>,
    range: TokenRange,
    peers: &BTreeSet<HostId>,
) -> Result<Micros, HostId> {
    let vnode = vnode.filter(|vnode| vnode.last == range.last);
    let proved = |peer: &HostId| vnode.and_then(|v| v.by_peer.get(peer)).copied().ok_or(*peer);
    peers.iter().try_fold(Micros(u64::MAX), |at, peer| Ok(at.min(proved(peer)?)))
}

/// Returns the distinct tables that have an entry in the map.
fn tables_of<V>(by_table: &BTreeMap<(TableId, Token), V>) -> Vec<TableId> {
    let mut tables = Vec::new();
    let mut next = by_table.keys().next();
    while let Some(&(table, _)) = next {
        tables.push(table);
        next = by_table
            .range((std::ops::Bound::Excluded((table, Token(u64::MAX))), std::ops::Bound::Unbounded))
            .next()
            .map(|(at, _)| at);
    }
    tables
}

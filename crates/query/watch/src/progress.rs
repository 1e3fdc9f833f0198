//! The contents of a resume token: how far a watcher has read each replica, and when that no longer suffices.

use crate::request::WatchResetReason;
use dunlin_peers::view::View;
use dunlin_ring::LayoutStamp;
use dunlin_types::partition::KeyRange;
use dunlin_types::watch::ChangeCursor;
use dunlin_types::{HostId, Key, Micros, TableDef, TableId, Token};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Time for which a token stays valid beyond the table's `gc_grace`.
const TOKEN_MARGIN: Duration = Duration::from_secs(120);
/// Time by which a replica's cursor may fall behind those of a quorum before polls wait longer for that replica.
const LAG_MAX: Duration = Duration::from_secs(30);
/// Time for which polls do not wait longer for any replica, after one has not responded despite that.
const LONG_WAIT_PAUSE: Duration = Duration::from_secs(5);
/// Time after reading a quorum to its end for which a watcher is taken to have no backlog.
const CURRENT_FOR: Duration = Duration::from_secs(1);
/// Size in bytes up to which a token lists the ranges that remain to be cleared. Further ones are joined into one.
const PENDING_BYTES: usize = 1024;

/// Everything that is known about a watcher. Times are those of the coordinators' clocks.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct WatchProgress {
    table: TableId,
    /// Time of the last drop of a column plus the number of fields in user types, so that either change resets the
    /// watcher. A coordinator omits the fields that it does not know yet.
    columns_version: Option<Micros>,
    /// The only data centre whose replicas are followed, at a local level.
    data_center: Option<String>,
    /// Whether the watcher does not want the rows that existed at the start.
    pub is_since_now: bool,
    pub replicas: BTreeMap<HostId, ReplicaProgress>,
    /// Rest of a range deletion that the cursors have passed. It is delivered before anything else.
    pub pending: Option<DeletedRanges>,
    /// Number of rounds, which selects the replica whose changes come first.
    pub round: u16,
    /// Versions of the oldest and the newest active layout in the last round.
    layouts: (u64, u64),
    /// The base layout: the latest that was the oldest active one in a round. `None` before the first round.
    base: Option<LayoutStamp>,
    /// Whether the last round followed the owners in all data centres.
    follows_all_owners: bool,
    started_at: Micros,
    pub issued_at: Micros,
    /// Start of the last round that read all changes of a quorum.
    pub complete_at: Micros,
    /// Start of the last round that found other owners than its predecessor.
    owners_changed_at: Micros,
    /// Start of the last round that waited longer for a replica, and got no response.
    pub long_wait_failed_at: Micros,
}

/// A watcher's progress through the changes of one replica.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ReplicaProgress {
    pub cursor: ChangeCursor,
    /// The replica's position when the watch started, if it responded then.
    pub start: Option<u64>,
    /// Highest position of a change that the cursor may have passed without regard to its delivery.
    pub ignored: Option<u64>,
    /// Whether the cursor has passed a change of an unowned token since a quorum was last read to its end.
    pub has_passed_unowned: bool,
    /// Whether the cursor may have passed a change that the replica withheld as a witness.
    pub has_passed_withheld: bool,
    /// Whether the cursor began again under this base layout, so that a gap before that may be unreported.
    pub was_restarted: bool,
    /// Whether the replica may be the only one that reports a deletion from before the last change of the base layout.
    pub is_needed: bool,
    /// Start of the last round that read all changes of the replica.
    pub complete_at: Micros,
}

impl ReplicaProgress {
    /// Returns whether the watcher has the record that the replica stores at position `changed`, or a later one.
    pub fn has_delivered(&self, token: Token, key: &Key, changed: u64) -> bool {
        Some(changed) > self.ignored && self.cursor.has_passed(token, key, changed)
    }
}

/// Ranges of a partition in which rows may have been deleted.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct DeletedRanges {
    pub token: Token,
    /// Prefix of the partition.
    pub partition: Key,
    /// Non-empty, disjoint and ascending.
    pub ranges: Vec<KeyRange>,
}

impl DeletedRanges {
    /// Returns a superset of bounded size. Clearing more is harmless, because the rows that exist are sent again.
    pub fn bounded(mut self) -> DeletedRanges {
        let mut bytes = 0;
        self.ranges.dedup_by(|next, kept| {
            bytes += kept.start.len() + kept.end.len();
            if bytes > PENDING_BYTES {
                kept.end = next.end.clone();
            }
            bytes > PENDING_BYTES
        });
        self
    }
}

impl WatchProgress {
    /// Creates the progress of a watch that has read no replica yet.
    pub fn new(
        table: &TableDef,
        data_center: Option<&str>,
        is_since_now: bool,
        now: Micros,
    ) -> WatchProgress {
        // The sum changes when a column is dropped or a user type gains a field.
        let fields = table.columns().iter().flat_map(|def| def.ty.user_types()).flat_map(|ty| &ty.fields);
        let version = table.dropped_columns.last().map_or(0, |(_, at)| at.0) + fields.count() as u64;

        WatchProgress {
            table: table.id,
            columns_version: (version > 0).then_some(Micros(version)),
            data_center: data_center.map(str::to_owned),
            is_since_now,
            replicas: BTreeMap::new(),
            pending: None,
            round: 0,
            layouts: (0, 0),
            base: None,
            follows_all_owners: false,
            started_at: now,
            issued_at: now,
            complete_at: now,
            owners_changed_at: now,
            long_wait_failed_at: Micros(0),
        }
    }

    /// Checks that a watcher may continue from here, given the progress that a `new` watcher of `table` would have.
    pub fn check_resumable(&self, new: &WatchProgress, table: &TableDef) -> Result<(), WatchResetReason> {
        if (self.table, self.columns_version) != (new.table, new.columns_version) {
            Err(WatchResetReason::Schema)
        } else if self.data_center != new.data_center {
            Err(WatchResetReason::DataCenter)
        } else if self.issued_at < table.grace_start(TOKEN_MARGIN, new.issued_at)
            // A token from a time when the clocks were ahead has an unknown age.
            || Duration::from_micros(self.issued_at.0.saturating_sub(new.issued_at.0)) > TOKEN_MARGIN
        {
            Err(WatchResetReason::Outdated)
        } else {
            Ok(())
        }
    }

    /// Adopts the layouts of `view` at time `now`. Fails if rows may have gone unnoticed (invariant W5): with a `quorum`
    /// of replicas that was removed as dead, or by a deletion that only former owners had. An owner stores a deletion
    /// at least twice the time of `flight` before it can be purged, or left out of a transfer.
    ///
    /// `kept` returns the owners that have stayed since a layout, if each of its quorums has one. A delivered row is on a
    /// quorum, so one of them must store its deletion before any replica purges that.
    pub fn adopt_layouts(
        &mut self,
        view: &View,
        quorum: usize,
        kept: impl FnOnce(LayoutStamp) -> Option<BTreeSet<HostId>>,
        flight: Duration,
        now: Micros,
    ) -> Result<(), WatchResetReason> {
        let Some(base) = view.layouts.first() else { return Ok(()) };
        let is_removed = |host: &&HostId| !view.peers.contains_key(host) && base.removed.contains(host);
        if self.replicas.keys().filter(is_removed).count() >= quorum {
            return Err(WatchResetReason::DataLoss);
        }

        let is_recent = |at: Micros| Duration::from_micros(now.0.abs_diff(at.0)) <= flight;
        let were_all_read = self.follows_all_owners
            && self.replicas.values().all(|replica| is_recent(replica.complete_at) && !replica.is_needed);

        let layouts = (base.version, view.fence.newest.version);
        if std::mem::replace(&mut self.layouts, layouts) != layouts && !self.replicas.is_empty() {
            self.owners_changed_at = now;
            // Such a replica may own the token again, in place of those that have yet to report the change.
            for replica in
                self.replicas.values_mut().filter(|r| r.has_passed_unowned || r.has_passed_withheld)
            {
                let is_needed = replica.is_needed;
                let complete_at = self.started_at;
                *replica =
                    ReplicaProgress { was_restarted: true, is_needed, complete_at, ..Default::default() };
            }
        }

        let stamp = LayoutStamp::of(base);
        let old = *self.base.get_or_insert(stamp);
        // This coordinator may be behind the previous one.
        if stamp.version <= old.version {
            return Ok(());
        }

        // Nothing else is known about the losses that were accepted in the layouts in between.
        let is_child = base.parent.starts_with(&old.digest.to_be_bytes());
        let reason = if is_child { WatchResetReason::Outdated } else { WatchResetReason::DataLoss };
        let needed = if is_child && were_all_read { BTreeSet::new() } else { kept(old).ok_or(reason)? };
        for (host, replica) in &mut self.replicas {
            let is_needed = needed.contains(host);
            if (is_needed && replica.was_restarted) || (!is_needed && replica.is_needed) {
                return Err(reason);
            }
            (replica.is_needed, replica.was_restarted) = (is_needed, false);
        }

        self.base = Some(stamp);
        Ok(())
    }

    /// Returns the owners that have no cursor yet, and so will report no gap for what they have purged.
    pub fn unread_owners(&self) -> BTreeSet<HostId> {
        let unread = self.replicas.iter().filter(|(_, replica)| replica.cursor == ChangeCursor::default());
        unread.map(|(host, _)| *host).collect()
    }

    /// Follows exactly these owners, whether they respond or not. `are_all` tells whether there are no others.
    pub fn follow_owners(&mut self, hosts: &BTreeSet<HostId>, are_all: bool) {
        self.replicas.retain(|host, _| hosts.contains(host));
        for host in hosts {
            self.replica(*host);
        }
        self.follows_all_owners = are_all;
    }

    fn replica(&mut self, host: HostId) -> &mut ReplicaProgress {
        let new = ReplicaProgress { complete_at: self.started_at, ..ReplicaProgress::default() };
        self.replicas.entry(host).or_insert(new)
    }

    /// Returns the progress of a replica that has responded, which begins at its first record. Deletions before
    /// `purgeable` may have been purged.
    pub fn follow(&mut self, host: HostId, purgeable: Micros, now: Micros) -> &mut ReplicaProgress {
        if self.started_at < purgeable && self.replica(host).cursor == ChangeCursor::default() {
            self.owners_changed_at = now;
        }
        self.replica(host)
    }

    /// Checks that no deletion can have been purged unnoticed. Cursors cannot tell what a former owner has purged,
    /// nor a new one before it was followed.
    pub fn check_continuity(&self, purgeable: Micros) -> Result<(), WatchResetReason> {
        if self.complete_at < self.owners_changed_at.min(purgeable) {
            Err(WatchResetReason::Outdated)
        } else {
            Ok(())
        }
    }

    /// Returns whether a round at time `now` should wait longer for a replica: because it was last read to its end
    /// long before a quorum was, or because of a scan, whose old tombstones are skipped only if all replicas respond.
    pub fn needs_response(&self, host: HostId, now: Micros) -> bool {
        let own = self.replicas.get(&host).map_or(self.started_at, |replica| replica.complete_at);
        (self.is_lagging(own) || self.is_scanning())
            && Duration::from_micros(now.0.abs_diff(self.long_wait_failed_at.0)) > LONG_WAIT_PAUSE
    }

    /// Returns whether a replica that was last read to its end at `complete_at` is far behind a quorum.
    fn is_lagging(&self, complete_at: Micros) -> bool {
        Duration::from_micros(self.complete_at.0.saturating_sub(complete_at.0)) > LAG_MAX
    }

    fn is_scanning(&self) -> bool {
        self.replicas.values().any(|replica| replica.cursor.scan.is_some())
    }

    /// Returns whether the watcher has no unfinished scan or range deletion, and probably no backlog at time `now`.
    pub fn is_current(&self, now: Micros) -> bool {
        Duration::from_micros(now.0.abs_diff(self.complete_at.0)) <= CURRENT_FOR
            && self.pending.is_none()
            && !self.is_scanning()
    }

    /// Returns this without the positions and times that [`WatchProgress::meet`] combines. It does tell which replicas lag,
    /// because their cursors may be old enough for a gap.
    pub fn shape(&self) -> WatchProgress {
        let mut shape = self.clone();
        for replica in shape.replicas.values_mut() {
            (replica.cursor.position, replica.start, replica.ignored) = (0, None, None);
            replica.complete_at = Micros(self.is_lagging(replica.complete_at).into());
        }
        shape.round = 0;
        [shape.started_at, shape.issued_at, shape.complete_at] = [Micros(0); 3];
        [shape.owners_changed_at, shape.long_wait_failed_at] = [Micros(0); 2];
        shape
    }

    /// Returns a progress that is valid for the watchers of both, because it claims no more than either (invariant W7).
    /// They must be equal, or have the same [shape](WatchProgress::shape) and no scan.
    pub fn meet(mut self, other: WatchProgress) -> WatchProgress {
        for (own, other) in self.replicas.values_mut().zip(other.replicas.values()) {
            debug_assert!(
                own == other || (own.cursor.epoch == other.cursor.epoch && own.cursor.scan.is_none()),
                "invariant W7: only positions of one history are compared"
            );
            let position = own.cursor.position.min(other.cursor.position);
            // Up to the cursor, a watcher that started earlier has the records that a later one does not need.
            let passed = (self.is_since_now && position > 0).then_some(position);
            own.start = own.start.max(other.start).min(passed).max(own.start.min(other.start));
            own.cursor.position = position;
            own.ignored = own.ignored.max(other.ignored);
            own.complete_at = own.complete_at.min(other.complete_at);
        }
        self.started_at = self.started_at.min(other.started_at);
        self.complete_at = self.complete_at.min(other.complete_at);
        self.owners_changed_at = self.owners_changed_at.max(other.owners_changed_at);
        self.long_wait_failed_at = self.long_wait_failed_at.max(other.long_wait_failed_at);
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bounded_ranges_contain_the_original_ones() {
        let ranges: Vec<_> = (0..5000_u16).map(|row| KeyRange::single(&row.to_be_bytes())).collect();
        let all = DeletedRanges { token: Token(0), partition: Key::new("p").unwrap(), ranges };
        let bounded = all.clone().bounded().ranges;
        assert!(bounded.len() < 256 && bounded[..100] == all.ranges[..100]);
        assert!(all.ranges.iter().all(|range| KeyRange::any_contains(&bounded, &range.start)));
    }
}

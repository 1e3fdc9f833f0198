//! Tombstone purging: lets compaction drop tombstones and expired values once the deleted data provably
//! cannot reappear.
//!
//! A tombstone may be purged when it is older than the table's `gc_grace` plus a margin (so that no hint or
//! message carrying the deleted data is still in flight), and its vnode has since been repaired against every
//! other owner (see `dunlin_replication::ranges::repaired_at`). The purge horizons (per vnode, the time
//! before which tombstones may be purged) are stored in `system/repaired` and are durable before anything is
//! purged. Repair times are stored there too, for the start after a clean shutdown; after a crash they may
//! overstate what was repaired, so all vnodes are repaired again.

use super::paxos_purge::PaxosPurgeLimits;
use dunlin_cluster::Membership;
use dunlin_repair::Repairer;
use dunlin_replication::ranges::lost_ranges::LostRanges;
use dunlin_replication::ranges::repaired_at::{RepairRecords, RepairTimes, VnodeRepairRecord};
use dunlin_replication::replica::store::StoreError;
use dunlin_replication::unfinished_registers::UnfinishedRegisters;
use dunlin_replication::view::{OwnedVnode, View};
use dunlin_storage::fs::Fs;
use dunlin_storage::system_file;
use dunlin_storage::{Engine, EngineError, PurgeRule};
use dunlin_store::LocalStore;
use dunlin_types::runtime::SharedRuntime;
use dunlin_types::{Micros, TableId, TokenRange};
use futures::channel::oneshot;
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

const FILE: &str = "system/repaired";
const HEAD: &str = "dunlin repaired 1\n";
/// Maximum interval between checks for purgeable tombstones.
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(5);
/// Minimum interval between checks for purgeable tombstones.
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// Pause after each table, to let other tasks run.
const BETWEEN_TABLES: Duration = Duration::from_millis(1);
/// A vnode's purge horizon (the time before which tombstones may be purged) advances in steps of `1 / STEPS`
/// of the minimum tombstone lifetime, because each step costs an fsync. The check interval is likewise
/// `1 / STEPS` of the safety margin for delayed messages.
const STEPS: u32 = 16;

/// Background task that determines, per vnode, the time before which compaction may purge tombstones, and
/// passes it to the storage engine.
pub(crate) struct TombstonePurger {
    pub(crate) fs: Arc<dyn Fs>,
    pub(crate) runtime: SharedRuntime,
    pub(crate) membership: Arc<Membership>,
    pub(crate) store: Arc<dyn LocalStore>,
    pub(crate) lost: Arc<LostRanges>,
    pub(crate) repairer: Arc<Repairer>,
    pub(crate) unfinished: Arc<UnfinishedRegisters>,
    /// Time that tombstones are kept beyond `gc_grace`: the maximum message delay plus the maximum clock
    /// error.
    pub(crate) margin: Duration,
    /// How completely each table has been repaired, as of the last check for purgeable tombstones.
    pub(crate) coverage: Mutex<BTreeMap<TableId, RepairCoverage>>,
}

/// Extent to which a table's vnodes have been repaired against all their other owners.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RepairCoverage {
    /// Number of vnodes not yet repaired against every other owner.
    pub(crate) missing: u64,
    /// Oldest repair time over all vnodes; the maximum time if no vnode has another owner. `None` if some
    /// vnode is unrepaired.
    pub(crate) since: Option<Micros>,
}

/// Timer for the extra time that tombstones are kept to outlast delayed messages. It counts periodic checks
/// as well as clock time, so that time during which the process was paused does not count: messages from that
/// time still wait in its sockets, and a tombstone among them must outlive the older writes queued behind it.
struct PurgeMargin {
    length: Duration,
    /// Interval between two checks for purgeable tombstones.
    pause: Duration,
    /// Times of the most recent checks for purgeable tombstones, oldest first.
    checks: VecDeque<Micros>,
}

impl PurgeMargin {
    fn new(length: Duration, now: Micros) -> PurgeMargin {
        PurgeMargin {
            length,
            pause: (length / STEPS).clamp(CHECK_INTERVAL_MIN, CHECK_INTERVAL_MAX),
            checks: [now].into(),
        }
    }

    /// Records a check for purgeable tombstones at `now`. Returns a time such that every message sent before
    /// it has been processed or is lost.
    fn settled_before(&mut self, now: Micros) -> Micros {
        if self.checks.len() as u128 > self.length.as_micros().div_ceil(self.pause.as_micros()) {
            self.checks.pop_front();
        }
        self.checks.push_back(now);
        // After a process pause the oldest check is the earlier bound, so the pause does not use up the
        // margin.
        self.checks[0].min(Micros(now.0.saturating_sub(self.length.as_micros() as u64)))
    }
}

/// Waits until each of `workers` has run a task or has stopped.
async fn wait_for_workers(workers: &[SharedRuntime]) {
    for worker in workers {
        let (sender, has_run) = oneshot::channel::<()>();
        drop(worker.spawn("purge-margin", Box::pin(async move { drop(sender) })));
        let _ = has_run.await;
    }
}

impl TombstonePurger {
    /// Loads each vnode's tombstone purge time and repair times, as saved by the previous run, into
    /// `compared`. Repair times are used only if that run shut down cleanly (`clean`). An unreadable file is
    /// treated as missing, and `false` is returned.
    pub(crate) fn load(fs: &dyn Fs, compared: &RepairTimes, clean: bool) -> bool {
        let proofs = system_file::read(fs, FILE, HEAD).and_then(|bytes| match bytes {
            Some(bytes) => serde_json::from_slice(&bytes).map_err(io::Error::other),
            None => Ok(RepairRecords::new()),
        });
        match proofs {
            Ok(mut proofs) => {
                // Repair times are restored in memory only and erased from the file, so that a later start
                // cannot reuse them.
                if !clean || save(fs, without_times(proofs.clone())).is_err() {
                    proofs = without_times(proofs);
                }
                compared.restore(proofs);
                true
            }
            Err(error) => {
                tracing::warn!(
                    %error,
                    "failed to read {FILE} (the saved repair progress): tombstones are kept until all ranges \
                     have been repaired again"
                );
                false
            }
        }
    }

    fn repair_times(&self) -> &Arc<RepairTimes> {
        self.repairer.repair_times()
    }

    /// Advances the purge horizons until the task is aborted. `other_workers` are all but the one that runs it.
    pub(crate) async fn run(self: Arc<Self>, other_workers: Vec<SharedRuntime>) {
        // The callback is stored in the repairer, which this task owns: a strong reference would form a
        // cycle.
        let weak = Arc::downgrade(&self);
        self.repair_times().on_purge_limits(Box::new(move |table, limits| {
            if let Some(purge) = weak.upgrade() {
                purge.update_purge_rule(table, limits);
            }
        }));
        let mut margin = PurgeMargin::new(self.margin, self.runtime.wall());
        let mut swept = Weak::new();
        let mut paxos = PaxosPurgeLimits::new(self.margin);
        for round in (0..STEPS).cycle() {
            self.runtime.sleep(margin.pause).await;
            // A suspended worker has messages waiting too, so the margin must not run meanwhile.
            wait_for_workers(&other_workers).await;
            let settled = margin.settled_before(self.runtime.wall());
            let view = self.membership.views().load();
            // Until the layout and schema are known, ownership is unknown, so no repair state may be dropped.
            if view.newest_layout().is_some() && view.tables().next().is_some() {
                // Within one view only exchanges that were in flight leave state to drop, so sweep once per
                // cycle or when the view changes.
                if round == 0 || !Weak::ptr_eq(&swept, &Arc::downgrade(&view)) {
                    self.repairer.drop_unowned().await;
                    swept = Arc::downgrade(&view);
                }
                paxos.update(&view, self.repair_times(), &self.unfinished, self.runtime.wall(), settled);
                self.advance_horizons(&view, settled, &paxos).await;
            }
        }
    }

    /// Advances each vnode's purge horizon (the time before which tombstones may be purged) as far as
    /// `gc_grace` and repair allow. No message sent before `settled` is still in flight.
    async fn advance_horizons(&self, view: &View, settled: Micros, paxos: &PaxosPurgeLimits) {
        let (lost, mut all) = (self.lost.all(), BTreeMap::new());
        let mut steps: BTreeMap<TableId, Vec<(&OwnedVnode, Micros)>> = BTreeMap::new();
        let mut horizon_advanced = false;
        for table in view.tables() {
            let id = table.def.id;
            let grace_us = u64::from(table.def.gc_grace_s) * 1_000_000;
            let kept_us = grace_us + self.margin.as_micros() as u64;
            let grace_cutoff = Micros(settled.0.saturating_sub(grace_us));
            let mut sum = RepairCoverage { missing: 0, since: Some(Micros(u64::MAX)) };
            let owned = view.owned(table);
            for (vnode, standing) in owned.iter().zip(self.repair_times().statuses(id, owned)) {
                let is_lost = lost.get(&id).is_some_and(|ranges| ranges.overlaps(vnode.range));
                let Ok(proved) = standing.repaired_at else {
                    sum = RepairCoverage { missing: sum.missing + 1, since: None };
                    continue;
                };
                sum.since = sum.since.map(|since| since.min(proved));
                // Both bounds are needed: a tombstone newer than the last repair may be missing on another
                // replica, and an older write may still be in flight for one within the grace period.
                let before = grace_cutoff.min(proved).min(paxos.limit(table, vnode));
                let step = standing.allowed_before.0 + kept_us / u64::from(STEPS);
                if !is_lost && before.0 >= step.max(1) {
                    horizon_advanced |= before > self.repair_times().horizon(id, vnode.range);
                    steps.entry(id).or_default().push((vnode, before));
                }
            }
            all.insert(id, sum);
            // A ring may have many vnodes, and client requests share this thread.
            self.runtime.sleep(BETWEEN_TABLES).await;
        }
        *self.coverage.lock() = all;
        // Repair results depend on what the peers stored, so persist their reports first, in case a peer is
        // rolled back.
        if !steps.is_empty()
            && let Err(error) = self.membership.rollback().save_runs().await
        {
            tracing::warn!(
                error,
                "failed to write system/runs (the history that detects rolled-back nodes): tombstones are \
                 not purged until a retry succeeds; check the disk"
            );
            return;
        }
        let inherited = self.repair_times().inherited();
        if (horizon_advanced || inherited != self.repair_times().inherited_saved())
            && let Err(error) = self.save_with(&steps).await
        {
            tracing::warn!(
                %error,
                "failed to write {FILE} (the times before which tombstones may be purged): tombstones are \
                 not purged until a retry succeeds; check the disk"
            );
            return;
        }
        self.repair_times().note_inherited_saved(inherited);
        // The horizons are durable now, so the engine may start purging up to them.
        for (table, vnodes) in steps {
            for (vnode, before) in vnodes {
                self.repair_times().allow(table, vnode.range, &vnode.peers, before);
                self.runtime.event("purge_allowed", vnode.range.first.0, before.0);
            }
            self.runtime.preemption_point("purge_limit_raised");
            self.repair_times().publish(table);
            self.runtime.yield_now().await;
        }
    }

    /// Tells the storage engine the times before which compaction may purge a table's tombstones, per token
    /// range.
    fn update_purge_rule(&self, table: TableId, limits: Vec<(TokenRange, Micros)>) {
        let Some(rule) = PurgeRule::new(self.runtime.wall(), limits) else {
            let table = self.membership.views().load().name_of_table(table);
            tracing::error!(
                table,
                "internal error: vnode ranges overlap, so the times before which this table's tombstones may \
                 be purged were not updated"
            );
            return;
        };
        // Errors are ignored: a table that was dropped in the meantime needs no rule.
        let _ = self.store.engine().set_purge_rule(table, rule);
    }

    /// Persists each vnode's purge horizon (the time before which tombstones may be purged), including the
    /// new values in `steps`. Runs on a store thread because the data may be large.
    async fn save_with(
        &self,
        steps: &BTreeMap<TableId, Vec<(&OwnedVnode, Micros)>>,
    ) -> Result<(), StoreError> {
        let horizon = |(vnode, before): &(&OwnedVnode, Micros)| (vnode.range, *before);
        let steps: Vec<(TableId, Vec<(TokenRange, Micros)>)> =
            steps.iter().map(|(table, vnodes)| (*table, vnodes.iter().map(horizon).collect())).collect();
        let (fs, compared) = (self.fs.clone(), self.repair_times().clone());
        let job = move |_: &Engine| {
            // Repair times are left out while the node runs, because a crash would invalidate them.
            let mut proofs = without_times(compared.records());
            for (table, horizons) in steps {
                let of_table = proofs.entry(table).or_default();
                for (range, horizon) in horizons {
                    match of_table.iter_mut().find(|proof| proof.range == range) {
                        Some(proof) => proof.horizon = proof.horizon.max(horizon),
                        None => of_table.push(VnodeRepairRecord { range, with: Vec::new(), horizon }),
                    }
                }
            }
            save(&*fs, proofs)
                .map_err(|e| EngineError::Io { what: format!("write {FILE}"), reason: e.to_string() })
        };
        self.store.run(Box::new(job)).await
    }

    /// Saves each vnode's tombstone purge time and repair times at a clean shutdown. No write may follow.
    pub(crate) fn save(&self) -> io::Result<()> {
        save(&*self.fs, self.repair_times().records())
    }
}

fn save(fs: &dyn Fs, proofs: RepairRecords) -> io::Result<()> {
    let bytes = serde_json::to_vec(&proofs).expect("plain values always serialise to JSON");
    system_file::write(fs, FILE, HEAD, &bytes)
}

/// Removes the per-peer repair times from the records, leaving only the times before which tombstones may be
/// purged.
fn without_times(mut proofs: RepairRecords) -> RepairRecords {
    proofs.values_mut().flatten().for_each(|proof| proof.with.clear());
    proofs
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::TokioRuntime;
    use dunlin_replication::ranges::repaired_at::{ExchangeId, ExchangeRole};
    use dunlin_storage::fs::create_dirs;
    use dunlin_testkit::fs::MemFs;
    use dunlin_types::{HostId, Token};
    use futures::FutureExt;
    use std::collections::BTreeSet;

    #[test]
    fn process_pauses_do_not_count_towards_the_margin() {
        let at = |seconds: u64| Micros(seconds * 1_000_000);
        let mut margin = PurgeMargin::new(Duration::from_secs(16), at(100));
        for now in 101..=200 {
            assert_eq!(margin.settled_before(at(now)), at(now - 16));
        }
        for now in 5000..5016 {
            assert!(margin.settled_before(at(now)) <= at(200), "{now}");
        }
        assert_eq!(margin.settled_before(at(5016)), at(5000));
    }

    #[test]
    fn check_waits_for_a_suspended_worker() {
        let suspended = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let worker: SharedRuntime = Arc::new(TokioRuntime::new().for_worker(suspended.handle().clone()));
        let workers = [worker];
        let mut wait = std::pin::pin!(wait_for_workers(&workers));
        assert!(wait.as_mut().now_or_never().is_none());
        suspended.block_on(wait);
    }

    #[test]
    fn repair_times_survive_one_clean_restart_only() {
        let fs = MemFs::new();
        create_dirs(&fs, "system").unwrap();
        let (table, range) = (TableId(1), TokenRange { first: Token(0), last: Token(9) });
        let peers: BTreeSet<HostId> = [HostId([2; 16])].into();
        let before = RepairTimes::default();
        let exchange = ExchangeId { peer: HostId([2; 16]), side: ExchangeRole::Initiator, number: 1 };
        before.begin(table, range, exchange, Micros(100));
        before.ended(table, range, exchange);
        before.allow(table, range, &peers, Micros(50));
        save(&fs, before.records()).unwrap();
        for (clean, proved) in [(true, true), (true, false), (false, false)] {
            let compared = RepairTimes::default();
            TombstonePurger::load(&fs, &compared, clean);
            assert_eq!(compared.repaired_at(table, range, &peers).is_ok(), proved);
            assert_eq!(compared.horizon(table, range), Micros(50));
        }
        save(&fs, before.records()).unwrap();
        let compared = RepairTimes::default();
        TombstonePurger::load(&fs, &compared, false);
        assert!(compared.repaired_at(table, range, &peers).is_err(), "after a crash");
    }
}

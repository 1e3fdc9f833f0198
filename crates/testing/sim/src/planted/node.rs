//! Bugs planted around a node: in its configuration, on its disk, or through direct access to its storage
//! engine.

use crate::bug::Bug;
use bytes::Bytes;
use dunlin_local_replica::table_options;
use dunlin_node::Node;
use dunlin_node::config::{Config, Size};
use dunlin_peers::view::{TableView, View};
use dunlin_ranges::RangeEvent;
use dunlin_ranges::purge::OwnedVnode;
use dunlin_storage::fs::Fs;
use dunlin_storage::fuzzing::reseal_log;
use dunlin_storage::snapshot::RESTORED;
use dunlin_storage::{Engine, EngineOptions, PurgeRule, ReadMode, TableOptions, file_digests};
use dunlin_testkit::fs::MemFs;
use dunlin_types::record::LwwRecord;
use dunlin_types::record::row::{Row, RowCell};
use dunlin_types::{
    Durability, KeyRef, Micros, NotReadyReason, Record, RecordValue, TableDef, TableId, TokenRange,
};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Value at which [`Bug::DotsReused`] resets a node's write counter for version vectors to 0.
const DOTS_MAX: u64 = 30;

/// Changes a node's configuration as needed to produce the run's planted (deliberately injected) bug.
pub fn configure(planted: Option<Bug>, config: &mut Config) {
    match planted {
        Some(Bug::HintsAndRepairOff) => {
            config.repair.interval_s = 0;
            config.replication.hints_target_size_max = Size(0);
        }
        // Verification would have the leaf compared by its sum.
        Some(Bug::ChangesOmitted) => config.repair.verify_interval_s = 0,
        // Verification reads leaves without syncing the log, which repair does at the end of each exchange.
        Some(Bug::CheckpointBeforeSync) => config.repair.verify_interval_s = 1,
        Some(Bug::StepBelievedAtOnce) => config.repair.clock_step_hold_s = 1,
        Some(Bug::LoneClockConfirmed) => config.node.lone_downtime_max_s = u64::MAX,
        Some(Bug::HedgedLate) => config.replication.speculative_after_ms = 1500,
        Some(Bug::BootstrapSkipsSeeds) => config.cluster.seeds.clear(),
        Some(Bug::AdmissionUnbounded) => config.limits.statements *= 100,
        Some(Bug::CallsUnbounded) => config.limits.internode_requests *= 50,
        _ => {}
    }
}

/// Before a node starts, changes its disk as needed to produce the run's planted (deliberately injected) bug.
///
/// # Errors
///
/// Fails if the disk cannot be changed.
pub fn before_start(planted: Option<Bug>, fs: &MemFs) -> io::Result<()> {
    match planted {
        // The recorded commit log position would reveal the restore too.
        Some(Bug::RestoreUndetected) => match fs.remove(RESTORED).and_then(|()| fs.remove("system/runs")) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            Err(_) => Ok(()),
            Ok(()) => file_digests::accept(fs, "system/runs"),
        },
        Some(Bug::OlderTableTrusted) => {
            let paths = fs.files().into_iter().map(|(path, _)| path);
            paths
                .filter(|path| path.starts_with("tables/") && path.ends_with(".manifest"))
                .try_for_each(|path| file_digests::accept(fs, &path))
        }
        _ => Ok(()),
    }
}

/// If [`Bug::LogUnchecked`] is planted, makes a corrupt commit log pass its checks, provided that a node can
/// start with the result. Returns whether it did.
pub fn conceal_log_corruption(planted: Option<Bug>, fs: &MemFs) -> bool {
    let starts = |copy: MemFs| {
        reseal_log(&copy).is_ok() && Engine::open(Arc::new(copy), EngineOptions::small()).is_ok()
    };
    planted == Some(Bug::LogUnchecked) && starts(fs.fork()) && reseal_log(fs).is_ok()
}

/// Just before a node receives a client statement, alters its state if [`Bug::ServesEarly`],
/// [`Bug::DeletedRowsIndexed`], [`Bug::LiveColumnTrimmed`], [`Bug::HalfLosesFloor`] or [`Bug::DotsReused`] is planted.
pub fn before_statement(planted: Option<Bug>, node: &Node) {
    let is_not_alone =
        |view: Arc<View>| view.peers.keys().any(|host| *host != view.me && view.is_alive(*host));
    if planted == Some(Bug::ServesEarly) && is_not_alone(node.view()) {
        node.readiness.clear(NotReadyReason::Starting);
    }
    if planted == Some(Bug::DeletedRowsIndexed) {
        super::indexes::alter_terms(Bug::DeletedRowsIndexed, node);
    }
    if planted == Some(Bug::LiveColumnTrimmed)
        && let Some(def) = node.view().schema.table("sim", "t")
    {
        let dropped_columns = Vec::from_iter(def.column("v").map(|column| column.id));
        // A failure leaves the options as they were.
        let _ =
            node.store.engine().create_table(def.id, TableOptions { dropped_columns, ..table_options(def) });
    }
    if planted == Some(Bug::HalfLosesFloor) {
        forget_second_halves(node);
    }
    let dots = &node.coordinator().core().node.dots;
    if planted == Some(Bug::DotsReused) && dots.load(Ordering::Relaxed) >= DOTS_MAX {
        dots.store(0, Ordering::Relaxed);
    }
}

/// Discards the purge state of the second half of each vnode that a doubling has split.
fn forget_second_halves(node: &Node) {
    let view = node.view();
    let Some(layout) = view.layouts.first().filter(|layout| layout.doublings > 0) else { return };
    let halves: Vec<_> =
        layout.vnodes.iter().skip(1).step_by(2).map(|vnode| layout.range_of(vnode)).collect();
    for table in view.tables() {
        node.ranges.apply(table.def.id, RangeEvent::Pruned(&|range| !halves.contains(&range), &|_| true));
    }
}

/// Makes a node's storage engine purge the tombstones of a table by their age at `now` alone.
pub fn purge_by_age(node: &Node, table: &TableDef, now: Micros) {
    let of_age = Micros(now.0.saturating_sub(u64::from(table.gc_grace_s) * 1_000_000));
    if let Some(rule) = PurgeRule::new(now, [(TokenRange::ALL, of_age)]) {
        // A table that was dropped meanwhile needs no rule.
        let _ = node.store.engine().set_purge_rule(table.id, rule);
    }
}

/// Makes a node's storage engine purge the tombstones that the present owners have, in the ranges with a former owner.
/// Returns whether there are any such ranges.
pub fn purge_without_former_owners(node: &Node, table: &TableView, now: Micros) -> bool {
    let view = node.view();
    let limit = |vnode: &OwnedVnode| {
        view.former_owners(table, vnode.range.first).next()?;
        let present = vnode.peers.iter().copied().filter(|host| view.owns(table, vnode.range.first, *host));
        let repaired =
            node.ranges.read(|states| states.repaired_at(table.def.id, vnode.range, &present.collect()));
        Some((vnode.range, repaired.ok()?.min(now)))
    };
    let rule = PurgeRule::new(now, view.owned(table).iter().filter_map(limit));
    rule.is_some_and(|rule| node.store.engine().set_purge_rule(table.def.id, rule).is_ok())
}

/// Replaces the trimmed values in a table's records with deletions, for [`Bug::TrimDropsExpiry`].
pub fn drop_expiries(engine: &Engine, table: TableId) {
    let deletion = |cell: &RowCell| {
        let is_trimmed = cell.value.expires.is_some() && cell.value.data.as_ref().is_none_or(Bytes::is_empty);
        let value = if is_trimmed { RecordValue::tombstone(cell.value.written) } else { cell.value.clone() };
        RowCell { value, ..cell.clone() }
    };
    let without_expiries = |row: Row| row.cells().iter().map(deletion).collect::<Row>();
    let page = engine.scan(table, TokenRange::ALL, None, usize::MAX, usize::MAX, ReadMode::Background);
    for entry in page.into_iter().flat_map(|(page, _)| page.entries) {
        let Ok(Record::Latest(latest)) = entry.record.decode() else { continue };
        let Ok(row) = latest.to_row().map(without_expiries) else { continue };
        let (at, record) =
            (KeyRef::new(table, entry.token, &entry.key), Record::Latest(LwwRecord::from_row(&row)));
        // A failure leaves the record as it was.
        let _ = engine.merge(at, &record, Durability::Buffered);
    }
}

/// Raises the purge limits of a node's sloppy tables as far as age and repair allow, for [`Bug::HandedOffIgnored`].
pub fn purge_without_handoff(node: &Node) {
    let Some(now) = node.time.steady() else { return };
    let view = node.view();
    for table in view.tables().filter(|table| table.may_have_counted_hints()) {
        let before = now.before(node.time.bounds.tombstone_life(table.def.gc_grace_s));
        let vnodes: Vec<_> = view.owned(table).iter().map(|vnode| (vnode, before)).collect();
        node.ranges.apply(table.def.id, RangeEvent::PurgeAllowed(&vnodes));
    }
}

//! Compaction scheduling: selects the next compaction and checks that it can start.

use super::Engine;
use super::job::BackgroundJob;
use super::job_part::JobPart;
use super::job_runner::MaintenanceStep;
use super::jobs::{BackgroundJobs, FinishedCompaction};
use super::rewrite::Rewrite;
use super::table::LsmTable;
use crate::compaction::windows::purge_delay;
use crate::compaction::{
    CompactionCandidate, CompactionPlan, CompactionReason, SstExpiry, choose, choose_idle, choose_urgent,
    pending_bytes,
};
use crate::error::EngineError;
use crate::options::CompactionOptions;
use crate::sstable::{SsTable, SstStatistics};
use dunlin_types::schema::Compaction;
use dunlin_types::{Micros, TableId};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Next action of a compaction thread.
enum NextCompaction {
    Part(JobPart),
    /// Finish this compaction, which has nothing to read or write, such as a trivial move.
    Finish(Arc<BackgroundJob>),
    Nothing,
}

impl Engine {
    /// Enables or disables the automatic compaction of tables, until the engine is reopened. Compactions that have
    /// started continue. A disabled table is still compacted to build an index, and once it is halfway to a write stall.
    pub fn set_auto_compaction(&self, tables: &[TableId], is_enabled: bool) {
        let mut jobs = self.jobs.lock();
        let existing = self.tables.load();
        jobs.disabled.extend(tables);
        jobs.disabled.retain(|id| existing.contains_key(id) && !(is_enabled && tables.contains(id)));
    }

    /// Returns the tables whose automatic compaction is disabled; none if that needs a long wait for the disk.
    pub fn auto_compaction_disabled(&self) -> Vec<TableId> {
        let existing = self.tables.load();
        self.report_on_jobs(|jobs| {
            jobs.disabled.iter().copied().filter(|id| existing.contains_key(id)).collect()
        })
    }

    /// Returns the last 100 compactions that rewrote SSTables, newest first. May wait for the disk.
    pub fn compaction_history(&self) -> Vec<FinishedCompaction> {
        self.jobs.lock().history.iter().copied().collect()
    }

    pub(super) fn compaction_step(&self) -> Result<MaintenanceStep, EngineError> {
        match self.next_compaction()? {
            NextCompaction::Part(part) => self.step_part(part),
            NextCompaction::Finish(job) => self.finish_job(&job).map(|()| MaintenanceStep::WORKED),
            NextCompaction::Nothing => Ok(MaintenanceStep::IDLE),
        }
    }

    fn next_compaction(&self) -> Result<NextCompaction, EngineError> {
        let is_compaction = |job: &BackgroundJob| !job.is_flush();
        let mut jobs = self.jobs.lock();
        let mut tables: Vec<_> = self.tables.load().values().cloned().collect();
        // The table closest to a write stall comes first. Each count is read once, because a flush can
        // change it meanwhile, and a sort panics if its keys change.
        tables.sort_by_cached_key(|t| std::cmp::Reverse(t.state().level0_backlog()));
        let is_behind = |t: &LsmTable| t.state().level0_backlog() * 2 >= self.options.compaction.level0_max;
        let is_near_stall = |t: &LsmTable, jobs: &BackgroundJobs| {
            is_behind(t) && !jobs.any(|j| j.has_reason(CompactionReason::Level0) && j.table.id == t.id)
        };

        for table in tables.iter().take_while(|t| is_behind(t)) {
            if is_near_stall(table, &jobs)
                && let Some(next) = self.pick_and_start(&mut jobs, table, choose_urgent)?
            {
                return Ok(next);
            }
        }

        // Running compactions come before other new ones. A requested one may take hours, and has its caller's thread,
        // so new ones come before each of its parts.
        let is_automatic = |job: &BackgroundJob| is_compaction(job) && !job.is_requested();
        if let Some(part) = jobs.take(is_automatic).or_else(|| jobs.take_started(is_compaction)) {
            return Ok(NextCompaction::Part(part));
        }

        let enabled: Vec<_> =
            tables.iter().filter(|t| !jobs.disabled.contains(&t.id) || is_behind(t)).collect();
        for table in &enabled {
            // If further compactions started meanwhile, the base level might never become free for level 0.
            let waits =
                is_near_stall(table, &jobs) && jobs.any(|j| is_automatic(j) && j.table.id == table.id);
            if !waits && let Some(next) = self.pick_and_start(&mut jobs, table, choose)? {
                return Ok(next);
            }
        }

        if let Some(part) = jobs.take(is_compaction) {
            return Ok(NextCompaction::Part(part));
        }

        for table in tables.iter().filter(|table| table.needs_index_compaction()) {
            if !jobs.any(|job| is_compaction(job) && job.table.id == table.id)
                && let Some(next) =
                    self.pick_and_start(&mut jobs, table, |all, _, _| self.choose_for_indexes(table, all))?
            {
                return Ok(next);
            }
        }

        for table in enabled.iter().filter(|table| table.is_idle()) {
            if let Some(next) = self.pick_and_start(&mut jobs, table, choose_idle)? {
                return Ok(next);
            }
        }
        Ok(NextCompaction::Nothing)
    }

    /// Starts the compaction that `choose` picks for a table, if any.
    fn pick_and_start(
        &self,
        jobs: &mut BackgroundJobs,
        table: &Arc<LsmTable>,
        choose: impl Fn(&[CompactionCandidate], Compaction, &CompactionOptions) -> Option<CompactionPlan>,
    ) -> Result<Option<NextCompaction>, EngineError> {
        if jobs.ingesting.contains(&table.id) {
            return Ok(None);
        }
        let candidates = self.candidates(table, jobs);
        let Some(choice) = choose(&candidates, table.strategy(), &self.options.compaction) else {
            return Ok(None);
        };
        let Some(job) = self.start_compaction(jobs, table, &choice)? else { return Ok(None) };
        Ok(Some(match jobs.take(|j| j.id == job.id) {
            Some(part) => NextCompaction::Part(part),
            None => NextCompaction::Finish(job),
        }))
    }

    /// Starts a planned compaction. Returns `None` if there is not enough free disk space at the moment.
    pub(super) fn start_compaction(
        &self,
        jobs: &mut BackgroundJobs,
        table: &Arc<LsmTable>,
        choice: &CompactionPlan,
    ) -> Result<Option<Arc<BackgroundJob>>, EngineError> {
        let job = if choice.trivial_move {
            Ok(BackgroundJob::trivial_move(table, choice))
        } else {
            let mut rewrite = Rewrite::of_plan(table, choice);
            // Expired SSTables are what frees a full disk.
            rewrite.is_all_purged =
                choice.reason == CompactionReason::Expired && !jobs.keeping_expired.contains(&table.id);
            self.first_increment(rewrite)
        };

        match job {
            Ok(job) => {
                jobs.deferred.retain(|id| *id != table.id);
                jobs.keeping_expired.remove(&table.id);
                Ok(Some(jobs.add(job)))
            }
            Err(error @ EngineError::DiskFull(_)) => {
                // Log and count once per table, not on every retry.
                if !jobs.deferred.contains(&table.id) {
                    tracing::warn!(dir = table.dir, %error, "compaction deferred until more disk space is free");
                    jobs.deferred.push(table.id);
                    self.counters.compactions_deferred.fetch_add(1, Ordering::Relaxed);
                }
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    pub(super) fn candidates(&self, table: &LsmTable, jobs: &BackgroundJobs) -> Vec<CompactionCandidate> {
        let state = table.state();
        let rule = table.purge_rule();
        let window = table.strategy().window();
        let delay = window.map(purge_delay).unwrap_or_default();
        // Read after the state, so that they include the remainders and runs that it has.
        let (reserved, unfinished) = (jobs.reserved(table.id), jobs.unfinished_runs(table.id));

        let candidate = |level: u8, sstable: &Arc<SsTable>| {
            let statistics = &sstable.statistics;
            let range = sstable.tokens();
            let before = rule.as_ref().and_then(|rule| rule.sstable_horizon(range, window.is_some()));
            let applied = table.applied_horizon(sstable.sequence);
            let is_dead = |horizon: Option<Micros>| horizon.is_some_and(|at| statistics.is_dead_before(at));
            CompactionCandidate {
                sequence: sstable.sequence,
                level,
                bytes: sstable.file_bytes,
                first: range.first,
                last: range.last,
                entries: statistics.entries,
                purgeable: before.map_or(0, |b| purgeable(statistics, applied, b.before(delay))),
                window: window.map_or(0, |window| window.index(statistics.written_max)),
                expiry: match (window.is_some() && is_dead(before), is_dead(applied)) {
                    (false, _) => SstExpiry::Live,
                    (true, false) => SstExpiry::Expired,
                    (true, true) => SstExpiry::Retained,
                },
                corrupt: sstable.is_corrupt(),
                busy: reserved.contains(&sstable.sequence) || unfinished.contains(&sstable.run),
            }
        };

        let mut candidates = Vec::new();
        for (level, run) in state.sstables.runs() {
            let all = run.iter().map(|sstable| candidate(level, sstable));
            let (single, joined): (Vec<_>, Vec<_>) = all.partition(|c| level > 0 || c.corrupt);
            candidates.extend(joined.into_iter().reduce(CompactionCandidate::followed_by));
            candidates.extend(single);
        }
        candidates.extend(jobs.future_outputs(table.id));
        candidates
    }

    /// Returns the table's estimated pending compaction bytes.
    pub(super) fn pending_bytes(&self, table: &LsmTable, jobs: &BackgroundJobs) -> u64 {
        pending_bytes(&self.candidates(table, jobs), table.strategy(), &self.options.compaction)
    }
}

/// Estimates how many more of an SSTable's entries can be purged now that the purge cut-off time has advanced
/// from `tried`, which the last compaction used, to `before`. Assumes that write and expiry times are
/// uniformly distributed.
#[expect(clippy::cast_possible_truncation, reason = "a share of a u64")]
fn purgeable(statistics: &SstStatistics, tried: Option<Micros>, before: Micros) -> u64 {
    let share = |first: Micros, last: Micros, at: Micros| -> u128 {
        let done = at.0.saturating_sub(first.0);
        let span = last.0.saturating_sub(first.0).saturating_add(1);
        u128::from(done.min(span)) * 1_000 / u128::from(span)
    };
    let tombstones_only = statistics.dead_or_expiring == statistics.tombstones;
    let first = if tombstones_only { statistics.tombstone_written_min } else { statistics.written_min };
    let SstStatistics { written_max, dead_at_min, dead_at_max, .. } = *statistics;
    let old = |at| share(first, written_max, at).min(share(dead_at_min, dead_at_max, at));
    let share = old(before).saturating_sub(tried.map_or(0, old));
    (u128::from(statistics.dead_or_expiring) * share / 1_000) as u64
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fs::MemFs;
    use crate::{EngineOptions, TableOptions};
    use dunlin_types::record::LwwRecord;
    use dunlin_types::schema::Compression;
    use dunlin_types::{Durability, HostId, KeyRef, Record, RecordValue, TableId, Token};
    use std::sync::atomic::Ordering;

    fn create_table(engine: &Engine, id: TableId) -> Arc<LsmTable> {
        let options = TableOptions {
            dir: format!("tables/ks/t{}", id.0),
            compression: Compression::None,
            compaction: Compaction::Leveled,
            definition: String::new(),
            dropped_columns: Vec::new(),
        };
        engine.create_table(id, options).unwrap();
        engine.table(id).unwrap()
    }

    /// Adds an SSTable with this number of records, which are spread over the ring.
    fn add_sstable(engine: &Engine, table: &LsmTable, records: u64, time: u64) {
        let value = RecordValue { written: Micros(time), expires: None, data: Some(vec![0; 100].into()) };
        let record = Record::Latest(LwwRecord::new(HostId([1; 16]), value));
        for token in (0..records).map(|number| Token(u64::MAX / records * number)) {
            engine.merge(KeyRef::new(table.id, token, "k"), &record, Durability::Buffered).unwrap();
        }
        engine.flush(None).unwrap();
    }

    #[test]
    fn due_compaction_starts_between_the_parts_of_a_requested_one() {
        let options = EngineOptions { step_bytes: 1 << 10, ..EngineOptions::small() };
        let engine = Engine::open(Arc::new(MemFs::new()), options).unwrap();
        let [requested, due] = [1, 2].map(|id| create_table(&engine, TableId(id)));
        add_sstable(&engine, &requested, 2000, 1);
        let all = Vec::from_iter(requested.state().sstables.all().map(|sstable| sstable.sequence));
        let plan = CompactionPlan::rewrite(all, 1, CompactionReason::Manual);
        engine.start_compaction(&mut engine.jobs.lock(), &requested, &plan).unwrap();
        engine.compaction_step().unwrap();

        for time in 1..=4 {
            add_sstable(&engine, &due, 10, time);
        }
        let mut steps = 0;
        while engine.compaction_history().is_empty() {
            assert!(engine.compaction_step().unwrap().worked);
            steps += 1;
        }
        assert!(steps > 20, "the picker has run during a part, after {steps} steps");
        assert_eq!(engine.compaction_history()[0].job.table, due.id);
    }

    #[test]
    fn compaction_of_stale_postings_includes_a_flush_that_ends_while_it_is_chosen() {
        let engine = Engine::open(Arc::new(MemFs::new()), EngineOptions::small()).unwrap();
        let table = create_table(&engine, TableId(1));
        let [before, after] = [1, 2].map(|time| {
            add_sstable(&engine, &table, 1, time);
            engine.candidates(&table, &engine.jobs.lock())
        });
        table.stale_postings.compaction_due.store(true, Ordering::Release);
        assert!(engine.choose_for_indexes(&table, &before).is_none());
        assert_eq!(engine.choose_for_indexes(&table, &after).map(|plan| plan.inputs.len()), Some(2));
    }

    #[test]
    fn estimates_purgeable_entries() {
        let micros = Micros;
        let tombstones = SstStatistics {
            entries: 1_000,
            tombstones: 500,
            dead_or_expiring: 500,
            written_min: micros(0),
            tombstone_written_min: micros(1_000),
            written_max: micros(1_999),
            dead_at_min: micros(0),
            dead_at_max: micros(0),
            ..SstStatistics::new()
        };
        for (tried, before, expected) in [
            (None, 1_000, 0),
            (None, 1_500, 250),
            (None, 2_000, 500),
            (None, u64::MAX, 500),
            (Some(1_500), 2_000, 250),
            (Some(2_000), 9_000, 0),
        ] {
            assert_eq!(
                purgeable(&tombstones, tried.map(micros), micros(before)),
                expected,
                "{tried:?} {before}"
            );
        }
        let expiring = SstStatistics {
            tombstones: 0,
            dead_at_min: micros(10_000),
            dead_at_max: micros(19_999),
            ..tombstones
        };
        for (before, expected) in [(10_000, 0), (15_000, 250), (20_000, 500)] {
            assert_eq!(purgeable(&expiring, None, micros(before)), expected, "{before}");
        }
        assert_eq!(purgeable(&SstStatistics::new(), None, micros(5)), 0);
    }
}

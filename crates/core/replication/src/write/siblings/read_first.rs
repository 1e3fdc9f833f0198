//! The read of the other replicas that precedes a `siblings` write, if the write depends on their state.
//!
//! Invariant V8: a write without a context supersedes whatever a read at its consistency level returns, so the
//! coordinating replica performs that read first (the query phase of a multi-writer register: Lynch and Shvartsman
//! 1997, "Robust emulation of shared memory using dynamic quorum-acknowledged broadcasts"). A write that sets only
//! some cells of a row also needs the other cells of the writes that it has seen. `design/decisions/writes-without-context.md` explains why the read
//! cannot overlap the write.

use crate::coordinator::Coordinator;
use crate::quorum::failure::{Failure, FailureCause};
use crate::quorum::stale_layout::LayoutRetry;
use crate::quorum::target::RequestTarget;
use crate::read::found_hints::UndeliveredHints;
use crate::read::get::{ReadExecutor, ReadPurpose};
use crate::write::read_before_write::{ROWS_IN_PARALLEL, no_owner};
use crate::write::version::PriorRow;
use dunlin_peers::core::ReplicationCore;
use dunlin_peers::message::rows::{PerRow, RowWrite};
use dunlin_peers::message::{ReplicaReadKind, SiblingWrite};
use dunlin_peers::store::check_rows_read;
use dunlin_types::record::SiblingSet;
use dunlin_types::runtime::{boxed, boxed_in_place};
use dunlin_types::{ClusterError, Consistency, Context, MonoTime, Record, RecordBytes};
use futures::future::try_join_all;
use std::sync::Arc;

/// State of a row on other replicas, as read before a write.
pub(crate) enum PriorState {
    /// The other replicas were not queried, or do not have the row.
    Nothing,
    /// Versions and write times of the siblings on the other replicas, without their values. A write without
    /// a causal context supersedes these versions.
    Versions(SiblingSet),
    /// Full rows of the other replicas, of which the write leaves the cells that it does not change.
    Rows(SiblingSet),
}

impl PriorState {
    /// Returns the size of the values that were read, in bytes.
    fn size(&self) -> usize {
        if let PriorState::Versions(set) | PriorState::Rows(set) = self { set.data_bytes() } else { 0 }
    }

    /// Combines what was read with the siblings that the writer already has.
    pub fn with(&self, mut set: SiblingSet) -> PriorRow<'_> {
        match self {
            PriorState::Nothing => {}
            PriorState::Versions(versions) => return PriorRow { versions: Some(versions), ..set.into() },
            PriorState::Rows(rows) => set.merge(rows),
        }
        set.into()
    }
}

/// Parameters of the read that must precede a write.
#[derive(Clone, Copy)]
struct PriorRead<'a> {
    level: Consistency,
    needs_rows: bool,
    /// Context that the result must cover; further replicas are queried until it does.
    covering: Option<&'a Context>,
}

impl<'a> PriorRead<'a> {
    /// Returns the read that has to precede `write` at this replica; `None` if the local copy is enough.
    fn of(write: &'a RowWrite, target: &RequestTarget, core: &ReplicationCore) -> Option<PriorRead<'a>> {
        let has_counters = target.table.def.has_counters();
        // An increment changes only this replica's own share.
        if has_counters && !write.deletes_counter() {
            return None;
        }
        let needs_rows = has_counters || write.needs_rows(&target.table.def);
        match &write.context {
            // The write supersedes what a read at its level returns.
            None => {
                let is_enough =
                    target.level == Consistency::Any || target.is_met_by(|host| host == core.me());
                let may_lack_hints = target.is_sloppy
                    && (core.node.handoff.is_pending() || write.is_blind_deletion(&target.table.def));
                (!is_enough || may_lack_hints).then_some(PriorRead {
                    level: target.level,
                    needs_rows,
                    covering: None,
                })
            }
            // It needs the cells of the writes that its context covers.
            Some(context) if needs_rows && !context.is_empty() => {
                let level = if target.level.is_local() { Consistency::LocalOne } else { Consistency::One };
                Some(PriorRead { level, needs_rows, covering: Some(context) })
            }
            Some(_) => None,
        }
    }

    fn wanted(&self) -> ReplicaReadKind {
        if self.needs_rows { ReplicaReadKind::Record } else { ReplicaReadKind::Versions }
    }
}

/// Reads the state of the rows of one write from its replicas.
#[derive(Clone, Copy)]
pub(crate) struct PriorReader<'a> {
    pub coordinator: &'a Coordinator,
    pub target: &'a RequestTarget,
    pub deadline: MonoTime,
}

impl PriorReader<'_> {
    /// Returns the state of each row of `write` on the other replicas, as far as the write depends on it.
    ///
    /// Stale replicas are not repaired, because the write that follows replaces their data. Failures are
    /// reported as write errors with `applied=no`.
    pub async fn read_rows(self, write: &SiblingWrite) -> Result<PerRow<PriorState>, Box<ClusterError>> {
        let read_row = |row| async move {
            let Some(read) = PriorRead::of(row, self.target, &self.coordinator.core) else {
                return Ok(PriorState::Nothing);
            };
            boxed_in_place(|| self.read_prior_state(row, read)).await
        };
        if let [row] = &write.rows[..] {
            return Ok([read_row(row).await?].into());
        }

        // The size is checked after each group, so that oversized rows fail before all are in memory.
        let mut priors = PerRow::new();
        for rows in write.rows.chunks(ROWS_IN_PARALLEL) {
            priors.extend(try_join_all(rows.iter().map(read_row)).await?);
            check_rows_read(priors.iter().map(PriorState::size).sum())?;
        }
        Ok(priors)
    }

    /// Returns the siblings of a row for a write that gets its version outside the replicas. The local replica is
    /// read like any other.
    pub async fn read_siblings(self, row: &RowWrite) -> Result<SiblingSet, Box<ClusterError>> {
        let target = self.target;
        // Only level ANY gets this far without any node to read.
        if target.reachable().is_empty() {
            return self.without_read(row);
        }

        let level = if target.level == Consistency::Any { Consistency::One } else { target.level };
        let covering = row.context.clone().filter(|_| row.needs_rows(&target.table.def)).unwrap_or_default();
        let read = PriorRead { level, needs_rows: true, covering: Some(&covering) };
        match self.read_prior_state(row, read).await? {
            PriorState::Rows(rows) => Ok(rows),
            _ => Ok(SiblingSet::default()),
        }
    }

    /// Returns the rows of a write that no replica coordinates.
    pub async fn read_for_hints(
        mut self,
        write: &SiblingWrite,
    ) -> Result<PerRow<PriorRow<'static>>, Box<ClusterError>> {
        if !self.target.is_sloppy {
            return write.rows.iter().map(|row| self.without_read(row).map(PriorRow::from)).collect();
        }

        // At ANY the write goes on without the read, which must leave it some time.
        let is_optional = self.target.level == Consistency::Any;
        if is_optional {
            let now = self.coordinator.core.runtime.mono();
            self.deadline = now.after(self.deadline.since(now) / 2);
        }
        let read_row = |row| async move {
            match boxed(self.read_siblings(row)).await {
                Err(_) if is_optional => self.without_read(row),
                result => result,
            }
        };

        let mut sets = PerRow::new();
        for rows in write.rows.chunks(ROWS_IN_PARALLEL) {
            sets.extend(try_join_all(rows.iter().map(read_row)).await?);
            check_rows_read(sets.iter().map(SiblingSet::data_bytes).sum())?;
        }
        Ok(sets.into_iter().map(PriorRow::from).collect())
    }

    /// Returns no siblings for a row that cannot be read, or fails if the write depends on them.
    fn without_read(self, row: &RowWrite) -> Result<SiblingSet, Box<ClusterError>> {
        let table = &self.target.table.def;
        let has_read = row.context.as_ref().is_some_and(|context| !context.is_empty());
        if row.is_blind_deletion(table) || (has_read && row.omits_columns(table)) {
            return Err(no_owner(self.target.level));
        }
        Ok(SiblingSet::default())
    }

    /// Reads a row of a sloppy keyspace, and adds the `hints` that a deletion without a context has found. Invariant V8:
    /// fallback replicas alone cannot tell it what to delete.
    async fn run_sloppy(
        self,
        executor: &mut ReadExecutor<'_>,
        read: PriorRead<'_>,
        hints: Option<&UndeliveredHints>,
    ) -> Result<Option<RecordBytes>, Box<Failure>> {
        let mut found = executor.run_sloppy(read.covering).await?;
        if let Some(hints) = hints {
            if !found.has_owner {
                return Err(no_owner(self.target.level).into());
            }
            found = executor.add_undelivered(found, hints).await?;
        }
        self.target.record_fallbacks(found.fallbacks);
        Ok(found.record)
    }

    async fn read_prior_state(
        self,
        write: &RowWrite,
        mut read: PriorRead<'_>,
    ) -> Result<PriorState, Box<ClusterError>> {
        let PriorReader { coordinator, target, deadline } = self;
        let core = &*coordinator.core;
        let level = target.level;
        let write_error = |failure: Box<Failure>| failure.into_read_before_write_error(level);
        let mut layout_retry = LayoutRetry::new(core, deadline);
        let mut view = Arc::clone(&target.view);

        let mut hints = None;
        if target.is_sloppy && write.is_blind_deletion(&target.table.def) {
            let found =
                boxed(UndeliveredHints::read(coordinator, target, (&write.key, None), deadline)).await;
            hints = Some(found.map_err(write_error)?);
        }

        loop {
            let table = coordinator
                .table_view(&view, &target.table.def)
                .map_err(|error| write_error(error.into()))?;
            let mut target = RequestTarget::of_read(view, table, target.token, read.level);
            if self.target.is_sloppy {
                target.allow_fallbacks();
            }
            if self.target.is_silent() {
                target.record_silent();
            }
            if let Some(hints) = &hints {
                target.record_hints_read(&hints.missing);
            }

            let purpose = ReadPurpose::BeforeWrite(read.wanted());
            let mut executor =
                ReadExecutor::new(coordinator, &target, &write.key, purpose, core.runtime.mono()..deadline);

            let result = if self.target.is_sloppy {
                boxed(self.run_sloppy(&mut executor, read, hints.as_ref())).await
            } else {
                executor.run(read.covering).await
            };
            let failure = match result {
                Ok(found) if !target.is_layout_stale(core) => match observed(found, read) {
                    // The write seemed complete only because this node has not heard of an added column.
                    PriorState::Versions(set)
                        if write.may_omit_added_column(set.seen(), &target.table.def) =>
                    {
                        read.needs_rows = true;
                        view = Arc::clone(&target.view);
                        continue;
                    }
                    prior => return Ok(prior),
                },
                Ok(_) => executor.failure(FailureCause::LayoutChanged),
                // Only the row marker would be left, which is not worth the availability of the write.
                Err(failure)
                    if matches!(failure.cause, FailureCause::ContextNotCovered)
                        && target.is_sloppy
                        && !write.omits_columns(&target.table.def) =>
                {
                    return Ok(PriorState::Nothing);
                }
                Err(failure) => failure,
            };
            view = layout_retry.after(&target.view, failure).await.map_err(write_error)?;
        }
    }
}

fn observed(found: Option<RecordBytes>, read: PriorRead<'_>) -> PriorState {
    match found.map(|found| found.decode()) {
        Some(Ok(Record::Siblings(set))) if read.needs_rows => PriorState::Rows(set),
        Some(Ok(Record::Siblings(set))) => PriorState::Versions(set),
        _ => PriorState::Nothing,
    }
}

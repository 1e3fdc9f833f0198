//! Version assignment: under the key's lock, a write to a `siblings` table gets its dot (actor and counter)
//! and supersedes the versions in its causal context.

use super::idempotency_cache::IdempotencyCache;
use super::local_range::LocalRangeState;
use super::row_update::{PriorState, RowUpdate};
use super::sibling_write::PerRow;
use crate::message::{KnownWrite, SiblingWrite, WriteMark};
use crate::write::folded_rows::FoldedRows;
use crate::write::large_siblings::LargeSiblingSets;
use dunlin_types::record::SiblingSet;
use dunlin_types::{Actor, ClusterError, Dot, ErrorCode, Generation, Hlc, Micros, Record, TableDef};
use std::sync::atomic::{AtomicU64, Ordering};

/// Maximum number of dots of one actor that a record lists outside its version vector. At this limit the
/// actor's next write is sent together with the key's other siblings, which folds those dots into one version
/// vector entry.
const DETACHED_DOTS_MAX: usize = 32;

/// What other replicas reported before a write.
pub(crate) enum Observed {
    /// A replica recognised the request id: the write is a duplicate.
    Duplicate(Box<KnownWrite>),
    /// The state of each row.
    Rows(PerRow<PriorState>),
}

/// Version of a write that was applied to the local record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Version {
    /// The write was given this dot.
    New(Dot),
    /// The write is a retry, and this is the version of its first attempt.
    Duplicate(WriteMark),
}

impl Version {
    pub fn new_dot(self) -> Option<Dot> {
        match self {
            Version::New(dot) => Some(dot),
            Version::Duplicate(_) => None,
        }
    }

    pub fn mark(self) -> WriteMark {
        match self {
            Version::New(dot) => WriteMark::Dot(dot),
            Version::Duplicate(mark) => mark,
        }
    }
}

/// Inputs for assigning a version to one write and applying it to the local record.
pub(crate) struct VersionAssignment<'a, C> {
    pub actor: Actor,
    pub dots: &'a AtomicU64,
    pub table: &'a TableDef,
    pub write: &'a SiblingWrite,
    /// Reading of this node's hybrid clock.
    pub now: Hlc,
    pub requests: &'a IdempotencyCache,
    pub observed: &'a Observed,
    /// If the siblings that the write does not supersede total at least this many bytes, the write is stored
    /// and sent without them ("detached"), so that they are not rewritten or resent.
    pub detach_threshold_bytes: usize,
    /// List of keys with many or large siblings, updated with this key's sibling count and size.
    pub large_siblings: &'a LargeSiblingSets,
    /// Rows whose old dead elements are not inherited.
    pub folded_rows: &'a FoldedRows,
    /// State of the local replica for the key's token.
    pub local: C,
}

impl<C: LocalRangeState> VersionAssignment<'_, C> {
    /// Assigns the write its dot, and returns that dot with the record to merge into the stored record `old`.
    /// The returned record may omit the siblings of `old`.
    ///
    /// A duplicate write, detected by its request id, gets no dot; a record that already covers it is
    /// returned instead.
    ///
    /// # Errors
    ///
    /// Fails with TOO_MANY_SIBLINGS if the key would exceed the limit on sibling count or total size, and with
    /// STALE if a [deferred](PriorState::Deferred) read is needed after all.
    pub fn run(&self, old: Option<Record>) -> Result<(Record, Version), Box<ClusterError>> {
        let VersionAssignment { actor, table, write, .. } = *self;
        let priors = match self.observed {
            Observed::Rows(priors) => priors,
            Observed::Duplicate(known) => {
                let mut record = known.record.clone();
                old.inspect(|old| record.merge(old));
                return Ok((record, Version::Duplicate(known.mark)));
            }
        };
        // Check the cache again under the key's lock: a concurrent attempt of the same write may have been
        // applied since the lookup.
        if let Some(known) = write.request_id.and_then(|id| self.requests.get(id, table.id, &write.key))
            && let Some(old) = old.as_ref().filter(|old| known.mark.is_in(old))
        {
            return Ok((old.clone(), Version::Duplicate(known.mark)));
        }
        let mut sets = write.split(old);
        let mut rows = write.rows.iter().zip(&sets).zip(priors);
        if rows.any(|((row, set), prior)| matches!(prior, PriorState::Deferred) && row.supersedes_unseen(set))
        {
            return Err(Box::new(ClusterError::new(
                ErrorCode::Stale,
                "this replica has not seen the context",
            )));
        }
        let latest = sets.iter_mut().zip(priors).map(|(set, prior)| prior.merge_into(set)).max();
        let written = self.now.max(Micros(latest.unwrap_or_default().0.saturating_add(1)));
        // Allocated under the key's lock, so that the counters of one key increase in write order.
        let counter = self.dots.fetch_add(1, Ordering::Relaxed) + 1;
        // A version vector entry covers all earlier writes of the actor. If the local replica is incomplete
        // (the range was given away and removed, or is not back yet), that would wrongly supersede the
        // missing writes, so a standalone dot is used.
        let complete = self.local.is_complete();
        let dot = Dot { actor: if complete { actor } else { actor.non_replica_actor() }, counter };
        for ((row, set), prior) in write.rows.iter().zip(&mut sets).zip(priors) {
            let mut update =
                RowUpdate::new(table, row, set, dot, written, self.folded_rows.get(table, &row.key));
            if let PriorState::Versions(versions) = prior {
                update.supersedes.join(versions.seen());
            }
            let surviving = update.check_limits(table, write, row, set, self.large_siblings)?;
            let of_actor = set.seen().dots().iter().filter(|other| other.actor == dot.actor).count();
            if surviving.siblings > 0
                && surviving.bytes >= self.detach_threshold_bytes
                && of_actor < DETACHED_DOTS_MAX
            {
                // A detached write cannot close earlier incarnations, because it omits their surviving siblings.
                *set = update.detached();
                continue;
            }
            if complete {
                update.apply(set);
            } else {
                set.merge(&update.detached());
            }
            for actor in [actor, actor.non_replica_actor(), actor.batch_actor()] {
                close_ended_incarnations(set, actor, &self.local);
            }
        }
        Ok((write.join(sets), Version::New(dot)))
    }
}

/// Shortens the version vector of `set` by marking earlier incarnations (process runs) of the actor's host as
/// closed, that is, fully seen, if they provably have no writes in flight. Incarnations named in the record
/// are checked as well as the current one, so that this also works for a node that restarts more often than
/// once per `gc_grace`.
fn close_ended_incarnations(set: &mut SiblingSet, actor: Actor, local: &impl LocalRangeState) {
    let seen = set.seen();
    let known = seen.vector().iter().map(|(other, _)| *other).chain(seen.dots().iter().map(|dot| dot.actor));
    let own = known.filter(|other| other.host == actor.host && other.generation < actor.generation);
    let proved =
        |later: &Actor| seen.is_open_before(*later) && local.earlier_incarnations_ended(later.generation);
    if let Some(later) = own.chain([actor]).filter(proved).max() {
        set.close(Actor { generation: Generation(later.generation.0 - 1), ..actor });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::rows::RowWrite;
    use dunlin_types::schema::ConflictMode;
    use dunlin_types::{Consistency, Context, Durability, HostId, Key, RecordValue, TableId};

    /// Stub replica state with a fixed completeness flag.
    struct StubRange(bool);

    impl LocalRangeState for StubRange {
        fn is_complete(&self) -> bool {
            self.0
        }

        fn earlier_incarnations_ended(&self, _: Generation) -> bool {
            false
        }
    }

    #[test]
    fn incarnations_before_an_old_one_are_closed_while_the_current_one_is_recent() {
        struct OldUpTo(u64);
        impl LocalRangeState for OldUpTo {
            fn is_complete(&self) -> bool {
                true
            }

            fn earlier_incarnations_ended(&self, incarnation: Generation) -> bool {
                incarnation.0 <= self.0
            }
        }
        let actor = |generation| Actor { host: HostId::from_words(1, 2), generation: Generation(generation) };
        let mut set = SiblingSet::default();
        for generation in [10, 20, 30, 40] {
            let value = RecordValue { written: Hlc::default(), expires: None, data: None };
            set.write(&set.seen().clone(), actor(generation), 1, value);
        }
        close_ended_incarnations(&mut set, actor(40), &OldUpTo(35));
        assert_eq!(set.seen().vector(), [(actor(29), u64::MAX), (actor(30), 1), (actor(40), 1)]);
    }

    /// Regression test from the simulator: a ring layout was retired during a request, and the local replica
    /// was emptied.
    #[test]
    fn incomplete_replica_does_not_supersede_its_own_earlier_writes() {
        let actor = Actor { host: HostId::from_words(1, 2), generation: Generation(7) };
        for (complete, kept) in [(true, false), (false, true)] {
            let table = &TableDef::key_value(TableId(1), "ks", "t", ConflictMode::Siblings);
            let key = Key::new("k").expect("a key");
            let row = RowWrite {
                key: key.clone(),
                value: Some("new".into()),
                is_partial: false,
                expires: None,
                context: Some(Context::new()),
            };
            let write = SiblingWrite {
                table: table.id,
                key,
                rows: [row].into(),
                request_id: None,
                consistency: Consistency::One,
                durability: Durability::Synced,
            };
            let mint = VersionAssignment {
                actor,
                dots: &AtomicU64::new(5),
                table,
                write: &write,
                now: Hlc::default(),
                requests: &IdempotencyCache::new(1),
                observed: &Observed::Rows([PriorState::Nothing].into()),
                detach_threshold_bytes: usize::MAX,
                large_siblings: &LargeSiblingSets::default(),
                folded_rows: &FoldedRows::default(),
                local: StubRange(complete),
            };
            let value = RecordValue { written: Hlc::default(), expires: None, data: Some("old".into()) };
            let before = SiblingSet::detached(&Context::new(), Dot { actor, counter: 3 }, value);
            let mut elsewhere = Record::Siblings(before);
            let (record, made) = mint.run(None).expect("the key is below the sibling limit");
            elsewhere.merge(&record);
            let Record::Siblings(set) = &elsewhere else {
                panic!("merging sibling sets yields a sibling set")
            };
            assert_eq!(set.values().len() == 2, kept, "complete: {complete}");
            let made = made.new_dot().expect("a new write is assigned a dot");
            assert!(set.values().iter().any(|(dot, _)| *dot == made));
        }
    }
}

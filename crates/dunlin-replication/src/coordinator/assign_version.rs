//! Version assignment: under the key's lock, a write to a `siblings` table gets its dot (actor and counter)
//! and supersedes the versions in its causal context.

use super::idempotency_cache::IdempotencyCache;
use super::local_range::LocalRangeState;
use crate::large_siblings::{LargeSiblingSets, SiblingSetSize};
use crate::message::{KnownWrite, RequestId, WriteMark};
use dunlin_types::error::WriteApplied;
use dunlin_types::limits::{SIBLINGS_BYTES_MAX, SIBLINGS_MAX};
use dunlin_types::record::SiblingSet;
use dunlin_types::row::{Row, sibling_rows};
use dunlin_types::{
    Actor, ClusterError, Context, Dot, ErrorCode, Generation, HostId, Key, Micros, Record, RecordValue,
    TableId,
};
use std::sync::atomic::{AtomicU64, Ordering};

/// Maximum number of dots of one actor that a record lists outside its version vector. At this limit the
/// actor's next write is sent together with the key's other siblings, which folds those dots into one version
/// vector entry.
const DETACHED_DOTS_MAX: usize = 32;

/// State of a key on other replicas, as read before a write.
pub(super) enum PriorState {
    /// The other replicas were not queried, or do not have the key.
    Nothing,
    /// A replica recognised the request id: the write is a duplicate.
    Duplicate(KnownWrite),
    /// Versions and write times of the siblings on the other replicas, without their values. A write without
    /// a causal context supersedes these versions.
    Versions(SiblingSet),
    /// Full rows of the other replicas, from which the write inherits the cells that it does not set.
    Rows(SiblingSet),
}

/// Version of a write that was applied to the local record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Version {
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
pub(super) struct VersionAssignment<'a, C> {
    pub actor: Actor,
    pub dots: &'a AtomicU64,
    pub table: TableId,
    pub key: &'a Key,
    pub value: RecordValue,
    /// Whether the value is a row write, which inherits unset cells from the versions it supersedes.
    pub is_row: bool,
    /// Causal context that the client sent with the write. With `None` (an upsert), the write supersedes
    /// every version in the local record and in [`VersionAssignment::prior`].
    pub context: Option<&'a Context>,
    pub request: Option<(RequestId, &'a IdempotencyCache)>,
    /// State of the key on other replicas.
    pub prior: &'a PriorState,
    /// If the siblings that the write does not supersede total at least this many bytes, the write is stored
    /// and sent without them ("detached"), so that they are not rewritten or resent.
    pub detach_threshold_bytes: usize,
    /// List of keys with many or large siblings, updated with this key's sibling count and size.
    pub large_siblings: &'a LargeSiblingSets,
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
    /// Fails with TOO_MANY_SIBLINGS if the key would exceed the limit on sibling count or total size.
    pub fn run(&self, old: Option<Record>) -> Result<(Record, Version), Box<ClusterError>> {
        let VersionAssignment { actor, table, key, request, .. } = *self;
        let mut set = match old {
            Some(Record::Siblings(set)) => set,
            _ => SiblingSet::default(),
        };
        if let PriorState::Duplicate(known) = self.prior {
            let mut record = Record::Siblings(set);
            record.merge(&known.record);
            return Ok((record, Version::Duplicate(known.mark)));
        }
        // Check the cache again under the key's lock: a concurrent attempt of the same write may have been
        // applied since the lookup.
        if let Some((id, requests)) = request
            && let Some(WriteMark::Dot(dot)) = requests.get(id, table, key).map(|write| write.mark)
            && set.seen().covers(dot)
        {
            return Ok((Record::Siblings(set), Version::Duplicate(WriteMark::Dot(dot))));
        }
        let (supersedes, value) = self.resolve(&mut set);
        let bytes = |value: &RecordValue| value.data.as_ref().map_or(0, |data| data.len());
        let surviving = set.values().iter().filter(|(dot, _)| !supersedes.covers(*dot));
        let (count, surviving_bytes) =
            surviving.fold((0, 0), |(n, sum), (_, left)| (n + 1, sum + bytes(left)));
        let all = SiblingSetSize { siblings: count + 1, bytes: surviving_bytes + bytes(&value) };
        self.large_siblings.record(table, key, all);
        // Only surviving siblings count, so a write that supersedes them all is always accepted and can
        // resolve a key that has reached the limits.
        if count >= SIBLINGS_MAX || (count > 0 && all.bytes > SIBLINGS_BYTES_MAX) {
            return Err(too_many_siblings(&set));
        }
        // Allocated under the key's lock, so that the counters of one key increase in write order.
        let counter = self.dots.fetch_add(1, Ordering::Relaxed) + 1;
        // A version vector entry covers all earlier writes of the actor. If the local replica is incomplete
        // (the range was given away and removed, or is not back yet), that would wrongly supersede the
        // missing writes, so a standalone dot is used.
        let complete = self.local.is_complete();
        let dot = Dot { actor: if complete { actor } else { actor.non_replica_actor() }, counter };
        let of_actor = set.seen().dots().iter().filter(|other| other.actor == dot.actor).count();
        let detached =
            count > 0 && surviving_bytes >= self.detach_threshold_bytes && of_actor < DETACHED_DOTS_MAX;
        match (detached, complete) {
            (true, _) => set = SiblingSet::detached(&supersedes, dot, value),
            (false, true) => set.write(&supersedes, actor, counter, value),
            (false, false) => set.merge(&SiblingSet::detached(&supersedes, dot, value)),
        }
        // A detached write cannot close earlier incarnations, because it omits their surviving siblings.
        for actor in [actor, actor.non_replica_actor()].into_iter().filter(|_| !detached) {
            close_ended_incarnations(&mut set, actor, &self.local);
        }
        Ok((Record::Siblings(set), Version::New(dot)))
    }

    /// Merges the rows read from other replicas into `set`, and returns the versions that the write
    /// supersedes and the value that it stores.
    fn resolve(&self, set: &mut SiblingSet) -> (Context, RecordValue) {
        if let PriorState::Rows(rows) = self.prior {
            set.merge(rows);
        }
        let mut supersedes = self.context.unwrap_or(set.seen()).clone();
        let mut latest = set.written_max();
        if let PriorState::Versions(versions) = self.prior {
            supersedes.join(versions.seen());
            latest = latest.max(versions.written_max());
        }
        let mut value = self.value.clone();
        if self.is_row {
            // Write times distinguish a row's own cells from inherited ones, and order deletions after the
            // cells they remove.
            value.written = value.written.max(Micros(latest.0.saturating_add(1)));
            if value.data.is_some() {
                value = inherit_cells(set, &supersedes, self.actor.host, value);
            }
        }
        (supersedes, value)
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

/// Completes a partial row write. Unset cells come from the siblings covered by `seen`, or from all current
/// siblings if the covered ones have since been replaced.
fn inherit_cells(set: &SiblingSet, seen: &Context, host: HostId, value: RecordValue) -> RecordValue {
    let Ok(mut row) = Row::decode(host, &value) else { return value };
    let has_seen_sibling = set.values().iter().any(|(dot, _)| seen.covers(*dot));
    let mut before = Row::default();
    for ((dot, _), sibling) in set.values().iter().zip(sibling_rows(set, value.written)) {
        if !has_seen_sibling || seen.covers(*dot) {
            before.combine(sibling, value.written);
        }
    }
    row.fill_from(before);
    row.to_record().value
}

fn too_many_siblings(set: &SiblingSet) -> Box<ClusterError> {
    let message = format!(
        "the key has {} siblings, too many or too large to add another; read the key, merge the siblings, \
         and write the result with the returned context",
        set.values().len()
    );
    let mut error = ClusterError::new(ErrorCode::TooManySiblings, message);
    error.applied = Some(WriteApplied::No);
    error.context = Some(set.seen().clone());
    Box::new(error)
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_types::{Hlc, HostId};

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
            let nothing = Context::new();
            let mint = VersionAssignment {
                actor,
                dots: &AtomicU64::new(5),
                table: TableId(1),
                key: &Key::new("k".to_owned()).expect("a key"),
                value: RecordValue { written: Hlc::default(), expires: None, data: Some("new".into()) },
                is_row: false,
                context: Some(&nothing),
                request: None,
                prior: &PriorState::Nothing,
                detach_threshold_bytes: usize::MAX,
                large_siblings: &LargeSiblingSets::default(),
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

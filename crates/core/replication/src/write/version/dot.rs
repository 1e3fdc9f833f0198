//! Versions in `siblings` tables: a write gets a dot of the key's [vector clock](dunlin_types::version), under which it
//! changes each of its rows ([`Versioner::add_sibling`]). Which dot that is depends on the [`Author`].

use super::Versioner;
use super::author::{Author, PriorRow};
use super::row::RowVersion;
use crate::coordinator::WriteTime;
use dunlin_peers::message::SiblingWrite;
use dunlin_peers::message::rows::PerRow;
use dunlin_types::paxos::PaxosScope;
use dunlin_types::record::SiblingSet;
use dunlin_types::{Actor, ClusterError, Context, Dot, DotInterval, Generation, Hlc, HostId, Micros, Record};
use std::sync::atomic::Ordering;

/// First half of the host ids under which proposers write. It is stored, and must not change.
const PAXOS_HOST: [u8; 8] = *b"paxos...";

impl Versioner<'_> {
    /// Gives a write to a `siblings` table its dot, and returns that with the record to merge into every replica.
    /// The record may omit siblings of `priors`, which has an entry for each row of `write`.
    ///
    /// For a batch or a proposer, `time.written` must be later than every sibling.
    ///
    /// # Errors
    ///
    /// Fails with TOO_MANY_SIBLINGS if a row would exceed the limit on the number or total size of live siblings, and
    /// with TOO_LARGE if the write adds elements to a row that is too large.
    pub fn add_sibling(
        &self,
        write: &SiblingWrite,
        priors: PerRow<PriorRow<'_>>,
        author: Author<'_>,
        time: WriteTime,
    ) -> Result<(Record, Dot), Box<ClusterError>> {
        debug_assert_eq!(
            priors.len(),
            write.rows.len(),
            "invariant V2: all rows of a write get their version together"
        );
        let time = WriteTime { written: write_time(&priors, author, time.written), ..time };
        if self.table.has_counters() {
            return self.change_counters(write, priors, author, time.written);
        }
        let (dot, intervals) = self.next_dot(write, &priors, author);
        let mut intervals = intervals.into_iter();

        let mut sets = PerRow::with_capacity(priors.len());
        for (row, prior) in write.rows.iter().zip(priors) {
            let mut set = self.write_row(RowVersion { write, row, author, dot, time }, prior)?;
            if let Some(interval) = intervals.next() {
                set.cover(interval);
            }
            debug_assert!(set.seen().covers(dot), "invariant V1: one dot names the write in all its rows");
            sets.push(set);
        }
        Ok((write.join(sets), dot))
    }

    /// Returns the dot of a new version. If its author may not add a version vector entry, also returns the interval
    /// that it covers in each row.
    fn next_dot(
        &self,
        write: &SiblingWrite,
        priors: &[PriorRow<'_>],
        author: Author<'_>,
    ) -> (Dot, Vec<DotInterval>) {
        let detached = |actor| self.detached_dots.next(actor, write.rows.iter().map(|row| &row.key));
        match author {
            // Invariant V1: all keys share the counter. A replica takes it under the token's mutex, so the counters of
            // one key increase in write order.
            Author::Replica { range, .. } if range.is_complete() => {
                let counter = self.dots.fetch_add(1, Ordering::Relaxed) + 1;
                (Dot { actor: self.actor, counter }, Vec::new())
            }
            // The node lacks the range, or a part of it. Under its usual actor, a version vector entry would supersede
            // writes unseen.
            Author::Replica { .. } | Author::NonReplica => detached(self.actor.non_replica_actor()),
            Author::Batch => detached(self.actor.batch_actor()),
            Author::Paxos { scope, counter } => {
                (self.paxos_dot(scope, counter, priors.iter().map(|prior| &*prior.set)), Vec::new())
            }
            Author::Load { dot } => (dot, Vec::new()),
        }
    }

    /// Returns the highest dot of this node's usual actor that the rows have seen; its counter is 0 if there is none.
    pub fn latest_own_dot(&self, priors: &[PriorRow<'_>]) -> Dot {
        let latest = |seen: &Context| {
            let own = seen.intervals().iter().rfind(|interval| interval.actor == self.actor);
            own.map_or_else(|| seen.counter(self.actor), |interval| interval.last)
        };
        Dot {
            actor: self.actor,
            counter: priors.iter().map(|prior| latest(prior.set.seen())).max().unwrap_or(0),
        }
    }

    /// Returns the dot of a conditional write to rows with these siblings. `counter` is that of the Paxos register.
    pub fn paxos_dot<'s>(
        &self,
        scope: &PaxosScope,
        counter: u64,
        rows: impl IntoIterator<Item = &'s SiblingSet>,
    ) -> Dot {
        let actor = paxos_actor(scope).in_table(self.table.id);
        // The counter is the higher one, unless the rows were restored from a cluster with later clocks.
        let seen = rows.into_iter().map(|set| set.seen().counter(actor)).max().unwrap_or_default();
        Dot { actor, counter: counter.max(seen.saturating_add(1)) }
    }
}

/// Returns the write time of a new version. It is later than all that the write has read, which orders the elements
/// of a list and dates removals for purging. It decides no conflict.
fn write_time(priors: &[PriorRow<'_>], author: Author<'_>, now: Hlc) -> Hlc {
    let latest = || priors.iter().map(PriorRow::written_max).max().unwrap_or_default();
    match author {
        Author::Replica { .. } | Author::NonReplica => now.max(Micros(latest().0.saturating_add(1))),
        Author::Batch => {
            debug_assert!(
                now > latest() || now.0 == u64::MAX,
                "invariant V5: a batch is later than what it has read"
            );
            now
        }
        // Invariant V1: a line of a load has the same cells whatever was read.
        Author::Paxos { .. } | Author::Load { .. } => now,
    }
}

/// Returns the version vector actor of all conditional writes in a scope. Each has read all earlier ones, so one
/// entry covers them. The proposer's own actor would not do: its next plain write would cover a pending change.
fn paxos_actor(scope: &PaxosScope) -> Actor {
    // Determines stored actor ids, and must not change.
    let id = xxhash_rust::xxh3::xxh3_64(scope.name().as_bytes());
    Actor { host: HostId::from_words(u64::from_be_bytes(PAXOS_HOST), id), generation: Generation(1) }
}

/// Returns whether an actor is that of conditional writes, in any scope and table.
pub fn is_paxos(actor: Actor) -> bool {
    actor.host.0.starts_with(&PAXOS_HOST)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::write::version::LocalRangeState;
    use dunlin_peers::message::rows::RowWrite;
    use dunlin_peers::node::detached_dots::DetachedDots;
    use dunlin_peers::node::large_siblings::LargeSiblingSets;
    use dunlin_types::partition::key;
    use dunlin_types::schema::ConflictMode;
    use dunlin_types::{Consistency, Context, Durability, Key, RecordValue, TableDef, TableId};
    use std::sync::atomic::AtomicU64;
    use std::time::Duration;

    fn at(time: u64) -> WriteTime {
        WriteTime { wall: Micros(time), written: Micros(time) }
    }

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

    /// Regression test from the simulator: a ring layout was retired during a request, and the local replica
    /// was emptied.
    #[test]
    fn incomplete_replica_does_not_supersede_its_own_earlier_writes() {
        let actor = Actor { host: HostId::from_words(1, 2), generation: Generation(7) };
        for (complete, kept) in [(true, false), (false, true)] {
            let table = &TableDef::key_value(TableId(1), "ks", "t", ConflictMode::Siblings);
            let row = RowWrite {
                key: Key::new("k").expect("a key"),
                value: dunlin_types::record::row::encode_cells(
                    Micros(0),
                    None,
                    &[(0, Some("".into())), (1, Some("new".into()))],
                )
                .data,
                is_partial: false,
                is_rewrite: false,
                deleted_versions: None,
                expires: None,
                context: Some(Context::new()),
            };
            let write = SiblingWrite {
                table: table.id,
                prefix: None,
                rows: [row].into(),
                request_id: None,
                consistency: Consistency::One,
                durability: Durability::Synced,
                is_strict: true,
            };
            let versioner = Versioner {
                table,
                actor,
                dots: &AtomicU64::new(5),
                detached_dots: &DetachedDots::default(),
                time: None,
                backdated_after: Duration::MAX,
                tombstone_period_bits: key::PERIOD_BITS,
                large_siblings: &LargeSiblingSets::default(),
            };
            let author = Author::Replica { range: &StubRange(complete), detach_threshold_bytes: usize::MAX };
            let value = RecordValue { written: Hlc::default(), expires: None, data: Some("old".into()) };
            let before = SiblingSet::detached(&Context::new(), Dot { actor, counter: 3 }, value);
            let mut elsewhere = Record::Siblings(before);
            let (record, made) = versioner
                .add_sibling(&write, [PriorRow::default()].into(), author, at(0))
                .expect("the key is below the sibling limit");
            elsewhere.merge(&record);
            let Record::Siblings(set) = &elsewhere else {
                panic!("merging sibling sets yields a sibling set")
            };
            assert_eq!(set.values().len() == 2, kept, "complete: {complete}");
            assert!(set.values().iter().any(|(dot, _)| *dot == made));
        }
    }
}

//! Versions in `siblings` tables: a write gets a dot of the key's [vector clock](dunlin_types::version), and supersedes
//! the versions in its context ([`Versioner::add_sibling`]). Which dot that is depends on the [`Author`].

use super::Versioner;
use crate::coordinator::WriteTime;
use crate::message::SiblingWrite;
use crate::message::rows::{RowWrite, last_added_column};
use crate::write::large_siblings::SiblingSetSize;
use crate::write::sibling_write::PerRow;
use dunlin_types::paxos::PaxosScope;
use dunlin_types::record::SiblingSet;
use dunlin_types::record::fold::fold_new_sibling;
use dunlin_types::record::row::{Row, is_single_cell, sibling_rows};
use dunlin_types::{
    Actor, ClusterError, Context, Dot, DotInterval, Generation, Hlc, HostId, Micros, Record, RecordValue,
};
use std::borrow::Cow;
use std::sync::atomic::Ordering;

/// Maximum number of intervals of one actor that a record lists outside its version vector. At this limit the
/// actor's next write is sent together with the key's other siblings, which folds them into one version
/// vector entry.
const DETACHED_INTERVALS_MAX: usize = 32;
/// First half of the host ids under which proposers write. It is stored, and must not change.
const PAXOS_HOST: [u8; 8] = *b"paxos...";

/// The party that assigns the dot of a write to a `siblings` table.
///
/// A version vector entry covers all earlier writes of its actor, so only an author that has seen those writes may
/// add one. Each kind of author has its own actor, and the others add [intervals](crate::detached_dots).
#[derive(Clone, Copy)]
pub(crate) enum Author<'a> {
    /// A replica of the key, under the token's mutex. This is the usual case, and the only one in Dynamo.
    Replica {
        /// State of the local replica for the key's token.
        range: &'a dyn LocalRangeState,
        /// If the siblings that the write does not supersede total at least this many bytes, the write is stored
        /// and sent without them ("detached"), so that they are not rewritten or resent.
        detach_threshold_bytes: usize,
    },
    /// The node that received a write which no replica can coordinate. It has read the fallback replicas, if any.
    NonReplica,
    /// The coordinator of a logged batch, which logs the record before any replica sees it.
    Batch,
    /// The proposer of a conditional write, which has read all earlier ones of this scope.
    Paxos { scope: &'a PaxosScope, counter: u64 },
    /// A bulk load, whose counter is the line of its file. A line replaces the earlier ones of its key.
    Load { dot: Dot },
}

/// Local replica state for a token. Queried under the token's mutex, because the ring layouts may have changed
/// since the request was admitted.
pub(crate) trait LocalRangeState {
    /// Returns whether the local replica still has every write to this token that this node coordinated since
    /// it started. (The store itself rejects writes to a range that has lost data.)
    fn is_complete(&self) -> bool;

    /// Returns whether the local replica has every write that this host coordinated before `incarnation`, as far as any
    /// replica has it or can still receive it.
    fn earlier_incarnations_ended(&self, incarnation: Generation) -> bool;
}

/// State of a row that an [`Author`] has read before it writes.
#[derive(Default)]
pub(crate) struct PriorRow<'a> {
    /// The siblings, with their values.
    pub set: Cow<'a, SiblingSet>,
    /// Siblings that were read without their values. The write supersedes them too.
    pub versions: Option<&'a SiblingSet>,
}

impl PriorRow<'_> {
    /// Returns the latest write time of any sibling.
    pub fn written_max(&self) -> Hlc {
        self.set.written_max().max(self.versions.map(SiblingSet::written_max).unwrap_or_default())
    }
}

impl From<SiblingSet> for PriorRow<'_> {
    fn from(set: SiblingSet) -> Self {
        PriorRow { set: Cow::Owned(set), ..PriorRow::default() }
    }
}

/// A new version of a row.
struct NewSibling<'a> {
    dot: Dot,
    value: RecordValue,
    /// Versions that it replaces.
    supersedes: Cow<'a, Context>,
}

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
        let (dot, intervals) = self.next_dot(write, &priors, author);
        let mut intervals = intervals.into_iter();
        let time = WriteTime { written: write_time(&priors, author, time.written), ..time };

        let mut sets = PerRow::with_capacity(priors.len());
        for (row, prior) in write.rows.iter().zip(priors) {
            let folded = match author {
                Author::NonReplica | Author::Batch => None,
                _ => self.folded_rows.get(self.table, &row.key),
            };

            let mut supersedes =
                row.context.as_ref().map_or_else(|| Cow::Owned(prior.set.seen().clone()), Cow::Borrowed);
            let survivors = self.survivors(&prior.set, &supersedes);

            let mut value = self.complete_row(
                row,
                &prior.set,
                (&supersedes, &survivors.excess_dead),
                (dot, time),
                folded,
            );
            if row.context.as_ref().is_some_and(Context::is_empty) && !matches!(author, Author::Load { .. }) {
                value = self.without_own_deletions(dot, value);
            }

            self.check_row_size(write, row, (dot, &value), &prior.set)?;
            self.check_siblings(write, row, &value, survivors.live, &prior.set)?;

            for dead in survivors.excess_dead {
                supersedes.to_mut().add_dot(dead);
            }
            if let Some(versions) = prior.versions {
                supersedes.to_mut().join(versions.seen());
            }
            if let Some(deleted) = &row.deleted_versions {
                supersedes.to_mut().join(deleted);
            }
            // Invariant V15: the version and its column enter the row's context together.
            let added = last_added_column(value.data.as_deref(), self.table);
            if added > supersedes.last_column() {
                supersedes.to_mut().note_column(added);
            }

            let mut set = self.insert(NewSibling { dot, value, supersedes }, prior, survivors.all, author);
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

    /// Returns the dot of a conditional write to rows with these siblings. `counter` is that of the Paxos register.
    pub fn paxos_dot<'s>(
        &self,
        scope: &PaxosScope,
        counter: u64,
        rows: impl IntoIterator<Item = &'s SiblingSet>,
    ) -> Dot {
        let actor = paxos_actor(scope).in_table(self.table.id);
        // The counter is the higher one, unless the rows were restored from a cluster with later clocks, or a renewal
        // has just taken a dot for each of several siblings.
        let seen = rows.into_iter().map(|set| set.seen().counter(actor)).max().unwrap_or_default();
        Dot { actor, counter: counter.max(seen.saturating_add(1)) }
    }

    /// Returns the value of a new version: the cells of `write`, and the others of the siblings that it supersedes.
    /// It also takes over the deletions in the `dead` siblings. Elements that were dead before `folded` are not inherited.
    fn complete_row(
        &self,
        write: &RowWrite,
        set: &SiblingSet,
        (supersedes, dead): (&Context, &[Dot]),
        (dot, WriteTime { wall, written }): (Dot, WriteTime),
        folded: Option<Micros>,
    ) -> RecordValue {
        let table = self.table;
        let own = RecordValue { written, expires: write.expires, data: write.value.clone() };
        if own.data.is_none() || write.replaces_row(set, table) {
            return own;
        }
        let Ok(mut row) = Row::decode(dot.actor.host, &own) else { return own };

        // If the siblings that the writer has read were replaced since, it inherits from all current ones.
        let is_read = set.values().iter().any(|(dot, _)| supersedes.covers(*dot));
        let siblings = set.values().iter().zip(sibling_rows(set, wall));
        let sources =
            siblings.filter(|((dot, _), _)| !is_read || supersedes.covers(*dot) || dead.contains(dot));
        let mut earlier = Row::combine(sources.map(|(_, row)| row), wall);
        // A column that this node does not know is kept: it was added more recently.
        earlier.retain(|cell| !table.columns.is_dropped(cell.column));

        if write.is_rewrite {
            let columns = earlier.cells().chunk_by(|a, b| a.column == b.column);
            let deleted: Vec<_> = columns.map(|cells| (cells[0].column, None)).collect();
            row.fill_from(Row::from_cells(dot.actor.host.into(), written, None, &deleted));
        }

        let is_multi_cell = |id| table.column_by_id(id).is_some_and(|column| column.is_multi_cell);
        row.inherit(earlier, dot.actor.host, is_read, is_multi_cell);
        if let Some(before) = folded {
            fold_new_sibling(table, &mut row, set, before);
        }
        row.to_value(written, dot.actor.host)
    }

    /// Removes the cell tombstones of a write that has seen nothing. They delete nothing that it has read, and would
    /// hide cells that other siblings have inherited.
    fn without_own_deletions(&self, dot: Dot, value: RecordValue) -> RecordValue {
        let data = value.data.as_deref().filter(|data| !is_single_cell(data));
        let Some(Ok(mut row)) = data.map(|_| Row::decode(dot.actor.host, &value)) else { return value };
        // The tombstones of a key column hold the written form of its value.
        let is_key = |id| self.table.column_by_id(id).is_some_and(|column| column.kind.is_key());
        row.retain(|cell| {
            cell.value.data.is_some() || cell.value.written < value.written || is_key(cell.column)
        });
        // A row without cells would be encoded as the deletion of the whole row.
        if row.cells().is_empty() { value } else { row.to_value(value.written, dot.actor.host) }
    }

    /// Returns the siblings to write: the new one alone, or with those that survive it.
    fn insert(
        &self,
        new: NewSibling<'_>,
        prior: PriorRow<'_>,
        surviving: SiblingSetSize,
        author: Author<'_>,
    ) -> SiblingSet {
        let NewSibling { dot, value, supersedes } = new;
        match author {
            Author::Replica { range, detach_threshold_bytes } => {
                let mut set = prior.set.into_owned();
                let of_actor = set.seen().intervals().iter().filter(|other| other.actor == dot.actor).count();
                if surviving.siblings > 0
                    && surviving.bytes >= detach_threshold_bytes
                    && of_actor < DETACHED_INTERVALS_MAX
                {
                    // A detached write cannot close earlier incarnations, because it omits their surviving siblings.
                    return SiblingSet::detached(&supersedes, dot, value);
                }

                if dot.actor == self.actor {
                    set.write(&supersedes, dot.actor, dot.counter, value);
                    debug_assert_eq!(
                        set.values().len(),
                        surviving.siblings + 1,
                        "invariant V3: a write supersedes only its context"
                    );
                } else {
                    set.merge(&SiblingSet::detached(&supersedes, dot, value));
                }

                for actor in [self.actor, self.actor.non_replica_actor(), self.actor.batch_actor()] {
                    close_ended_incarnations(&mut set, actor, range);
                }
                set
            }
            Author::NonReplica | Author::Batch => SiblingSet::detached(&supersedes, dot, value),
            Author::Paxos { .. } | Author::Load { .. } => {
                let mut set = prior.set.into_owned();
                set.write(&supersedes, dot.actor, dot.counter, value);
                set
            }
        }
    }
}

/// Returns the write time of a new version. It must be later than every sibling: it distinguishes a row's own cells
/// from inherited ones, and orders deletions after the cells they remove.
fn write_time(priors: &[PriorRow<'_>], author: Author<'_>, now: Hlc) -> Hlc {
    let latest = || priors.iter().map(PriorRow::written_max).max().unwrap_or_default();
    match author {
        Author::Replica { .. } | Author::NonReplica | Author::Load { .. } => {
            now.max(Micros(latest().0.saturating_add(1)))
        }
        Author::Batch => {
            debug_assert!(
                now > latest() || now.0 == u64::MAX,
                "invariant V5: a batch is later than what it has read"
            );
            now
        }
        Author::Paxos { .. } => now,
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

/// Shortens the version vector of `set` by marking earlier incarnations (process runs) of the actor's host as
/// closed, that is, fully seen, if this replica provably has all their writes (invariant V7). Incarnations named in the
/// record are checked as well as the current one, so that this also works for a node that restarts more often than
/// once per `gc_grace`.
fn close_ended_incarnations(set: &mut SiblingSet, actor: Actor, local: &dyn LocalRangeState) {
    let seen = set.seen();
    let known = seen
        .vector()
        .iter()
        .map(|(other, _)| *other)
        .chain(seen.intervals().iter().map(|interval| interval.actor));
    let own = known.filter(|other| other.host == actor.host && other.generation < actor.generation);

    let proved =
        |later: &Actor| seen.is_open_before(*later) && local.earlier_incarnations_ended(later.generation);
    if let Some(later) = own.chain([actor]).filter(proved).max() {
        let last = Actor { generation: Generation(later.generation.0 - 1), ..actor };
        assert!(last.generation < actor.generation, "invariant V7: only ended incarnations are closed");
        set.close(last);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::FoldedRows;
    use crate::detached_dots::DetachedDots;
    use crate::write::large_siblings::LargeSiblingSets;
    use bytes::Bytes;
    use dunlin_types::partition::key;
    use dunlin_types::record::Origin;
    use dunlin_types::record::row::encode_cells;
    use dunlin_types::schema::{ColumnKind, ColumnType, Columns, ConflictMode, MARKER};
    use dunlin_types::{Consistency, Durability, Key, TableDef, TableId};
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
            let row = RowWrite {
                key: Key::new("k").expect("a key"),
                value: Some("new".into()),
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
                folded_rows: &FoldedRows::default(),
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

    #[test]
    fn deleted_cell_stays_deleted_after_the_other_columns_are_dropped() {
        let columns = Columns::new([
            ("key", ColumnType::Text, ColumnKind::PartitionKey),
            ("a", ColumnType::Text, ColumnKind::Regular),
            ("b", ColumnType::Text, ColumnKind::Regular),
        ]);
        let columns = columns.expect("valid columns").with_dropped(["b"]).expect("a regular column");
        let table = TableDef::new(TableId(1), "ks", "t", columns, ConflictMode::Siblings);
        let actor = Actor { host: HostId::from_words(1, 2), generation: Generation(7) };
        let dot = |counter| Dot { actor, counter };
        let insert = |data: &'static str| [(MARKER, Some(Bytes::new())), (1, Some(Bytes::from(data)))];

        // An update of `b` has inherited `a`, and is concurrent with a deletion of the row.
        let origin = Origin::Node(actor.host);
        let mut update = Row::from_cells(origin, Micros(5), None, &[(2, Some(Bytes::from("b")))]);
        update.fill_from(Row::from_cells(origin, Micros(1), None, &insert("deleted")));
        let mut set = SiblingSet::detached(&Context::new(), dot(1), RecordValue::tombstone(Micros(3)));
        let context = set.seen().clone();
        set.merge(&SiblingSet::detached(&Context::new(), dot(2), update.to_value(Micros(5), origin)));

        let versioner = Versioner {
            table: &table,
            actor,
            dots: &AtomicU64::new(2),
            detached_dots: &DetachedDots::default(),
            time: None,
            backdated_after: Duration::MAX,
            tombstone_period_bits: key::PERIOD_BITS,
            large_siblings: &LargeSiblingSets::default(),
            folded_rows: &FoldedRows::default(),
        };
        let put = RowWrite {
            key: Key::new("k").expect("a key"),
            value: encode_cells(Micros(0), None, &insert("new")).data,
            is_partial: false,
            is_rewrite: false,
            deleted_versions: None,
            expires: None,
            context: Some(context.clone()),
        };
        let value = versioner.complete_row(&put, &set, (&context, &[]), (dot(3), at(6)), None);
        set.write(&context, actor, 3, value);

        let rows = sibling_rows(&set, Micros(9));
        let shown: Vec<Bytes> = rows.iter().filter_map(|row| row.cell(1, Micros(9))?.data.clone()).collect();
        assert_eq!(shown, [Bytes::from("new")]);
    }
}

//! The change that a write with its dot makes to one row of a `siblings` table: it removes the cells that it has seen, in
//! the places that it changes (`design/decisions/causal-cells.md`).
//!
//! A *whole* write changes every place. It needs only the dots of what it has seen, and may be sent alone. Any other
//! write is *partial*. It needs their cells, and is sent with all that it has read (invariant V17).

use super::Versioner;
use super::author::{Author, LocalRangeState, PriorRow};
use crate::coordinator::WriteTime;
use crate::quorum::errors::not_applied;
use bytes::Bytes;
use dunlin_peers::message::SiblingWrite;
use dunlin_peers::message::rows::RowWrite;
use dunlin_peers::node::large_siblings::SiblingSetSize;
use dunlin_types::codec::DecodeError;
use dunlin_types::record::row::{Row, RowCell};
use dunlin_types::record::{ChangeError, SiblingSet, own_row};
use dunlin_types::schema::MARKER;
use dunlin_types::{
    Actor, ClusterError, Context, Dot, DotInterval, ErrorCode, Generation, Micros, RecordValue,
};
use std::borrow::Cow;

/// One row of a write that has got its dot and time.
#[derive(Clone, Copy)]
pub(super) struct RowVersion<'a> {
    pub write: &'a SiblingWrite,
    pub row: &'a RowWrite,
    pub author: Author<'a>,
    pub dot: Dot,
    pub time: WriteTime,
}

impl RowVersion<'_> {
    /// Returns the cells of the client, with their write time.
    fn changes(&self) -> RecordValue {
        RecordValue { written: self.time.written, expires: self.row.expires, data: self.row.value.clone() }
    }

    /// Fails if a whole write may leave a write that its client has seen, because `set` has one that the context
    /// [may have forgotten](Context::forgotten), or is too old to tell (invariant V20).
    fn check_forgotten(&self, set: &SiblingSet, until: Micros) -> Result<(), Box<ClusterError>> {
        let Some(mut context) = self.row.context.clone() else { return Ok(()) };
        context.take_client_notes();
        let is_decided = |(dot, written): (Dot, Micros)| written > until || context.covers(dot);
        if set.seen().covers_all(&context) && set.writes().into_iter().all(is_decided) {
            return Ok(());
        }
        Err(self.refused(&ChangeError::Forgotten))
    }

    fn refused(&self, error: &ChangeError) -> Box<ClusterError> {
        let code = match error {
            ChangeError::IndexesArray => ErrorCode::Invalid,
            ChangeError::Forgotten => ErrorCode::BadContext,
            ChangeError::Malformed(error) => return self.corrupt(error),
        };
        not_applied(code, error.to_string(), self.write.consistency)
    }

    fn corrupt(&self, error: &DecodeError) -> Box<ClusterError> {
        let message = format!("corrupt record: cannot decode the row that the write changes: {error}");
        not_applied(ErrorCode::WriteFailure, message, self.write.consistency)
    }
}

impl Versioner<'_> {
    /// Returns the record that writes one row over its `prior` state. Fails like [`Versioner::add_sibling`].
    pub(super) fn write_row(
        &self,
        version: RowVersion<'_>,
        prior: PriorRow<'_>,
    ) -> Result<SiblingSet, Box<ClusterError>> {
        let row = version.row;
        let seen = row.context.as_ref().map_or_else(|| Cow::Owned(prior.set.seen().clone()), Cow::Borrowed);
        let whole = self.whole_row(version, &prior.set, &seen).map_err(|error| version.corrupt(&error))?;
        match whole {
            Some(value) => self.write_whole(version, prior, seen, value),
            None => self.write_partial(version, prior, &seen),
        }
    }

    /// Returns the value of a whole write; `None` if the write is partial.
    ///
    /// A write of every column is whole without the row marker too. It sets the marker that it has seen in `set`, unless that
    /// would outlive its own values. A key-value table thus has one row for each write, also after an `UPDATE`.
    fn whole_row(
        &self,
        version: RowVersion<'_>,
        set: &SiblingSet,
        seen: &Context,
    ) -> Result<Option<RecordValue>, DecodeError> {
        let RowVersion { row, dot, time, .. } = version;
        if row.omits_columns(self.table)
            || row.context.is_none() && row.may_omit_added_column(seen, self.table)
        {
            return Ok(None);
        }
        let value = own_row(self.table, dot, version.changes())?;
        if !row.omits_marker(self.table) || set.stored_rows().next().is_none() {
            return Ok(Some(value));
        }

        let end = |expires: Option<Micros>| expires.unwrap_or(Micros(u64::MAX));
        let cells = set.cells(time.wall)?;
        let markers = cells.iter().filter(|(dot, cell)| cell.column == MARKER && seen.covers(*dot));
        let live = markers.map(|(_, cell)| &cell.value).filter(|marker| marker.visible(time.wall).is_some());
        let Some(expires) = live.map(|marker| marker.expires).max_by_key(|expires| end(*expires)) else {
            return Ok(Some(value));
        };
        if end(expires) > end(value.expires) {
            return Ok(None);
        }
        let marker = RecordValue { written: time.written, expires, data: Some(Bytes::new()) };
        let marker =
            RowCell { column: MARKER, path: Bytes::new(), origin: dot.actor.host.into(), value: marker };
        Ok(Some(
            Row::decode(dot.actor.host, &value)?.with_marker(marker).to_value(time.written, dot.actor.host),
        ))
    }

    /// Returns the siblings to write: the new one alone, or with those that survive it.
    fn write_whole(
        &self,
        version: RowVersion<'_>,
        mut prior: PriorRow<'_>,
        mut supersedes: Cow<'_, Context>,
        value: RecordValue,
    ) -> Result<SiblingSet, Box<ClusterError>> {
        let RowVersion { write, row, author, dot, time } = version;
        let (mut live, mut surviving) = Default::default();
        if let Some((unseen, excess)) = self.unseen(&prior.set, &supersedes) {
            live = SiblingSetSize::of_rows(&unseen, Some(self.table), self.steady_time());
            surviving = Some(unseen.data_bytes());
            for dead in excess {
                supersedes.to_mut().add_dot(dead);
            }
        }
        self.check_row_size(write, row, [prior.set.data_bytes(), value.data_bytes()])?;
        let after = if value.data.is_some() { live.with(&value) } else { live };
        self.check_siblings(write, row, (live, after), prior.set.seen())?;

        if let Some(versions) = prior.versions {
            supersedes.to_mut().join(versions.seen());
        }
        if let Some(deleted) = &row.deleted_versions {
            supersedes.to_mut().join(deleted);
        }
        if let Some(until) = supersedes.forgotten() {
            version.check_forgotten(&prior.set, until)?;
            supersedes.to_mut().clear_forgotten();
        }
        // Invariant V15: the version and its column enter the row's context together.
        let added = row.last_added_column(self.table);
        if added > supersedes.last_column() {
            supersedes.to_mut().note_column(added);
        }

        // What a surviving row of data format 6 shows must depend neither on this write nor on those that it removes.
        let is_converted = surviving.is_some()
            && prior
                .set
                .to_mut()
                .convert(self.table, &supersedes, time.wall)
                .map_err(|error| version.corrupt(&error))?;
        let is_detached = !is_converted
            && match author {
                // A detached write cannot close earlier incarnations, because it omits their surviving siblings.
                Author::Replica { detach_threshold_bytes, .. } => {
                    surviving.is_some_and(|bytes| bytes >= detach_threshold_bytes)
                }
                Author::NonReplica | Author::Batch => true,
                Author::Paxos { .. } | Author::Load { .. } => false,
            };
        if is_detached {
            // The actor's dots since its last write of the row went to other keys. Covering them closes the gap that would
            // otherwise leave an interval in the record with every write.
            if self.has_earlier_writes(version) {
                let first = self.latest_own_dot(std::slice::from_ref(&prior)).counter.saturating_add(1);
                supersedes.to_mut().add_interval(DotInterval { first: first.min(dot.counter), ..dot.into() });
            }
            return Ok(SiblingSet::detached(&supersedes, dot, value));
        }

        let mut set = prior.set.into_owned();
        if self.has_earlier_writes(version) {
            set.write(&supersedes, dot.actor, dot.counter, value);
        } else {
            set.merge(&SiblingSet::detached(&supersedes, dot, value));
        }
        self.close_incarnations(&mut set, author);
        Ok(set)
    }

    /// Returns all that the write has read, with its changes. That does not include the client's context.
    fn write_partial(
        &self,
        version: RowVersion<'_>,
        prior: PriorRow<'_>,
        seen: &Context,
    ) -> Result<SiblingSet, Box<ClusterError>> {
        let RowVersion { write, row, author, dot, time } = version;
        let mut set = prior.set.into_owned();
        let (before, read) = (set.data_bytes(), set.seen().clone());
        let excess = self.excess_dead(&set, seen);
        if !excess.is_empty() {
            set.supersede(|dot| excess.contains(&dot));
        }

        let has_rival = set
            .change(self.table, seen, (dot, &version.changes()), (time.wall, prior.horizon))
            .map_err(|error| version.refused(&error))?;
        let first = if self.has_earlier_writes(version) { 1 } else { dot.counter };
        set.cover(DotInterval { actor: dot.actor, first, last: dot.counter });
        set.note_column(row.last_added_column(self.table));

        self.check_row_size(write, row, [before, set.data_bytes()])?;
        if has_rival {
            let after = SiblingSetSize::of_rows(&set, Some(self.table), self.steady_time());
            let others = SiblingSetSize { siblings: after.siblings.saturating_sub(1), ..after };
            self.check_siblings(write, row, (others, after), &read)?;
        }
        self.close_incarnations(&mut set, author);
        Ok(set)
    }

    /// Returns whether the author has all earlier writes of its actor to the row, and so may add a version vector entry.
    fn has_earlier_writes(&self, RowVersion { author, dot, .. }: RowVersion<'_>) -> bool {
        match author {
            Author::Replica { .. } => dot.actor == self.actor,
            Author::NonReplica | Author::Batch => false,
            Author::Paxos { .. } | Author::Load { .. } => true,
        }
    }

    pub(super) fn close_incarnations(&self, set: &mut SiblingSet, author: Author<'_>) {
        if let Author::Replica { range, .. } = author {
            for actor in [self.actor, self.actor.non_replica_actor(), self.actor.batch_actor()] {
                close_ended_incarnations(set, actor, range);
            }
        }
    }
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
    use dunlin_types::{Hlc, HostId};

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
}

//! The records of conditional statements, which supersede everything that their statement has read.

use super::mutation::expiry_after;
use super::range_delete::RangeReader;
use super::replicate::WriteFanout;
use super::replicate::kind::WriteKind;
use super::version::{Author, PriorRow, Versioner, renew_latest};
use crate::coordinator::{Coordinator, PutRequest, WriteTime};
use crate::quorum::errors::row_too_large;
use bytes::Bytes;
use dunlin_peers::store::local::size_limit;
use dunlin_types::limits::{MUTATION_BYTES_MAX, ROW_BYTES_MAX};
use dunlin_types::paxos::PaxosScope;
use dunlin_types::record::{Bundle, SiblingSet};
use dunlin_types::{
    ClusterError, ConflictMode, Consistency, ErrorCode, Key, Micros, MonoTime, Record, RecordBytes, TableDef,
};

impl Coordinator {
    /// Returns the record of `request`, as a bundle if the table has clustering columns; `None` if it changes
    /// nothing. `current` must have the rows that it changes, and `time` must be later than they are. `dot` is the
    /// scope and the counter of its version in a `siblings` table.
    ///
    /// # Errors
    ///
    /// Fails if a plain write would be invalid or exceed a limit.
    pub fn conditional_record(
        &self,
        mut request: PutRequest,
        current: Option<&Record>,
        time: WriteTime,
        dot: (&PaxosScope, u64),
    ) -> Result<Option<Record>, Box<ClusterError>> {
        request.validate(time.wall)?;
        if request.mutation.changes.is_empty() {
            return Ok(None);
        }

        let record = if request.table.conflicts == ConflictMode::Siblings {
            in_bundle(&request, self.superseding_siblings(&request, current, time, dot)?)
        } else {
            if !request.table.has_counters() {
                backdate_deletions(&mut request, time.written);
            }
            let record = in_bundle(
                &request,
                Versioner::new(&self.core, &request.table).timestamp(&request, time).record,
            );
            if request.table.has_multi_cell_columns() && current.is_some_and(|old| overfills(&record, old)) {
                return Err(row_too_large(&request.table, request.consistency));
            }
            record
        };
        Ok(Some(record).filter(|record| !matches!(record, Record::Bundle(rows) if rows.members().is_empty())))
    }

    /// Like [`Self::conditional_record`], for a statement that gives the live cells of the row with the key suffix
    /// `row` a new time to live, in seconds.
    ///
    /// # Errors
    ///
    /// Fails if the row is corrupt or larger than one write may be, or if a member could not store the record.
    pub fn renewed_record(
        &self,
        table: &TableDef,
        (row, ttl_s): (Bytes, u32),
        current: Option<&Record>,
        time: WriteTime,
        (scope, counter): (&PaxosScope, u64),
    ) -> Result<Option<Record>, Box<ClusterError>> {
        let expires = expiry_after(ttl_s, time.wall);
        let stored = if let Some(Record::Bundle(rows)) = current { rows.get(&row) } else { current };
        let corrupt = |error| ClusterError::new(ErrorCode::ReadFailure, format!("corrupt record: {error}"));
        let record = match stored {
            Some(Record::Siblings(set)) => {
                let versioner = Versioner::new(&self.core, table);
                let dot = versioner.paxos_dot(scope, counter, [set]);
                let mut renewed = set.clone();
                renewed.renew(table, (dot, time.written), expires, time.wall).map_err(corrupt)?;
                Record::Siblings(renewed)
            }
            Some(Record::Latest(latest)) => {
                let Some(renewed) = renew_latest(&latest.to_row().map_err(corrupt)?, expires, time.wall)
                else {
                    return Ok(None);
                };
                Record::Latest(renewed)
            }
            _ => return Ok(None),
        };

        if record.approximate_size() > MUTATION_BYTES_MAX {
            let message = format!("the row is too large to renew: the limit is {MUTATION_BYTES_MAX} bytes");
            return Err(Box::new(ClusterError::new(ErrorCode::TooLarge, message)));
        }
        Ok(Some(if table.is_clustered() {
            Record::Bundle(Bundle::new(vec![(row, record)], None))
        } else {
            record
        }))
    }

    /// Writes a record that Paxos has decided to the replicas of `key`. Like a repair, it is accepted on a full
    /// disk.
    ///
    /// # Errors
    ///
    /// Fails if too few replicas for `level` are up, or acknowledge it before `deadline`.
    pub async fn commit_decided(
        &self,
        table: &TableDef,
        (key, record): (&Key, &Record),
        level: Consistency,
        deadline: MonoTime,
    ) -> Result<(), Box<ClusterError>> {
        let target = self.target(self.core.views.load(), table, key, level)?;
        WriteFanout::new(self, target, (key, RecordBytes::from_record(record)), WriteKind::Decided, deadline)
            .run()
            .await
            .map(drop)
    }

    fn superseding_siblings(
        &self,
        request: &PutRequest,
        current: Option<&Record>,
        time: WriteTime,
        (scope, counter): (&PaxosScope, u64),
    ) -> Result<Record, Box<ClusterError>> {
        let mut write = request.sibling_write(time.wall)?;
        if let (Some(Record::Bundle(rows)), Some(_)) = (current, request.ranges().next()) {
            let mut reader = RangeReader::new(request, &write);
            let deletions = reader.deletions_in(rows)?;
            write = reader.finish(deletions);
        }

        // The proposer is a replica, and has read its own copy.
        let key = request.key()?;
        let token = self.core.views.peek().newest_layout().map(|layout| layout.token(&request.table, &key));
        let horizon = token.map(|token| self.core.node.ranges.horizon_at(request.table.id, token));
        let prior = |set: SiblingSet| PriorRow { horizon: horizon.unwrap_or_default(), ..set.into() };
        let priors = write.split(current.cloned()).into_iter().map(prior).collect();
        let versioner = Versioner::new(&self.core, &request.table);
        versioner
            .add_sibling(&write, priors, Author::Paxos { scope, counter }, time)
            .map(|(record, _)| record)
    }
}

/// Dates a batch's deletions of ranges and of the partition just before its other changes, which they
/// therefore spare, as in Cassandra.
fn backdate_deletions(request: &mut PutRequest, written: Micros) {
    let changes @ [_, _, ..] = &mut request.mutation.changes[..] else { return };
    for change in changes {
        if change.kind.deletes_range_or_partition() {
            change.timestamp = Some(Micros(written.0.saturating_sub(1)));
        }
    }
}

/// Wraps the record of a single row of a table with clustering columns.
fn in_bundle(request: &PutRequest, record: Record) -> Record {
    match request.only_row().filter(|_| request.table.is_clustered()) {
        Some(suffix) => Record::Bundle(Bundle::new(vec![(suffix.clone(), record)], None)),
        None => record,
    }
}

/// Returns whether a write changes elements of a row that has reached the size limit for that.
fn overfills(write: &Record, current: &Record) -> bool {
    if let (Record::Bundle(write), Record::Bundle(current)) = (write, current) {
        return write
            .members()
            .iter()
            .any(|(suffix, row)| current.get(suffix).is_some_and(|old| overfills(row, old)));
    }
    let size = current.approximate_size();
    size >= ROW_BYTES_MAX && write.with_bytes(size_limit).is_some_and(|limit| size >= limit)
}

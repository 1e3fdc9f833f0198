//! Restore of one table from the snapshots of all members, typically to undo a `DROP` or `TRUNCATE`.
//!
//! Invariant D7: one node merges the snapshots, and then writes each key once. A value is therefore never written
//! without the tombstone that another replica had for it, and a restore that was interrupted can be repeated.

use super::calls::RestoreCalls;
use super::error::RestoreWriteError;
use super::levels::lacks_nodes;
use super::parts::{RestorePart, RestoreParts};
use super::purge_check::PurgeCheck;
use super::write::BatchWriter;
use dunlin_admin::{LoadBatch, RestoreParams, SnapshotMetadata};
use dunlin_replication::message::restore::{RestorePageRequest, RestoreReply, RestoreRequest};
use dunlin_storage::RangeFilter;
use dunlin_types::{Consistency, HostId, Micros, Record, ScannedRecord, TableDef, TableId};
use futures::future::join_all;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of attempts to read a page or to write a batch.
const ATTEMPTS_MAX: u32 = 20;
/// Delay between two such attempts.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// Approximate maximum size of the pages of all parts together, in bytes.
const PAGES_BYTES_MAX: u32 = 32 << 20;
/// Number of records that are merged without yielding.
const RECORDS_PER_YIELD: u64 = 256;

/// A restore whose snapshots have been found and checked.
pub struct TableRestore {
    calls: RestoreCalls,
    parts: RestoreParts,
    /// `None` if the operator accepts that deleted rows come back.
    purge_check: Option<PurgeCheck>,
    /// Warning for the operator if the snapshots of some nodes are not used.
    pub warning: Option<String>,
}

/// The result of a [`TableRestore`].
#[derive(Debug)]
pub struct RestoredRows {
    /// Number of live rows written.
    pub rows: u64,
    /// Reason why an owner may lack rows until it is repaired, if one may.
    pub missed: Option<String>,
}

/// The members' descriptions of their snapshots.
#[derive(Default)]
struct FoundRestoreParts {
    parts: Vec<RestorePart>,
    /// Latest purge horizon of any member in the table that now has the name.
    horizon: Micros,
    /// The members that did not respond, with the reasons.
    silent: BTreeMap<HostId, String>,
}

/// The unread records of one part.
struct RestorePartReader {
    server: HostId,
    entries: VecDeque<ScannedRecord>,
    /// Request for the next page; `None` after the last.
    next: Option<RestorePageRequest>,
}

impl TableRestore {
    /// Finds the members' snapshots of a table, and checks that they may be restored. Writes nothing.
    ///
    /// # Errors
    ///
    /// Fails if there are none, they are from another cluster, too many are lacking, or the table has purged tombstones
    /// that are newer than they are. The message says what to do.
    pub async fn prepare(calls: RestoreCalls, params: &RestoreParams) -> Result<TableRestore, String> {
        let RestoreParams { name, table, allow_missing_nodes, include_stale, merge } = params;
        let FoundRestoreParts { parts, horizon, silent } = find_parts(&calls, name, table).await?;
        let mut parts = RestoreParts::select(parts).ok_or_else(|| {
            format!(
                "no node that responded has a snapshot {name} with the table {table}: `nodetool listsnapshots` \
                 lists the snapshots, and their tables as KEYSPACE.TABLE"
            )
        })?;
        let view = calls.coordinator.core().views.load();
        let lacking = parts.lacking(name, |id| {
            let host = view.peers.keys().find(|host| host.to_string() == id)?;
            Some(
                silent
                    .get(host)
                    .cloned()
                    .unwrap_or_else(|| format!("{} does not have it", view.name_of(*host))),
            )
        });
        let warning = if parts.is_complete() {
            lacking.map(|lacking| {
                format!("not every snapshot was used: {lacking}. Writes that reached no other node are not restored")
            })
        } else {
            let lacking = lacking.unwrap_or_else(|| "no node had some token ranges".to_owned());
            if !allow_missing_nodes {
                return Err(format!(
                    "snapshot {name} is incomplete, so nothing was restored: {lacking}. Correct that and restore \
                     again. With --allow-missing-nodes, rows may stay lost, and deleted rows may come back"
                ));
            }
            Some(format!(
                "the snapshot is incomplete: {lacking}. Rows may be missing, and deleted rows may be back"
            ))
        };
        if !merge && horizon > parts.taken {
            return Err(format!(
                "{table} may have purged the tombstones of rows that were deleted after snapshot {name}, so \
                 nothing was restored: these rows would come back. Use --merge to accept that"
            ));
        }
        if *include_stale {
            parts.include_stale();
        }
        let check = PurgeCheck { since: parts.taken, event: format!("snapshot {name}") };
        Ok(TableRestore { calls, parts, purge_check: (!merge).then_some(check), warning })
    }

    /// Returns the statements that create the table as it was.
    pub fn definition(&self) -> &str {
        &self.parts.all[0].stored.definition
    }

    /// Returns the id that the table had and, if it is known, its lineage.
    pub fn origin(&self) -> Vec<TableId> {
        let lineage = self.parts.all.iter().find_map(|part| part.recorded()?.lineage.as_ref()?.parse().ok());
        std::iter::once(self.parts.all[0].stored.table).chain(lineage).collect()
    }

    /// Merges the snapshots into `into`, at QUORUM. Calls `report` with the completed fraction from time to time.
    ///
    /// # Errors
    ///
    /// Fails if a snapshot cannot be read, too few replicas accept a record, or the table has meanwhile purged
    /// tombstones that are newer than the snapshots, or too few owners respond to rule that out. Some records may have
    /// been written.
    pub async fn run(&self, into: &TableDef, report: impl Fn(f64) + Send) -> Result<RestoredRows, String> {
        let core = self.calls.coordinator.core();
        // With fewer nodes than replicas, a quorum may never be up.
        let level =
            if lacks_nodes(&core.views.load(), into) { Consistency::One } else { Consistency::Quorum };
        let (from, check) = (Some(self.parts.all[0].stored.table), self.purge_check.clone());
        let writer = BatchWriter::new(self.calls.clone(), Arc::new(into.clone()), from, level, check);
        let mut readers = self.readers(into.id);

        // A row must not rely on a range tombstone that only another part has: that may be purged before it arrives.
        let mut filter = RangeFilter::default();
        let mut batch = LoadBatch::default();
        let mut rows = 0;
        let now = core.runtime.wall();
        let is_short = core.runtime.buggify("restore_short_batch");

        while let Some(ScannedRecord { token, key, record }) = next_merged(&self.calls, &mut readers).await? {
            let left = filter.apply(key.as_bytes(), record.as_slice()).map_err(|error| error.to_string())?;
            let Some(left) = left else { continue };
            let record = Record::decode_slice(left).map_err(|error| error.to_string())?;
            rows += u64::from(!record.visible(now).is_empty());

            if batch.is_full(token) || is_short && batch.count == 3 {
                write_batch(&writer, std::mem::take(&mut batch)).await?;
                report(token.0 as f64 / u64::MAX as f64);
            }
            batch.push(token, key.as_bytes(), left);
            if batch.count.is_multiple_of(RECORDS_PER_YIELD) {
                core.runtime.yield_now().await;
            }
        }
        write_batch(&writer, batch).await?;
        Ok(RestoredRows { rows, missed: writer.missed() })
    }

    fn readers(&self, into: TableId) -> Vec<RestorePartReader> {
        let bytes = PAGES_BYTES_MAX / u32::try_from(self.parts.all.len()).unwrap_or(u32::MAX);
        let reader = |part: &RestorePart| {
            let snapshot = part.stored.snapshot.clone();
            let table = part.stored.table;
            let ranges = part.trusted.to_vec();
            let next = Some(RestorePageRequest { snapshot, table, into, ranges, after: None, bytes });
            RestorePartReader { server: part.server, entries: VecDeque::new(), next }
        };
        self.parts.all.iter().filter(|part| !part.trusted.is_empty()).map(reader).collect()
    }
}

async fn find_parts(calls: &RestoreCalls, name: &str, table: &str) -> Result<FoundRestoreParts, String> {
    let view = calls.coordinator.core().views.load();
    let cluster = view.newest_layout().ok_or("this node is not part of a cluster yet")?.cluster.to_string();

    let request = RestoreRequest::Parts { name: name.to_owned(), table: table.to_owned() };
    let hosts: Vec<HostId> = view.peers.keys().copied().collect();
    let asked: Vec<_> = hosts.iter().map(|host| calls.call(*host, request.clone())).collect();
    let replies = join_all(asked).await;

    let mut found = FoundRestoreParts::default();
    for (host, reply) in hosts.into_iter().zip(replies) {
        let node = view.name_of(host);
        found.silent.extend(reply.as_ref().err().map(|reason| (host, reason.clone())));
        let Ok(RestoreReply::Parts { parts, horizon }) = reply else { continue };
        found.horizon = found.horizon.max(horizon);

        for stored in parts {
            let about: SnapshotMetadata = serde_json::from_slice(&stored.metadata).map_err(|error| {
                format!("cannot parse the metadata of snapshot {name} on {node}: {error}")
            })?;
            if about.cluster_id.as_ref().is_some_and(|theirs| *theirs != cluster) {
                return Err(format!(
                    "snapshot {name} on {node} belongs to another cluster, so nothing was restored. Unless it is \
                         an automatic one, put the snapshots of all its nodes under DIR and run `dunlin backup \
                         restore {name} --from DIR`"
                ));
            }
            found.parts.push(RestorePart::new(host, stored, about));
        }
    }
    Ok(found)
}

/// Returns the next key of any part, with the merged records of all parts.
async fn next_merged(
    calls: &RestoreCalls,
    readers: &mut [RestorePartReader],
) -> Result<Option<ScannedRecord>, String> {
    for reader in readers.iter_mut() {
        if reader.entries.is_empty() && reader.next.is_some() {
            read_page(calls, reader).await?;
        }
    }
    let heads = readers.iter().filter_map(|reader| reader.entries.front());
    let Some(mut merged) = heads.min_by(|a, b| (a.token, &a.key).cmp(&(b.token, &b.key))).cloned() else {
        return Ok(None);
    };
    for reader in readers {
        if reader.entries.front().is_some_and(|head| head.token == merged.token && head.key == merged.key)
            && let Some(head) = reader.entries.pop_front()
        {
            merged.record.join(&head.record).map_err(|error| error.to_string())?;
        }
    }
    Ok(Some(merged))
}

async fn read_page(calls: &RestoreCalls, reader: &mut RestorePartReader) -> Result<(), String> {
    let Some(request) = reader.next.take() else { return Ok(()) };
    let core = calls.coordinator.core();
    let mut reason = String::new();
    for _ in 0..ATTEMPTS_MAX {
        match calls.call(reader.server, RestoreRequest::Page(request.clone())).await {
            Ok(RestoreReply::Page(page)) => {
                let after = page.last_position().filter(|_| page.more);
                reader.next = after.is_some().then_some(RestorePageRequest { after, ..request });
                reader.entries = page.entries.into();
                return Ok(());
            }
            other => reason = other.err().unwrap_or_default(),
        }
        core.runtime.sleep(RETRY_DELAY).await;
    }
    Err(format!(
        "cannot read snapshot {}: {reason}. Repeat the restore; if that node's snapshot is corrupt, first delete it \
             there with `nodetool clearsnapshot`",
        request.snapshot
    ))
}

/// Writes a batch, and repeats that for a while if too few owners respond.
async fn write_batch(writer: &BatchWriter, batch: LoadBatch) -> Result<(), String> {
    let batch = writer.parse(batch.body.into()).await.map_err(|error| error.to_string())?;
    let mut reason = String::new();
    for _ in 0..ATTEMPTS_MAX {
        match writer.write(&batch).await {
            Err(RestoreWriteError::Unacknowledged(error)) => reason = error,
            written => return written.map_err(|error| error.to_string()),
        }
        writer.runtime().sleep(RETRY_DELAY).await;
    }
    Err(format!("{reason}. Some rows may have been written: repeat the restore"))
}

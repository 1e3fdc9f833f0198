//! Restore of one table from the snapshots of all members, typically to undo a `DROP` or `TRUNCATE`.
//!
//! Invariant D7: one node merges all copies of a key, and then writes it once. A value is therefore never written without
//! the tombstone that another replica had for it, and a restore that was interrupted can be repeated. The members do that
//! in parallel, each for another slice of the ring.

use super::calls::RestoreCalls;
use super::error::{RestoreWriteError, replaced_error};
use super::parts::{RestorePart, RestoreParts};
use super::purge_check::PurgeCheck;
use super::snapshot_slice::{SliceError, merge_slice};
use dunlin_admin::{RestoreParams, SnapshotMetadata, missed_rows_warning, slice_count};
use dunlin_peers::message::restore::{
    MergedSlice, RestorePageRequest, RestoreReply, RestoreRequest, SnapshotSlice,
};
use dunlin_types::{HostId, Micros, Position, TableDef, TableId, TokenRange, TokenRanges};
use futures::StreamExt;
use futures::future::{Either, join_all, select};
use futures::stream::FuturesUnordered;
use std::collections::{BTreeMap, VecDeque};
use std::pin::pin;
use std::time::Duration;

/// Approximate maximum size of the pages of all parts together, in bytes.
const PAGES_BYTES_MAX: u32 = 32 << 20;
/// Maximum number of slices.
const SLICES_MAX: u64 = 1 << 20;
/// Interval at which a member that has a slice is checked for being up.
const LIVENESS_INTERVAL: Duration = Duration::from_secs(1);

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
#[derive(Debug, Default)]
pub struct RestoredRows {
    /// Number of live rows written.
    pub rows: u64,
    /// Warnings for the operator about snapshots that could not be read, and owners that lack rows.
    pub warnings: Vec<String>,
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
        let keyspace = table.split_once('.').and_then(|(keyspace, _)| view.schema.keyspace(keyspace));
        parts.replication = keyspace.map(|keyspace| keyspace.replication.clone());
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
    /// Fails if a snapshot that is needed cannot be read, too few replicas accept a record, or the table has meanwhile
    /// purged tombstones that are newer than the snapshots, or too few owners respond to rule that out. Some records may
    /// have been written.
    pub async fn run(mut self, into: &TableDef, report: impl Fn(f64) + Send) -> Result<RestoredRows, String> {
        let calls = &self.calls.clone();
        let me = calls.coordinator.core().me();
        let mut idle = self.members_to_merge();
        let mut failed = Vec::new();
        let mut pending: VecDeque<_> =
            self.ranges(idle.len()).into_iter().map(|range| (range, None)).collect();
        let total = pending.len();
        // The slices that a member has failed to write. This node takes them, and finds out why.
        let mut returned = VecDeque::new();
        let mut running = FuturesUnordered::new();
        let mut restored = RestoredRows::default();
        let mut missed = None;

        loop {
            idle.retain(|&host| {
                let own = if host == me { returned.pop_front() } else { None };
                let Some((range, from)) = own.or_else(|| pending.pop_front()) else { return true };
                let slice = self.slice(into.id, range, Option::clone(&from));
                running.push(async move { (host, range, from, merge_on(calls, host, slice).await) });
                false
            });
            let Some((host, range, from, outcome)) = running.next().await else { break };

            match outcome {
                Ok(merged) => {
                    restored.rows += merged.rows;
                    missed = missed.or(merged.missed);
                    pending
                        .extend(merged.next.map(|next| (TokenRange { first: next.0, ..range }, Some(next))));
                    idle.push(host);
                    report(1.0 - (pending.len() + returned.len() + running.len()) as f64 / total as f64);
                    continue;
                }
                Err(SliceError::Write(RestoreWriteError::Incompatible(reason))) => return Err(reason),
                Err(SliceError::Write(RestoreWriteError::Unacknowledged(_))) if host != me => {
                    failed.push(host)
                }
                Err(SliceError::Write(error)) => return Err(self.write_error(into, &error)),
                Err(SliceError::Unreadable { server, snapshot, reason }) => {
                    restored.warnings.push(self.give_up_part(server, &snapshot, &reason)?);
                    // The others may have failed at the same part.
                    idle.extend(failed.drain(..).chain([host]));
                }
            }
            returned.push_back((range, from));
        }

        assert!(
            pending.is_empty() && returned.is_empty(),
            "invariant D7: this node takes the slices that no other has written"
        );
        restored.warnings.extend(missed.as_deref().map(missed_rows_warning));
        Ok(restored)
    }

    /// Returns this node, and the other members of its data centre that serve.
    fn members_to_merge(&self) -> Vec<HostId> {
        let view = self.calls.coordinator.core().views.load();
        let serves = |host: &HostId| {
            view.is_alive(*host) && !view.not_serving.contains_key(host) && view.far_center(*host).is_none()
        };
        let others = view.peers.keys().copied().filter(|host| *host != view.me).filter(serves);
        std::iter::once(view.me).chain(others).collect()
    }

    /// Cuts the ring into the ranges of slices for this number of members.
    fn ranges(&self, members: usize) -> Vec<TokenRange> {
        let bytes = self.parts.all.iter().map(|part| part.stored.bytes).fold(0, u64::saturating_add);
        let is_split = self.calls.coordinator.core().runtime.buggify("restore_small_slices");
        TokenRange::ALL.split(if is_split {
            members as u64
        } else {
            slice_count(bytes, members).min(SLICES_MAX)
        })
    }

    fn slice(&self, into: TableId, range: TokenRange, from: Option<Position>) -> SnapshotSlice {
        let parts: Vec<&RestorePart> =
            self.parts.all.iter().filter(|part| part.trusted.overlaps(range)).collect();
        let bytes = PAGES_BYTES_MAX / u32::try_from(parts.len().max(1)).unwrap_or(u32::MAX);
        let first_page = |part: &RestorePart| {
            let (snapshot, table) = (part.stored.snapshot.clone(), part.stored.table);
            let ranges = part.trusted.within(range).to_vec();
            (part.server, RestorePageRequest { snapshot, table, into, ranges, after: None, bytes })
        };
        let purge_check = self.purge_check.clone().map(|check| (check.since, check.event));
        SnapshotSlice { parts: parts.into_iter().map(first_page).collect(), from, purge_check }
    }

    /// Reads no more of a part. Returns the warning for that, or the error if the others are not complete without it.
    fn give_up_part(&mut self, server: HostId, snapshot: &str, reason: &str) -> Result<String, String> {
        for part in
            self.parts.all.iter_mut().filter(|part| part.server == server && part.stored.snapshot == snapshot)
        {
            part.trusted = TokenRanges::default();
        }
        let unreadable = format!("cannot read snapshot {snapshot}: {reason}");
        if self.parts.is_complete() {
            return Ok(format!("{unreadable}. Writes that reached no other node may not be restored"));
        }
        Err(format!(
            "{unreadable}. Repeat the restore; if that node's snapshot is corrupt, first delete it there with `nodetool \
             clearsnapshot`"
        ))
    }

    fn write_error(&self, into: &TableDef, error: &RestoreWriteError) -> String {
        if self.calls.coordinator.core().views.load().table(into.id).is_none() {
            return replaced_error(&format!("{}.{}", into.keyspace, into.name));
        }
        format!("{error}. Some rows may have been written: repeat the restore")
    }
}

/// Has a member merge a slice, and waits for as long as it is up. Only this node finds a part unreadable, because another
/// may just be cut off from it.
async fn merge_on(
    calls: &RestoreCalls,
    host: HostId,
    slice: SnapshotSlice,
) -> Result<MergedSlice, SliceError> {
    let core = calls.coordinator.core();
    if host == core.me() {
        return merge_slice(calls, slice).await;
    }
    let gone = async {
        loop {
            core.runtime.sleep(LIVENESS_INTERVAL).await;
            if let Some(reason) = core.views.load().why_unreachable(host) {
                return Err(reason);
            }
        }
    };
    let call = calls.call(host, RestoreRequest::Merge(slice));
    let (Either::Left((reply, _)) | Either::Right((reply, _))) = select(pin!(call), pin!(gone)).await;
    let merged = match reply {
        Ok(RestoreReply::Merged(merged)) => merged.map_err(RestoreWriteError::Incompatible),
        other => Err(RestoreWriteError::Unacknowledged(other.err().unwrap_or_default())),
    };
    merged.map_err(SliceError::Write)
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

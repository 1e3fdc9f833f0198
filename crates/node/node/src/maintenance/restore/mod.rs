//! Restore of one table from the snapshots of all members, typically to undo a `DROP` or `TRUNCATE`.
//!
//! Invariant D7: one node merges the snapshots, and then writes each key once. A value is therefore never written
//! without the tombstone that another replica had for it, and a restore that was interrupted can be repeated.

mod parts;
mod serve;
mod sibling_load;
mod write;

pub use dunlin_admin::RestoreParams;
use dunlin_ring::too_few_nodes;
pub(crate) use serve::serve;
pub use write::{RestoreWriteError, check_record_kind, ingest_records, write_records};

use dunlin_admin::{LOAD_BATCH_BYTES, LOAD_BATCH_RECORDS, SnapshotMetadata};
use dunlin_local_replica::StoreHandle;
use dunlin_replication::coordinator::Coordinator;
use dunlin_replication::core::decode_response;
use dunlin_replication::message::restore::{RestorePageRequest, RestoreReply, RestoreRequest};
use dunlin_replication::message::{ReplicaRequest, ReplicaResponse};
use dunlin_replication::view::View;
use dunlin_storage::RangeFilter;
use dunlin_transport::Lane;
use dunlin_types::runtime::timeout;
use dunlin_types::schema::ColumnId;
use dunlin_types::{
    ConflictMode, Consistency, HostId, Key, Micros, MonoTime, Record, ScannedRecord, TableDef, TableId, Token,
};
use futures::future::join_all;
use parts::{RestorePart, RestoreParts};
use sibling_load::SiblingLoad;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use write::{STEP_TIMEOUT, ingest_or_write, split_group, write_checked};

/// Maximum number of attempts to read a page or to write a batch.
const ATTEMPTS_MAX: u32 = 20;
/// Delay between two such attempts.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// Interval at which a running restore checks the members' purge horizons again.
const PURGE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Approximate maximum size of the pages of all parts together, in bytes.
const PAGES_BYTES_MAX: u32 = 32 << 20;
/// Number of records that are merged without yielding.
const RECORDS_PER_YIELD: usize = 256;

/// A node's means to read snapshots and write records.
struct RestoreCalls {
    coordinator: Coordinator,
    store: Arc<StoreHandle>,
}

/// A restore whose snapshots have been found and checked.
pub struct TableRestore {
    calls: RestoreCalls,
    parts: RestoreParts,
    /// `None` if the operator accepts that deleted rows come back.
    purge_check: Option<RestorePurgeCheck>,
    /// Warning for the operator if the snapshots of some nodes are not used.
    pub warning: Option<String>,
}

/// The check that no member has purged a tombstone that is newer than the snapshots.
#[derive(Clone)]
struct RestorePurgeCheck {
    name: String,
    table: String,
    taken: Micros,
    /// Time from which it must be repeated before a write.
    due: MonoTime,
    /// The replica sets of the rows so far.
    owners: BTreeSet<Vec<HostId>>,
    /// The members that did not respond to the last check, with the reasons.
    silent: BTreeMap<HostId, String>,
}

impl RestorePurgeCheck {
    /// Takes note of the owners of a row that is about to be written.
    fn add_owners(&mut self, view: &View, table: TableId, token: Token) {
        let Some(table) = view.table(table) else { return };
        for placed in &table.keyspace.placements {
            let owners: &[HostId] = placed.replicas(token);
            if !self.owners.contains(owners) {
                self.owners.insert(owners.to_vec());
            }
        }
    }

    /// Returns why a member did not respond to the last check, if most owners of some row did not. A minority does no
    /// harm: it has purged only tombstones that it has repaired with the others, which still have them.
    fn missing_response(&self) -> Option<&String> {
        self.owners.iter().find_map(|owners| {
            let silent = || owners.iter().filter_map(|host| self.silent.get(host));
            silent().next().filter(|_| 2 * silent().count() > owners.len())
        })
    }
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
    pub async fn prepare(
        coordinator: Coordinator,
        store: Arc<StoreHandle>,
        params: &RestoreParams,
    ) -> Result<TableRestore, String> {
        let RestoreParams { name, table, allow_missing_nodes, include_stale, merge } = params;
        let calls = RestoreCalls { coordinator, store };
        let FoundRestoreParts { parts, horizon, silent } = calls.find_parts(name, table).await?;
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
        let due = calls.coordinator.core().runtime.mono().after(PURGE_CHECK_INTERVAL);
        let check = RestorePurgeCheck {
            name: name.clone(),
            table: table.clone(),
            taken: parts.taken,
            due,
            owners: BTreeSet::new(),
            silent,
        };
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

    /// Merges the snapshots into `into`, and returns the number of live rows written. Calls `report` with the completed
    /// fraction from time to time.
    ///
    /// # Errors
    ///
    /// Fails if a snapshot cannot be read, too few replicas accept a record, or the table has meanwhile purged
    /// tombstones that are newer than the snapshots, or too few owners respond to rule that out. Some records may have
    /// been written.
    pub async fn run(&self, into: &TableDef, report: impl Fn(f64) + Send) -> Result<u64, String> {
        let from = self.parts.all[0].stored.table;
        let mut readers = self.readers(into.id);
        let mut check = self.purge_check.clone();

        // A row must not rely on a range tombstone that only another part has: that may be purged before it arrives.
        let mut filter = RangeFilter::default();
        let mut batch = Vec::new();
        let mut bytes = 0;
        let mut written = 0;
        let runtime = &self.calls.coordinator.core().runtime;
        let now = runtime.wall();
        let into = &Arc::new(into.clone());
        let records_max = if runtime.buggify("restore_short_batch") { 3 } else { LOAD_BATCH_RECORDS };

        while let Some(ScannedRecord { token, key, record }) = self.calls.next_merged(&mut readers).await? {
            let left = filter.apply(key.as_bytes(), record.as_slice()).map_err(|error| error.to_string())?;
            let Some(left) = left else { continue };
            let record = Record::decode_slice(left).map_err(|error| error.to_string())?;

            if let Some(check) = &mut check {
                check.add_owners(&self.calls.coordinator.core().views.load(), into.id, token);
            }
            bytes += left.len();
            written += u64::from(!record.visible(now).is_empty());
            check_record_kind(into, &record)?;
            batch.push((key, record));

            if batch.len().is_multiple_of(RECORDS_PER_YIELD) {
                runtime.yield_now().await;
            }
            if batch.len() >= records_max || bytes >= LOAD_BATCH_BYTES {
                self.calls.write_batch(into, from, std::mem::take(&mut batch), &mut check).await?;
                bytes = 0;
                report(token.0 as f64 / u64::MAX as f64);
            }
        }
        self.calls.write_batch(into, from, batch, &mut check).await?;

        // With a short purge margin, a member may have purged between a check and the next write. Its horizon shows that.
        if let Some(check) = &mut check
            && self.calls.has_purged(check).await?
        {
            let (name, table) = (&check.name, &check.table);
            return Err(format!(
                "all rows of snapshot {name} were written, but {table} may meanwhile have purged the tombstones of \
                 rows that were deleted after it: these rows may be back, so delete them again"
            ));
        }
        Ok(written)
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

impl RestoreCalls {
    /// Sends a request to a member. An error is a sentence about that member.
    async fn call(&self, host: HostId, request: RestoreRequest) -> Result<RestoreReply, String> {
        let core = self.coordinator.core();
        let view = core.views.load();
        let node = view.name_of(host);
        let reply = if host == core.me() {
            let reply = timeout(&*core.runtime, STEP_TIMEOUT, serve(core, &self.store, request)).await;
            reply.unwrap_or_else(|| Err("timeout".to_owned()))
        } else {
            let peer = view.peers.get(&host).filter(|_| view.is_alive(host));
            let peer = peer.ok_or_else(|| format!("{node} is down"))?;
            // Batches may fill the bulk lane.
            let lane = if matches!(request, RestoreRequest::Horizon(_)) { Lane::Request } else { Lane::Bulk };
            let body = view.encode(ReplicaRequest::Restore(Box::new(request)));
            match decode_response(core.transport.call(peer.address, lane, body, STEP_TIMEOUT).await) {
                Ok(ReplicaResponse::Restore(reply)) => reply.map(|reply| *reply),
                Ok(ReplicaResponse::Rejected(rejection)) => Err(rejection.to_string()),
                Ok(_) => Err("unexpected response".to_owned()),
                Err(error) => Err(error.outcome().name().to_owned()),
            }
        };
        reply.map_err(|error| format!("the request to {node} failed ({error})"))
    }

    async fn find_parts(&self, name: &str, table: &str) -> Result<FoundRestoreParts, String> {
        let view = self.coordinator.core().views.load();
        let cluster =
            view.newest_layout().ok_or("this node is not part of a cluster yet")?.cluster.to_string();

        let request = RestoreRequest::Parts { name: name.to_owned(), table: table.to_owned() };
        let hosts: Vec<HostId> = view.peers.keys().copied().collect();
        let calls: Vec<_> = hosts.iter().map(|host| self.call(*host, request.clone())).collect();
        let replies = join_all(calls).await;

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
    async fn next_merged(&self, readers: &mut [RestorePartReader]) -> Result<Option<ScannedRecord>, String> {
        for reader in readers.iter_mut() {
            if reader.entries.is_empty() && reader.next.is_some() {
                self.read_page(reader).await?;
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

    async fn read_page(&self, reader: &mut RestorePartReader) -> Result<(), String> {
        let Some(request) = reader.next.take() else { return Ok(()) };
        let core = self.coordinator.core();
        let mut reason = String::new();
        for _ in 0..ATTEMPTS_MAX {
            match self.call(reader.server, RestoreRequest::Page(request.clone())).await {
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

    /// Returns the latest purge horizon of any member in a table, and the members that did not respond, with the reasons.
    async fn latest_horizon(&self, table: &str) -> (Micros, BTreeMap<HostId, String>) {
        let hosts: Vec<HostId> = self.coordinator.core().views.load().peers.keys().copied().collect();
        let request = RestoreRequest::Horizon(table.to_owned());
        let calls: Vec<_> = hosts.iter().map(|host| self.call(*host, request.clone())).collect();
        let replies = join_all(calls).await;
        let (mut latest, mut silent) = (Micros(0), BTreeMap::new());
        for (host, reply) in hosts.into_iter().zip(replies) {
            match reply {
                Ok(RestoreReply::Horizon(horizon)) => latest = latest.max(horizon),
                other => _ = silent.insert(host, other.err().unwrap_or_default()),
            }
        }
        (latest, silent)
    }

    /// Fails if a live member may have purged a tombstone from after `started`; `outcome` says what that means for its
    /// row. The members that are down do not matter, because a write at ALL fails if one of them is an owner.
    async fn check_load(
        &self,
        table: &TableDef,
        started: Option<Micros>,
        outcome: &str,
    ) -> Result<(), RestoreWriteError> {
        let Some(started) = started else { return Ok(()) };
        let table = format!("{}.{}", table.keyspace, table.name);
        let (horizon, silent) = self.latest_horizon(&table).await;
        if horizon > started {
            return Err(RestoreWriteError::Incompatible(format!(
                "{table} may have purged the tombstones of rows that were deleted since its restore or load began, \
                 so it was stopped: these rows {outcome}. Repeat it with --merge to accept that"
            )));
        }
        let view = self.coordinator.core().views.load();
        match silent.into_iter().find(|(host, _)| view.is_alive(*host)) {
            Some((_, reason)) => Err(RestoreWriteError::Unacknowledged(format!(
                "cannot check what {table} has purged: {reason}"
            ))),
            None => Ok(()),
        }
    }

    /// Returns whether a member has a purge horizon after the snapshots. Fails if too few owners respond.
    async fn has_purged(&self, check: &mut RestorePurgeCheck) -> Result<bool, String> {
        let mut reason = String::new();
        for _ in 0..ATTEMPTS_MAX {
            let (horizon, silent) = self.latest_horizon(&check.table).await;
            if horizon > check.taken {
                return Ok(true);
            }
            check.silent = silent;
            let Some(missing) = check.missing_response() else { return Ok(false) };
            reason.clone_from(missing);
            self.coordinator.core().runtime.sleep(RETRY_DELAY).await;
        }
        Err(format!(
            "cannot check whether {} has purged the tombstones of rows that were deleted after snapshot {}: {reason}. \
             Some rows may have been written: repeat the restore when all nodes are up",
            check.table, check.name
        ))
    }

    /// Repeats the check if it is due or lacks responses, which also makes the members hold back purging again.
    async fn repeat_check(&self, check: &mut RestorePurgeCheck) -> Result<(), String> {
        let runtime = &self.coordinator.core().runtime;
        if runtime.mono() < check.due && check.missing_response().is_none() {
            return Ok(());
        }
        if self.has_purged(check).await? {
            return Err(format!(
                "{} may by now have purged the tombstones of rows that were deleted after snapshot {}, so the \
                 restore was stopped: these rows would come back. Repeat it with --merge to accept that",
                check.table, check.name
            ));
        }
        check.due = runtime.mono().after(PURGE_CHECK_INTERVAL);
        Ok(())
    }

    /// Has the owners ingest a batch, or else writes its records.
    async fn write_batch(
        &self,
        table: &Arc<TableDef>,
        from: TableId,
        records: Vec<(Key, Record)>,
        check: &mut Option<RestorePurgeCheck>,
    ) -> Result<(), String> {
        if let Some(check) = check.as_mut() {
            self.repeat_check(check).await?;
        }
        let write = move |records: Arc<Vec<(Key, Record)>>| async move {
            let mut left = &records[..];
            loop {
                let (group, rest) = split_group(left);
                self.write_group(table, from, group, check).await?;
                if rest.is_empty() {
                    return Ok::<(), String>(());
                }
                left = rest;
            }
        };
        ingest_or_write(&self.coordinator, table, Some(from), Arc::new(records), write).await.map(drop)
    }

    /// Writes records to all their replicas, or else to a quorum. Repair then brings them to the others.
    async fn write_group(
        &self,
        table: &TableDef,
        from: TableId,
        records: &[(Key, Record)],
        check: &mut Option<RestorePurgeCheck>,
    ) -> Result<(), String> {
        let core = self.coordinator.core();
        let mut reason = String::new();
        for _ in 0..ATTEMPTS_MAX {
            let view = core.views.load();
            let Some((current, layout)) = view.table(table.id).zip(view.newest_layout()) else {
                return Err(replaced_error(&format!("{}.{}", table.keyspace, table.name)));
            };

            // With fewer nodes than replicas, a quorum may never be up.
            let lacks_nodes = !too_few_nodes(&current.keyspace.def.replication, layout).is_empty();
            let levels = [Consistency::All, Consistency::Quorum, Consistency::One];
            for level in levels.into_iter().take(2 + usize::from(lacks_nodes)) {
                if let Some(check) = check.as_mut() {
                    self.repeat_check(check).await?;
                }
                match write_checked(&self.coordinator, table, Some(from), records, level).await {
                    Ok(()) => return Ok(()),
                    Err(RestoreWriteError::Unacknowledged(error)) => reason = error,
                    Err(RestoreWriteError::Incompatible(error)) => return Err(error),
                }
            }

            core.runtime.sleep(RETRY_DELAY).await;
        }

        Err(format!("cannot write the restored rows ({reason}): repeat the restore when all nodes are up"))
    }
}

/// The origin of a batch of records.
#[derive(Clone, Copy, Debug)]
pub enum LoadSource<'a> {
    /// A backup of the table with this id.
    Table(TableId),
    /// The file of a bulk load.
    File {
        /// Its multi-cell columns, in ascending order.
        collections: &'a [ColumnId],
        /// Whether the load has found the table empty, and so has no earlier loads to supersede.
        was_empty: bool,
    },
}

/// Makes a batch of a backup or of a bulk load durable on all its owners. Returns the reason if its records had to be
/// written one by one. Idempotent.
///
/// # Errors
///
/// Fails like [`write_records`] at ALL, if the table may have purged a tombstone from after `started`, and if a bulk
/// load would add a sibling to a row that has too many.
pub async fn load_records(
    coordinator: Coordinator,
    store: Arc<StoreHandle>,
    table: &Arc<TableDef>,
    source: LoadSource<'_>,
    records: Vec<(Key, Record)>,
    started: Option<Micros>,
) -> Result<Option<String>, RestoreWriteError> {
    let calls = &RestoreCalls { coordinator, store };
    match source {
        LoadSource::Table(from) => write_loaded(calls, table, Some(from), records, started).await,
        LoadSource::File { collections, was_empty: false } if table.conflicts == ConflictMode::Siblings => {
            let mut load = SiblingLoad::new(&calls.coordinator, table, collections, records).await?;
            let mut fallback = None;
            while let Some(records) = load.next_records().await? {
                fallback = fallback.or(write_loaded(calls, table, None, records, started).await?);
            }
            Ok(fallback)
        }
        LoadSource::File { .. } => write_loaded(calls, table, None, records, started).await,
    }
}

/// Writes records for [`load_records`], between checks of the purge horizons.
async fn write_loaded(
    calls: &RestoreCalls,
    table: &Arc<TableDef>,
    from: Option<TableId>,
    records: Vec<(Key, Record)>,
    started: Option<Micros>,
) -> Result<Option<String>, RestoreWriteError> {
    calls.check_load(table, started, "would come back").await?;
    let coordinator = &calls.coordinator;
    let write = move |records: Arc<Vec<(Key, Record)>>| async move {
        let mut left = &records[..];
        while !left.is_empty() {
            let (group, rest) = split_group(left);
            calls.check_load(table, started, "would come back").await?;
            write_checked(coordinator, table, from, group, Consistency::All).await?;
            left = rest;
        }
        Ok::<(), RestoreWriteError>(())
    };
    let fallback = ingest_or_write(coordinator, table, from, Arc::new(records), write).await?;
    // With a short purge margin, a member may have purged between a check and the write. Its horizon shows that.
    calls.check_load(table, started, "may be back, or would come back").await.map(|()| fallback)
}

/// Returns the error for a restore into a table that has since got another id.
pub fn replaced_error(table: &str) -> String {
    format!("table {table} was truncated, dropped or re-created during the restore: restore it again")
}

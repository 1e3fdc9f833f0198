//! Online restore of one table: from a local snapshot, typically after a DROP or TRUNCATE, or from a backup.
//!
//! The rows are merged into the table as if they came from another replica, so later writes are preserved. If
//! the table no longer exists, it is recreated from the definition in the snapshot.

use super::define;
use super::tasks::{OperatorTasks, TaskBody, TaskTable};
use super::work::{failed, reason};
use crate::admin::AdminError;
use bytes::Bytes;
use dunlin_admin::{
    LoadParams, LoadResponse, RestoreParams, RestoreResult, SnapshotMember, SnapshotMetadata, TaskStatus,
    endpoint as api,
};
use dunlin_node::Node;
use dunlin_node::maintenance::auto_snapshot;
use dunlin_node::maintenance::snapshot_metadata::members_only;
use dunlin_query::yield_budget::KeyYieldBudget;
use dunlin_replication::replica::store::StoreError;
use dunlin_ring::Layout;
use dunlin_storage::{Engine, EngineError, EngineProgress};
use dunlin_store::{run_job, table_of_directory};
use dunlin_types::codec::{ByteReader, DecodeError};
use dunlin_types::{ConflictMode, Key, KeyRef, Record, TableDef, TableId, Token};
use futures::{StreamExt, TryStreamExt, stream};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

/// Maximum attempts per row; the table is flushed before each retry when the store is overloaded.
const ATTEMPTS_MAX: usize = 100;
/// Number of rows between progress reports, which also check for cancellation and shutdown.
const REPORT_EVERY: u64 = 1024;
/// Maximum number of rows per batch forwarded to other owners.
const FORWARD_ROWS_MAX: usize = 256;
/// Approximate maximum size of a batch forwarded to other owners, in bytes.
const FORWARD_BYTES_MAX: usize = 4 << 20;
/// Timeout for writing one forwarded row to its owners.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(10);

/// A batch of rows now owned by other nodes, with the channel for the result of forwarding them.
type ForwardBatch = (Vec<(Key, Record)>, oneshot::Sender<Result<(), EngineError>>);

/// Contents of a snapshot for one table name: table ids with their definitions, size and the snapshot's metadata.
struct RestoreSource {
    tables: Vec<(TableId, String)>,
    bytes: u64,
    metadata: Option<Vec<u8>>,
}

/// Handles `restore`: starts a task that restores one table from a snapshot.
pub(super) async fn start(
    node: &Arc<Node>,
    tasks: &Arc<OperatorTasks>,
    RestoreParams { name, table, allow_missing_nodes }: RestoreParams,
) -> Result<TaskStatus, AdminError> {
    let (snapshot, wanted) = (name.clone(), table.clone());
    let found = run_job(&node.store, move |engine| find(engine, &snapshot, &wanted)).await.map_err(failed)?;
    let RestoreSource { tables, bytes, metadata } = found.map_err(|error| failed(error.into()))?;
    if let Some(about) = &metadata {
        let origin: SnapshotMetadata = serde_json::from_slice(about).map_err(|error| {
            AdminError::Failed(format!("cannot parse the metadata of snapshot {name}: {error}"))
        })?;
        if !name.starts_with(auto_snapshot::PREFIX) {
            check_same_ring(node, &name, &origin)?;
        } else {
            check_same_cluster(node, &name, &origin)?;
            if !allow_missing_nodes {
                check_members_remain(node, &name, &origin)?;
            }
        }
    }
    let mut target = None;
    for (of, definition) in &tables {
        target = Some(define::table(node, definition, *of).await?);
    }
    let target = target.expect("`find` returns at least one table");
    let tables = tables.into_iter().map(|(id, _)| id).collect();
    let restored = vec![TaskTable { id: target.id, name: table.clone(), bytes }];
    let work = restore_job(node, name, table, tables, bytes, target);
    tasks.start(node, api::Restore, restored, work)
}

fn find(engine: &Engine, name: &str, table: &str) -> Result<RestoreSource, EngineError> {
    let all = engine.snapshots()?;
    let snapshot = all.iter().find(|snapshot| snapshot.name == name);
    let missing = || {
        EngineError::Rejected(format!(
            "snapshot {name} does not exist; `nodetool listsnapshots` lists the snapshots"
        ))
    };
    let snapshot = snapshot.ok_or_else(missing)?;
    let matching: Vec<_> =
        snapshot.tables.iter().filter(|kept| table_of_directory(&kept.dir) == table).collect();
    if matching.is_empty() {
        let available: Vec<String> =
            snapshot.tables.iter().map(|kept| table_of_directory(&kept.dir)).collect();
        let available = available.join(", ");
        return Err(EngineError::Rejected(format!(
            "snapshot {name} does not contain table {table}; it contains {available}"
        )));
    }
    let mut tables = Vec::new();
    for kept in &matching {
        tables.push((kept.table, engine.snapshot_table_definition(name, kept.table)?));
    }
    Ok(RestoreSource {
        tables,
        bytes: matching.iter().map(|kept| kept.bytes()).sum(),
        metadata: engine.snapshot_metadata(name)?,
    })
}

/// Writes batches of rows to all of their owners, until the restore ends.
async fn forward(node: Weak<Node>, table: Arc<TableDef>, mut batches: mpsc::Receiver<ForwardBatch>) {
    while let Some((rows, done)) = batches.recv().await {
        let Some(node) = node.upgrade() else { return };
        let put = |(key, record)| node.coordinator().restore_record(&table, key, record, FORWARD_TIMEOUT);
        let sent = stream::iter(rows).map(put).buffer_unordered(FORWARD_ROWS_MAX).try_collect::<()>().await;
        // The receiver is gone if the restore was cancelled.
        let _ = done.send(sent.map_err(|error| {
            EngineError::Rejected(format!(
                "failed to write rows that other nodes now own ({}): repeat the restore when all nodes are up",
                error.message
            ))
        }));
    }
}

/// Batches restored rows that other nodes now own, on the store's thread, and hands them to [`forward`],
/// which writes them to those nodes.
struct RowForwarder {
    batches: mpsc::Sender<ForwardBatch>,
    rows: Vec<(Key, Record)>,
    bytes: usize,
}

impl RowForwarder {
    fn push(&mut self, row: (Key, Record), bytes: usize) -> Result<(), EngineError> {
        self.rows.push(row);
        self.bytes += bytes;
        if self.rows.len() < FORWARD_ROWS_MAX && self.bytes < FORWARD_BYTES_MAX {
            Ok(())
        } else {
            self.flush()
        }
    }

    /// Sends the pending batch of restored rows and blocks until their owners have stored it.
    fn flush(&mut self) -> Result<(), EngineError> {
        if self.rows.is_empty() {
            return Ok(());
        }
        let (done, result) = oneshot::channel();
        self.bytes = 0;
        self.batches
            .try_send((std::mem::take(&mut self.rows), done))
            .map_err(|_| EngineError::Interrupted)?;
        result.blocking_recv().map_err(|_| EngineError::Interrupted)?
    }
}

/// Builds the restore job, which merges the rows that this node owns and forwards the rest to their current
/// owners.
fn restore_job(
    node: &Arc<Node>,
    name: String,
    table: String,
    from: Vec<TableId>,
    total: u64,
    to: Arc<TableDef>,
) -> TaskBody<RestoreResult> {
    let (batches, received) = mpsc::channel(1);
    drop(node.runtime.spawn("operator", Box::pin(forward(Arc::downgrade(node), to.clone(), received))));
    let mut forwarder = RowForwarder { batches, rows: Vec::new(), bytes: 0 };
    let node = Arc::downgrade(node);
    Box::new(move |engine, _, report| {
        let gone = || EngineError::UnknownTable(to.id);
        let (mut rows, mut elsewhere, mut bytes) = (0u64, 0u64, 0u64);
        for from in from {
            engine.visit_snapshot(&name, from, &mut |token, key, record| {
                let node = node.upgrade().ok_or(EngineError::Interrupted)?;
                let view = node.view();
                let owned = view.owns(view.table(to.id).ok_or_else(gone)?, token, view.me);
                let size = key.len() + record.len();
                bytes += size as u64;
                let row = decode_row(from, &to, key, record)?;
                if owned {
                    merge_row(&node, engine, &to, token, row)?;
                    rows += 1;
                } else {
                    forwarder.push(row, size)?;
                    elsewhere += 1;
                }
                let step =
                    EngineProgress { file: name.clone(), bytes_done: bytes.min(total), bytes_total: total };
                if (rows + elsewhere) % REPORT_EVERY == 0 && report(&table, step).is_break() {
                    return Err(EngineError::Interrupted);
                }
                Ok(())
            })?;
        }
        forwarder.flush()?;
        engine.commit()?;
        tracing::info!(table, snapshot = name, rows, elsewhere, "restored rows from a snapshot");
        Ok(RestoreResult { restored: name, table, rows, rows_of_other_nodes: elsewhere })
    })
}

fn decode_row(
    from: TableId,
    table: &TableDef,
    key: &[u8],
    record: &[u8],
) -> Result<(Key, Record), EngineError> {
    let malformed = |what| EngineError::Malformed { what, offset: 0 };
    let key = Key::new(key.to_vec()).map_err(|_| malformed("a key in the snapshot"))?;
    let record = Record::decode_slice(record).map_err(|e| malformed(e.what))?;
    Ok((key, convert_record(table, from, record).map_err(|e| EngineError::Rejected(e.to_string()))?))
}

fn merge_row(
    node: &Node,
    engine: &Engine,
    table: &TableDef,
    token: Token,
    (key, record): (Key, Record),
) -> Result<(), EngineError> {
    for _ in 0..ATTEMPTS_MAX {
        match node.store.restore_record(KeyRef::new(table.id, token, &key), &record) {
            Err(StoreError::Overloaded) => engine.flush(Some(table.id))?,
            done => return done.map_err(|e| EngineError::Rejected(reason(e))),
        }
    }
    Err(EngineError::Rejected("this node is overloaded and rejects writes: try again later".to_owned()))
}

/// A restored record cannot be stored in a table with this conflict mode.
#[derive(Debug, thiserror::Error)]
#[error("the restored rows are incompatible with a table that has conflicts = '{}'", .0.name())]
struct IncompatibleRecord(ConflictMode);

/// Converts a record that was written to table `from` into a record of `table`. Fails if one table keeps
/// siblings and the other is last-write-wins.
fn convert_record(table: &TableDef, from: TableId, record: Record) -> Result<Record, IncompatibleRecord> {
    match (record, table.conflicts) {
        (Record::Siblings(set), ConflictMode::Siblings) if from != table.id => {
            Ok(Record::Siblings(set.restored_from(from)))
        }
        (record @ Record::Siblings(_), ConflictMode::Siblings)
        | (record @ Record::Latest(_), ConflictMode::LastWriteWins) => Ok(record),
        (record @ Record::RangeTombstones(_), ConflictMode::LastWriteWins) if table.is_clustered() => {
            Ok(record)
        }
        (_, mode) => Err(IncompatibleRecord(mode)),
    }
}

/// Rejects an automatic snapshot that names another cluster, because its rows are stored under that cluster's
/// tokens, where reads would not find them.
fn check_same_cluster(node: &Node, name: &str, origin: &SnapshotMetadata) -> Result<(), AdminError> {
    if origin.cluster_id.is_none() || origin.cluster_id == members_only(&node.view()).cluster_id {
        return Ok(());
    }
    Err(AdminError::Conflict(format!(
        "snapshot {name} belongs to another cluster; nothing was changed. An automatic snapshot can be \
         restored only in the cluster that took it"
    )))
}

/// Rejects restoring from an automatic (pre-DROP or pre-TRUNCATE) snapshot if a node that held part of the
/// table has left the cluster. Nodes that joined since need no check: rows are sent to their current owners.
fn check_members_remain(node: &Node, name: &str, origin: &SnapshotMetadata) -> Result<(), AdminError> {
    let current = members_only(&node.view()).members;
    let has_left = |then: &&SnapshotMember| current.iter().all(|now| now.host_id != then.host_id);
    let missing: Vec<&str> =
        origin.members.iter().filter(has_left).map(|member| member.name.as_str()).collect();
    if missing.is_empty() {
        return Ok(());
    }
    Err(AdminError::Conflict(format!(
        "rows of snapshot {name} may be missing, because these nodes have left the cluster since it was \
         taken: {}; nothing was changed. Copy snapshots/{name} from the data directory of each to \
         snapshots/{name}-NODE on a member, then restore those copies and every member's own snapshot with \
         --allow-missing-nodes. Without the copies, rows that only those nodes held are lost",
        missing.join(", ")
    )))
}

/// Rejects a snapshot from another cluster or another ring, because its rows would belong to different nodes
/// here.
fn check_same_ring(node: &Node, name: &str, origin: &SnapshotMetadata) -> Result<(), AdminError> {
    let ours = node.view().newest_layout().map(|layout| layout.cluster.to_string());
    if origin.cluster_id == ours {
        let check =
            |layout: &Arc<Layout>| origin.check_ring(name, layout.version, &layout.ownership_digest());
        return node.view().layouts.iter().try_for_each(check).map_err(AdminError::conflict);
    }
    Err(AdminError::Conflict(format!(
        "snapshot {name} belongs to another cluster ({:?}, node {}): put the snapshots of all its nodes \
         under DIR and run `dunlin backup restore {name} --from DIR` to write the rows to their owners in \
         this cluster",
        origin.cluster_name, origin.node
    )))
}

/// Maximum number of records written concurrently.
const LOAD_CONCURRENCY: usize = 256;

/// Handles `load`: writes the records of a backup to their current owners.
/// The request is idempotent; after an error, some records may have been written.
pub(super) async fn load(
    node: &Arc<Node>,
    params: &LoadParams,
    body: &Bytes,
) -> Result<LoadResponse, AdminError> {
    let LoadParams { table: name, of, into } = params;
    let (of, into) = (define::table_id("of", of)?, define::table_id("into", into)?);
    let view = node.view();
    let table = name.split_once('.').and_then(|(keyspace, name)| view.schema.shared_table(keyspace, name));
    let table = table.cloned().ok_or_else(|| AdminError::BadRequest(format!("unknown table {name}")))?;
    if table.id != into {
        return Err(AdminError::Conflict(format!(
            "table {name} was truncated or re-created during the restore: restore it again"
        )));
    }
    let mut reader = ByteReader::new(body);
    let mut records = Vec::new();
    let malformed = |e: DecodeError| AdminError::BadRequest(format!("malformed request body: {e}"));
    while reader.remaining() > 0 {
        let key = reader.bytes("key").map_err(malformed)?;
        records.push((key, reader.bytes("record").map_err(malformed)?));
    }
    let count = records.len();
    let yield_budget = KeyYieldBudget::default();
    let put = |(key, record): (Bytes, Bytes)| {
        let (table, yield_budget) = (&table, &yield_budget);
        async move {
            yield_budget.consume(&*node.runtime).await;
            let key = Key::new(key).map_err(|e| AdminError::BadRequest(e.to_string()))?;
            let record = Record::decode(&record).map_err(malformed)?;
            let record = convert_record(table, of, record).map_err(AdminError::conflict)?;
            let done = node.coordinator().restore_record(table, key, record, FORWARD_TIMEOUT).await;
            done.map_err(|error| AdminError::Conflict(error.message))
        }
    };
    stream::iter(records).map(put).buffer_unordered(LOAD_CONCURRENCY).try_collect::<()>().await?;
    Ok(LoadResponse { records: count })
}

//! A member's side of a restore: describes its snapshots, and reads pages of them.

use dunlin_admin::SnapshotMetadata;
use dunlin_local_replica::{StoreHandle, run_job, table_of_directory};
use dunlin_peers::core::ReplicationCore;
use dunlin_peers::message::restore::{RestorePageRequest, RestoreReply, RestoreRequest, StoredSnapshotPart};
use dunlin_ranges::RangeEvent;
use dunlin_storage::{Engine, EngineError};
use dunlin_types::{Key, Micros, RecordBytes, RecordPage, ScannedRecord, TokenRange, TokenRanges};

/// Maximum size of a page in bytes, apart from its last record.
const PAGE_BYTES_MAX: u32 = 1 << 20;

/// Executes a request other than `Merge`. It may come from this node.
pub(super) async fn serve(
    core: &ReplicationCore,
    store: &StoreHandle,
    request: RestoreRequest,
) -> Result<RestoreReply, String> {
    let reply = match request {
        RestoreRequest::Parts { name, table } => {
            let horizon = hold_back_purging(core, &table).unwrap_or_default();
            let reply = move |parts| RestoreReply::Parts { parts, horizon };
            run_job(store, move |engine| find_parts(engine, &name, &table).map(reply)).await
        }
        RestoreRequest::Horizon(table) => {
            return Ok(RestoreReply::Horizon(hold_back_purging(core, &table).unwrap_or_default()));
        }
        RestoreRequest::Merge(_) => return Err("a slice cannot be read from one snapshot".to_owned()),
        RestoreRequest::Page(request) => {
            // A tombstone must not be purged before the restored row that it deletes has arrived.
            core.node.ranges.apply(request.into, RangeEvent::Invalidated(&[TokenRange::ALL]));
            run_job(store, move |engine| read_page(engine, request).map(RestoreReply::Page)).await
        }
    };
    reply.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
}

/// Stops purging in a table until a purge margin after its next repair, and returns its latest purge horizon.
fn hold_back_purging(core: &ReplicationCore, table: &str) -> Option<Micros> {
    let (keyspace, name) = table.split_once('.')?;
    let id = core.views.load().schema.table(keyspace, name)?.id;
    core.node.ranges.apply(id, RangeEvent::Invalidated(&[TokenRange::ALL]));
    Some(core.node.ranges.read(|states| states.latest_horizon(id)))
}

fn find_parts(engine: &Engine, name: &str, table: &str) -> Result<Vec<StoredSnapshotPart>, EngineError> {
    let mut parts = Vec::new();
    for snapshot in engine.snapshots()? {
        let Some(suffix) = snapshot.name.strip_prefix(name) else { continue };
        let metadata = engine.snapshot_metadata(&snapshot.name)?.unwrap_or_default();
        if !suffix.is_empty() && suffix.strip_prefix('-') != Some(&*taken_by(&metadata).unwrap_or_default()) {
            continue;
        }
        for kept in snapshot.tables.iter().filter(|kept| table_of_directory(&kept.dir) == table) {
            parts.push(StoredSnapshotPart {
                snapshot: snapshot.name.clone(),
                table: kept.table,
                definition: engine.snapshot_table_definition(&snapshot.name, kept.table)?,
                bytes: kept.bytes(),
                created: snapshot.created,
                is_stale: engine.is_snapshot_stale(&snapshot.name)?,
                metadata: metadata.clone().into(),
            });
        }
    }
    Ok(parts)
}

/// Returns the name of the node that took the snapshot with this metadata.
fn taken_by(metadata: &[u8]) -> Option<String> {
    let SnapshotMetadata { members, host_id, .. } = serde_json::from_slice(metadata).ok()?;
    members.into_iter().find(|member| member.host_id == host_id).map(|member| member.name)
}

fn read_page(engine: &Engine, request: RestorePageRequest) -> Result<RecordPage, EngineError> {
    let ranges: TokenRanges = request.ranges.into_iter().filter(|range| range.first <= range.last).collect();
    let mut left = request.bytes.min(PAGE_BYTES_MAX) as usize;
    let mut page = RecordPage::default();
    let selected = (&ranges, request.after.as_ref());
    let read =
        engine.visit_snapshot(&request.snapshot, request.table, selected, &mut |token, key, record| {
            left = left.saturating_sub(size_of::<ScannedRecord>() + key.len() + record.len());
            let malformed = EngineError::Malformed { what: "a key in the snapshot", offset: 0 };
            let key = Key::new(key.to_vec()).map_err(|_| malformed)?;
            page.entries.push(ScannedRecord { token, key, record: RecordBytes::new(record.to_vec().into()) });
            page.more = left == 0;
            if page.more { Err(EngineError::Interrupted) } else { Ok(()) }
        });
    if !page.more {
        read?;
    }
    Ok(page)
}

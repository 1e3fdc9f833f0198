//! List operations of a write without `IF`. An operation by index or by value first reads the list at the level of
//! the write.

use crate::error::QueryError;
use crate::list_editor::{ListEditor, by_list};
use crate::services::ClientServices;
use bytes::Bytes;
use dunlin_cql::operation::ListChange;
use dunlin_replication::coordinator::PutRequest;
use dunlin_types::mutation::ChangeKind;
use dunlin_types::record::row::Row;
use std::sync::atomic::AtomicUsize;

/// Adds the cells of `lists` to their changes in `request`, and removes changes that have no effect. `searched`
/// counts the elements that the statement or batch has examined.
pub(crate) async fn resolve(
    services: &ClientServices,
    request: &mut PutRequest,
    lists: &[ListChange],
    searched: &AtomicUsize,
) -> Result<(), QueryError> {
    let runtime = services.runtime();
    let mut editor = ListEditor::new(write_id(request, lists).unwrap_or_else(|| runtime.random()), searched);
    let (deadline, mut read) = (runtime.mono().after(request.timeout), None::<(Bytes, Row)>);
    for of_list in by_list(lists) {
        let (change, needs_read) = (of_list[0].change, of_list.iter().any(ListChange::needs_read));
        if let ChangeKind::Write { row: suffix, .. } = &request.mutation.changes[change].kind
            && needs_read
            && read.as_ref().is_none_or(|(last, _)| last != suffix)
        {
            let row = services.coordinator.read_row_for(request, suffix).await;
            let row =
                row.map_err(|error| services.key_error(*error, &request.table, &request.mutation.partition))?;
            read = Some((suffix.clone(), row));
            request.timeout = deadline.since(runtime.mono());
        }
        let stored = read.as_ref().filter(|_| needs_read).map(|(_, row)| (row, runtime.wall()));
        editor.edit(&request.table, of_list, stored, &mut request.mutation.changes[change])?;
    }
    request.mutation.changes.retain(|change| !change.kind.is_empty());
    Ok(())
}

/// Returns an id that a retry of the write shares: the hash of its request id, or else of its timestamps and list
/// operations. Returns `None` if a retry cannot be told from a new write.
fn write_id(request: &PutRequest, lists: &[ListChange]) -> Option<u64> {
    let mut hasher = blake3::Hasher::new();
    if let Some(id) = &request.request_id {
        hasher.update(id);
    } else {
        for list in lists {
            hasher.update(&request.mutation.changes[list.change].timestamp?.0.to_le_bytes());
            list.hash_with(|bytes| _ = hasher.update(bytes));
        }
    }
    hasher.finalize().as_bytes().first_chunk().copied().map(u64::from_le_bytes)
}

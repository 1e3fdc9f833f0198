//! The `load` endpoint: writes the records of a backup to their current owners in the running cluster,
//! whichever node they came from.

use super::restore::convert_record;
use crate::admin::AdminError;
use bytes::Bytes;
use dunlin_admin::{LoadParams, LoadResponse};
use dunlin_node::Node;
use dunlin_query::yield_budget::KeyYieldBudget;
use dunlin_types::codec::{ByteReader, DecodeError};
use dunlin_types::{Key, Record, TableId};
use futures::{StreamExt, TryStreamExt, stream};
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of records written concurrently.
const CONCURRENCY: usize = 256;
/// Timeout for writing one record.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

/// Handles `load`. The request is idempotent; after an error, some records may have been written.
pub(super) async fn load(
    node: &Arc<Node>,
    params: &LoadParams,
    body: &Bytes,
) -> Result<LoadResponse, AdminError> {
    let LoadParams { table: name, of } = params;
    let of = u64::from_str_radix(of, 16)
        .map_err(|_| AdminError::BadRequest(format!("parameter of={of} is not a table id")))?;
    let view = node.view();
    let table = name.split_once('.').and_then(|(keyspace, name)| view.schema.shared_table(keyspace, name));
    let table = table.cloned().ok_or_else(|| AdminError::BadRequest(format!("unknown table {name}")))?;
    let (mut reader, mut records) = (ByteReader::new(body), Vec::new());
    let malformed = |e: DecodeError| AdminError::BadRequest(format!("malformed request body: {e}"));
    while reader.remaining() > 0 {
        let key = reader.bytes("key").map_err(malformed)?;
        records.push((key, reader.bytes("record").map_err(malformed)?));
    }
    let (count, yield_budget) = (records.len(), KeyYieldBudget::default());
    let put = |(key, record): (Bytes, Bytes)| {
        let (table, yield_budget) = (&table, &yield_budget);
        async move {
            yield_budget.consume(&*node.runtime).await;
            let key = Key::new(key).map_err(|e| AdminError::BadRequest(e.to_string()))?;
            let record = Record::decode(&record).map_err(malformed)?;
            let record = convert_record(table, TableId(of), record).map_err(AdminError::Conflict)?;
            let done = node.coordinator().restore_record(table, key, record, WRITE_TIMEOUT).await;
            done.map_err(|error| AdminError::Conflict(error.message))
        }
    };
    stream::iter(records).map(put).buffer_unordered(CONCURRENCY).try_collect::<()>().await?;
    Ok(LoadResponse { records: count })
}

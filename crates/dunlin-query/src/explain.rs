//! `EXPLAIN SELECT ... WHERE k = key`: shows how a key is routed, without reading it.

use crate::error::QueryError;
use crate::result::QueryRows;
use crate::routing::KeyRoute;
use crate::select::key_too_long;
use crate::services::ClientServices;
use dunlin_cql::ReplyCell;
use dunlin_replication::view::CountedLayouts;
use dunlin_ring::Partitioner;
use dunlin_types::{Consistency, ErrorCode, Key, TableDef};

/// Returns the routing of a serialised partition key as rows of `item`, `value` and `note`.
pub(crate) fn explain(
    services: &ClientServices,
    table: &TableDef,
    partition: &Key,
    consistency: Consistency,
) -> Result<QueryRows, QueryError> {
    let key = &table.storage_key(partition, &[]).map_err(key_too_long)?;
    let view = services.view();
    let found = view.table(table.id).and_then(|found| Some((found, KeyRoute::for_key(&view, found, key)?)));
    let Some((found, route)) = found else {
        return Err(QueryError { applied: None, ..QueryError::no_cluster() });
    };
    let mut rows: Vec<Vec<ReplyCell>> = Vec::new();
    let mut row = |item: &str, value: String, note: String| {
        rows.push(vec![ReplyCell::text(item), ReplyCell::text(value), ReplyCell::text(note)]);
    };
    let KeyRoute { token, vnode, vnodes, range, layouts } = route;
    let how = match view.read_layout().map(|layout| layout.partitioner) {
        Some(Partitioner::Murmur3) => "Murmur3 of the key: Cassandra's token plus 2^63",
        _ => "SipHash-2-4 of the key under the cluster's partitioner key",
    };
    row("token", token.0.to_string(), how.to_owned());
    row("vnode", vnode.to_string(), format!("of {vnodes}; tokens {} to {}", range.first.0, range.last.0));
    row("coordinator", view.name_of(view.me), "the node that received this statement".to_owned());
    for owners in layouts {
        let version = owners.version;
        let reads = if owners.is_read { "receives reads and writes" } else { "receives writes only" };
        row("layout", version.to_string(), reads.to_owned());
        for owner in owners.replicas {
            let state = if view.is_alive(owner.host) { "up" } else { "down" };
            let place = format!("{}/{}", owner.data_center, owner.rack);
            row(
                "replica",
                view.name_of(owner.host),
                format!("{state}; {}; {place}; layout {version}", owner.why),
            );
        }
    }
    let replicas = view.replicas(found, token);
    let required: u32 = view
        .needs(found, &replicas, CountedLayouts::Read, consistency)
        .iter()
        .map(|need| need.required)
        .sum();
    let alive = (replicas.read_mask() & replicas.alive).count_ones();
    let verdict = if alive >= required { "can be served" } else { ErrorCode::Unavailable.name() };
    row("consistency", consistency.to_string(), format!("needs {required}, {alive} are up: {verdict}"));
    Ok(QueryRows::new(vec!["item".to_owned(), "value".to_owned(), "note".to_owned()], rows))
}

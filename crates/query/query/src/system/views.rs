//! `system_views`: the connections, running statements, settings and index builds of this node.

use super::source::{SystemCell, SystemRows, SystemSource, bigint, boolean, inet, int, sorted, text};
use crate::tracking::connected::OpenConnection;
use dunlin_types::schema::ColumnType;

fn unless_empty(value: &str) -> SystemCell {
    text(value).filter(|value| !value.is_empty())
}

pub(super) fn clients(source: &SystemSource<'_>) -> SystemRows {
    let requires_login = source.services.requires_login();
    sorted(source.services.connected.connections().into_iter().map(
        |OpenConnection { peer, protocol, is_tls, client }| {
            let details = client.details.lock().clone();
            let stage = match details.protocol_version {
                None if protocol == "native" => "established",
                _ if requires_login && details.user.is_empty() => "authenticating",
                _ => "ready",
            };

            vec![
                inet(peer.ip()),
                int(peer.port().into()),
                None,
                text(stage),
                unless_empty(&details.driver),
                unless_empty(&details.version),
                None,
                unless_empty(&details.keyspace),
                details.protocol_version.and_then(|version| int(version.into())),
                bigint(client.statements()),
                None,
                boolean(is_tls),
                None,
                unless_empty(if requires_login { &details.user } else { "anonymous" }),
            ]
        },
    ))
}

pub(super) fn queries(source: &SystemSource<'_>) -> SystemRows {
    let now = source.services.runtime().mono();
    let running = source.services.connected.running().into_iter();
    sorted(running.map(|(id, client, entry)| {
        let peer = client.peer.get().map(ToString::to_string);
        let times = entry.times(now);
        vec![
            text(format!("{}/{id}", peer.unwrap_or_default())),
            bigint(times.planning_us + times.queued_us),
            bigint(times.executing_us),
            text(entry.statement()),
        ]
    }))
}

/// Secrets are in files, of which the configuration has only the paths.
pub(super) fn settings(source: &SystemSource<'_>) -> SystemRows {
    let settings = source.services.configuration.get().into_iter().flat_map(|current| current());
    sorted(settings.map(|(name, value)| vec![text(name), text(value)]))
}

/// An index can be queried while it is being built: the SSTables that lack it are scanned.
pub(super) fn indexes(source: &SystemSource<'_>) -> SystemRows {
    sorted(source.view.schema.indexes().map(|(table, index)| {
        let column = table.column_by_id(index.column);
        let scalar = column.map(|column| &column.ty).filter(|ty| ty.is_scalar());
        vec![
            text(&table.keyspace),
            text(&index.name),
            None,
            column.and_then(|column| text(&column.name)),
            boolean(!source.services.backend.is_index_built(table.id, index)),
            boolean(true),
            scalar.and_then(|ty| boolean(matches!(ty, ColumnType::Text | ColumnType::Ascii))),
            text(&table.name),
        ]
    }))
}

/// Returns the rows of `system."IndexInfo"`. As in Cassandra, `table_name` holds the name of the keyspace.
pub(super) fn built_indexes(source: &SystemSource<'_>) -> SystemRows {
    let backend = &source.services.backend;
    let built = source.view.schema.indexes().filter(|(table, index)| backend.is_index_built(table.id, index));
    sorted(built.map(|(table, index)| vec![text(&table.keyspace), text(&index.name), None]))
}

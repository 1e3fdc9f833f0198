//! `system_traces`: sessions and events of traced statements.

use super::cells::{INET, INT, TEXT, UUID, VirtualCell, inet, int, text, text_map, text_map_type};
use super::definition::{VirtualTable, VirtualTableSource};
use crate::native::traces::time_uuid;
use dunlin_cql::authorization::AuthRequirement;
use dunlin_native::column::ColumnType;
use dunlin_replication::message::trace::{TraceSession, TraceSessionEvent};
use dunlin_types::Micros;

pub(super) fn definitions() -> Vec<VirtualTable> {
    vec![
        VirtualTable {
            keyspace: "system_traces",
            name: "sessions",
            key_columns: 1,
            columns: vec![
                ("session_id", UUID),
                ("client", INET),
                ("command", TEXT),
                ("coordinator", INET),
                ("coordinator_port", INT),
                ("duration", INT),
                ("parameters", text_map_type()),
                ("request", TEXT),
                ("started_at", ColumnType::Timestamp),
            ],
            rows: sessions,
        },
        VirtualTable {
            keyspace: "system_traces",
            name: "events",
            key_columns: 2,
            columns: vec![
                ("session_id", UUID),
                ("event_id", ColumnType::Timeuuid),
                ("activity", TEXT),
                ("source", INET),
                ("source_port", INT),
                ("source_elapsed", INT),
                ("thread", TEXT),
            ],
            rows: events,
        },
    ]
}

fn micros(n: u64) -> VirtualCell {
    int(i32::try_from(n).unwrap_or(i32::MAX))
}

/// Returns a node's native protocol address and port as cells.
fn address_and_port(
    source: &VirtualTableSource<'_>,
    host: dunlin_types::HostId,
) -> (VirtualCell, VirtualCell) {
    let at = source.services.backend.native_address(host);
    (at.and_then(|at| inet(at.ip())), at.and_then(|at| int(at.port().into())))
}

/// Maps each trace that the requesting user may see. Statements contain data values, so superusers see all
/// traces and other users only their own.
fn traces<T>(source: &VirtualTableSource<'_>, of: impl FnMut(&TraceSession) -> T) -> Vec<T> {
    let sees_all = source.services.authorize(source.user, || vec![AuthRequirement::Superuser]).is_ok();
    let name = source.user.map(|user| user.name.as_str());
    source
        .traces
        .iter()
        .map(AsRef::as_ref)
        .filter(|traced| sees_all || traced.user.as_deref() == name)
        .map(of)
        .collect()
}

fn sessions(source: &VirtualTableSource<'_>) -> Vec<Vec<VirtualCell>> {
    let row = |traced: &TraceSession| {
        let (address, port) = address_and_port(source, traced.coordinator);
        vec![
            Some(traced.id.to_vec()),
            None,
            text("QUERY"),
            address,
            port,
            micros(traced.duration_us),
            text_map(&[("query", &traced.text)]),
            text("Execute CQL3 query"),
            Some((traced.started.0 / 1000).to_be_bytes().to_vec()),
        ]
    };
    traces(source, row)
}

fn events(source: &VirtualTableSource<'_>) -> Vec<Vec<VirtualCell>> {
    let rows = |traced: &TraceSession| -> Vec<Vec<VirtualCell>> {
        let row = |(sequence, line): (u16, &TraceSessionEvent)| {
            let at = Micros(traced.started.0.saturating_add(line.micros));
            let node = source.view.peers.values().find(|peer| peer.name == line.node);
            let (address, port) = address_and_port(source, node.map_or(source.view.me, |peer| peer.host));
            vec![
                Some(traced.id.to_vec()),
                Some(time_uuid(at, sequence, traced.coordinator).to_vec()),
                text(&line.text),
                address,
                port,
                micros(line.micros),
                text(&line.node),
            ]
        };
        (0..=u16::MAX).zip(&traced.events).map(row).collect()
    };
    traces(source, rows).into_iter().flatten().collect()
}

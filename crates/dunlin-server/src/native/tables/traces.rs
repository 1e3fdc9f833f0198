//! `system_traces`: what statements did that were traced.

use super::{
    Cell, ColumnType, INET, INT, Scalar, Seen, TEXT, TEXT_MAP, UUID, VirtualTable, inet, int, text, text_map,
};
use crate::native::traces::Traced;
use dunlin_cql::needs::Need;

pub(super) const TABLES: &[VirtualTable] = &[
    VirtualTable {
        keyspace: "system_traces",
        name: "sessions",
        columns: &[
            ("session_id", UUID),
            ("client", INET),
            ("command", TEXT),
            ("coordinator", INET),
            ("coordinator_port", INT),
            ("duration", INT),
            ("parameters", TEXT_MAP),
            ("request", TEXT),
            ("started_at", ColumnType::One(Scalar::Timestamp)),
        ],
        rows: sessions,
    },
    VirtualTable {
        keyspace: "system_traces",
        name: "events",
        columns: &[
            ("session_id", UUID),
            ("event_id", ColumnType::One(Scalar::Timeuuid)),
            ("activity", TEXT),
            ("source", INET),
            ("source_port", INT),
            ("source_elapsed", INT),
            ("thread", TEXT),
        ],
        rows: events,
    },
];

fn micros(n: u64) -> Cell {
    int(i32::try_from(n).unwrap_or(i32::MAX))
}

/// A node's address and port.
fn place(seen: &Seen<'_>, host: dunlin_types::HostId) -> (Cell, Cell) {
    let at = seen.services.backend.native_address(host);
    (at.and_then(|at| inet(at.ip())), at.and_then(|at| int(at.port().into())))
}

/// Something of each trace that is for whoever asks. Statements have values in them: superusers see all, others their own.
fn traces<T>(seen: &Seen<'_>, of: impl FnMut(&Traced) -> T) -> Vec<T> {
    let sees_all = seen.services.allow(seen.who, || vec![Need::Superuser]).is_ok();
    let name = seen.who.map(|who| who.name.as_str());
    seen.native.traces.shown(|traced| sees_all || traced.who.as_deref() == name, of)
}

fn sessions(seen: &Seen<'_>) -> Vec<Vec<Cell>> {
    let (address, port) = place(seen, seen.view.me);
    let row = |traced: &Traced| {
        vec![
            Some(traced.id.as_bytes().to_vec()),
            None,
            text("QUERY"),
            address.clone(),
            port.clone(),
            micros(traced.lines.last().map_or(0, |line| line.micros)),
            text_map(&[("query", &traced.text)]),
            text("Execute CQL3 query"),
            Some((traced.started.0 / 1000).to_be_bytes().to_vec()),
        ]
    };
    traces(seen, row)
}

fn events(seen: &Seen<'_>) -> Vec<Vec<Cell>> {
    let rows = |traced: &Traced| -> Vec<Vec<Cell>> {
        let row = |line: &dunlin_cql::reply::TraceLine| {
            let source = seen.view.peers.values().find(|peer| peer.name == line.node);
            let (address, port) = place(seen, source.map_or(seen.view.me, |peer| peer.host));
            vec![
                Some(traced.id.as_bytes().to_vec()),
                Some(traced.event_id(line.micros).as_bytes().to_vec()),
                text(&line.text),
                address,
                port,
                micros(line.micros),
                text(&line.node),
            ]
        };
        traced.lines.iter().map(row).collect()
    };
    traces(seen, rows).into_iter().flatten().collect()
}

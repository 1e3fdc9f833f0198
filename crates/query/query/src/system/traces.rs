//! `system_traces`: sessions and events of the statements that native protocol clients trace.

use super::source::{SystemCell, SystemRows, SystemSource, bigint, blob, inet, int, text, text_map};
use crate::services::ClientServices;
use dunlin_cql::syntax::redact::redact;
use dunlin_cql::text::reply::TraceLine;
use dunlin_planner::InMemoryQuery;
use dunlin_replication::message::trace::{TraceId, TraceSession, TraceSessionEvent};
use dunlin_types::{HostId, Micros, MonoTime};
use std::sync::Arc;
use uuid::timestamp::UUID_TICKS_BETWEEN_EPOCHS;

/// Number of bytes of a traced statement that are redacted and stored.
const TEXT_BYTES_MAX: usize = 1000;
/// Maximum number of stored events of one trace.
const EVENTS_MAX: usize = 1024;

/// Stores the trace of a statement that has just finished, and returns its id.
pub fn store_trace(
    services: &ClientServices,
    started: MonoTime,
    user: Option<String>,
    text: &str,
    lines: Vec<TraceLine>,
) -> TraceId {
    let core = services.coordinator.core();
    let runtime = services.runtime();

    let duration_us = u64::try_from(runtime.mono().since(started).as_micros()).unwrap_or(0);
    let started = Micros(runtime.wall().0.saturating_sub(duration_us));
    let [low, high, ..] = runtime.random().to_le_bytes();
    let id = time_uuid(started, u16::from_le_bytes([low, high]), core.me());

    let event = |TraceLine { micros, node, text }| TraceSessionEvent { micros, node, text };
    core.traces.insert(TraceSession {
        id,
        coordinator: core.me(),
        user,
        started,
        duration_us,
        text: redact(&text[..text.floor_char_boundary(TEXT_BYTES_MAX)]),
        events: lines.into_iter().take(EVENTS_MAX).map(event).collect(),
    });
    id
}

/// Returns whether a query reads `system_traces`, for which it may have to wait for other nodes.
pub fn reads_traces(query: &InMemoryQuery) -> bool {
    query.table.keyspace == "system_traces"
}

/// Fetches the traces whose ids a query names, one at a time and within the read timeout. Those that are unavailable
/// are left out. Without ids, returns this node's traces.
pub(super) async fn fetch_traces(services: &ClientServices, query: &InMemoryQuery) -> Vec<Arc<TraceSession>> {
    if !reads_traces(query) {
        return Vec::new();
    }
    let core = services.coordinator.core();
    let Some(ids) = query.values_of("session_id") else { return core.traces.all() };
    let deadline = core.runtime.mono().after(services.settings.read_timeout.get());
    let mut found = Vec::new();
    for id in ids.iter().filter_map(|id| TraceId::try_from(&id[..]).ok()) {
        let timeout = core.remaining(deadline);
        if timeout.is_zero() {
            break;
        }
        found.extend(services.coordinator.read_trace(id, timeout).await);
    }
    found
}

/// Builds a version 1 UUID, by whose time clients sort traces and events.
fn time_uuid(at: Micros, sequence: u16, host: HostId) -> [u8; 16] {
    let ticks = at.0.wrapping_mul(10).wrapping_add(UUID_TICKS_BETWEEN_EPOCHS);
    let [a, b, c, d, e, f, ..] = host.0;
    uuid::Builder::from_gregorian_timestamp(ticks, sequence, &[a, b, c, d, e, f]).into_uuid().into_bytes()
}

fn micros(n: u64) -> SystemCell {
    int(i32::try_from(n).unwrap_or(i32::MAX))
}

/// Returns a node's native protocol address and port as cells.
fn address_and_port(source: &SystemSource<'_>, host: HostId) -> (SystemCell, SystemCell) {
    let at = source.services.backend.native_address(host);
    (at.and_then(|at| inet(at.ip())), at.and_then(|at| int(at.port().into())))
}

fn visible<'a>(source: &'a SystemSource<'_>) -> impl Iterator<Item = &'a TraceSession> {
    let traces = source.traces.iter().map(Arc::as_ref);
    traces.filter(|traced| source.may_see(traced.user.as_deref().unwrap_or_default()))
}

pub(super) fn sessions(source: &SystemSource<'_>) -> SystemRows {
    let row = |traced: &TraceSession| {
        let (address, port) = address_and_port(source, traced.coordinator);
        vec![
            blob(&traced.id),
            None,
            text("QUERY"),
            address,
            port,
            micros(traced.duration_us),
            text_map(&[("query", &traced.text)]),
            text("Execute CQL3 query"),
            bigint(traced.started.0 / 1000),
        ]
    };
    visible(source).map(row).collect()
}

pub(super) fn events(source: &SystemSource<'_>) -> SystemRows {
    let rows = |traced: &TraceSession| -> SystemRows {
        let row = |(sequence, line): (u16, &TraceSessionEvent)| {
            let at = Micros(traced.started.0.saturating_add(line.micros));
            let node = source.view.peers.values().find(|peer| peer.name == line.node);
            let (address, port) = address_and_port(source, node.map_or(source.view.me, |peer| peer.host));
            vec![
                blob(&traced.id),
                blob(&time_uuid(at, sequence, traced.coordinator)),
                text(&line.text),
                address,
                micros(line.micros),
                port,
                text(&line.node),
            ]
        };
        (0..=u16::MAX).zip(&traced.events).map(row).collect()
    };
    visible(source).flat_map(rows).collect()
}

//! Stores the traces that native protocol clients request, and fetches them from any node.

use bytes::Bytes;
use dunlin_cql::reply::TraceLine;
use dunlin_query::ClientServices;
use dunlin_replication::message::trace::{TraceId, TraceSession, TraceSessionEvent};
use dunlin_types::{HostId, Micros, MonoTime};
use std::sync::Arc;
use uuid::timestamp::UUID_TICKS_BETWEEN_EPOCHS;

/// Maximum stored length of a traced statement's text in bytes.
const TEXT_BYTES_MAX: usize = 1000;
/// Maximum number of stored events of one trace.
const EVENTS_MAX: usize = 1024;

/// Stores the trace of a statement that has just finished, and returns its id.
pub(super) fn store(
    services: &ClientServices,
    started: MonoTime,
    user: Option<String>,
    text: &str,
    lines: Vec<TraceLine>,
) -> TraceId {
    let (core, runtime) = (services.coordinator.core(), services.runtime());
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
        text: text[..text.floor_char_boundary(TEXT_BYTES_MAX)].to_owned(),
        events: lines.into_iter().take(EVENTS_MAX).map(event).collect(),
    });
    id
}

/// Fetches the traces with these ids, one at a time and within the read timeout. Those that are unavailable are
/// left out. Without ids, returns this node's traces.
pub(super) async fn fetch(services: &ClientServices, ids: Option<&[Bytes]>) -> Vec<Arc<TraceSession>> {
    let core = services.coordinator.core();
    let Some(ids) = ids else { return core.traces.all() };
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
pub(super) fn time_uuid(at: Micros, sequence: u16, host: HostId) -> [u8; 16] {
    let ticks = at.0.wrapping_mul(10).wrapping_add(UUID_TICKS_BETWEEN_EPOCHS);
    let [a, b, c, d, e, f, ..] = host.0;
    uuid::Builder::from_gregorian_timestamp(ticks, sequence, &[a, b, c, d, e, f]).into_uuid().into_bytes()
}

//! Trace export to a collector using OTLP over HTTP with JSON bodies (OpenTelemetry Protocol 1.x,
//! "OTLP/HTTP").
//!
//! The coordinator sends the whole trace, each span under the resource of the node that did the work. Traces
//! that the collector does not accept are dropped and counted, after a few more attempts if it is overloaded.

use anyhow::{Context, ensure};
use bytes::Bytes;
use dunlin_admin::http::HttpConnection;
use dunlin_node::Node;
use dunlin_peers::trace::{Span, SpanKind};
use dunlin_peers::view::View;
use dunlin_query::ClientServices;
use dunlin_query::tracking::trace_export::TracedStatement;
use dunlin_types::HostId;
use dunlin_types::runtime::blocking;
use hyper::{Request, StatusCode, header};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

const EXPORT_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for one request to the collector.
const EXPORT_TIMEOUT: Duration = Duration::from_secs(5);
/// Number of times that a request is repeated while the collector is overloaded.
const RETRIES_MAX: u32 = 3;
/// Longest pause before such a repetition, whatever the collector asks for.
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(30);
/// Maximum number of traces per request.
const BATCH_MAX: usize = 128;

/// Starts the trace exporter, which runs until the node stops, if a collector is configured.
pub(super) fn start(node: &Node) {
    let address = &node.config.tracing.otlp_address;
    if !address.is_empty() {
        node.spawn_background(
            "traces",
            export(node.main().clients.clone(), address.clone(), node.config.cluster.name.clone()),
        );
    }
}

async fn export(clients: Arc<ClientServices>, address: String, cluster: String) {
    let mut has_failed = false;
    loop {
        let batch = clients.traces.take(BATCH_MAX);
        let count = batch.len();
        if count > 0 {
            let view = clients.coordinator.core().views.load();
            let cluster = cluster.clone();
            let encode = move || request(&batch, &view, &cluster).to_string();
            let Some(body) = blocking(&**clients.runtime(), encode).await else { return };

            let sent = send(&address, body.into()).await;
            if let Err(error) = &sent {
                clients.traces.dropped.fetch_add(count as u64, Ordering::Relaxed);
                if !has_failed {
                    tracing::warn!(address, "dropping traces until the collector accepts them: {error:#}");
                }
            }
            has_failed = sent.is_err();
        }

        if count < BATCH_MAX || has_failed {
            tokio::time::sleep(EXPORT_INTERVAL).await;
        }
    }
}

/// Sends a request, and repeats it after the statuses that the protocol calls retryable.
async fn send(address: &str, body: Bytes) -> anyhow::Result<()> {
    let mut retries = 0;
    loop {
        let sent = tokio::time::timeout(EXPORT_TIMEOUT, post(address, body.clone())).await;
        let (status, pause) = sent.context("the request timed out")??;
        if retries == RETRIES_MAX || !matches!(status.as_u16(), 429 | 502..=504) {
            ensure!(status.is_success(), "the collector responded with {status}");
            return Ok(());
        }
        tokio::time::sleep(pause.unwrap_or(EXPORT_INTERVAL * (1 << retries)).min(RETRY_PAUSE_MAX)).await;
        retries += 1;
    }
}

/// Returns the status of the response, and its `Retry-After` if that is a number of seconds.
async fn post(address: &str, body: Bytes) -> anyhow::Result<(StatusCode, Option<Duration>)> {
    let mut connection = HttpConnection::open(address).await?;
    let request = Request::post("/v1/traces")
        .header(header::HOST, address)
        .header(header::CONTENT_TYPE, "application/json");
    let request = request.header(header::CONNECTION, "close").body(body)?;
    let response = connection.send(request).await;
    let response = response
        .context("request failed; check that this is the OTLP/HTTP port (4318), not the gRPC port")?;
    let pause_s =
        response.headers().get(header::RETRY_AFTER).and_then(|value| value.to_str().ok()?.parse().ok());
    Ok((response.status(), pause_s.map(Duration::from_secs)))
}

/// Encodes a batch of traces as an OTLP `ExportTraceServiceRequest`.
fn request(batch: &[TracedStatement], view: &View, cluster: &str) -> Value {
    let mut by_host: BTreeMap<HostId, Vec<Value>> = BTreeMap::new();
    for traced in batch {
        for (at, one) in traced.trace.spans().iter().enumerate() {
            by_host.entry(one.host).or_default().push(span(traced, at as u64, one, view));
        }
    }
    let resource = |(host, spans)| {
        let attributes = [
            attribute("service.name", "dunlin"),
            attribute("service.namespace", cluster),
            attribute("service.instance.id", &view.name_of(host)),
        ];
        json!({ "resource": { "attributes": attributes }, "scopeSpans": [{ "scope": { "name": "dunlin" }, "spans": spans }] })
    };
    json!({ "resourceSpans": by_host.into_iter().map(resource).collect::<Vec<_>>() })
}

#[expect(clippy::cast_possible_truncation, reason = "takes the low bits")]
fn span(traced: &TracedStatement, at: u64, span: &Span, view: &View) -> Value {
    // Span ids must be unique within a trace and non-zero.
    let id = |at: u64| format!("{:016x}", (traced.id as u64) << 16 | (at + 1));
    let nanos = |us: u64| format!("{}000", traced.began.0 + us);

    let mut attributes = Vec::new();
    if at == 0 {
        attributes
            .extend([attribute("db.system.name", "dunlin"), attribute("db.operation.name", &span.name)]);
        attributes.extend(traced.consistency.map(|level| attribute("dunlin.consistency", level.name())));
        if let Some(table) = &traced.table {
            attributes.extend([
                attribute("db.namespace", &table.keyspace),
                attribute("db.collection.name", &table.name),
            ]);
        }
    }
    if span.end_us.is_none() {
        attributes.push(attribute("dunlin.outcome", "not waited for"));
    }

    let kind = match span.kind {
        SpanKind::Internal => 1,
        SpanKind::Server => 2,
        SpanKind::Client(peer) => {
            attributes.push(attribute("dunlin.peer", &view.name_of(peer)));
            3
        }
    };

    json!({
        "traceId": format!("{:032x}", traced.id),
        "spanId": id(at),
        "parentSpanId": if at == 0 { String::new() } else { id(span.parent.into()) },
        "name": span.name,
        "kind": kind,
        "startTimeUnixNano": nanos(span.start_us),
        "endTimeUnixNano": nanos(span.end_us.unwrap_or(span.start_us)),
        "attributes": attributes,
        "status": span.error.as_ref().map_or(json!({}), |error| json!({ "code": 2, "message": error })),
    })
}

fn attribute(key: &str, text: &str) -> Value {
    json!({ "key": key, "value": { "stringValue": text } })
}

//! The admin HTTP server: the JSON API for `nodetool`, `/metrics`, health probes and the status page.
//!
//! | path | purpose |
//! |---|---|
//! | `GET /health/live` | 200 while the process responds |
//! | `GET /health/ready` | 200 if the node serves clients and accepts writes; otherwise 503 with the reason. With `?exclude=disk_full`, a full disk is no reason |
//! | `GET /metrics` | Prometheus text, or OpenMetrics if `Accept` requests it |
//! | `GET /api/v1/ENDPOINT?name=value` | read-only query; returns JSON |
//! | `POST /api/v1/ENDPOINT?name=value` | runs an operation; responds when it has finished or (repair) started |
//! | `POST /api/v1/load?table=...&of=...&into=...` | merges the records in the body into a table |
//! | `POST /api/v1/loadrole` | creates those roles in the body that do not exist |
//! | `GET /` | the status page, one self-contained file |
//!
//! The metrics port serves only the first three.
//!
//! Tokens are sent as strings, as is any integer that a JSON parser might round ([`stringify`]).
//!
//! An error is `{"error": "..."}` with status 400 (invalid request), 404 (unknown endpoint), 409 (not
//! possible now) or 500. [`dunlin_admin::endpoint`] declares the endpoints, and [`AdminApi`] implements them.
//! Every request except a
//! health probe is first checked by [`AdminGuard`], which rejects with status 401, 403 or 421.

#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "I/O boundary: the admin HTTP server uses tokio sockets and never runs in the simulator"
)]

mod audit;
mod guard;
mod listener;
mod metrics_format;

pub(crate) use guard::host_names;
pub use guard::{AdminCaller, AdminGuard};
pub(crate) use listener::HttpListener;

use crate::admin::AdminError;
use crate::admin::handlers::AdminApi;
use axum::body::{Body, HttpBody as _};
use axum::extract::{Path, Query, Request, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::{self, Next};
use axum::response::{Html, IntoResponse, Response};
use axum::routing::get;
use axum::{Extension, Json, Router};
use bytes::Bytes;
use dunlin_admin::endpoint::{
    Access, Define, Endpoint as _, Info, Load, LoadFiles, LoadRole, PREFIX, Ring, Status, Version,
};
use dunlin_admin::params::Params;
use dunlin_types::limits::MESSAGE_BYTES_MAX;
use futures::StreamExt as _;
use serde_json::{Number, Value};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use uuid::Uuid;

const UNKNOWN_PATH: &str =
    "this is the admin port: keys are served on port 9040 by default (client.http_port)\n";

/// Timeout for an admin request; long enough to flush or drain a large amount of data.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(300);
/// Maximum number of read-only queries of each [`QueryPool`] that run at once; further ones wait.
const QUERIES_MAX: usize = 4;
/// The queries that report a node's health, and need no disk.
const STATUS_QUERIES: [&str; 4] = [Status::PATH, Info::PATH, Version::PATH, Ring::PATH];
/// The endpoints that have a body. That of any other request is not read.
const UPLOADS: [&str; 4] = [Define::PATH, Load::PATH, LoadFiles::PATH, LoadRole::PATH];
/// The uploads in progress take at most `1 / UPLOADS_SHARE` of `node.memory`. A larger one runs alone.
const UPLOADS_SHARE: usize = 16;
/// The challenge that makes a browser ask for the admin token.
const BROWSER_CHALLENGE: &str = "Basic realm=\"Dunlin: any user name, and the admin token as the password\"";

/// The groups of queries that are limited separately, so that those which hang on a stalled disk cannot hide it.
#[derive(Clone, Copy)]
enum QueryPool {
    /// The metrics and [`STATUS_QUERIES`].
    Status,
    Other,
}

struct AdminServer {
    api: Arc<AdminApi>,
    request_permits: Semaphore,
    /// Memory for the bodies of uploads, in KiB, and all of it.
    upload_memory: (Semaphore, u32),
    /// Bounds the queries on blocking threads, which go on when their request has timed out or was abandoned.
    query_permits: [Arc<Semaphore>; 2],
}

impl AdminServer {
    fn new(api: AdminApi, requests_max: usize) -> Arc<AdminServer> {
        let upload_kib =
            u32::try_from((api.node.config.memory().to_usize() / UPLOADS_SHARE) >> 10).unwrap_or(u32::MAX);
        Arc::new(AdminServer {
            api: Arc::new(api),
            upload_memory: (Semaphore::new(upload_kib as usize), upload_kib),
            request_permits: Semaphore::new(requests_max),
            query_permits: std::array::from_fn(|_| Arc::new(Semaphore::new(QUERIES_MAX))),
        })
    }

    /// Runs a query, which may wait for the disk, on a blocking thread.
    async fn query<T: Send + 'static>(
        &self,
        pool: QueryPool,
        query: impl FnOnce(&AdminApi) -> Result<T, AdminError> + Send + 'static,
    ) -> Result<T, AdminError> {
        let permit = self.query_permits[pool as usize].clone().acquire_owned().await;
        let api = self.api.clone();
        let done = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            query(&api)
        });
        done.await.unwrap_or_else(|_| Err(AdminError::stopping()))
    }
}

/// Returns the routes of the admin port, behind `guard`. Beyond `requests_max` concurrent requests the status is 503.
/// Each request must have an [`AdminCaller`] and the address of its peer as extensions.
pub fn admin_routes(api: AdminApi, guard: Arc<AdminGuard>, requests_max: usize) -> Router {
    let admin = AdminServer::new(api, requests_max);
    Router::new()
        .route("/", get(page))
        .route("/metrics", get(metrics))
        // A layer wraps only the routes added before it, and the last layer runs first: the guard rejects a
        // request before it takes a permit.
        .route(&format!("{PREFIX}{{name}}"), get(show).post(execute))
        .layer(middleware::from_fn_with_state(Arc::clone(&admin), limit_requests))
        .layer(middleware::from_fn_with_state((guard, admin.api.clone()), check_access))
        .layer(middleware::from_fn_with_state(admin.api.node.main().clients.audit.clone(), audit::record))
        .merge(health_probes())
        .fallback(|| async { (StatusCode::NOT_FOUND, UNKNOWN_PATH) })
        .with_state(admin)
}

/// Returns the routes of the metrics port. It has limits of its own, so that its callers cannot keep operators out.
pub(crate) fn metrics_routes(api: AdminApi, requests_max: usize) -> Router {
    let server = AdminServer::new(api, requests_max);
    Router::new()
        .route("/metrics", get(metrics))
        .layer(middleware::from_fn_with_state(Arc::clone(&server), limit_requests))
        .merge(health_probes())
        .with_state(server)
}

/// Returns the routes of the health probes. They bypass the request limit and the `Host` check, because load
/// balancers send arbitrary host names.
fn health_probes() -> Router<Arc<AdminServer>> {
    Router::new().route("/health/live", get(|| async { "live\n" })).route("/health/ready", get(ready))
}

async fn check_access(
    State((guard, api)): State<(Arc<AdminGuard>, Arc<AdminApi>)>,
    Extension(caller): Extension<AdminCaller>,
    request: Request,
    next: Next,
) -> Response {
    let requires_login = api.node.main().clients.requires_login();
    let access = guard::access_level(request.method(), request.uri().path());
    match guard.check(access, request.headers(), caller, requires_login) {
        Ok(()) => next.run(request).await,
        Err(rejected) => {
            let scheme = if access == Access::Change { "Bearer" } else { BROWSER_CHALLENGE };
            let wanted =
                (rejected.status == StatusCode::UNAUTHORIZED).then_some([(header::WWW_AUTHENTICATE, scheme)]);
            (wanted, error_response(rejected.status, &rejected.reason)).into_response()
        }
    }
}

/// Middleware that limits the number of concurrent requests and applies the request timeout.
async fn limit_requests(State(admin): State<Arc<AdminServer>>, request: Request, next: Next) -> Response {
    let Ok(_permit) = admin.request_permits.try_acquire() else {
        return error_response(
            StatusCode::SERVICE_UNAVAILABLE,
            "too many concurrent admin requests; retry later",
        );
    };
    match tokio::time::timeout(REQUEST_TIMEOUT, next.run(request)).await {
        Ok(response) => response,
        Err(_) => error_response(
            StatusCode::GATEWAY_TIMEOUT,
            "admin request timed out; the operation may still be running",
        ),
    }
}

async fn metrics(State(admin): State<Arc<AdminServer>>, headers: HeaderMap) -> Result<Response, AdminError> {
    let text = admin.query(QueryPool::Status, |api| Ok(api.metrics())).await?;
    let (content_type, text) = metrics_format::negotiate(&headers, text);
    Ok(([(header::CONTENT_TYPE, content_type)], text).into_response())
}

async fn ready(State(admin): State<Arc<AdminServer>>, Query(params): Query<Params>) -> Response {
    let verdict = match params.get("exclude").map(String::as_str) {
        None => admin.api.ready(),
        Some("disk_full") => admin.api.ready_or_full(),
        Some(_) => {
            return (StatusCode::BAD_REQUEST, "exclude takes only the value disk_full\n").into_response();
        }
    };
    match verdict {
        Ok(()) => "ready\n".into_response(),
        Err(why) => (StatusCode::SERVICE_UNAVAILABLE, why + "\n").into_response(),
    }
}

async fn show(
    State(admin): State<Arc<AdminServer>>,
    Path(endpoint): Path<String>,
    Query(params): Query<Params>,
) -> Response {
    let pool = if STATUS_QUERIES.contains(&endpoint.as_str()) { QueryPool::Status } else { QueryPool::Other };
    match admin.api.show_async(&endpoint, &params) {
        Some(pending) => json_response(pending.await),
        None => json_response(admin.query(pool, move |api| api.show(&endpoint, &params)).await),
    }
}

async fn execute(
    State(admin): State<Arc<AdminServer>>,
    Path(endpoint): Path<String>,
    Query(params): Query<Params>,
    body: Body,
) -> Response {
    if !UPLOADS.contains(&endpoint.as_str()) {
        return json_response(admin.api.execute(&endpoint, &params, Bytes::new()).await);
    }
    let (memory, all) = &admin.upload_memory;
    let kib = body.size_hint().exact().and_then(|bytes| u32::try_from(bytes >> 10).ok());
    let _reserved = memory.acquire_many(kib.map_or(*all, |kib| kib.min(*all))).await;
    let bytes_max = MESSAGE_BYTES_MAX.min(admin.api.node.config.memory().to_usize() / 2);
    match read_upload(body, bytes_max).await {
        Ok(body) => json_response(admin.api.execute(&endpoint, &params, body).await),
        Err((status, error)) => error_response(status, &error),
    }
}

/// Reads a body, and copies each chunk as it arrives. Joining them at the end would block the worker, and need twice the
/// memory.
#[expect(clippy::cast_possible_truncation, reason = "usize has 64 bits")]
async fn read_upload(body: Body, bytes_max: usize) -> Result<Bytes, (StatusCode, String)> {
    let mut bytes = Vec::with_capacity(body.size_hint().lower().min(bytes_max as u64) as usize);
    let mut chunks = body.into_data_stream();
    while let Some(chunk) = chunks.next().await {
        let chunk =
            chunk.map_err(|error| (StatusCode::BAD_REQUEST, format!("cannot read the body: {error}")))?;
        if bytes.len() + chunk.len() > bytes_max {
            return Err((StatusCode::PAYLOAD_TOO_LARGE, format!("the body exceeds {bytes_max} bytes")));
        }
        bytes.extend_from_slice(&chunk);
    }
    Ok(bytes.into())
}

fn json_response(result: Result<Value, AdminError>) -> Response {
    result.map(|value| Json(stringify(value))).into_response()
}

impl IntoResponse for AdminError {
    fn into_response(self) -> Response {
        let status = match self {
            AdminError::BadRequest(_) => StatusCode::BAD_REQUEST,
            AdminError::UnknownEndpoint(_) => StatusCode::NOT_FOUND,
            AdminError::Conflict(_) => StatusCode::CONFLICT,
            AdminError::Failed(_) => StatusCode::INTERNAL_SERVER_ERROR,
        };
        error_response(status, &self.to_string())
    }
}

fn error_response(status: StatusCode, error: &str) -> Response {
    (status, Json(BTreeMap::from([("error", error)]))).into_response()
}

/// Limit up to which a double represents every integer exactly. Many JSON parsers (jq, JavaScript) round
/// above it.
const EXACT_MAX: u64 = 1 << 53;

/// Recursively replaces integers of magnitude above 2^53 with their decimal strings.
fn stringify(value: Value) -> Value {
    match value {
        Value::Number(number) if is_rounded(&number) => Value::String(number.to_string()),
        Value::Array(list) => Value::Array(list.into_iter().map(stringify).collect()),
        Value::Object(map) => {
            Value::Object(map.into_iter().map(|(name, value)| (name, stringify(value))).collect())
        }
        other => other,
    }
}

fn is_rounded(number: &Number) -> bool {
    let size = number.as_u64().or_else(|| number.as_i64().map(i64::unsigned_abs));
    size.is_some_and(|size| size > EXACT_MAX)
}

const PAGE: &str = include_str!("page.html");
/// Placeholder in the page that is replaced with the per-response nonce.
const NONCE: &str = "nonce=\"NONCE\"";

/// Serves the read-only status page: a single file that fetches JSON from the admin port and displays it.
///
/// The page shows untrusted strings, such as node names. It inserts them as text only, and its content
/// security policy allows only the styles and scripts that carry the nonce of the same response.
async fn page() -> impl IntoResponse {
    let nonce = Uuid::new_v4().simple().to_string();
    let policy = format!(
        "default-src 'none'; style-src 'nonce-{nonce}'; script-src 'nonce-{nonce}'; connect-src 'self'; base-uri 'none'; \
         form-action 'none'; frame-ancestors 'none'"
    );
    let headers = [
        (header::CONTENT_SECURITY_POLICY, policy),
        (header::CACHE_CONTROL, "no-store".to_owned()),
        (header::REFERRER_POLICY, "no-referrer".to_owned()),
    ];
    (headers, Html(PAGE.replace(NONCE, &format!("nonce=\"{nonce}\""))))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn large_integers_become_strings() {
        let value = json!({ "a": [u64::MAX, 1_u64 << 53, (1_u64 << 53) + 1], "b": { "c": i64::MIN, "d": 0.5, "e": -1 } });
        let text = r#"{"a":["18446744073709551615",9007199254740992,"9007199254740993"],"b":{"c":"-9223372036854775808","d":0.5,"e":-1}}"#;
        assert_eq!(stringify(value).to_string(), text);
    }

    #[test]
    fn page_is_small_and_self_contained() {
        assert!(PAGE.len() < 42_000, "{} bytes", PAGE.len());
        assert_eq!(PAGE.matches(NONCE).count(), 2, "a style and a script");
        for outside in ["http:", "https:", "src=", "<link", "@import", "url(", "import("] {
            assert!(!PAGE.contains(outside), "{outside} in the page");
        }
    }

    /// Untrusted strings are inserted as text, never as markup, and the page sends no mutating requests.
    #[test]
    fn page_inserts_no_markup_and_is_read_only() {
        for way in
            ["innerHTML", "outerHTML", "insertAdjacentHTML", "document.write", "eval(", "method:", "POST"]
        {
            assert!(!PAGE.contains(way), "{way} in the page");
        }
    }
}

//! The admin HTTP server: the JSON API for `nodetool`, `/metrics`, health probes and the status page.
//!
//! | path | purpose |
//! |---|---|
//! | `GET /health/live` | 200 while the process responds |
//! | `GET /health/ready` | 200 if the node serves clients and accepts writes; otherwise 503 with the reason |
//! | `GET /metrics` | Prometheus text, or OpenMetrics if `Accept` requests it |
//! | `GET /api/v1/ENDPOINT?name=value` | read-only query; returns JSON |
//! | `POST /api/v1/ENDPOINT?name=value` | runs an operation; responds when it has finished or (repair) started |
//! | `POST /api/v1/load?table=...&of=...` | merges the records in the body into a table |
//! | `POST /api/v1/loadrole` | creates the role in the body, unless one of that name exists |
//! | `GET /` | the status page, one self-contained file |
//!
//! Tokens are sent as strings, as is any integer that a JSON parser might round ([`large_integers`]).
//!
//! An error is `{"error": "..."}` with status 400 (invalid request), 404 (unknown endpoint), 409 (not
//! possible now) or 500. The node implements the endpoints through [`AdminBackend`]. Every request except a
//! health probe is first checked by [`AdminGuard`], which rejects with status 401, 403 or 421.

#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "I/O boundary: the admin HTTP server uses tokio sockets and never runs in the simulator"
)]

mod guard;
mod large_integers;
mod metrics_format;
mod page;

pub use guard::AdminGuard;
pub(crate) use guard::host_names;

use axum::extract::{DefaultBodyLimit, Path, Query, Request, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Extension, Json, Router};
use bytes::Bytes;
use dunlin_types::limits::MESSAGE_BYTES_MAX;
use dunlin_types::runtime::{BoxFuture, TaskObserver, instrumented};
use guard::AdminCaller;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use metrics_format::MetricsFormat;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

/// Timeout for an admin request; long enough to flush or drain a large amount of data.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(300);
/// Time after which a connection that sends no request is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(75);
/// Maximum number of read-only queries that run at once; further ones wait.
const QUERIES_MAX: usize = 4;
/// Maximum body size of an ordinary admin request.
const BODY_BYTES_MAX: usize = 64 << 10;
/// Maximum body size of `define`, `load` and `loadrole` requests.
const RECORDS_BYTES_MAX: usize = MESSAGE_BYTES_MAX;

/// Query-string parameters of an admin request.
pub type Params = BTreeMap<String, String>;

/// Error returned by an admin endpoint; each variant maps to an HTTP status.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AdminError {
    /// Invalid request (400); the message says what is expected.
    #[error("{0}")]
    BadRequest(String),
    /// Unknown endpoint (404).
    #[error("no such endpoint: {0}")]
    UnknownEndpoint(String),
    /// The request cannot run now (409): the node is starting or draining, or something else blocks it.
    #[error("{0}")]
    Conflict(String),
    /// The operation was attempted and failed (500).
    #[error("{0}")]
    Failed(String),
}

impl AdminError {
    /// Returns the error for work that was not done because the process is exiting.
    pub(crate) fn stopping() -> AdminError {
        AdminError::Conflict("the node is shutting down".to_owned())
    }
}

/// Interface through which the admin HTTP server queries and controls the node.
pub trait AdminBackend: Send + Sync {
    /// Checks that the node is serving clients.
    ///
    /// # Errors
    ///
    /// Returns the reason if the node is not ready.
    fn ready(&self) -> Result<(), String>;

    /// Returns the node's metrics as OpenMetrics text. May wait for the disk.
    fn metrics(&self) -> String;

    /// Returns the JSON response of a read-only (GET) endpoint. May wait for the disk.
    ///
    /// # Errors
    ///
    /// Fails if the endpoint is unknown, a parameter is invalid, or the node cannot provide the data now.
    fn show(&self, endpoint: &str, params: &Params) -> Result<Value, AdminError>;

    /// Returns the response of a read-only endpoint that needs asynchronous work. Returns `None` for
    /// endpoints handled by [`Self::show`].
    fn show_async(
        &self,
        endpoint: &str,
        params: &Params,
    ) -> Option<BoxFuture<'static, Result<Value, AdminError>>>;

    /// Runs the operation of a mutating (POST) endpoint.
    ///
    /// # Errors
    ///
    /// Fails if the endpoint is unknown, a parameter is invalid, or the operation is rejected or fails.
    fn execute(&self, endpoint: String, params: Params) -> BoxFuture<'static, Result<Value, AdminError>>;

    /// Merges the records in a request body into a table.
    ///
    /// # Errors
    ///
    /// Fails if a parameter or the body is malformed, the table is unknown, or a record does not fit the table
    /// or cannot be written. Other records may have been written by then.
    fn load(&self, params: Params, body: Bytes) -> BoxFuture<'static, Result<Value, AdminError>>;

    /// Creates the role described in a request body, unless one of that name exists.
    ///
    /// # Errors
    ///
    /// Fails if the body is not a valid role or the schema change fails.
    fn load_role(&self, body: Bytes) -> BoxFuture<'static, Result<Value, AdminError>>;
}

struct AdminServer {
    backend: Arc<dyn AdminBackend>,
    request_permits: Semaphore,
    /// Bounds the queries on blocking threads, which go on when their request has timed out or was abandoned.
    query_permits: Arc<Semaphore>,
}

impl AdminServer {
    /// Runs a query of the backend, which may wait for the disk, on a blocking thread.
    async fn query<T: Send + 'static>(
        &self,
        query: impl FnOnce(&dyn AdminBackend) -> Result<T, AdminError> + Send + 'static,
    ) -> Result<T, AdminError> {
        let (backend, permit) = (self.backend.clone(), self.query_permits.clone().acquire_owned().await);
        let done = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            query(&*backend)
        });
        done.await.unwrap_or_else(|_| Err(AdminError::stopping()))
    }
}

/// Concurrency limits of the admin HTTP server.
#[derive(Clone, Copy, Debug)]
pub struct AdminLimits {
    /// Maximum number of concurrent requests; further requests get status 503.
    pub requests_max: usize,
    /// Maximum number of connections; further connections are closed immediately.
    pub connections_max: usize,
}

/// Serves the admin requests that `guard` allows, until the future is dropped. Connection tasks are reported
/// to `watch`.
pub async fn serve(
    listener: TcpListener,
    backend: Arc<dyn AdminBackend>,
    guard: Arc<AdminGuard>,
    AdminLimits { requests_max, connections_max }: AdminLimits,
    watch: Arc<dyn TaskObserver>,
) {
    let admin = Arc::new(AdminServer {
        backend,
        request_permits: Semaphore::new(requests_max),
        query_permits: Arc::new(Semaphore::new(QUERIES_MAX)),
    });
    let app = Router::new()
        .route("/", get(page::page))
        .route("/metrics", get(metrics))
        .route("/api/v1/load", post(load).layer(DefaultBodyLimit::max(RECORDS_BYTES_MAX)))
        .route("/api/v1/define", post(define).layer(DefaultBodyLimit::max(RECORDS_BYTES_MAX)))
        .route("/api/v1/loadrole", post(load_role).layer(DefaultBodyLimit::max(RECORDS_BYTES_MAX)))
        // A layer wraps only the routes added before it, and the last layer runs first: the guard rejects a
        // request before it takes a permit.
        .route("/api/v1/{verb}", get(show).post(execute))
        .layer(middleware::from_fn_with_state(Arc::clone(&admin), limit_requests))
        .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
        .layer(middleware::from_fn_with_state(guard, check_access))
        // Health probes bypass the request limit and the `Host` check, because load balancers send arbitrary
        // host names.
        .route("/health/live", get(|| async { "live\n" }))
        .route("/health/ready", get(ready))
        .with_state(admin);
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(IDLE_TIMEOUT);
    let (mut connections, mut is_full) = (JoinSet::new(), false);
    loop {
        let accepted = listener.accept().await;
        // Reap finished connections so that they do not count against the limit.
        while connections.try_join_next().is_some() {}
        let (stream, peer) = match accepted {
            Ok(accepted) => accepted,
            // Out of file descriptors, or the peer disconnected. Back off to avoid spinning.
            Err(_) => {
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            }
        };
        if connections.len() >= connections_max {
            // Warn once per episode, not for every closed connection.
            if !std::mem::replace(&mut is_full, true) {
                tracing::warn!(
                    connections_max,
                    "admin port: connection limit reached; closing new connections"
                );
            }
            continue;
        }
        is_full = false;
        let own = stream.local_addr().map(|own| own.ip());
        let caller =
            AdminCaller { is_local: peer.ip().is_loopback() || own.is_ok_and(|own| own == peer.ip()) };
        let service = TowerToHyperService::new(app.clone().layer(Extension(caller)));
        let serving = http.serve_connection(TokioIo::new(stream), service);
        // Connection errors concern only the peer, so they are ignored.
        connections.spawn(instrumented(watch.clone(), async move { drop(serving.await) }));
    }
}

async fn check_access(
    State(guard): State<Arc<AdminGuard>>,
    Extension(caller): Extension<AdminCaller>,
    request: Request,
    next: Next,
) -> Response {
    match guard.check(request.method(), request.headers(), caller) {
        Ok(()) => next.run(request).await,
        Err(rejected) => {
            let wanted = (rejected.status == StatusCode::UNAUTHORIZED)
                .then_some([(header::WWW_AUTHENTICATE, "Bearer")]);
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

async fn metrics(State(admin): State<Arc<AdminServer>>, headers: HeaderMap) -> Response {
    let accept = headers.get(header::ACCEPT).and_then(|accept| accept.to_str().ok());
    let form = MetricsFormat::from_accept(accept.unwrap_or_default());
    match admin.query(|backend| Ok(backend.metrics())).await {
        Ok(text) => ([(header::CONTENT_TYPE, form.content_type())], form.render(text)).into_response(),
        Err(error) => json_response(Err(error)),
    }
}

async fn ready(State(admin): State<Arc<AdminServer>>) -> Response {
    match admin.backend.ready() {
        Ok(()) => "ready\n".into_response(),
        Err(why) => (StatusCode::SERVICE_UNAVAILABLE, why + "\n").into_response(),
    }
}

async fn show(
    State(admin): State<Arc<AdminServer>>,
    Path(endpoint): Path<String>,
    Query(params): Query<Params>,
) -> Response {
    match admin.backend.show_async(&endpoint, &params) {
        Some(pending) => json_response(pending.await),
        None => json_response(admin.query(move |backend| backend.show(&endpoint, &params)).await),
    }
}

async fn execute(
    State(admin): State<Arc<AdminServer>>,
    Path(endpoint): Path<String>,
    Query(params): Query<Params>,
) -> Response {
    json_response(admin.backend.execute(endpoint, params).await)
}

/// Runs `define`, whose statement is in the body if it is too long for the query string.
async fn define(
    State(admin): State<Arc<AdminServer>>,
    Query(mut params): Query<Params>,
    body: String,
) -> Response {
    if !body.is_empty() {
        params.insert("statement".to_owned(), body);
    }
    json_response(admin.backend.execute("define".to_owned(), params).await)
}

async fn load(State(admin): State<Arc<AdminServer>>, Query(params): Query<Params>, body: Bytes) -> Response {
    json_response(admin.backend.load(params, body).await)
}

async fn load_role(State(admin): State<Arc<AdminServer>>, body: Bytes) -> Response {
    json_response(admin.backend.load_role(body).await)
}

fn json_response(result: Result<Value, AdminError>) -> Response {
    match result {
        Ok(value) => Json(large_integers::stringify(value)).into_response(),
        Err(error) => {
            let status = match &error {
                AdminError::BadRequest(_) => StatusCode::BAD_REQUEST,
                AdminError::UnknownEndpoint(_) => StatusCode::NOT_FOUND,
                AdminError::Conflict(_) => StatusCode::CONFLICT,
                AdminError::Failed(_) => StatusCode::INTERNAL_SERVER_ERROR,
            };
            error_response(status, &error.to_string())
        }
    }
}

fn error_response(status: StatusCode, error: &str) -> Response {
    (status, Json(json!({ "error": error }))).into_response()
}

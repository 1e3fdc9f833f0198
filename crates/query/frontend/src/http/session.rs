//! The login of an HTTP request, and the execution of its statements.

use super::origin::OriginPolicy;
use super::plan::{HttpStatement, plan};
use super::problem::HttpProblem;
use super::response::BodyBuffer;
use super::rows::ReadResult;
use super::statement::BoundStatement;
use data_encoding::BASE64;
use dunlin_cql::ReplyCell;
use dunlin_planner::operation::authorization::AuthRequirement;
use dunlin_planner::{FunctionSources, SessionState};
use dunlin_query::logins::AuthenticatedUser;
use dunlin_query::{ClientServices, Entrance, LONG_BYTES, QueryError, QueryResult, QueryRows, execute};
use dunlin_types::ErrorCode;
use dunlin_types::runtime::{blocking, boxed};
use dunlin_types::schema::role::Secret;
use hyper::header::HeaderValue;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use std::time::{Duration, UNIX_EPOCH};

/// Maximum number of warnings in a response. Clients limit the size of headers.
const WARNINGS_MAX: usize = 8;
/// Last second of the year 9999, after which HTTP has no dates.
const DATE_MAX_S: u64 = 253_402_300_799;

/// The state that the requests of a connection share.
pub(crate) struct HttpSession {
    pub entrance: Entrance,
    pub policy: Arc<OriginPolicy>,
    /// Number of bytes that hyper has read since it last passed on a head or a part of a body. Only the connection's task
    /// uses it.
    pub(super) unparsed_bytes: AtomicUsize,
    /// Clock and randomness for the functions in a client's statements.
    pub(super) sources: FunctionSources,
    certificate: Option<Arc<AuthenticatedUser>>,
    /// The last login, and the hash of its `Authorization` header if it had one.
    last_login: Mutex<Option<(Option<blake3::Hash>, Arc<AuthenticatedUser>)>>,
    /// The last `Date` header, and its time in seconds.
    date: Mutex<Option<(u64, HeaderValue)>>,
}

impl HttpSession {
    /// Creates a session. `certificate` is the login of the requests that have no `Authorization` header.
    pub fn new(
        services: Arc<ClientServices>,
        policy: Arc<OriginPolicy>,
        certificate: Option<Arc<AuthenticatedUser>>,
    ) -> Arc<HttpSession> {
        let sources = FunctionSources::new(services.runtime().clone(), services.time().clone());
        let entrance = Entrance::new(services);
        let (unparsed_bytes, last_login, date) = Default::default();
        Arc::new(HttpSession { entrance, policy, unparsed_bytes, sources, certificate, last_login, date })
    }

    /// Returns and resets [`HttpSession::unparsed_bytes`].
    pub(super) fn take_unparsed_bytes(&self) -> usize {
        let bytes = self.unparsed_bytes.load(Ordering::Relaxed);
        self.unparsed_bytes.store(0, Ordering::Relaxed);
        bytes
    }

    /// Returns the value of the `Date` header.
    pub(super) fn date(&self) -> HeaderValue {
        let now_s = (self.entrance.services.runtime().wall().0 / 1_000_000).min(DATE_MAX_S);
        let mut last = self.date.lock();
        last.take_if(|(at_s, _)| *at_s != now_s);
        let format = || httpdate::fmt_http_date(UNIX_EPOCH + Duration::from_secs(now_s)).try_into();
        last.get_or_insert_with(|| (now_s, format().expect("a date is ASCII"))).1.clone()
    }

    /// Returns the user of a request; `None` if the cluster requires no login. A request never inherits the login of an
    /// earlier one, because a proxy may send those of several users on one connection.
    pub(super) async fn login(
        &self,
        authorization: Option<&HeaderValue>,
    ) -> Result<Option<Arc<AuthenticatedUser>>, HttpProblem> {
        if !self.entrance.services.requires_login() {
            return Ok(None);
        }
        let fingerprint = authorization.map(|header| blake3::hash(header.as_bytes()));
        let last = self.last_login.lock().take();
        let user = match last {
            Some((earlier, user)) if earlier == fingerprint && !self.entrance.services.is_revoked(&user) => {
                user
            }
            _ => boxed(self.authenticate(authorization)).await?,
        };
        *self.last_login.lock() = Some((fingerprint, Arc::clone(&user)));
        Ok(Some(user))
    }

    async fn authenticate(
        &self,
        authorization: Option<&HeaderValue>,
    ) -> Result<Arc<AuthenticatedUser>, HttpProblem> {
        let Entrance { services, client, .. } = &self.entrance;
        self.log_out();

        if let Some((role, password)) =
            authorization.and_then(|header| basic_credentials(header.to_str().ok()?))
        {
            return services.login(client, role, password).await.map_err(HttpProblem::recorded);
        }
        let Some(user) = self.certificate.as_ref().filter(|_| authorization.is_none()) else {
            let message = "log in by basic authentication, as with curl -u ROLE:PASSWORD";
            return Err(QueryError::not_applied(ErrorCode::Unauthenticated, message).into());
        };
        services.login_by_certificate(client, user);
        services.authorize(Some(user), || vec![AuthRequirement::Login])?;
        Ok(Arc::clone(user))
    }

    /// Forgets the last login, so that the audit log does not name it for another client's request.
    pub(super) fn log_out(&self) {
        *self.last_login.lock() = None;
        self.entrance.client.details.lock().user.clear();
    }

    /// Adds a problem to the metrics and the audit log, unless they have it.
    pub(super) fn record(&self, problem: HttpProblem) -> HttpProblem {
        if !problem.is_recorded {
            self.entrance.record([], &problem.error);
        }
        problem
    }
}

/// Returns the role and the password in an `Authorization` header of basic authentication (RFC 7617).
pub fn basic_credentials(header: &str) -> Option<(String, Secret)> {
    let (scheme, encoded) = header.split_once(' ')?;
    let decoded = BASE64.decode(encoded.trim().as_bytes()).ok()?;
    let (role, password) = str::from_utf8(&decoded).ok()?.split_once(':')?;
    scheme.eq_ignore_ascii_case("Basic").then(|| (role.to_owned(), Secret(password.to_owned())))
}

/// Returns the result of a `SELECT` or a `WATCH`.
pub(super) fn rows_of(result: QueryResult) -> Result<QueryRows, HttpProblem> {
    match result {
        QueryResult::Rows(rows) => Ok(rows),
        _ => Err(QueryError::new(ErrorCode::Internal, "internal error: a read has no rows").into()),
    }
}

/// Executes the statements of one request.
pub(super) struct RequestExecutor {
    pub session: Arc<HttpSession>,
    pub state: SessionState,
    pub warnings: Mutex<Vec<String>>,
    /// Greatest number of fallbacks that answered a statement.
    pub fallbacks: AtomicU32,
    login: Option<Arc<AuthenticatedUser>>,
}

impl RequestExecutor {
    pub fn new(
        session: Arc<HttpSession>,
        login: Option<Arc<AuthenticatedUser>>,
        levels: SessionState,
    ) -> RequestExecutor {
        let state =
            SessionState { value_bytes_max: session.entrance.services.settings.value_bytes, ..levels };
        RequestExecutor { session, state, warnings: Mutex::default(), fallbacks: AtomicU32::new(0), login }
    }

    /// Plans and executes a statement. Not cancel-safe for a write.
    pub async fn execute(&self, statement: impl HttpStatement) -> Result<QueryResult, HttpProblem> {
        let entrance @ Entrance { services, client, .. } = &self.session.entrance;
        let runtime = &**services.runtime();
        if let Some(until) = client.take_pause() {
            runtime.sleep(until.since(runtime.mono())).await;
        }
        let text = statement.text();
        let started = entrance.arrive(text).map_err(HttpProblem::recorded)?;
        let planned = plan(entrance, &self.state, &statement).await.map_err(HttpProblem::recorded)?;
        let mut planned = entrance.begin(self.login.clone(), text, planned, started);
        planned.ensure_request_id(runtime);
        let response = execute::run(services, &mut planned, false).await;

        self.fallbacks.fetch_max(response.fallbacks, Ordering::Relaxed);
        for warning in response.warnings {
            self.warn(warning);
        }
        response.outcome.map_err(HttpProblem::recorded)
    }

    /// Executes a `SELECT`, and splits its result into rows.
    pub async fn read(&self, statement: BoundStatement) -> Result<ReadResult, HttpProblem> {
        rows_of(self.execute(statement).await?).map(ReadResult::from)
    }

    /// Returns whether the request's role has limits.
    pub fn has_role_limits(&self) -> bool {
        let services = &self.session.entrance.services;
        self.login
            .as_ref()
            .is_some_and(|login| services.role_limiters.is_limited(&login.name, &services.view().schema))
    }

    /// Adds a warning to the response.
    pub fn warn(&self, warning: String) {
        let mut warnings = self.warnings.lock();
        if warnings.len() < WARNINGS_MAX && !warnings.contains(&warning) {
            warnings.push(warning);
        }
    }

    /// Runs `work`; on another thread if it is long, so that the worker's other connections go on (invariant E1).
    pub async fn compute<T: Send + 'static>(
        &self,
        is_long: bool,
        work: impl FnOnce() -> Result<T, HttpProblem> + Send + 'static,
    ) -> Result<T, HttpProblem> {
        if !is_long {
            return work();
        }
        blocking(&**self.session.entrance.services.runtime(), work).await.ok_or_else(QueryError::stopping)?
    }

    /// Runs `encode` on the result of a read and an empty body.
    pub async fn encode<T: Send + 'static>(
        &self,
        result: ReadResult,
        encode: impl FnOnce(&ReadResult, BodyBuffer) -> Result<T, HttpProblem> + Send + 'static,
    ) -> Result<T, HttpProblem> {
        let bytes: usize = result.rows.iter().flatten().map(ReplyCell::approximate_size).sum();
        // The JSON of a nested value can be far larger than the value.
        let is_nested = |cell: &ReplyCell| matches!(cell, ReplyCell::Value(ty, _) if !ty.is_scalar());
        let may_grow = result.rows.iter().flatten().any(is_nested);
        self.fill_body(bytes, may_grow, move |body| encode(&result, body)).await
    }

    /// Runs `fill` on an empty body; on another thread if the result of `bytes` that it encodes is long, or `may_grow` to
    /// a long body. A result that waits for that thread stays charged to the node's memory.
    pub async fn fill_body<T: Send + 'static>(
        &self,
        bytes: usize,
        may_grow: bool,
        fill: impl FnOnce(BodyBuffer) -> Result<T, HttpProblem> + Send + 'static,
    ) -> Result<T, HttpProblem> {
        let services = &self.session.entrance.services;
        let _reserved = (bytes >= LONG_BYTES).then(|| services.reserve_work(bytes)).transpose()?;
        let body = BodyBuffer::new(services);
        self.compute(bytes >= LONG_BYTES || may_grow, move || fill(body)).await
    }

    /// Halves the size of pages if `encoded`, a page of `rows`, is too large to send. Returns whether it did, and the page
    /// should be read again.
    pub fn shorten_pages<T>(&mut self, rows: usize, encoded: &Result<T, HttpProblem>) -> bool {
        let rows = u32::try_from(rows).unwrap_or(u32::MAX).min(self.state.page_rows.unwrap_or(u32::MAX));
        let is_too_long =
            rows > 1 && encoded.as_ref().is_err_and(|problem| problem.error.code == ErrorCode::TooLarge);
        if is_too_long {
            self.state.page_rows = Some(rows / 2);
        }
        is_too_long
    }
}

//! A native protocol session: handles one connection's requests, independently of its socket.

use super::handshake::{AUTHENTICATOR, client_identity, credentials, supported};
use super::job::{JobStatement, JobStatements, PlanningJob, StatementSource, texts_of};
use super::order::AccessedKeys;
use super::outcome::{RequestOutcome, in_order};
use super::plan::{self, NativePlan};
use super::prepared::{CachedStatement, TABLE_REPLACED};
use super::reply::{
    ResponseEnvelope, ResponseFormat, error_response, failure_reasons, native_error, rows_response,
};
use super::statement_id::{SentColumns, StatementAliases, accepts_values_of, id_of};
use super::turn::ConnectionTurn;
use super::{NativeServices, describe};
use crate::codec::WAITING_BUDGET_EXHAUSTED;
use bytes::Bytes;
use dunlin_cql::text::reply::TraceLine;
use dunlin_native::column::ColumnSpecs;
use dunlin_native::request::{DecodedRequest, Parameters, QueryOrId, RequestStatement};
use dunlin_native::response::{NativeError, NativeErrorKind, NativeEvent, PreparedResult};
use dunlin_native::segment::SegmentFormat;
use dunlin_native::{
    FrameCompression, FrameFormat, NativeFrame, NativeRequest, NativeResponse, ProtocolVersion,
};
use dunlin_planner::operation::authorization::AuthRequirement;
use dunlin_planner::{ClientProtocol, FunctionSources, InMemoryQuery, Meter, Operation, SessionState};
use dunlin_query::entrance::RequestTexts;
use dunlin_query::logins::AuthenticatedUser;
use dunlin_query::system::{self, read_catalog, reads_traces, store_trace};
use dunlin_query::tracked::TrackedStatement;
use dunlin_query::{
    ClientServices, Entrance, LONG_BYTES, QueryError, QueryResponse, RequestBudget, execute, fallback_warning,
};
use dunlin_types::limits::KEYS_PER_STATEMENT_MAX;
use dunlin_types::runtime::{BoxFuture, boxed_in_place};
use dunlin_types::{Consistency, ErrorCode};
use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

/// Maximum text size of a prepared statement in bytes. A few larger ones would evict all others from the
/// cache.
const PREPARED_BYTES_MAX: usize = 1 << 20;

/// Maximum request size in bytes before the client has logged in.
const UNAUTHENTICATED_BYTES_MAX: usize = 64 << 10;

/// Event types that clients can register for.
const EVENTS: [&str; 3] = ["TOPOLOGY_CHANGE", "STATUS_CHANGE", "SCHEMA_CHANGE"];

/// State of one native protocol session: keyspace, login, compression and event registrations.
///
/// Work on a large statement outlives the call that starts it, so it takes a clone, which shares the login and
/// what is known about the prepared statements.
#[derive(Clone)]
pub struct NativeSession {
    pub(crate) entrance: Entrance,
    pub(super) native: Arc<NativeServices>,
    /// Default keyspace, set by `USE`.
    keyspace: String,
    sources: FunctionSources,
    /// See [`client_identity`].
    identity: u64,
    /// The user, set by successful authentication.
    user: Arc<OnceLock<Arc<AuthenticatedUser>>>,
    /// The login of the client's certificate, which `STARTUP` takes. If that names no role that may log in, the client
    /// is asked for a password instead.
    pub certificate: Option<Arc<AuthenticatedUser>>,
    aliases: Arc<StatementAliases>,
    sent_columns: Arc<SentColumns>,
    /// Held by a read of `system_traces`, so that a connection fetches the traces of one read at a time.
    trace_read: Arc<tokio::sync::Mutex<()>>,
    /// `AUTHENTICATE` was sent, and one `AUTH_RESPONSE` is expected.
    awaits_credentials: bool,
    /// `STARTUP` succeeded while no login was required.
    is_anonymous: bool,
    /// `STARTUP` was received.
    is_started: bool,
    /// Protocol version and compression of the connection.
    pub(super) format: FrameFormat,
    /// The [`EVENTS`] that the client registered for.
    registered: BTreeSet<&'static str>,
}

impl NativeSession {
    /// Creates a session. As in Cassandra, it has no keyspace until `USE`.
    pub fn new(services: Arc<ClientServices>, native: Arc<NativeServices>) -> NativeSession {
        NativeSession {
            sources: FunctionSources::new(services.runtime().clone(), services.time().clone()),
            entrance: Entrance::new(services),
            native,
            keyspace: String::new(),
            identity: 0,
            user: Arc::default(),
            certificate: None,
            aliases: Arc::default(),
            sent_columns: Arc::default(),
            trace_read: Arc::default(),
            awaits_credentials: false,
            is_anonymous: false,
            is_started: false,
            format: FrameFormat::default(),
            registered: BTreeSet::new(),
        }
    }

    /// Returns the format of the connection's segments, once `STARTUP` has succeeded in a version that has them.
    pub fn segment_format(&self) -> Option<SegmentFormat> {
        SegmentFormat::of(self.format).filter(|_| self.is_started)
    }

    /// Returns whether the client registered for this event's type.
    pub fn wants(&self, event: &NativeEvent) -> bool {
        self.registered.contains(event.kind())
    }

    /// Returns whether the client registered for any events.
    pub fn listens(&self) -> bool {
        !self.registered.is_empty()
    }

    /// Returns whether the session's login was revoked, or logins were turned on since it started. Drivers log in only
    /// when they connect, so the caller then closes the connection.
    pub fn is_login_revoked(&self) -> bool {
        match self.user() {
            Some(user) => self.entrance.services.is_revoked(user),
            None => self.is_anonymous && self.entrance.services.requires_login(),
        }
    }

    /// Returns the maximum request size in bytes, which is lower until the client has logged in.
    pub fn max_request_bytes(&self, turn: &ConnectionTurn) -> usize {
        let bytes = self.entrance.services.settings.statement_bytes;
        let is_unauthenticated =
            self.user().is_none() && self.entrance.services.requires_login_under(&turn.schema);
        if is_unauthenticated { bytes.min(UNAUTHENTICATED_BYTES_MAX) } else { bytes }
    }

    /// Decodes a request frame and either responds to it or returns the work to run.
    pub fn handle_frame(&mut self, turn: &ConnectionTurn, frame: NativeFrame) -> RequestOutcome {
        self.handle_request(turn, frame).unwrap_or_else(|error| NativeResponse::Error(error).into())
    }

    fn handle_request(
        &mut self,
        turn: &ConnectionTurn,
        frame: NativeFrame,
    ) -> Result<RequestOutcome, NativeError> {
        let received = frame.body.len();
        let decoded = DecodedRequest::read(frame, self.format, self.max_request_bytes(turn))?;
        // The budget for receiving covers a large request only as it was sent, and it may have to wait for more memory.
        let expanded = decoded.bytes.saturating_sub(received);
        if expanded <= self.entrance.services.settings.connection_bytes {
            return self.handle_decoded(turn, decoded);
        }
        let held = self.native.waiting.reserve(expanded);
        let held =
            held.ok_or_else(|| NativeError::new(NativeErrorKind::Overloaded, WAITING_BUDGET_EXHAUSTED))?;
        Ok(match self.handle_decoded(turn, decoded)? {
            RequestOutcome::Planning(planning) => RequestOutcome::Planning(Box::pin(async move {
                let _held = held;
                planning.await
            })),
            outcome => outcome,
        })
    }

    fn handle_decoded(
        &mut self,
        turn: &ConnectionTurn,
        DecodedRequest { request, tracing, bytes }: DecodedRequest,
    ) -> Result<RequestOutcome, NativeError> {
        let is_handshake = matches!(request, NativeRequest::Startup(_) | NativeRequest::Options);
        if !is_handshake && !self.is_started {
            return Err(NativeError::protocol("unexpected request: the connection must begin with STARTUP"));
        }
        if !is_handshake && !matches!(request, NativeRequest::AuthResponse(_)) {
            let authorized = self
                .entrance
                .services
                .authorize_under(&turn.schema, self.user(), || vec![AuthRequirement::Login]);
            authorized.map_err(|error| native_error(self.entrance.reject(texts_of(&request), error)))?;
        }

        match request {
            NativeRequest::Options => Ok(supported().into()),
            NativeRequest::Startup(options) => Ok(self.startup(&options)?.into()),
            NativeRequest::AuthResponse(token) => self.login(token),
            NativeRequest::Register(kinds) => {
                let is_requested = |known: &&str| kinds.iter().any(|kind| kind == known);
                self.registered.extend(EVENTS.into_iter().filter(is_requested));
                Ok(NativeResponse::Ready.into())
            }
            NativeRequest::Prepare { text, keyspace } => self.prepare(turn, text, keyspace, bytes),
            NativeRequest::Query { statement, parameters } => {
                let assumes_columns = parameters.skips_metadata && parameters.result_id.is_none();
                let statement = self.resolve(turn, statement, assumes_columns)?;
                self.run(turn, JobStatements::Single(statement), parameters, tracing, bytes)
            }
            NativeRequest::Batch { statements, kind, parameters } => {
                let statements = self.resolve_batch(turn, statements)?;
                self.run(turn, JobStatements::Batch { statements, kind }, parameters, tracing, bytes)
            }
        }
    }

    fn startup(&mut self, options: &[(String, String)]) -> Result<NativeResponse, NativeError> {
        if self.segment_format().is_some() {
            return Err(NativeError::protocol("unexpected STARTUP: the connection is already initialised"));
        }

        // A node that is not serving can check no login, and this is the last step at which it can say so.
        let requires_login = self.entrance.services.requires_login();
        if requires_login && !self.is_started {
            self.entrance.services.check_serving().map_err(native_error)?;
        }

        let option = |name: &str| options.iter().find(|o| o.0 == name).map(|(_, value)| value.as_str());
        self.identity = client_identity(option("CLIENT_ID"), self.entrance.client.peer.get());
        // The protocol has no retry-after delay: many drivers send a rejected request straight to the next node, and tools
        // abort.
        self.entrance.queues_longer = option("THROW_ON_OVERLOAD") != Some("1");
        self.entrance.client.set_driver(
            option("DRIVER_NAME").unwrap_or_default(),
            option("DRIVER_VERSION").unwrap_or_default(),
        );

        if let Some(name) = option("COMPRESSION").filter(|name| !name.is_empty()) {
            let unsupported =
                || NativeError::protocol(format!("unsupported compression {name}: use lz4 or snappy"));
            let algorithm =
                FrameCompression::from_name(&name.to_ascii_lowercase()).ok_or_else(unsupported)?;
            if algorithm == FrameCompression::Snappy && self.format.version() >= ProtocolVersion::V5 {
                // Drivers match the start of this message, and then try version 4.
                return Err(NativeError::protocol(
                    "Invalid or unsupported protocol version (5) for snappy compression: use lz4, or version 4",
                ));
            }
            self.format.compression = Some(algorithm);
        }

        if let Some(login) = self.certificate.take()
            && requires_login
            && self.entrance.services.login_by_certificate(&self.entrance.client, &login)
        {
            self.user.get_or_init(|| login);
        }

        self.awaits_credentials = !self.is_started && requires_login && self.user().is_none();
        self.is_anonymous |= !self.is_started && !requires_login;
        self.is_started = true;
        self.entrance.client.details.lock().protocol_version = Some(self.format.version().number());

        Ok(if self.awaits_credentials {
            NativeResponse::Authenticate(AUTHENTICATOR)
        } else {
            NativeResponse::Ready
        })
    }

    fn user(&self) -> Option<&AuthenticatedUser> {
        self.user.get().map(Arc::as_ref)
    }

    /// Authenticates the client. Allows one attempt per connection, so that password guessing requires many
    /// connections.
    ///
    /// Drivers take any error here for wrong credentials, after which some never connect to this node again. If the
    /// password could not be checked, the connection is therefore closed instead.
    fn login(&mut self, token: Option<Bytes>) -> Result<RequestOutcome, NativeError> {
        if !std::mem::take(&mut self.awaits_credentials) {
            let message = "unexpected AUTH_RESPONSE: the server did not request credentials";
            return Err(NativeError::protocol(message));
        }
        let Some((name, password)) = token.as_deref().and_then(credentials) else {
            let message = "malformed credentials: expected a user name and a password, each preceded by a zero byte \
                 (SASL PLAIN)";
            return Err(NativeError::new(NativeErrorKind::BadCredentials, message));
        };
        let session = self.clone();
        Ok(RequestOutcome::Planning(Box::pin(async move {
            match session.entrance.services.login(&session.entrance.client, name, password).await {
                Ok(login) => {
                    session.user.get_or_init(|| login);
                    NativeResponse::Authenticated.into()
                }
                Err(wrong) if wrong.code == ErrorCode::Unauthenticated => {
                    RequestOutcome::Done(error_response(wrong))
                }
                Err(_) => RequestOutcome::Close,
            }
        })))
    }

    /// Looks up a prepared statement. With `assumes_columns`, the driver may decode the result by columns that it has
    /// cached and does not identify, so it must have got the current ones on this connection.
    fn lookup_prepared(
        &self,
        turn: &ConnectionTurn,
        id: &Bytes,
        assumes_columns: bool,
    ) -> Result<Arc<CachedStatement>, NativeError> {
        let target = self.aliases.resolve(id);
        let cached = self.native.statements.get(
            self.entrance.services.worker,
            target.as_ref().unwrap_or(id),
            &turn.schema,
        );
        cached.filter(|cached| !assumes_columns || self.sent_columns.are_current(id, cached)).ok_or_else(|| {
            // A driver that ignores the new id would otherwise loop forever between PREPARE and EXECUTE.
            if !self.aliases.note_unknown(id) {
                return NativeError::invalid(TABLE_REPLACED);
            }
            let message =
                "unknown prepared statement: it is not cached on this node, or its table may have changed";
            NativeError::new(NativeErrorKind::Unprepared(id.clone()), message)
        })
    }

    fn resolve(
        &self,
        turn: &ConnectionTurn,
        RequestStatement { query, values }: RequestStatement,
        assumes_columns: bool,
    ) -> Result<JobStatement, NativeError> {
        let text = match query {
            QueryOrId::Text(text) => StatementSource::Text(text),
            QueryOrId::Prepared(id) => {
                StatementSource::Prepared(self.lookup_prepared(turn, &id, assumes_columns)?)
            }
        };
        Ok(JobStatement { text, values })
    }

    fn resolve_batch(
        &self,
        turn: &ConnectionTurn,
        statements: Vec<RequestStatement>,
    ) -> Result<Vec<JobStatement>, NativeError> {
        if statements.len() > KEYS_PER_STATEMENT_MAX {
            let message = format!("too many statements in batch: the maximum is {KEYS_PER_STATEMENT_MAX}");
            return Err(self.too_large([], message));
        }
        statements.into_iter().map(|statement| self.resolve(turn, statement, false)).collect()
    }

    fn state(&self, parameters: &Parameters) -> SessionState {
        SessionState {
            is_strict: false,
            keyspace: parameters.keyspace.as_ref().unwrap_or(&self.keyspace).clone(),
            consistency: parameters.consistency,
            serial: parameters.serial.and_then(Consistency::serial).unwrap_or_default(),
            page_rows: parameters.page_size,
            tracing: false,
            protocol: ClientProtocol::Native,
            value_bytes_max: self.entrance.services.settings.value_bytes,
            sources: Some(self.sources.clone()),
        }
    }

    fn prepare(
        &self,
        turn: &ConnectionTurn,
        text: String,
        keyspace: Option<String>,
        bytes: usize,
    ) -> Result<RequestOutcome, NativeError> {
        if text.len() > PREPARED_BYTES_MAX {
            let message = "statement too large to prepare: use bind markers (?) for its values";
            return Err(self.too_large([text.as_str()], message));
        }

        let state = self.state(&Parameters { keyspace, ..Parameters::default() });
        let schema = Arc::clone(&turn.schema);

        let plan = move |text: &str, meter: &Meter<'_>| plan::prepare(text, &state, &schema, meter);
        if bytes < LONG_BYTES {
            let prepared = self.entrance.plan_small(&*text, bytes, |meter| plan(&text, meter));
            return Ok(self.finish_prepare(prepared).into());
        }

        let session = self.clone();
        Ok(RequestOutcome::Planning(Box::pin(async move {
            let prepared = session.entrance.plan_large(Arc::<str>::from(text), bytes, plan).await;
            session.finish_prepare(prepared).into()
        })))
    }

    fn finish_prepare(
        &self,
        prepared: Result<(CachedStatement, RequestBudget), QueryError>,
    ) -> NativeResponse {
        let statement = match prepared {
            Ok((statement, _)) => statement,
            Err(error) => return NativeResponse::Error(native_error(error)),
        };
        let markers = statement.compiled.marker_specs();
        let keys = statement.compiled.key_markers();
        let id = id_of(&statement, &markers);
        let result = statement.compiled.columns.clone();
        let result_id = statement.result_id;
        let keyspace = statement.keyspace.clone();
        self.native.statements.add(self.entrance.services.worker, id.clone(), statement);
        let id = self.aliases.on_prepared(&id, |earlier| accepts_values_of(earlier, &keyspace, &markers));
        self.sent_columns.record(&id, result_id);
        NativeResponse::Prepared(PreparedResult { id, result_id, markers, keys, result })
    }

    fn too_large<'t>(
        &self,
        texts: impl IntoIterator<Item = &'t str>,
        message: impl Into<String>,
    ) -> NativeError {
        native_error(self.entrance.reject(texts, QueryError::not_applied(ErrorCode::TooLarge, message)))
    }

    fn run(
        &mut self,
        turn: &ConnectionTurn,
        statements: JobStatements,
        parameters: Box<Parameters>,
        tracing: bool,
        bytes: usize,
    ) -> Result<RequestOutcome, NativeError> {
        self.entrance.count();

        // A prepared statement's id is short, but binding it takes time in proportion to its text.
        let prepared = statements.all().iter().filter_map(JobStatement::prepared);
        let bytes = bytes + prepared.map(|statement| statement.text.len()).sum::<usize>();
        let (state, client) = (self.state(&parameters), self.identity);
        let job = PlanningJob { statements, parameters, state, client, started: turn.began, tracing, bytes };
        let max = self.entrance.services.settings.statement_bytes;
        if bytes > max {
            let message = format!(
                "request too large: {bytes} bytes including the text of its prepared statements, the maximum is {max}"
            );
            return Err(self.too_large(job.all(), message));
        }

        if bytes < LONG_BYTES {
            let planned = self.entrance.plan_small(&job, bytes, |meter| job.work(&turn.schema, meter));
            if let Ok((NativePlan::Use(keyspace), _)) = planned {
                self.keyspace.clone_from(&keyspace);
                self.entrance.client.details.lock().keyspace.clone_from(&keyspace);
                return Ok(NativeResponse::Keyspace(keyspace).into());
            }
            return self.execute_plan(planned, &job);
        }

        let (session, job) = (self.clone(), Arc::new(job));
        Ok(RequestOutcome::Planning(Box::pin(async move {
            let services = Arc::clone(&session.entrance.services);
            let planned = session.entrance.plan_large(Arc::clone(&job), bytes, move |job, meter| {
                job.work(&services.view().schema, meter)
            });
            session
                .execute_plan(planned.await, &job)
                .unwrap_or_else(|error| NativeResponse::Error(error).into())
        })))
    }

    fn execute_plan(
        &self,
        planned: Result<(NativePlan, RequestBudget), QueryError>,
        job: &PlanningJob,
    ) -> Result<RequestOutcome, NativeError> {
        let (plan, budget) = planned.map_err(native_error)?;
        Ok(match plan {
            // A large request is planned outside its session, so it cannot change the session's keyspace.
            NativePlan::Use(_) => {
                let message = format!("USE statement too large: it must be shorter than {LONG_BYTES} bytes");
                return Err(self.too_large(job.all(), message));
            }
            // Traces may come from other nodes, for which later requests must not wait.
            NativePlan::System(query, columns) if reads_traces(&query) => RequestOutcome::Running(
                self.execute_locally(job, budget, self.clone().read_system(query, columns)),
            ),
            NativePlan::System(query, columns) => {
                in_order(self.execute_locally(job, budget, self.clone().read_system(query, columns)))
            }
            NativePlan::Describe(what) => {
                let services = Arc::clone(&self.entrance.services);
                in_order(self.execute_locally(job, budget, async move {
                    let rows =
                        read_catalog(&services, move |services| Ok(describe::rows(&services.view(), &what)));
                    rows.await.map(|rows| NativeResponse::Rows(rows).into())
                }))
            }
            NativePlan::Run(operation, shape) => {
                let access = AccessedKeys::of(&operation);
                let bytes = plan::planned_bytes(&operation).max(job.bytes);
                let response = boxed_in_place(|| self.execute(job, budget, operation, shape));
                match access {
                    Some(access) => {
                        RequestOutcome::Data { bytes: bytes + size_of_val(&*response), access, response }
                    }
                    None => RequestOutcome::Running(response),
                }
            }
        })
    }

    /// Runs a read of a system table or `DESCRIBE`. Drivers send those when they connect, so they need neither admission
    /// nor a serving node. The request's memory stays reserved until `work` ends.
    fn execute_locally(
        &self,
        job @ &PlanningJob { started, tracing, .. }: &PlanningJob,
        budget: RequestBudget,
        work: impl Future<Output = Result<ResponseEnvelope, QueryError>> + Send + 'static,
    ) -> BoxFuture<'static, ResponseEnvelope> {
        let services = Arc::clone(&self.entrance.services);
        let client = Arc::clone(&self.entrance.client);
        let mut tracked = TrackedStatement::begin(&services, &client, job.all(), None, started);
        let traced = tracing.then(|| self.traced(job));

        Box::pin(async move {
            let line = |text: &str| {
                let view = services.view();
                let micros =
                    u64::try_from(services.runtime().mono().since(started).as_micros()).unwrap_or(u64::MAX);
                TraceLine { micros, node: view.name_of(view.me), text: text.to_owned() }
            };
            let planned = tracing.then(|| line("parsed and planned as a read of this node's state"));

            let outcome = match tracked.running.admit(services.runtime().mono()) {
                Ok(()) => work.await.map_err(|error| services.planning_error(error)),
                Err(cancelled) => Err(cancelled),
            };
            drop(budget);

            let took = services.runtime().mono().since(started);
            tracked.finish(&services, &client, None, took, outcome.as_ref().err());

            let mut response = outcome.unwrap_or_else(|error| {
                services.backend.record_rejection(error.code);
                error_response(error)
            });
            response.extras.trace = traced.map(|(user, text)| {
                let lines = planned.into_iter().chain([line("response ready")]).collect();
                store_trace(&services, started, user, &text, lines)
            });
            response
        })
    }

    async fn read_system(
        self,
        query: Box<InMemoryQuery>,
        columns: Arc<ColumnSpecs>,
    ) -> Result<ResponseEnvelope, QueryError> {
        let _turn = if reads_traces(&query) { Some(self.trace_read.lock().await) } else { None };
        system::read(&self.entrance.services, query, self.user(), |rows| rows_response(columns, rows).into())
            .await
    }

    /// Not an `async fn`, whose future would hold its arguments twice.
    #[inline(always)]
    fn execute(
        &self,
        job @ &PlanningJob { started, tracing, .. }: &PlanningJob,
        budget: RequestBudget,
        operation: Box<Operation>,
        shape: ResponseFormat,
    ) -> impl Future<Output = ResponseEnvelope> + use<> {
        let services = Arc::clone(&self.entrance.services);
        let mut prepared = self.entrance.begin(self.user.get().cloned(), job, (operation, budget), started);
        let traced = tracing.then(|| Box::new(self.traced(job)));

        async move {
            let QueryResponse { outcome, fallbacks, mut warnings, trace } =
                execute::run(&services, &mut prepared, tracing).await;
            if fallbacks > 0 && outcome.is_ok() {
                warnings.push(format!("{}; USING STRICT counts only replicas", fallback_warning(fallbacks)));
            }

            let reasons = outcome.as_ref().err().map(|error| failure_reasons(&services, error));
            let mut response = shape.to_response(outcome, reasons.unwrap_or_default());
            response.extras.warnings = warnings;
            response.extras.trace =
                traced.map(|traced| store_trace(&services, started, traced.0, &traced.1, trace));
            response
        }
    }

    /// Returns the user and the text with which the trace of a request is stored.
    fn traced(&self, job: &PlanningJob) -> (Option<String>, String) {
        (self.user().map(|user| user.name.clone()), job.all().next().unwrap_or_default().to_owned())
    }
}

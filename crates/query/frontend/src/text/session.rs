//! A text protocol session: its settings and the execution of its statements.

use super::reply::{error_reply, format_cells, needs_formatting, reply};
use dunlin_cql::syntax::splitter::LiteralStarts;
use dunlin_cql::syntax::statement::SessionStatement;
use dunlin_cql::{CqlReply, parse};
use dunlin_planner::operation::authorization::{AuthRequirement, requirements};
use dunlin_planner::{FunctionSources, Meter, Operation, SessionState, StatementShape, plan_metered};
use dunlin_query::logins::AuthenticatedUser;
use dunlin_query::tracking::connected::ConnectedClient;
use dunlin_query::{
    ClientServices, Entrance, LONG_BYTES, Metering, PlannedStatement, QueryError, RequestBudget, execute,
};
use dunlin_types::runtime::boxed;
use dunlin_types::schema::Schema;
use dunlin_types::schema::role::Secret;
use dunlin_types::{ErrorCode, MonoTime};
use std::sync::Arc;

/// Executes one client's statements, in order unless the caller runs them concurrently.
pub struct TextSession {
    pub(super) entrance: Entrance,
    state: SessionState,
    /// The user, set by a client certificate or a successful `LOGIN`.
    login: Option<Arc<AuthenticatedUser>>,
    ended: bool,
}

impl TextSession {
    /// Creates a session with default settings.
    pub fn new(services: Arc<ClientServices>) -> TextSession {
        let state = SessionState {
            value_bytes_max: services.settings.value_bytes,
            sources: Some(FunctionSources::new(services.runtime().clone(), services.time().clone())),
            ..SessionState::default()
        };
        let entrance = Entrance::new(services);
        entrance.client.details.lock().keyspace.clone_from(&state.keyspace);
        TextSession { entrance, state, login: None, ended: false }
    }

    /// Returns the identity and statistics of the session's client.
    pub fn client(&self) -> &Arc<ConnectedClient> {
        &self.entrance.client
    }

    /// Logs the session in with its client's certificate. `LOGIN` can still change the user.
    pub fn accept_certificate(&mut self, user: Arc<AuthenticatedUser>) {
        self.entrance.services.login_by_certificate(&self.entrance.client, &user);
        self.login = Some(user);
    }

    /// Returns whether `QUIT` was executed.
    pub fn is_ended(&self) -> bool {
        self.ended
    }

    /// Parses and plans a statement of less than [`LONG_BYTES`] against the current schema. Fails if it is invalid or shed,
    /// or the client must log in first.
    pub(super) fn prepare_small(
        &self,
        text: &str,
        literals: &LiteralStarts,
    ) -> Result<Box<PlannedStatement>, QueryError> {
        let schema = &self.entrance.services.coordinator.core().views.peek().schema;
        let started = self.receive(text, schema)?;
        if let Some(planned) = self.plan_cached(text, literals, schema) {
            return Ok(self.begin(text, planned, started));
        }

        let plan = |meter: &Meter<'_>| parse_and_plan(text, schema, &self.state, meter);
        Ok(self.begin(text, self.entrance.plan_small(text, text.len(), plan)?, started))
    }

    /// Like [`TextSession::prepare_small`], for a longer statement, which is parsed off the worker's thread. Also fails
    /// if the memory for large statements is exhausted, or the node is stopping.
    pub(super) async fn prepare_large(&self, text: &str) -> Result<Box<PlannedStatement>, QueryError> {
        let schema = Arc::clone(&self.entrance.services.view().schema);
        let started = self.receive(text, &schema)?;
        let state = self.state.clone();
        let planned = self.entrance.plan_large(Arc::<str>::from(text), text.len(), move |text, meter| {
            parse_and_plan(text, &schema, &state, meter)
        });
        Ok(self.begin(text, planned.await?, started))
    }

    /// Returns the time of arrival of a statement. Fails if it is shed, or the client must log in first.
    fn receive(&self, text: &str, schema: &Schema) -> Result<MonoTime, QueryError> {
        let started = self.entrance.arrive(text)?;
        match self
            .entrance
            .services
            .authorize_under(schema, self.login.as_deref(), || vec![AuthRequirement::Login])
        {
            Err(rejection) if self.needs_login(text) => Err(self.entrance.reject([text], rejection)),
            _ => Ok(started),
        }
    }

    /// Returns whether a statement reveals anything about the cluster, including its schema.
    fn needs_login(&self, text: &str) -> bool {
        // Plan against an empty schema, so that the outcome cannot reveal which tables exist.
        let plan = |meter: &Meter<'_>| parse_and_plan(text, &Schema::default(), &self.state, meter);
        text.len() >= LONG_BYTES
            || !self
                .entrance
                .metered(text.len(), plan)
                .0
                .is_ok_and(|operation| requirements(&operation).is_empty())
    }

    /// Binds a statement's literals to the worker's plan of its shape. Returns `None` if there can be no such plan, or
    /// the statement has an error.
    #[inline]
    fn plan_cached(
        &self,
        text: &str,
        literals: &LiteralStarts,
        schema: &Arc<Schema>,
    ) -> Option<(Box<Operation>, RequestBudget)> {
        let shape = StatementShape::of(text, literals, &self.state)?;
        let plan = self.entrance.services.plans.lock().get(&shape, schema)?;
        let (operation, budget) =
            self.entrance.metered(text.len(), |meter| shape.bind(&plan, schema, meter).map(Box::new));
        Some((operation?, budget))
    }

    /// Begins to track a statement. It is boxed, because it changes hands several times before it runs.
    #[inline]
    fn begin(
        &self,
        text: &str,
        planned: (Box<Operation>, RequestBudget),
        started: MonoTime,
    ) -> Box<PlannedStatement> {
        Box::new(self.entrance.begin(self.login.clone(), text, planned, started))
    }

    /// Executes a parsed and planned statement, including one that changes the session.
    pub async fn run(&mut self, prepared: Box<PlannedStatement>) -> CqlReply {
        match *prepared.operation {
            Operation::Use(keyspace) => {
                self.entrance.client.details.lock().keyspace.clone_from(&keyspace);
                self.state.keyspace = keyspace;
            }
            Operation::Session(statement) => match statement {
                SessionStatement::Consistency(Some(level)) => self.state.consistency = level,
                SessionStatement::Consistency(None) => {
                    return CqlReply::ok_with("consistency", self.state.consistency.name());
                }
                SessionStatement::SerialConsistency(Some(level)) => self.state.serial = level,
                SessionStatement::SerialConsistency(None) => {
                    return CqlReply::ok_with("serial_consistency", self.state.serial.name());
                }
                SessionStatement::Tracing(on) => self.state.tracing = on,
                SessionStatement::ShowTracing => return CqlReply::ok_with("tracing", self.tracing()),
                SessionStatement::Paging(rows) => self.state.page_rows = rows,
                SessionStatement::ShowPaging => return CqlReply::ok_with("paging", self.paging()),
                SessionStatement::ShowSession => return self.show(),
                SessionStatement::Login { user, password } => return self.login(user, password).await,
                SessionStatement::Quit => self.ended = true,
            },
            _ => return self.start(prepared).await,
        }
        CqlReply::ok()
    }

    /// Returns a future that executes a statement without borrowing the session. The statement must not be
    /// one that changes the session.
    #[inline(always)]
    pub fn start(
        &self,
        mut prepared: Box<PlannedStatement>,
    ) -> impl Future<Output = CqlReply> + Send + 'static {
        let services = Arc::clone(&self.entrance.services);
        let tracing = self.state.tracing;
        async move {
            prepared.ensure_request_id(&**services.runtime());
            let mut reply = reply(execute::run(&services, &mut prepared, tracing).await);
            if needs_formatting(&mut reply) {
                let metering = Metering::new(&services, &prepared.client, &prepared.budget);
                if let Err(error) = boxed(format_cells(&metering, &mut reply)).await {
                    reply.body = error_reply(error).body;
                }
            }
            reply
        }
    }

    /// Answers `SHOW SESSION`, by which clients also check the cluster id before they log in.
    fn show(&self) -> CqlReply {
        let state = &self.state;
        let view = self.entrance.services.view();
        let Some(layout) = view.newest_layout() else {
            return error_reply(
                self.entrance.services.check_serving().err().unwrap_or_else(QueryError::no_cluster),
            );
        };
        CqlReply::ok_with("keyspace", &state.keyspace)
            .with("consistency", state.consistency.name())
            .with("serial_consistency", state.serial.name())
            .with("paging", self.paging())
            .with("tracing", self.tracing())
            .with("user", self.login.as_ref().map_or("", |login| &login.name))
            .with("node", view.name_of(view.me))
            .with("cluster_id", layout.cluster.to_string())
    }

    fn paging(&self) -> String {
        self.state.page_rows.map_or_else(|| "OFF".to_owned(), |rows| rows.to_string())
    }

    fn tracing(&self) -> &'static str {
        if self.state.tracing { "ON" } else { "OFF" }
    }

    async fn login(&mut self, user: String, password: Secret) -> CqlReply {
        let mut reply = CqlReply::ok();
        if !self.entrance.services.requires_login() {
            reply
                .warnings
                .push("authentication is not enabled on this server; LOGIN has no effect".to_owned());
            return reply;
        }
        match self.entrance.services.login(&self.entrance.client, user, password).await {
            Ok(login) => self.login = Some(login),
            Err(rejected) => return error_reply(rejected),
        }
        reply
    }
}

fn parse_and_plan(
    text: &str,
    schema: &Schema,
    state: &SessionState,
    meter: &Meter<'_>,
) -> Result<Box<Operation>, QueryError> {
    let statement = parse(text)?;
    let uses_paxos = statement.writes().iter().any(|write| {
        let keyspace = write.table.keyspace.as_deref().unwrap_or(&state.keyspace);
        write.condition.is_some()
            || schema.table(keyspace, &write.table.table).is_some_and(|table| table.has_counters())
    });
    plan_metered(statement, schema, state, meter).map(Box::new).map_err(|error| {
        if uses_paxos && error.code != ErrorCode::Overloaded {
            QueryError::not_applied(error.code, error.message)
        } else {
            error.into()
        }
    })
}

#[cfg(any(test, feature = "testing"))]
impl TextSession {
    /// Parses and plans one statement of any size.
    ///
    /// # Errors
    ///
    /// Returns an error if the statement is invalid, the client must log in first, the memory for large
    /// statements is exhausted, or the node is stopping.
    pub async fn prepare(&self, text: &str) -> Result<Box<PlannedStatement>, QueryError> {
        if text.len() < LONG_BYTES {
            return self.prepare_small(text, &dunlin_cql::Splitter::literals_of(text));
        }
        self.prepare_large(text).await
    }

    /// Executes one statement; a trailing `;` is allowed. Not cancel-safe: a write may still be applied after
    /// the future is dropped.
    pub async fn execute(&mut self, text: &str) -> CqlReply {
        match self.prepare(text).await {
            Ok(prepared) => self.run(prepared).await,
            Err(error) => error_reply(error),
        }
    }
}

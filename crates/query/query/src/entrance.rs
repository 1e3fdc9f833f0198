//! The steps between a decoded request and its execution, which are the same in every protocol: counting, shedding,
//! planning within the node's memory, recording a rejection, and tracking.
//!
//! A request [arrives](Entrance::arrive), is planned [in place](Entrance::plan_small) or
//! [on another thread](Entrance::plan_large), and [begins](Entrance::begin). Every error that these steps return is
//! already in the metrics and the audit log.

use crate::error::QueryError;
use crate::logins::AuthenticatedUser;
use crate::request_budget::{Metering, RequestBudget};
use crate::services::ClientServices;
use crate::statement::PlannedStatement;
use crate::tracked::{TrackedStatement, audit_unplanned};
use crate::tracking::connected::ConnectedClient;
use dunlin_planner::{Meter, Operation};
use dunlin_types::MonoTime;
use std::iter::once;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Size in bytes from which a request is charged to the memory for large statements, and planned off its worker's thread.
pub const LONG_BYTES: usize = 16 << 10;

/// Leading keywords of statements that read or write data.
const DATA_KEYWORDS: [&str; 6] = ["SELECT", "WATCH", "INSERT", "UPDATE", "DELETE", "BEGIN"];

/// The way of one connection's statements to the executor.
#[derive(Clone)]
pub struct Entrance {
    /// The services of the connection's worker.
    pub services: Arc<ClientServices>,
    /// Identity and statistics of the connection.
    pub client: Arc<ConnectedClient>,
    /// Whether statements queue for up to half the write timeout, and not only for the configured time. This is for
    /// clients that cannot be told when to retry.
    pub queues_longer: bool,
    /// Id by which admission control queues the statements.
    session: u64,
}

/// The statements of a request.
pub trait RequestTexts {
    /// Returns their texts.
    fn all(&self) -> impl Iterator<Item = &str> + Clone;

    /// Returns the texts that planning must parse.
    fn unparsed(&self) -> impl Iterator<Item = &str> {
        self.all()
    }
}

impl RequestTexts for str {
    fn all(&self) -> impl Iterator<Item = &str> + Clone {
        once(self)
    }
}

/// The result of planning a request.
pub trait RequestPlan {
    /// Returns the operation, if there is one to execute.
    fn operation(&self) -> Option<&Operation>;
}

impl RequestPlan for Box<Operation> {
    fn operation(&self) -> Option<&Operation> {
        Some(self)
    }
}

impl Entrance {
    /// Creates and counts the entrance of a new connection.
    pub fn new(services: Arc<ClientServices>) -> Entrance {
        let session = services.stats.sessions.fetch_add(1, Ordering::Relaxed);
        Entrance { services, client: Arc::default(), queues_longer: false, session }
    }

    /// Counts a request.
    #[inline]
    pub fn count(&self) {
        self.services.stats.statements.fetch_add(1, Ordering::Relaxed);
        self.client.count_statement();
    }

    /// Counts a statement that may be shed, and returns its time of arrival.
    ///
    /// # Errors
    ///
    /// Fails if admission control would reject the statement, which then need not be parsed.
    #[inline]
    pub fn arrive(&self, text: &str) -> Result<MonoTime, QueryError> {
        self.count();
        if self.services.admission.is_full() {
            self.shed(text)?;
        }
        Ok(self.services.runtime().mono())
    }

    fn shed(&self, text: &str) -> Result<(), QueryError> {
        let keyword = text.trim_start().split(|c: char| !c.is_ascii_alphabetic()).next().unwrap_or_default();
        let is_data_statement = DATA_KEYWORDS.iter().any(|word| word.eq_ignore_ascii_case(keyword));
        if !is_data_statement || self.services.backend.readiness().not_ready_reason().is_some() {
            return Ok(());
        }
        self.services.admission.try_shed(self.session).map_or(Ok(()), |error| Err(self.reject([text], error)))
    }

    /// Runs `plan` for a request of less than [`LONG_BYTES`], and charges its work to the connection.
    #[inline(always)]
    pub fn metered<T>(&self, bytes: usize, plan: impl FnOnce(&Meter<'_>) -> T) -> (T, RequestBudget) {
        let budget = RequestBudget::default();
        (Metering::new(&self.services, &self.client, &budget).plan(bytes, plan), budget)
    }

    /// Plans a request of less than [`LONG_BYTES`].
    ///
    /// # Errors
    ///
    /// Fails if `plan` does.
    #[inline(always)]
    pub fn plan_small<T>(
        &self,
        texts: &(impl RequestTexts + ?Sized),
        bytes: usize,
        plan: impl FnOnce(&Meter<'_>) -> Result<T, QueryError>,
    ) -> Result<(T, RequestBudget), QueryError> {
        let (planned, budget) = self.metered(bytes, plan);
        Ok((planned.map_err(|error| self.reject(texts.all(), error))?, budget))
    }

    /// Waits for the memory of a large request, and plans it on another thread. `plan` may run several times.
    ///
    /// # Errors
    ///
    /// Fails if `plan` does, if the memory does not become available, or if the node is stopping.
    pub async fn plan_large<R, T>(
        &self,
        request: Arc<R>,
        bytes: usize,
        plan: impl Fn(&R, &Meter<'_>) -> Result<T, QueryError> + Send + Sync + 'static,
    ) -> Result<(T, RequestBudget), QueryError>
    where
        R: RequestTexts + Send + Sync + ?Sized + 'static,
        T: RequestPlan + Send + 'static,
    {
        let shared = Arc::clone(&request);
        let planned = RequestBudget::of_large(&self.services, bytes, move |services, budget| {
            let planned = budget.plan_large(services, shared.unparsed(), |meter| plan(&shared, meter))?;
            if let Some(operation) = planned.operation() {
                budget.release_tree(services, operation)?;
            }
            Ok(planned)
        });
        planned.await.map_err(|error| self.reject(request.all(), error))
    }

    /// Begins to track a planned request of the user `login`, which arrived at `started`.
    #[inline(always)]
    pub fn begin(
        &self,
        login: Option<Arc<AuthenticatedUser>>,
        texts: &(impl RequestTexts + ?Sized),
        (operation, budget): (Box<Operation>, RequestBudget),
        started: MonoTime,
    ) -> PlannedStatement {
        let Entrance { services, client, queues_longer, session } = self;
        let settings = &services.settings;
        PlannedStatement {
            tracked: TrackedStatement::begin(services, client, texts.all(), Some(&operation), started),
            operation,
            started,
            session: *session,
            wait: if *queues_longer { settings.write_timeout.get() / 2 } else { settings.admission.wait },
            budget,
            client: Arc::clone(client),
            login,
        }
    }

    /// Records that statements were rejected before they had a plan, and returns the error for the client.
    #[cold]
    pub fn reject<'t>(&self, texts: impl IntoIterator<Item = &'t str>, error: QueryError) -> QueryError {
        let error = self.services.planning_error(error);
        self.record(texts, &error);
        error
    }

    /// Adds an error to the metrics and the audit log as it is.
    pub fn record<'t>(&self, texts: impl IntoIterator<Item = &'t str>, error: &QueryError) {
        audit_unplanned(&self.services, &self.client, texts, error);
        self.services.backend.record_rejection(error.code);
    }
}

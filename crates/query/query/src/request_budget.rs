//! The memory and the work of one request (invariant E6).
//!
//! A request runs in synchronous steps, each under a [`Meter`], and its connection yields between them. What it keeps
//! is reserved from the node's budget. Both can fail, so they apply only to reads, and to writes that have not started.

use crate::error::QueryError;
use crate::limits::budget::BudgetReservation;
use crate::limits::role_limits::RoleUsage;
use crate::pacer::UNITS_PER_YIELD;
use crate::services::{ClientServices, KEYS_IN_PARALLEL};
use crate::tracking::connected::ConnectedClient;
use dunlin_cql::syntax::lexer::count_terms;
use dunlin_planner::{MemoryAccount, Meter, Operation, PlanError};
use dunlin_types::ErrorCode;
use dunlin_types::runtime::{blocking, boxed};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

/// Memory that a request may keep without a reservation, and the amount by which a reservation grows.
pub(crate) const FREE_BYTES: usize = 64 << 10;
/// Approximate memory of a parsed and typed term.
const TERM_BYTES: usize = 128;
/// Approximate memory of a read or write of one key while it runs.
const RUNNING_KEY_BYTES: usize = 4 << 10;
/// Work that binding may do for each byte of the request.
const BINDING_UNITS_PER_BYTE: u64 = 256;
/// Approximate work of parsing and checking a byte of a request.
const PARSING_UNITS_PER_BYTE: u64 = 32;
/// Work that a step may do for each byte of the rows that it reads. It suffices to select each column together with
/// its write times and times to live, or as JSON.
pub(crate) const ROW_UNITS_PER_BYTE: u64 = 64;
/// Approximate work of decoding a small record. A connection yields after 125 of them.
const RECORD_UNITS: u64 = 8000;
/// Work from which a request counts as long: about 100 ms.
const LONG_UNITS: u64 = 100_000_000;

/// The memory that a request has reserved, until this is dropped, and its work so far. The default, for a small
/// request, allocates nothing.
#[derive(Debug, Default)]
pub struct RequestBudget {
    /// Size of a large request.
    text_bytes: usize,
    /// Size of its syntax tree, or of the operation that was made from it.
    tree_bytes: usize,
    /// Size below which the reservation does not shrink while the request is being planned.
    floor_bytes: usize,
    /// Size of the values that were bound or read.
    held: AtomicUsize,
    worked: AtomicU64,
    tombstones: AtomicU64,
    reservation: Mutex<Option<BudgetReservation>>,
    /// The request's use of its role's limits, if the role has any.
    pub(crate) role: Option<Box<RoleUsage>>,
}

impl RequestBudget {
    /// Waits for the memory of a large request of `bytes`, and runs `plan` on another thread, so that the worker's other
    /// connections go on (invariant E1). If `plan` needs more than is left, the request releases its memory, waits for
    /// more, and is planned again. Requests thus never wait for each other's memory.
    ///
    /// # Errors
    ///
    /// Fails if `plan` does, if the memory does not become available, or if the node is stopping.
    pub(crate) async fn of_large<T: Send + 'static>(
        services: &Arc<ClientServices>,
        bytes: usize,
        plan: impl Fn(&ClientServices, &mut RequestBudget) -> Result<T, QueryError> + Send + Sync + 'static,
    ) -> Result<(T, RequestBudget), QueryError> {
        let plan = Arc::new(plan);
        let max = services.settings.work_bytes;
        let mut floor_bytes = bytes;
        loop {
            let reservation = Mutex::new(Some(services.wait_for_work(floor_bytes).await?));
            let mut budget =
                RequestBudget { text_bytes: bytes, floor_bytes, reservation, ..RequestBudget::default() };
            let (plan, shared) = (Arc::clone(&plan), Arc::clone(services));
            let work = move || (plan(&shared, &mut budget), budget);
            let (planned, mut budget) =
                blocking(&**services.runtime(), work).await.ok_or_else(QueryError::stopping)?;

            if floor_bytes < max && planned.as_ref().is_err_and(|error| error.code == ErrorCode::Overloaded) {
                let needed = (bytes + budget.tree_bytes + budget.held()).next_multiple_of(FREE_BYTES);
                floor_bytes = needed.max(2 * floor_bytes).min(max);
                continue;
            }
            let planned = planned?;
            budget.floor_bytes = 0;
            budget.shrink(services);
            return Ok((planned, budget));
        }
    }

    /// Reserves memory for parsing the `texts` of a large request one at a time, and then calls `plan`. Must not run
    /// on a worker.
    ///
    /// # Errors
    ///
    /// Fails if `plan` does, or if there is too little memory.
    pub(crate) fn plan_large<'t, T>(
        &mut self,
        services: &ClientServices,
        texts: impl IntoIterator<Item = &'t str>,
        plan: impl FnOnce(&Meter<'_>) -> Result<T, QueryError>,
    ) -> Result<T, QueryError> {
        let too_many = services.settings.work_bytes.max(FREE_BYTES) / TERM_BYTES + 1;
        self.tree_bytes =
            TERM_BYTES * texts.into_iter().map(|text| count_terms(text, too_many)).max().unwrap_or(0);
        self.set_held(services, 0)?;
        Metering::off_worker(services, self).plan(self.text_bytes, plan)
    }

    /// Releases the memory of the syntax tree if the planned operation keeps no expressions, and reserves that of its
    /// execution.
    ///
    /// # Errors
    ///
    /// Fails if there is too little memory.
    pub(crate) fn release_tree(
        &mut self,
        services: &ClientServices,
        planned: &Operation,
    ) -> Result<(), QueryError> {
        if matches!(planned, Operation::Write(_) | Operation::Batch(_)) {
            self.tree_bytes = 0;
        }
        self.reserve_for_keys(services, planned)
    }

    /// Reserves the memory for executing an operation on several keys, which even a short statement can name by hundreds.
    #[inline]
    pub(crate) fn reserve_for_keys(
        &mut self,
        services: &ClientServices,
        planned: &Operation,
    ) -> Result<(), QueryError> {
        let (keys, bytes) = match planned {
            Operation::Batch(batch) => (
                batch.writes.len(),
                batch.bytes.saturating_sub(batch.data_bytes) + size_of_val(&batch.writes[..]),
            ),
            Operation::Select(select) if let keys @ [_, _, ..] = select.partitions.keys() => {
                (keys.len(), size_of_val(keys))
            }
            _ => return Ok(()),
        };
        // An estimate must not make a statement too large.
        let room = services.settings.work_bytes.saturating_sub(self.text_bytes + self.held());
        let bytes = (bytes + RUNNING_KEY_BYTES * keys.min(KEYS_IN_PARALLEL)).min(room / 2);
        self.tree_bytes = self.tree_bytes.max(bytes);
        Ok(self.set_held(services, self.held())?)
    }

    /// Returns the size of a large request, and zero for a small one.
    #[inline]
    pub(crate) fn large_bytes(&self) -> usize {
        self.text_bytes
    }

    /// Releases the memory of a large request's text, and returns its size.
    pub(crate) fn release_text(&mut self, services: &ClientServices) -> usize {
        let bytes = std::mem::take(&mut self.text_bytes);
        self.shrink(services);
        bytes
    }

    /// Returns the number of deleted or expired rows that the request has skipped.
    pub(crate) fn tombstones(&self) -> u64 {
        self.tombstones.load(Ordering::Relaxed)
    }

    fn shrink(&self, services: &ClientServices) {
        let shrunk = self.resize(services, self.held());
        debug_assert!(shrunk.is_ok(), "a reservation can always shrink");
    }

    #[inline]
    fn held(&self) -> usize {
        self.held.load(Ordering::Relaxed)
    }

    #[inline]
    fn set_held(&self, services: &ClientServices, bytes: usize) -> Result<(), PlanError> {
        if self.tree_bytes + bytes.max(self.held()) > FREE_BYTES {
            self.resize(services, bytes)?;
        }
        self.held.store(bytes, Ordering::Relaxed);
        Ok(())
    }

    fn resize(&self, services: &ClientServices, held: usize) -> Result<(), PlanError> {
        let kept = self.tree_bytes + held;
        let mut bytes = self.text_bytes;
        if kept > FREE_BYTES {
            services.check_work(bytes + kept)?;
            bytes = (bytes + kept).next_multiple_of(FREE_BYTES).min(services.settings.work_bytes);
        }
        let bytes = bytes.max(self.floor_bytes);
        let mut reservation = self.reservation.lock();
        if reservation.get_or_insert_with(|| BudgetReservation::empty(&services.work_budget)).resize(bytes) {
            return Ok(());
        }
        let message = "node overloaded: large statements and results use all of their memory; retry later";
        Err(PlanError { code: ErrorCode::Overloaded, message: message.to_owned() })
    }
}

/// A request's budget, together with the node and the connection that it is charged to.
pub struct Metering<'a> {
    pub(crate) services: &'a ClientServices,
    /// `None` on another thread than the worker's.
    client: Option<&'a ConnectedClient>,
    budget: &'a RequestBudget,
}

impl<'a> Metering<'a> {
    /// Creates the metering of a request that runs in the task of its connection.
    #[inline]
    pub fn new(
        services: &'a ClientServices,
        client: &'a ConnectedClient,
        budget: &'a RequestBudget,
    ) -> Metering<'a> {
        Metering { services, client: Some(client), budget }
    }

    pub(crate) fn off_worker(services: &'a ClientServices, budget: &'a RequestBudget) -> Metering<'a> {
        Metering { services, client: None, budget }
    }

    /// Runs a step, and counts its work whether or not it succeeds.
    #[inline]
    pub(crate) fn step<T>(&self, work: impl FnOnce(&Meter<'_>) -> T) -> T {
        let meter = Meter::new(self);
        let outcome = work(&meter);
        self.spend(meter.used());
        outcome
    }

    /// Runs the step that parses and binds all statements of a request of `bytes`.
    #[inline]
    pub(crate) fn plan<T>(&self, bytes: usize, plan: impl FnOnce(&Meter<'_>) -> T) -> T {
        self.spend(PARSING_UNITS_PER_BYTE * bytes as u64);
        self.step(|meter| {
            meter.allow(bytes, BINDING_UNITS_PER_BYTE);
            plan(meter)
        })
    }

    /// Counts work towards the connection's next yield.
    #[inline]
    pub fn spend(&self, units: u64) {
        if let Some(client) = self.client {
            client.pacer.spend(units);
            let worked = &self.budget.worked;
            worked.store(worked.load(Ordering::Relaxed) + units, Ordering::Relaxed);
        }
    }

    /// Counts the work of decoding a record.
    #[inline]
    pub(crate) fn spend_on_record(&self, record: &[u8]) {
        self.spend(RECORD_UNITS + record.len() as u64);
    }

    /// Counts a row that was skipped because it is deleted or has expired.
    pub(crate) fn count_tombstone(&self) {
        self.budget.tombstones.store(self.budget.tombstones() + 1, Ordering::Relaxed);
    }

    /// Counts rows that were read here or on a replica against the limits of the request's role.
    #[inline]
    pub(crate) fn count_examined(&self, rows: u64) {
        if let Some(usage) = &self.budget.role {
            usage.add_rows(rows);
        }
    }

    /// Waits between two steps of a read until the limits of its role allow the next.
    pub(crate) async fn throttle(&self) {
        let runtime = self.services.runtime();
        let delay = self.budget.role.as_ref().map(|usage| usage.step_delay(runtime.mono()));
        if let Some(delay) = delay.filter(|delay| !delay.is_zero()) {
            runtime.sleep(delay).await;
        }
    }

    /// Makes the connection yield, although the request has done no work.
    pub(crate) fn force_yield(&self) {
        if let Some(client) = self.client {
            client.pacer.spend(UNITS_PER_YIELD);
        }
    }

    /// Returns whether [`Metering::pace`] must be called before the next step.
    #[inline]
    pub(crate) fn is_due(&self) -> bool {
        self.client.is_some_and(|client| client.pacer.is_due())
    }

    /// Returns whether the request has kept the worker busy for long.
    pub(crate) fn is_long(&self) -> bool {
        self.budget.worked.load(Ordering::Relaxed) > LONG_UNITS
    }

    /// Lets other connections run if this one has worked for long enough. Call it only in a request's main flow: the
    /// connection's other requests wait while the future is not polled.
    ///
    /// # Errors
    ///
    /// Fails if the request is long and its client has gone.
    pub async fn pace(&self) -> Result<(), QueryError> {
        let Some(client) = self.client.filter(|client| client.pacer.is_due()) else { return Ok(()) };
        boxed(client.pacer.pause(&**self.services.runtime())).await;
        if self.is_long() && client.is_gone(self.services.runtime().mono()) {
            return Err(QueryError::client_gone());
        }
        Ok(())
    }

    /// Like [`Metering::pace`], for a request that keeps fetched records of `bytes` meanwhile (invariant E7). Also fails
    /// with `OVERLOADED` if the node has no memory for them.
    pub(crate) async fn pace_keeping(&self, bytes: usize) -> Result<(), QueryError> {
        // A record of any size stays readable.
        let counted = bytes.min(self.services.settings.work_bytes / 2);
        let _reservation =
            (bytes > FREE_BYTES && self.is_due()).then(|| self.services.reserve_work(counted)).transpose()?;
        self.pace().await
    }

    /// Reserves memory for a record that was read ahead, if that leaves half of the node's budget.
    pub(crate) fn reserve_spare(&self, bytes: usize) -> Option<BudgetReservation> {
        let ClientServices { work_budget, settings, .. } = self.services;
        (work_budget.available() >= bytes + settings.work_bytes / 2).then(|| work_budget.reserve(bytes))?
    }

    /// Sets the size of the values that the request keeps, in place of all that its steps have reserved.
    #[inline]
    pub(crate) fn set_held(&self, bytes: usize) -> Result<(), QueryError> {
        Ok(self.budget.set_held(self.services, bytes)?)
    }

    /// Returns whether a page may grow by `bytes`. Pages leave a quarter of the node's budget to the requests that cannot
    /// end early, such as large writes.
    #[inline]
    pub(crate) fn has_room(&self, bytes: usize) -> bool {
        self.budget.held() + bytes <= FREE_BYTES
            || self.services.work_budget.available() >= bytes + self.services.settings.work_bytes / 4
    }
}

impl MemoryAccount for Metering<'_> {
    fn hold(&self, bytes: usize) -> Result<(), PlanError> {
        self.budget.set_held(self.services, self.budget.held() + bytes)
    }
}

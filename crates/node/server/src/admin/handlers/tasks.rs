//! Registry of long-running operator tasks. Except for restores, they run one at a time on a dedicated store
//! thread. Their progress and outcome can be queried by id.

use super::work;
use crate::admin::AdminError;
use dunlin_admin::TaskStatus;
use dunlin_admin::endpoint::TaskEndpoint;
use dunlin_node::Node;
use dunlin_peers::store::StoreError;
use dunlin_storage::{Engine, EngineError, EngineProgress};
use dunlin_types::TableId;
use dunlin_types::runtime::{BoxFuture, timeout};
use futures::TryFutureExt;
use parking_lot::Mutex;
use serde_json::json;
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Maximum number of tasks, and of repairs, that are kept, including finished ones.
const TASKS_MAX: usize = 64;
/// Maximum number of running and queued tasks, and of running repairs.
const RUNNING_MAX: usize = 8;
/// Interval at which a task checks for cancellation during its preparation.
const CANCEL_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Progress callback of a task. It returns [`ControlFlow::Break`] if the task was cancelled or the node is
/// shutting down.
pub(super) type ProgressCallback<'a> = &'a mut dyn FnMut(&str, EngineProgress) -> ControlFlow<()>;

/// The work of an operator task (such as compact or scrub), run on the store's thread.
pub(super) type TaskBody<T> =
    Box<dyn FnOnce(&Engine, &[TaskTable], ProgressCallback<'_>) -> Result<T, EngineError> + Send>;

/// Operator tasks of this node, by id.
#[derive(Default)]
pub(super) struct OperatorTasks {
    states: Mutex<BTreeMap<u64, TaskStatus>>,
    last_id: AtomicU64,
}

/// A table that a task processes.
pub(super) struct TaskTable {
    pub(super) id: TableId,
    /// Name of the table, as `KEYSPACE.TABLE`.
    pub(super) name: String,
    /// Size of its data, which is its weight in the task's progress.
    pub(super) bytes: u64,
}

/// Returns the completed fraction of a task that processes `tables` in order, given its progress within `name`.
fn share(tables: &[TaskTable], name: &str, step: &EngineProgress) -> f64 {
    let sum = |tables: &[TaskTable]| tables.iter().map(|table| table.bytes as f64).sum::<f64>();
    let Some(at) = tables.iter().position(|table| table.name == name) else { return 0.0 };
    let within = tables[at].bytes as f64 * step.bytes_done as f64 / step.bytes_total.max(1) as f64;
    ((sum(&tables[..at]) + within) / sum(tables).max(1.0)).min(1.0)
}

/// Evicts the oldest finished tasks or repairs until one more fits. Returns false if too many are running.
pub(super) fn make_room<T>(states: &mut BTreeMap<u64, T>, is_running: fn(&T) -> bool) -> bool {
    if states.values().filter(|state| is_running(state)).count() >= RUNNING_MAX {
        return false;
    }
    while states.len() >= TASKS_MAX {
        let Some(oldest) = states.iter().find(|(_, s)| !is_running(s)).map(|(id, _)| *id) else { break };
        states.remove(&oldest);
    }
    true
}

/// Estimates the remaining seconds from the average rate so far.
#[expect(clippy::cast_possible_truncation, reason = "rounded to whole seconds")]
pub(super) fn eta_s(elapsed: Duration, share: f64) -> Option<u64> {
    (share > 0.0).then(|| (elapsed.as_secs_f64() * (1.0 - share) / share).ceil() as u64)
}

impl OperatorTasks {
    /// Queues a task behind those already running and returns its initial status. Fails if too many are
    /// queued.
    pub(super) fn start<E: TaskEndpoint>(
        self: &Arc<Self>,
        node: &Arc<Node>,
        endpoint: E,
        tables: Vec<TaskTable>,
        work: TaskBody<E::Result>,
    ) -> Result<TaskStatus, AdminError> {
        self.start_after(Box::pin(async {}), node, endpoint, tables, work)
    }

    /// Like [`OperatorTasks::start`], but runs `preparation` on the worker before the task is queued.
    pub(super) fn start_after<E: TaskEndpoint>(
        self: &Arc<Self>,
        mut preparation: BoxFuture<'static, ()>,
        node: &Arc<Node>,
        _: E,
        tables: Vec<TaskTable>,
        work: TaskBody<E::Result>,
    ) -> Result<TaskStatus, AdminError> {
        let first = self.add(E::PATH)?;
        let id = first.id;

        let tasks = Arc::clone(self);
        let store = Arc::downgrade(&node.store);
        let runtime = node.runtime.clone();
        let job = Box::new(move |engine: &Engine| {
            let began = runtime.mono();
            if tasks.is_cancelled(id) {
                return Err(EngineError::Interrupted);
            }

            let mut report = |table: &str, step: EngineProgress| {
                tasks.with(id, |state| {
                    state.share = share(&tables, table, &step);
                    state.eta_s = eta_s(runtime.mono().since(began), state.share);
                    table.clone_into(&mut state.table);
                    (state.file, state.bytes_done, state.bytes_total) =
                        (step.file, step.bytes_done, step.bytes_total);
                });
                if tasks.is_cancelled(id) || store.upgrade().is_none_or(|store| store.stopping()) {
                    ControlFlow::Break(())
                } else {
                    ControlFlow::Continue(())
                }
            };

            let result = work(engine, &tables, &mut report)?;
            tasks.set_result(id, json!(result));
            Ok(())
        });

        let tasks = Arc::clone(self);
        let store = Arc::downgrade(&node.store);
        let runtime = node.runtime.clone();
        let task = async move {
            while timeout(&*runtime, CANCEL_CHECK_INTERVAL, &mut preparation).await.is_none()
                && !tasks.is_cancelled(id)
            {}
            drop(preparation);
            let queued = store.upgrade().map(|store| store.run_long(job));
            let error = async { queued.ok_or(StoreError::Stopping)?.await }.await.err().map(work::reason);
            tasks.finish(id, error);
        };

        drop(node.runtime.spawn("operator", Box::pin(task)));
        Ok(first)
    }

    /// Starts a task on one table that runs on the worker, beside the others. `work` is given the function to which it
    /// reports its completed fraction. Its future is dropped if the task is cancelled or the node stops.
    pub(super) fn start_on_worker<E: TaskEndpoint>(
        self: &Arc<Self>,
        node: &Arc<Node>,
        _: E,
        table: String,
        work: impl FnOnce(Box<dyn Fn(f64) + Send + Sync>) -> BoxFuture<'static, Result<E::Result, String>>,
    ) -> Result<TaskStatus, AdminError> {
        let first = self.add(E::PATH)?;
        let id = first.id;
        let began = node.runtime.mono();
        self.with(id, |state| state.table = table);

        let tasks = Arc::clone(self);
        let runtime = node.runtime.clone();
        let work = work(Box::new(move |share| {
            let eta_s = eta_s(runtime.mono().since(began), share);
            tasks.with(id, |state| (state.share, state.eta_s) = (share, eta_s));
        }));
        let mut work = work.map_ok(|result| json!(result));

        let tasks = Arc::clone(self);
        let runtime = node.runtime.clone();
        let store = Arc::downgrade(&node.store);
        let task = async move {
            let outcome = loop {
                if let Some(outcome) = timeout(&*runtime, CANCEL_CHECK_INTERVAL, &mut work).await {
                    break outcome;
                }
                if tasks.is_cancelled(id) || store.upgrade().is_none_or(|store| store.stopping()) {
                    break Err(work::reason(StoreError::Stopping));
                }
            };
            tasks.finish(id, outcome.map(|result| tasks.set_result(id, result)).err());
        };

        drop(node.runtime.spawn("operator", Box::pin(task)));
        Ok(first)
    }

    fn add(&self, operation: &'static str) -> Result<TaskStatus, AdminError> {
        let mut states = self.states.lock();
        if !make_room(&mut *states, |task| task.running) {
            let message = "too many tasks are queued; wait for one to finish (nodetool tasks lists them)";
            return Err(AdminError::conflict(message));
        }
        let id = self.next_id();
        let task = TaskStatus { id, verb: operation.to_owned(), running: true, ..TaskStatus::default() };
        let replaced = states.insert(id, task.clone());
        debug_assert!(
            replaced.is_none() && states.len() <= TASKS_MAX,
            "ids are unique, and old tasks are evicted"
        );
        Ok(task)
    }

    fn set_result(&self, id: u64, result: serde_json::Value) {
        self.with(id, |state| (state.result, state.share) = (result, 1.0));
    }

    /// Marks a task as finished. A cancelled task keeps the error of the cancellation, unless it succeeded anyway.
    fn finish(&self, id: u64, error: Option<String>) {
        self.with(id, |state| {
            state.error = error.map(|error| state.error.take().unwrap_or(error));
            (state.running, state.eta_s) = (false, None);
        });
    }

    /// `cancel` signals a cancellation by setting the task's error.
    fn is_cancelled(&self, id: u64) -> bool {
        self.with(id, |state| state.error.is_some()) != Some(false)
    }

    fn with<T>(&self, id: u64, change: impl FnOnce(&mut TaskStatus) -> T) -> Option<T> {
        self.states.lock().get_mut(&id).map(change)
    }

    /// Allocates an id that is unique among tasks and repairs.
    pub(super) fn next_id(&self) -> u64 {
        self.last_id.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Cancels a task at its next progress report. Returns false if no task with that id is running or
    /// queued.
    pub(super) fn cancel(&self, id: u64) -> bool {
        let mut states = self.states.lock();
        let task = states.get_mut(&id).filter(|task| task.running);
        task.map(|task| task.error = Some("the task was cancelled".to_owned())).is_some()
    }

    /// Returns all tasks, including finished ones.
    pub(super) fn all(&self) -> Vec<TaskStatus> {
        self.states.lock().values().cloned().collect()
    }

    /// Returns the running and queued tasks.
    pub(super) fn running(&self) -> Vec<TaskStatus> {
        self.states.lock().values().filter(|task| task.running).cloned().collect()
    }

    /// Handles `task`.
    pub(super) fn show(&self, id: u64) -> Result<TaskStatus, AdminError> {
        self.with(id, |state| state.clone()).ok_or_else(|| {
            AdminError::BadRequest(format!(
                "no task with id {id}: the node was restarted, or the task finished too long ago"
            ))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_weights_tables_by_size() {
        let sizes = [("a", 100), ("b", 200), ("c", 500)].map(|(name, bytes)| TaskTable {
            id: TableId(bytes),
            name: name.to_owned(),
            bytes,
        });
        let half = EngineProgress { file: String::new(), bytes_done: 7, bytes_total: 14 };
        assert_eq!(eta_s(Duration::from_secs(10), share(&sizes, "b", &half)), Some(30));
        assert_eq!(eta_s(Duration::from_secs(10), 0.0), None);
    }
}

//! What operators start and what may take hours: runs on the store's own thread for it, one after the other; how
//! far it is, and how it ended, is shown under a number.

use super::work;
use crate::admin::{AdminError, Params};
use crate::node::Node;
use dunlin_admin::Task;
use dunlin_storage::{Engine, EngineError, Progress};
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Tasks that are remembered after their end.
const TASKS_MAX: usize = 64;
/// Tasks that wait or run at a time.
const RUNNING_MAX: usize = 8;

/// What a task tells on its way; [`ControlFlow::Break`] means that it was cancelled, or the node stops.
pub(super) type Report<'a> = &'a mut dyn FnMut(&str, Progress) -> ControlFlow<()>;

/// The work, on the store's thread: its result is what `nodetool` prints.
pub(super) type Work = Box<dyn FnOnce(&Engine, Report<'_>) -> Result<Value, EngineError> + Send>;

/// Tasks by number.
#[derive(Default)]
pub(super) struct Tasks {
    states: Mutex<BTreeMap<u64, Task>>,
    last_id: AtomicU64,
}

/// The tables that a task goes through, in order, with their sizes.
pub(super) type Sizes = Vec<(String, u64)>;

/// How much of all tables is done when one of them is so far.
fn share(sizes: &Sizes, table: &str, step: &Progress) -> f64 {
    let sum = |sizes: &[(String, u64)]| sizes.iter().map(|(_, bytes)| *bytes as f64).sum::<f64>();
    let Some(at) = sizes.iter().position(|(name, _)| name == table) else { return 0.0 };
    let within = sizes[at].1 as f64 * step.bytes_done as f64 / step.bytes_total.max(1) as f64;
    ((sum(&sizes[..at]) + within) / sum(sizes).max(1.0)).min(1.0)
}

/// Seconds left at the pace so far.
pub(super) fn eta_s(elapsed: Duration, share: f64) -> Option<u64> {
    (share > 0.0).then(|| (elapsed.as_secs_f64() * (1.0 - share) / share).ceil() as u64)
}

impl Tasks {
    /// Starts one, or puts it behind those that run.
    pub(super) fn start(
        self: &Arc<Self>,
        node: &Arc<Node>,
        verb: &'static str,
        sizes: Sizes,
        work: Work,
    ) -> Result<Task, AdminError> {
        let first = self.add(verb)?;
        let id = first.id;
        let (tasks, store) = (Arc::clone(self), Arc::downgrade(&node.store));
        let runtime = node.runtime.clone();
        let job = Box::new(move |engine: &Engine| {
            let began = runtime.mono();
            let is_cancelled = || tasks.with(id, |state| state.error.is_some()) != Some(false);
            if is_cancelled() {
                return Err(EngineError::Interrupted);
            }
            let mut report = |table: &str, step: Progress| {
                tasks.with(id, |state| {
                    state.share = share(&sizes, table, &step);
                    state.eta_s = eta_s(runtime.mono().since(began), state.share);
                    table.clone_into(&mut state.table);
                    (state.file, state.bytes_done, state.bytes_total) =
                        (step.file, step.bytes_done, step.bytes_total);
                });
                match is_cancelled() || store.upgrade().is_none_or(|store| store.stopping()) {
                    true => ControlFlow::Break(()),
                    false => ControlFlow::Continue(()),
                }
            };
            let result = work(engine, &mut report)?;
            tasks.with(id, |state| (state.result, state.share) = (result, 1.0));
            Ok(())
        });
        let done = node.store.run_long(job);
        let tasks = Arc::clone(self);
        let task = async move {
            let error = done.await.err().map(work::reason);
            tasks.with(id, |state| {
                // A cancellation that came too late has changed nothing.
                state.error = error.map(|error| state.error.take().unwrap_or(error));
                (state.running, state.eta_s) = (false, None);
            });
        };
        drop(node.runtime.spawn("operator", Box::pin(task)));
        Ok(first)
    }

    fn add(&self, verb: &'static str) -> Result<Task, AdminError> {
        let mut states = self.states.lock();
        if states.values().filter(|s| s.running).count() >= RUNNING_MAX {
            let message = "too many tasks are waiting; let one end first (nodetool tasks shows them)";
            return Err(AdminError::Conflict(message.to_owned()));
        }
        while states.len() >= TASKS_MAX {
            let Some(oldest) = states.iter().find(|(_, s)| !s.running).map(|(id, _)| *id) else { break };
            states.remove(&oldest);
        }
        let id = self.next_id();
        let task = Task { id, verb: verb.to_owned(), running: true, ..Task::default() };
        states.insert(id, task.clone());
        Ok(task)
    }

    fn with<T>(&self, id: u64, change: impl FnOnce(&mut Task) -> T) -> Option<T> {
        self.states.lock().get_mut(&id).map(change)
    }

    /// A number that no task and no repair has.
    pub(super) fn next_id(&self) -> u64 {
        self.last_id.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Has one end at its next step; false if none of that number runs or waits.
    pub(super) fn cancel(&self, id: u64) -> bool {
        let mut states = self.states.lock();
        let task = states.get_mut(&id).filter(|task| task.running);
        task.map(|task| task.error = Some("it was cancelled".to_owned())).is_some()
    }

    /// Those that have ended too.
    pub(super) fn all(&self) -> Vec<Task> {
        self.states.lock().values().cloned().collect()
    }

    /// Those that run or wait.
    pub(super) fn running(&self) -> Vec<Task> {
        self.states.lock().values().filter(|task| task.running).cloned().collect()
    }

    /// One, or all.
    pub(super) fn show(&self, params: &Params) -> Result<Value, AdminError> {
        let Some(id) = params.get("id") else {
            return Ok(json!({ "tasks": self.all() }));
        };
        let id: u64 = id.parse().map_err(|_| AdminError::Wrong(format!("id={id} is not a number")))?;
        self.with(id, |state| json!(state)).ok_or_else(|| {
            AdminError::Wrong(format!(
                "there is no task {id}: the node was started again, or it ended long ago"
            ))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_count_by_their_size() {
        let sizes =
            [("a", 100), ("b", 200), ("c", 500)].map(|(name, bytes)| (name.to_owned(), bytes)).to_vec();
        let half = Progress { file: String::new(), bytes_done: 7, bytes_total: 14 };
        assert_eq!(eta_s(Duration::from_secs(10), share(&sizes, "b", &half)), Some(30));
        assert_eq!(eta_s(Duration::from_secs(10), 0.0), None);
    }
}

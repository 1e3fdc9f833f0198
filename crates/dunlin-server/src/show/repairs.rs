//! Repairs that operators asked for: how far each is, and how it ended, under a number.

use super::tasks::{Tasks, eta_s};
use super::work;
use crate::admin::{AdminError, Params};
use crate::node::Node;
use dunlin_admin::{Cancelled, Compared, Repair, RepairPeer, Task};
use dunlin_replication::repair::{PairOutcome, RepairProgress, RepairScope};
use dunlin_replication::view::View;
use dunlin_types::Mono;
use dunlin_types::runtime::TaskHandle;
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Repairs that are remembered after their end.
const REPAIRS_MAX: usize = 64;
/// Repairs that run at a time.
const RUNNING_MAX: usize = 8;
/// Tables named for each reason why a repair did not finish.
const TABLES_NAMED_MAX: usize = 3;

fn add(all: &mut Compared, more: &PairOutcome) {
    all.ranges += more.ranges;
    all.ranges_differing += more.ranges_differing;
    all.ranges_doubtful += more.ranges_doubtful;
    all.records_differing += more.outcome.records_differing;
    all.records_sent += more.outcome.records_sent;
    all.records_received += more.outcome.records_received;
    all.bytes += more.outcome.bytes;
}

/// One of them.
#[derive(Default)]
struct State {
    shown: Repair,
    began: Mono,
    /// Tables not repaired, by peer and reason.
    failures: BTreeMap<(String, String), Vec<String>>,
}

impl State {
    /// The first reason to end counts.
    fn end(&mut self, error: Option<String>) {
        if std::mem::replace(&mut self.shown.running, false) {
            self.shown.error = error;
        }
    }

    fn failed(&mut self, peer: String, why: String, table: String) {
        self.failures.entry((peer, why)).or_default().push(table);
    }

    /// Each reason once for a peer, with the tables it stopped; none if all were repaired.
    fn error(&self) -> Option<String> {
        let reasons: Vec<String> = self
            .failures
            .iter()
            .map(|((peer, why), tables)| {
                let more = tables.len().saturating_sub(TABLES_NAMED_MAX);
                let more = if more == 0 { String::new() } else { format!(" and {more} more") };
                let named: Vec<&str> = tables.iter().take(TABLES_NAMED_MAX).map(String::as_str).collect();
                format!("{peer}: {why} ({}{more})", named.join(", "))
            })
            .collect();
        (!reasons.is_empty()).then(|| reasons.join("; "))
    }

    fn note(&mut self, step: &RepairProgress<'_>, view: &View) {
        (self.shown.done, self.shown.total) = (step.done, step.total.max(1));
        let Some(pair) = step.pair else { return };
        let peer = view.name_of(pair.peer);
        match &pair.result {
            Some(Ok(outcome)) => {
                add(&mut self.shown.all, outcome);
                add(&mut self.peer(peer).compared, outcome);
            }
            Some(Err(error)) => self.failed(peer, error.to_string(), pair.table.to_string()),
            None => self.failed(peer, "it is down".to_owned(), pair.table.to_string()),
        }
    }

    /// By name.
    fn peer(&mut self, name: String) -> &mut RepairPeer {
        let peers = &mut self.shown.peers;
        let at = peers.binary_search_by(|p| p.peer.cmp(&name)).unwrap_or_else(|at| {
            peers.insert(at, RepairPeer { peer: name, ..RepairPeer::default() });
            at
        });
        &mut peers[at]
    }
}

/// Repairs by number.
#[derive(Default)]
pub(super) struct Repairs {
    states: Mutex<BTreeMap<u64, State>>,
    tasks: Mutex<BTreeMap<u64, TaskHandle>>,
}

impl Repairs {
    /// Starts one; its progress is shown under its number.
    pub(super) fn start(
        self: &Arc<Self>,
        node: &Arc<Node>,
        others: &Tasks,
        params: &Params,
    ) -> Result<Value, AdminError> {
        if work::is_on(params, "cancel") {
            return self.cancel(params).map(|cancelled| json!(cancelled));
        }
        work::tables(node, params)?;
        let peer = params.get("peer").map(|p| node.membership.host_of(p)).transpose();
        let scope = RepairScope {
            keyspace: params.get("keyspace").cloned(),
            table: params.get("table").cloned(),
            peer: peer.map_err(AdminError::Wrong)?,
            primary: work::is_on(params, "primary"),
            preview: work::is_on(params, "preview"),
        };
        let (id, first) = {
            let mut states = self.states.lock();
            if states.values().filter(|s| s.shown.running).count() >= RUNNING_MAX {
                return Err(AdminError::Conflict(
                    "too many repairs are running; wait for one to end".to_owned(),
                ));
            }
            while states.len() >= REPAIRS_MAX {
                let Some(oldest) = states.iter().find(|(_, s)| !s.shown.running).map(|(id, _)| *id) else {
                    break;
                };
                states.remove(&oldest);
            }
            let id = others.next_id();
            let shown = Repair { id, running: true, preview: scope.preview, total: 1, ..Repair::default() };
            states.insert(id, State { shown: shown.clone(), began: node.runtime.mono(), ..State::default() });
            (id, shown)
        };
        let (repairs, repairer, view) = (Arc::clone(self), node.repairer.clone(), node.view());
        let task = async move {
            let progress = |step: RepairProgress<'_>| repairs.with(id, |state| state.note(&step, &view));
            repairer.run_once(&scope, &progress).await;
            repairs.with(id, |state| state.end(state.error()));
        };
        let task = node.runtime.spawn("repair-asked", Box::pin(task));
        let mut tasks = self.tasks.lock();
        tasks.retain(|_, task| !task.is_finished());
        tasks.insert(id, task);
        Ok(json!(first))
    }

    /// Ends the repair that `id=` names, or all that run. What they moved is moved.
    pub(super) fn cancel(&self, params: &Params) -> Result<Cancelled, AdminError> {
        let only: Option<u64> = match params.get("id") {
            Some(id) => Some(id.parse().map_err(|_| AdminError::Wrong(format!("id={id} is not a number")))?),
            None => None,
        };
        let mut cancelled = 0;
        for (id, state) in
            self.states.lock().iter_mut().filter(|(id, s)| s.shown.running && only.is_none_or(|o| o == **id))
        {
            if let Some(task) = self.tasks.lock().remove(id) {
                task.abort();
            }
            state.end(Some("it was cancelled; what was compared until then is equal".to_owned()));
            cancelled += 1;
        }
        Ok(Cancelled { cancelled })
    }

    fn with(&self, id: u64, change: impl FnOnce(&mut State)) {
        if let Some(state) = self.states.lock().get_mut(&id) {
            change(state);
        }
    }

    /// Each as a task.
    pub(super) fn as_tasks(&self, now: Mono) -> Vec<Task> {
        let task = |State { shown, began, .. }: &State| {
            let share = shown.done as f64 / shown.total.max(1) as f64;
            Task {
                id: shown.id,
                verb: "repair".to_owned(),
                running: shown.running,
                share,
                eta_s: eta_s(now.since(*began), share).filter(|_| shown.running),
                error: shown.error.clone(),
                ..Task::default()
            }
        };
        self.states.lock().values().map(task).collect()
    }

    /// The progress of one, or of all.
    pub(super) fn show(&self, params: &Params) -> Result<Value, AdminError> {
        let states = self.states.lock();
        let Some(id) = params.get("id") else {
            return Ok(json!({ "repairs": states.values().map(|s| &s.shown).collect::<Vec<_>>() }));
        };
        let id: u64 = id.parse().map_err(|_| AdminError::Wrong(format!("id={id} is not a number")))?;
        states
            .get(&id)
            .map(|s| json!(s.shown))
            .ok_or_else(|| AdminError::Wrong(format!("there is no repair {id}")))
    }
}

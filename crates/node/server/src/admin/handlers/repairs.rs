//! Registry of operator-started repairs, with the progress and outcome of each by id.

use super::tasks::{OperatorTasks, eta_s, make_room};
use super::work;
use crate::admin::AdminError;
use dunlin_admin::{
    CancelResponse, RepairCounts, RepairList, RepairParams, RepairPeer, RepairStatus, TaskStatus,
};
use dunlin_node::Node;
use dunlin_peers::view::View;
use dunlin_repair::{PairOutcome, PairReport, RepairProgress, RepairScope};
use dunlin_types::runtime::TaskHandle;
use dunlin_types::{HostId, MonoTime};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Maximum number of tables listed per failure reason.
const TABLES_NAMED_MAX: usize = 3;

fn add(all: &mut RepairCounts, more: &PairOutcome) {
    all.ranges += more.ranges;
    all.ranges_differing += more.ranges_differing;
    all.ranges_stale += more.ranges_needing_resync;
    all.records_differing += more.outcome.records_differing;
    all.records_sent += more.outcome.records_sent;
    all.records_received += more.outcome.records_received;
    all.bytes += more.outcome.bytes;
}

/// Returns the nodes that a request limits a repair to, if it does.
fn selected_peers(node: &Node, params: &RepairParams) -> Result<Option<Vec<HostId>>, AdminError> {
    let view = node.view();
    let invalid = |message: String| Err(AdminError::BadRequest(message));
    let mut peers = Vec::new();

    match (&params.peer, &params.data_center) {
        (None, None) => return Ok(None),
        (Some(_), Some(_)) => return invalid("specify either nodes or data centres".to_owned()),
        (Some(names), None) => {
            for name in names.split(',') {
                let host = work::host(node, name)?;
                if !view.peers.contains_key(&host) {
                    return invalid(format!("{name} is not a member of the cluster"));
                }
                peers.push(host);
            }
        }
        (None, Some(centers)) => {
            for center in centers.split(',') {
                let before = peers.len();
                peers.extend(
                    view.peers.values().filter(|peer| peer.data_center == center).map(|peer| peer.host),
                );
                if peers.len() == before {
                    return invalid(format!("no member is in the data centre {center:?}"));
                }
            }
            if !peers.contains(&node.host()) {
                return invalid(format!("the data centres must include this node's, {}", view.data_center));
            }
        }
    }
    Ok(Some(peers))
}

/// Returns whether a complete repair received records after it had finished with its first peer, which may lack them.
fn has_records_to_pass_on(reports: &[PairReport]) -> bool {
    let has_received =
        |pair: &PairReport| matches!(&pair.result, Some(Ok(done)) if done.outcome.records_received > 0);
    reports.iter().all(|pair| matches!(pair.result, Some(Ok(_))))
        && reports.iter().any(|pair| pair.peer != reports[0].peer && has_received(pair))
}

/// Progress and failures of one operator-started repair.
#[derive(Default)]
struct RepairJob {
    status: RepairStatus,
    started: MonoTime,
    /// The task that runs the repair, once it has been spawned.
    task: Option<TaskHandle>,
    /// Tables that were not repaired, by peer and reason.
    failures: BTreeMap<(String, String), Vec<String>>,
}

impl RepairJob {
    /// Marks the repair as finished. Only the first call sets the outcome.
    fn finish(&mut self, error: Option<String>) {
        if std::mem::replace(&mut self.status.running, false) {
            self.status.error = error;
        }
    }

    fn failed(&mut self, peer: String, why: String, table: String) {
        self.failures.entry((peer, why)).or_default().push(table);
    }

    /// Summarises the failures: each reason once per peer, with the affected tables. `None` if all tables
    /// were repaired.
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

    fn record_progress(&mut self, step: &RepairProgress<'_>, view: &View) {
        (self.status.done, self.status.total) = (step.done, step.total.max(1));
        let Some(pair) = step.pair else { return };
        let peer = view.name_of(pair.peer);
        match &pair.result {
            Some(Ok(outcome)) => {
                add(&mut self.status.all, outcome);
                add(&mut self.peer(peer).counts, outcome);
            }
            Some(Err(error)) => self.failed(peer, error.to_string(), pair.table.to_string()),
            None => self.failed(peer, "the node is down".to_owned(), pair.table.to_string()),
        }
    }

    /// Returns this repair's progress entry for the named peer, inserting it in name order if needed.
    fn peer(&mut self, name: String) -> &mut RepairPeer {
        let peers = &mut self.status.peers;
        let at = peers.binary_search_by(|p| p.peer.cmp(&name)).unwrap_or_else(|at| {
            peers.insert(at, RepairPeer { peer: name, ..RepairPeer::default() });
            at
        });
        &mut peers[at]
    }
}

/// Operator-started repairs of this node, by id.
#[derive(Default)]
pub(super) struct Repairs {
    states: Mutex<BTreeMap<u64, RepairJob>>,
}

impl Repairs {
    /// Handles `repair`: starts a repair in the background and returns its initial status and id.
    pub(super) fn start(
        self: &Arc<Self>,
        node: &Arc<Node>,
        others: &OperatorTasks,
        params: &RepairParams,
    ) -> Result<RepairStatus, AdminError> {
        let scope = RepairScope {
            tables: Some(work::tables(node, &params.scope)?),
            peers: selected_peers(node, params)?,
            primary: params.primary,
            preview: params.preview,
        };

        let mut states = self.states.lock();
        if !make_room(&mut *states, |job| job.status.running) {
            return Err(AdminError::conflict("too many repairs are running; wait for one to finish"));
        }
        // Repairs and maintenance tasks share one id space, so that `tasks` and `cancel` cover both.
        let id = others.next_id();
        let preview = params.preview;
        let started = node.runtime.mono();
        let status = RepairStatus { id, running: true, preview, total: 1, ..RepairStatus::default() };
        states.insert(id, RepairJob { status: status.clone(), started, ..RepairJob::default() });
        drop(states);

        let repairs = Arc::clone(self);
        let repairer = node.repairer.clone();
        let view = node.view();
        let task = async move {
            let progress =
                |step: RepairProgress<'_>| repairs.with(id, |state| state.record_progress(&step, &view));
            let reports = repairer.run_once(&scope, &progress).await;
            if has_records_to_pass_on(&reports) {
                repairer.run_once(&scope, &progress).await;
            }
            repairs.with(id, |state| state.finish(state.error()));
        };

        let task = node.runtime.spawn("repair-manual", Box::pin(task));
        self.with(id, |state| state.task = Some(task));
        Ok(status)
    }

    /// Cancels one repair, or all that are running. Data already transferred is kept.
    pub(super) fn cancel(&self, only: Option<u64>) -> CancelResponse {
        let mut cancelled = 0;
        let is_selected = |status: &RepairStatus| status.running && only.is_none_or(|id| id == status.id);
        for state in self.states.lock().values_mut().filter(|state| is_selected(&state.status)) {
            if let Some(task) = state.task.take() {
                task.abort();
            }
            state.finish(Some("the repair was cancelled; the ranges repaired so far are in sync".to_owned()));
            cancelled += 1;
        }
        CancelResponse { cancelled }
    }

    fn with(&self, id: u64, change: impl FnOnce(&mut RepairJob)) {
        if let Some(state) = self.states.lock().get_mut(&id) {
            change(state);
        }
    }

    /// Returns the status of every operator-started repair, in the form that `nodetool tasks` lists.
    pub(super) fn as_tasks(&self, now: MonoTime) -> Vec<TaskStatus> {
        let task = |RepairJob { status: shown, started: began, .. }: &RepairJob| {
            let share = shown.done as f64 / shown.total.max(1) as f64;
            TaskStatus {
                id: shown.id,
                verb: "repair".to_owned(),
                running: shown.running,
                share,
                eta_s: eta_s(now.since(*began), share).filter(|_| shown.running),
                error: shown.error.clone(),
                ..TaskStatus::default()
            }
        };
        self.states.lock().values().map(task).collect()
    }

    /// Returns the progress of one repair.
    pub(super) fn show(&self, id: u64) -> Result<RepairStatus, AdminError> {
        let status = self.states.lock().get(&id).map(|job| job.status.clone());
        status.ok_or_else(|| AdminError::BadRequest(format!("no repair with id {id}")))
    }

    /// Returns the progress of all repairs.
    pub(super) fn list(&self) -> RepairList {
        RepairList { repairs: self.states.lock().values().map(|job| job.status.clone()).collect() }
    }
}

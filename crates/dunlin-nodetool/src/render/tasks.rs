//! What operators have started.

use super::age;
use dunlin_admin::{Task, TaskList};

pub(super) fn text(TaskList { tasks }: &TaskList) -> String {
    match tasks.is_empty() {
        true => "no task was started since this node was\n".to_owned(),
        false => tasks.iter().map(|task| line(task) + "\n").collect(),
    }
}

/// What it is, and how far.
pub(crate) fn line(Task { id, verb, running, table, share, eta_s, error, .. }: &Task) -> String {
    let state = match (running, error, eta_s) {
        (false, None, _) => "done".to_owned(),
        (false, Some(error), _) => format!("not finished: {error}"),
        (true, Some(_), _) => "being cancelled".to_owned(),
        (true, None, None) => "waiting".to_owned(),
        (true, None, Some(left)) => format!("{table} {:.0} %, {} left", share * 100.0, age(*left)),
    };
    format!("task {id}, {verb}: {}", state.trim_start())
}

//! Record of the file operations that a node's workers waited for, for [`Rule::DISK_WAIT_ON_WORKER`].

use dunlin_check::oracle::{Rule, Violation};
use dunlin_testkit::fs::{FsOperation, FsOperationKind};
use std::backtrace::Backtrace;
use std::collections::BTreeMap;

/// Maximum number of distinct waits that are recorded for one disk.
const WAITS_MAX: usize = 30;
/// Number of calling functions that a report names.
const CALLERS_MAX: usize = 6;

/// Distinct waits of workers for one disk.
#[derive(Default)]
pub struct DiskWaits {
    /// Description of the first wait with each task name, operation and file name without its digits.
    first: BTreeMap<(&'static str, FsOperationKind, String), String>,
}

impl DiskWaits {
    /// Records that the named task is performing `operation` on a worker.
    pub fn record(&mut self, task: &'static str, &FsOperation { kind, path, .. }: &FsOperation<'_>) {
        if self.first.len() < WAITS_MAX {
            let key = (task, kind, path.replace(|c: char| c.is_ascii_digit(), ""));
            self.first.entry(key).or_insert_with(|| {
                format!("task {task:?} waited for {kind:?} of {path:?} on a worker, in {}", callers())
            });
        }
    }

    /// Returns a violation for each distinct wait.
    pub fn violations(&self) -> Vec<Violation> {
        let violation =
            |message: &String| Violation { rule: Rule::DISK_WAIT_ON_WORKER, message: message.clone() };
        self.first.values().map(violation).collect()
    }
}

/// Returns the innermost functions of the node's code on the current stack.
fn callers() -> String {
    let stack = Backtrace::force_capture().to_string();
    let functions = stack.lines().filter_map(|line| Some(line.split_once(": ")?.1));
    let is_of_node = |name: &&str| {
        let name = name.trim_start_matches('<');
        name.starts_with("dunlin_") && !name.starts_with("dunlin_sim") && !name.starts_with("dunlin_testkit")
    };
    functions.filter(is_of_node).take(CALLERS_MAX).collect::<Vec<_>>().join(" < ")
}

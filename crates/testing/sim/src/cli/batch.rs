//! Executes many runs, each on its own thread so that no thread-local state leaks between runs.

use crate::run::{SimPlan, SimReport, run_in};
use dunlin_check::oracle::{Rule, Violation};
use dunlin_testkit::executor::SimWorld;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

/// Stack size of a run's thread, large enough for deeply nested polls in unoptimised builds.
const STACK_BYTES: usize = 32 << 20;
/// Real time between two checks of a run's progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// Number of successive checks without progress after which a run counts as deadlocked.
const STALLED_CHECKS_MAX: u32 = 60;

/// Runs one simulation on a new thread. A panic or a deadlock in a node is reported as a violation; the thread
/// of a deadlocked run is abandoned.
pub fn run_isolated(plan: SimPlan) -> SimReport {
    let world = SimWorld::new(plan.options.seed);
    supervise(&world, PROGRESS_INTERVAL, move |world| run_in(world, &plan))
}

/// Calls `run` on a new thread, and checks every `interval` that `world` makes progress.
pub fn supervise(
    world: &Arc<SimWorld>,
    interval: Duration,
    run: impl FnOnce(&Arc<SimWorld>) -> SimReport + Send + 'static,
) -> SimReport {
    let failed =
        |rule, message| SimReport { violations: vec![Violation { rule, message }], ..SimReport::default() };
    let builder = thread::Builder::new().name(format!("seed {}", world.seed())).stack_size(STACK_BYTES);
    let ((running, ended), shared) = (mpsc::sync_channel::<()>(0), world.clone());
    let handle = builder.spawn(move || {
        let _running = running;
        run(&shared)
    });
    let handle = handle.expect("failed to spawn the simulation thread");
    let (mut polls, mut stalled) = (0, 0);
    while ended.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
        let (before, steps) = (std::mem::replace(&mut polls, world.polls()), world.steps_in_progress());
        stalled = if polls == before && !steps.is_empty() { stalled + 1 } else { 0 };
        if stalled == STALLED_CHECKS_MAX {
            return failed(Rule::DEADLOCK, format!("a step does not end: {}", steps.join("; ")));
        }
    }
    handle.join().unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        let message = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
        failed(Rule::PANIC, format!("panic: {}", message.unwrap_or_default()))
    })
}

/// Runs one simulation per seed on `workers` threads and passes each report to `each` as it completes. Stops
/// early when `each` returns `false`.
pub fn run_all(
    seeds: impl Iterator<Item = u64> + Send,
    workers: usize,
    plan: impl Fn(u64) -> SimPlan + Sync,
    each: impl FnMut(u64, SimReport) -> bool + Send,
) {
    let seeds = Mutex::new(seeds);
    let each = Mutex::new((each, true));
    thread::scope(|scope| {
        for _ in 0..workers.max(1) {
            scope.spawn(|| {
                loop {
                    if !each.lock().1 {
                        return;
                    }
                    let Some(seed) = seeds.lock().next() else { return };
                    let report = run_isolated(plan(seed));
                    let mut each = each.lock();
                    // Discard reports of runs that were still in progress when the callback asked to stop.
                    if each.1 {
                        each.1 = (each.0)(seed, report);
                    }
                }
            });
        }
    });
}

//! Conformance suite for [`Runtime`](dunlin_types::runtime::Runtime) implementations: the production runtime
//! and the simulator's.
//!
//! A failing case panics.

use dunlin_types::runtime::{SharedRuntime, blocking, timeout};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

const SHORT: Duration = Duration::from_millis(2);
/// Timeout that no case should reach, even on a busy machine.
const LONG: Duration = Duration::from_secs(60);

/// Runs all cases. Must be called from a task of `runtime`.
pub async fn run(runtime: &SharedRuntime) {
    sleep_lasts_its_duration_and_the_shorter_one_ends_first(runtime).await;
    task_continues_after_its_handle_is_dropped(runtime).await;
    aborted_task_is_dropped_whether_or_not_it_started(runtime).await;
    yield_lets_other_tasks_run(runtime).await;
    blocking_work_runs_even_if_not_awaited(runtime).await;
    let drawn: Vec<u64> = (0..200).map(|_| runtime.below(3)).collect();
    assert!((0..3).all(|number| drawn.contains(&number)) && drawn.iter().all(|number| *number < 3));
}

async fn sleep_lasts_its_duration_and_the_shorter_one_ends_first(runtime: &SharedRuntime) {
    let before = runtime.mono();
    assert_eq!(timeout(&**runtime, SHORT, runtime.sleep(LONG)).await, None);
    assert!(runtime.mono().since(before) >= SHORT);
    assert_eq!(timeout(&**runtime, LONG, runtime.sleep(Duration::ZERO)).await, Some(()));
}

async fn task_continues_after_its_handle_is_dropped(runtime: &SharedRuntime) {
    let ((done, is_done), sleep) = (oneshot::channel(), runtime.sleep(SHORT));
    let task = async move {
        sleep.await;
        _ = done.send(());
    };
    drop(runtime.spawn("sleeps", Box::pin(task)));
    assert_eq!(timeout(&**runtime, LONG, is_done).await, Some(Ok(())));
}

async fn aborted_task_is_dropped_whether_or_not_it_started(runtime: &SharedRuntime) {
    for head_start in [None, Some(SHORT)] {
        let (held, dropped) = oneshot::channel::<()>();
        let waits = async move {
            let _held = held;
            std::future::pending::<()>().await;
        };
        let task = runtime.spawn("waits", Box::pin(waits));
        if let Some(time) = head_start {
            runtime.sleep(time).await;
        }
        assert!(!task.is_finished());
        task.abort();
        assert!(matches!(timeout(&**runtime, LONG, dropped).await, Some(Err(_))));
        assert!(task.is_finished());
    }
}

async fn yield_lets_other_tasks_run(runtime: &SharedRuntime) {
    let steps = Arc::new(Mutex::new(0));
    let (own, counted) = (runtime.clone(), steps.clone());
    let counts = async move {
        loop {
            *counted.lock() += 1;
            own.yield_now().await;
        }
    };
    let task = runtime.spawn("counts", Box::pin(counts));
    for _ in 0..20 {
        runtime.yield_now().await;
    }
    task.abort();
    // The order of tasks within one event-loop iteration is unspecified.
    assert!((10..=40).contains(&*steps.lock()), "the other task ran {} times during 20 yields", steps.lock());
}

async fn blocking_work_runs_even_if_not_awaited(runtime: &SharedRuntime) {
    assert_eq!(blocking(&**runtime, || 7).await, Some(7));
    let (done, is_done) = oneshot::channel();
    drop(runtime.run_blocking(Box::new(move || _ = done.send(()))));
    assert_eq!(timeout(&**runtime, LONG, is_done).await, Some(Ok(())));
}

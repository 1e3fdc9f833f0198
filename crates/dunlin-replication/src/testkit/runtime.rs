//! What every implementation of the [`Runtime`](dunlin_types::runtime::Runtime) seam has to do, as one suite: the one of real
//! nodes runs it, and the simulator's.
//!
//! A case that fails panics.

use dunlin_types::runtime::{SharedRuntime, blocking, timeout};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

const SHORT: Duration = Duration::from_millis(2);
/// Nothing here takes as long, however busy the machine is.
const LONG: Duration = Duration::from_secs(60);

/// Runs every case, as a task of that runtime.
pub async fn run(runtime: &SharedRuntime) {
    a_sleep_lasts_its_time_and_the_shorter_one_ends_first(runtime).await;
    a_task_runs_on_without_its_handle(runtime).await;
    an_aborted_task_is_dropped_whether_it_has_begun_or_not(runtime).await;
    who_yields_lets_the_others_go_on(runtime).await;
    blocking_work_is_done_though_nobody_waits(runtime).await;
    let drawn: Vec<u64> = (0..200).map(|_| runtime.below(3)).collect();
    assert!((0..3).all(|number| drawn.contains(&number)) && drawn.iter().all(|number| *number < 3));
}

async fn a_sleep_lasts_its_time_and_the_shorter_one_ends_first(runtime: &SharedRuntime) {
    let before = runtime.mono();
    assert_eq!(timeout(&**runtime, SHORT, runtime.sleep(LONG)).await, None);
    assert!(runtime.mono().since(before) >= SHORT);
    assert_eq!(timeout(&**runtime, LONG, runtime.sleep(Duration::ZERO)).await, Some(()));
}

async fn a_task_runs_on_without_its_handle(runtime: &SharedRuntime) {
    let ((done, is_done), sleep) = (oneshot::channel(), runtime.sleep(SHORT));
    let task = async move {
        sleep.await;
        _ = done.send(());
    };
    drop(runtime.spawn("sleeps", Box::pin(task)));
    assert_eq!(timeout(&**runtime, LONG, is_done).await, Some(Ok(())));
}

async fn an_aborted_task_is_dropped_whether_it_has_begun_or_not(runtime: &SharedRuntime) {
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

async fn who_yields_lets_the_others_go_on(runtime: &SharedRuntime) {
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
    // Who is first within a turn is not promised.
    assert!((10..=40).contains(&*steps.lock()), "{} steps beside 20", steps.lock());
}

async fn blocking_work_is_done_though_nobody_waits(runtime: &SharedRuntime) {
    assert_eq!(blocking(&**runtime, || 7).await, Some(7));
    let (done, is_done) = oneshot::channel();
    drop(runtime.run_blocking(Box::new(move || _ = done.send(()))));
    assert_eq!(timeout(&**runtime, LONG, is_done).await, Some(Ok(())));
}

use super::*;
use dunlin_types::runtime::{Clock, Rng, Runtime, timeout};
use dunlin_types::time::{MILLISECOND, SECOND};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

fn world_with_host(seed: u64) -> (Arc<SimWorld>, MachineId, Arc<SimRuntime>) {
    let world = SimWorld::new(seed);
    let host = world.add_host();
    let process = world.start_process(host);
    let runtime = SimRuntime::new(world.clone(), host, process);
    (world, host, runtime)
}

/// Runs tasks on several machines that sleep, wake each other and draw random numbers. Returns the trace hash
/// and a checksum.
fn toy(seed: u64) -> (u64, u64) {
    let world = SimWorld::new(seed);
    let sum = Arc::new(AtomicU64::new(0));
    let notify = Arc::new(Notify::new());
    for _ in 0..3 {
        let host = world.add_host();
        let process = world.start_process(host);
        let runtime = SimRuntime::new(world.clone(), host, process);
        for _ in 0..5 {
            let (runtime, sum, notify) = (runtime.clone(), sum.clone(), notify.clone());
            let task = async move {
                for _ in 0..20 {
                    runtime.sleep(Duration::from_micros(runtime.below(500))).await;
                    sum.fetch_add(runtime.mono().0 ^ runtime.random(), Ordering::Relaxed);
                    notify.notify_one();
                    timeout(&*runtime, Duration::from_micros(300), notify.notified()).await;
                }
            };
            world.spawn(host, "toy", Box::pin(task));
        }
        world.set_drift(host, 1000 * i64::from(host.0));
    }
    let stopped = world.run(SECOND, || false);
    assert_eq!(stopped, SimStopReason::Dead, "all tasks must finish");
    (world.trace().hash(), sum.load(Ordering::Relaxed))
}

#[test]
fn same_seed_produces_the_same_run() {
    for seed in 0..20 {
        assert_eq!(toy(seed), toy(seed), "seed {seed}");
    }
    assert_ne!(toy(1), toy(2));
}

#[test]
fn runtime_passes_the_conformance_suite() {
    for seed in 0..20 {
        let (world, host, runtime) = world_with_host(seed);
        let (runtime, (done, mut is_done)): (dunlin_types::runtime::SharedRuntime, _) =
            (runtime, tokio::sync::oneshot::channel());
        let suite = async move {
            crate::conformance::runtime::run(&runtime).await;
            _ = done.send(());
        };
        world.spawn(host, "suite", Box::pin(suite));
        world.run(SECOND, || false);
        assert_eq!(is_done.try_recv(), Ok(()), "seed {seed}");
    }
}

#[test]
fn sleeps_follow_the_clock_of_the_machine() {
    let (world, host, runtime) = world_with_host(1);
    world.set_drift(host, 100_000);
    let task = runtime.clone();
    world.spawn(
        host,
        "sleeper",
        Box::pin(async move {
            let before = task.mono();
            task.sleep(Duration::from_secs(11)).await;
            assert_eq!(task.mono().since(before), Duration::from_secs(11));
        }),
    );
    assert_eq!(world.run(60 * SECOND, || false), SimStopReason::Dead);
    assert_eq!(world.now(), 10 * SECOND);
}

#[test]
fn ending_a_process_drops_its_tasks_and_disables_its_runtime() {
    let (world, host, runtime) = world_with_host(1);
    let alive = Arc::new(());
    let held = alive.clone();
    let sleeping = runtime.sleep(Duration::from_secs(1));
    world.spawn(
        host,
        "held",
        Box::pin(async move {
            sleeping.await;
            drop(held);
        }),
    );
    world.run(MILLISECOND, || false);
    assert_eq!(Arc::strong_count(&alive), 2);
    assert!(world.end_process(host));
    assert_eq!(Arc::strong_count(&alive), 1);
    assert!(!world.end_process(host));
    assert!(runtime.spawn("late", Box::pin(async {})).is_finished());
    world.start_process(host);
    assert!(runtime.spawn("of the older process", Box::pin(async {})).is_finished());
}

#[test]
fn process_exits_after_the_current_poll() {
    let (world, host, runtime) = world_with_host(1);
    let (dying, steps) = (runtime.clone(), Arc::new(AtomicU64::new(0)));
    let count = steps.clone();
    world.spawn(
        host,
        "dies",
        Box::pin(async move {
            dying.abort_process("told to");
            count.fetch_add(1, Ordering::Relaxed);
            dying.sleep(Duration::from_millis(1)).await;
            count.fetch_add(1, Ordering::Relaxed);
        }),
    );
    let reported = Arc::new(Mutex::new(None));
    let (output, listener) = (reported.clone(), world.clone());
    world.spawn_on_driver("supervisor", async move { *output.lock() = Some(listener.next_exit().await) });
    world.run(SECOND, || false);
    assert_eq!(steps.load(Ordering::Relaxed), 1);
    assert_eq!(*reported.lock(), Some(ProcessExit { host, reason: "told to".into() }));
    assert!(!world.is_up(host));
}

#[test]
fn pause_delays_tasks_while_the_clock_advances() {
    let (world, host, runtime) = world_with_host(1);
    let task = runtime.clone();
    let woke = Arc::new(AtomicU64::new(0));
    let out = woke.clone();
    world.spawn(
        host,
        "paused",
        Box::pin(async move {
            task.sleep(Duration::from_secs(1)).await;
            out.store(task.mono().0, Ordering::Relaxed);
        }),
    );
    world.pause(host, 5 * SECOND);
    world.run(20 * SECOND, || false);
    // The pause delayed even the first poll, so the one-second sleep started after it.
    assert_eq!(woke.load(Ordering::Relaxed), 6 * SECOND);
}

#[test]
fn a_slow_machine_runs_one_poll_at_a_time() {
    let (world, host, runtime) = world_with_host(1);
    world.set_poll_cost(host, MILLISECOND);
    let done = Arc::new(AtomicU64::new(0));
    for _ in 0..10 {
        let (done, world) = (done.clone(), world.clone());
        runtime.spawn("step", Box::pin(async move { _ = done.fetch_max(world.now(), Ordering::Relaxed) }));
    }
    world.run(SECOND, || false);
    assert_eq!(done.load(Ordering::Relaxed), 9 * MILLISECOND);
}

#[test]
fn aborted_task_is_not_polled_again() {
    let (world, _, runtime) = world_with_host(1);
    let task_runtime = runtime.clone();
    let handle = runtime.spawn(
        "aborted",
        Box::pin(async move {
            task_runtime.sleep(Duration::from_secs(1)).await;
            panic!("an aborted task must not resume");
        }),
    );
    world.run(MILLISECOND, || false);
    assert!(!handle.is_finished());
    handle.abort();
    assert!(handle.is_finished());
    world.run(10 * SECOND, || false);
}

#[test]
fn closing_the_world_drops_all_tasks() {
    let (world, host, runtime) = world_with_host(1);
    let held = Arc::new(());
    let (inner, task_runtime) = (held.clone(), runtime.clone());
    world.spawn(
        host,
        "circle",
        Box::pin(async move {
            let _inner = inner;
            let _runtime = task_runtime;
            std::future::pending::<()>().await;
        }),
    );
    world.run(MILLISECOND, || false);
    world.close();
    assert_eq!(Arc::strong_count(&held), 1);
}

#[test]
fn buggify_never_triggers_until_enabled() {
    let (world, _, runtime) = world_with_host(3);
    assert!((0..1000).all(|_| !runtime.buggify("point")));
    world.set_buggify(true);
    let names = ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "k", "l"];
    assert!(names.iter().any(|name| (0..1000).any(|_| runtime.buggify(name))));
}

/// Names of the steps that have run, in order.
type StepLog = Arc<Mutex<Vec<&'static str>>>;

fn logs(log: &StepLog, name: &'static str) -> BoxFuture<'static, ()> {
    let log = log.clone();
    Box::pin(async move { log.lock().push(name) })
}

#[test]
fn preemption_runs_other_threads_and_clients_but_not_the_same_worker_or_faults() {
    let (world, _, main) = world_with_host(1);
    let log = StepLog::default();
    let (inner, runtime, steps) = (world.clone(), main.clone(), log.clone());
    let task = async move {
        runtime.spawn("same worker", logs(&steps, "same worker"));
        inner.spawn_on_driver("fault", logs(&steps, "fault"));
        inner.spawn_client("client", logs(&steps, "client"));
        runtime.of_worker(1).spawn("other worker", logs(&steps, "other worker"));
        let blocking = steps.clone();
        drop(runtime.run_blocking(Box::new(move || blocking.lock().push("blocking"))));
        for _ in 0..100 {
            runtime.preemption_point("point");
        }
        steps.lock().push("resumed");
    };
    main.spawn("preempted", Box::pin(task));
    world.run(SECOND, || false);
    let mut log = log.lock();
    log[..3].sort_unstable();
    log[4..].sort_unstable();
    assert_eq!(*log, ["blocking", "client", "other worker", "resumed", "fault", "same worker"]);
    let PreemptionCounts { reached, suspended, interleaved } = world.preemptions()["point"];
    assert!(reached == 100 && (1..=2).contains(&interleaved) && (interleaved..100).contains(&suspended));
}

#[test]
fn suspended_step_ends_before_its_task_or_process_does() {
    for aborts_process in [false, true] {
        let (world, host, main) = world_with_host(1);
        let (log, own) =
            (StepLog::default(), Arc::new(Mutex::new(None::<dunlin_types::runtime::TaskHandle>)));
        let (inner, runtime, steps, handle) = (world.clone(), main.clone(), log.clone(), own.clone());
        let task = async move {
            let (other, aborted) = (runtime.of_worker(1), steps.clone());
            let abort = async move {
                if aborts_process {
                    other.abort_process("told to");
                } else if let Some(task) = &*handle.lock() {
                    task.abort();
                }
                aborted.lock().push("aborted");
            };
            runtime.of_worker(1).spawn("aborts", Box::pin(abort));
            for _ in 0..100 {
                runtime.preemption_point("point");
            }
            steps.lock().push(if inner.is_up(host) { "resumed" } else { "resumed after the exit" });
            runtime.yield_now().await;
            steps.lock().push("polled again");
        };
        *own.lock() = Some(main.spawn("preempted", Box::pin(task)));
        world.run(SECOND, || false);
        assert_eq!(*log.lock(), ["aborted", "resumed"]);
        assert_eq!(world.is_up(host), !aborts_process);
    }
}

#[test]
fn blocking_work_runs_in_any_order_and_completes_later() {
    let (world, _, runtime) = world_with_host(1);
    let (ran, completed) = (Arc::new(Mutex::new(Vec::new())), Arc::new(Mutex::new(Vec::new())));
    for number in 0..20 {
        let (ran, completed) = (ran.clone(), completed.clone());
        let done = runtime.run_blocking(Box::new(move || ran.lock().push(number)));
        let wait = async move {
            done.await;
            completed.lock().push(number);
        };
        runtime.spawn("waits", Box::pin(wait));
    }
    world.run(SECOND, || false);
    let (ran, completed) = (ran.lock(), completed.lock());
    assert_eq!((ran.len(), completed.len()), (20, 20));
    assert!(!ran.is_sorted() && *ran != *completed, "{ran:?} {completed:?}");
}

#[test]
fn blocking_work_does_not_run_after_a_crash() {
    let (world, host, runtime) = world_with_host(1);
    let before = runtime.run_blocking(Box::new(|| panic!("the process has ended")));
    world.end_process(host);
    world.start_process(host);
    let after = runtime.run_blocking(Box::new(|| panic!("the process has ended")));
    let log = StepLog::default();
    let done = logs(&log, "returned");
    world.spawn_on_driver("operator", async move {
        before.await;
        after.await;
        done.await;
    });
    world.run(SECOND, || false);
    assert_eq!(*log.lock(), ["returned"]);
}

#[test]
fn hung_disk_holds_blocking_work_while_the_workers_continue() {
    let (world, host, runtime) = world_with_host(1);
    world.hang_disk(host);
    let mut work = runtime.run_blocking(Box::new(|| ()));
    assert_eq!(world.block_on(timeout(&*runtime, Duration::from_secs(60), &mut work)), None);

    let task = world.spawn(host, "worker", Box::pin(async {}));
    world.block_on(world.sleep(MILLISECOND));
    assert!(world.is_finished(task));

    world.resume_disk(host);
    assert_eq!(world.block_on(timeout(&*runtime, Duration::from_secs(1), work)), Some(()));
}

#[test]
fn stuttering_machine_runs_only_between_its_pauses() {
    let (world, host, runtime) = world_with_host(1);
    world.stutter(host, 900 * MILLISECOND, 100 * MILLISECOND, 2);
    let times = Arc::new(Mutex::new(Vec::new()));
    let recorded = times.clone();
    let task = async move {
        for _ in 0..3 {
            recorded.lock().push(runtime.mono().0 / MILLISECOND);
            runtime.sleep(Duration::from_millis(200)).await;
        }
    };
    world.spawn(host, "worker", Box::pin(task));

    world.run(5 * SECOND, || false);
    assert_eq!(*times.lock(), [900, 1900, 2100]);
}

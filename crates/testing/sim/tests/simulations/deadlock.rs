//! Test of the detection of deadlocks.

use dunlin_check::oracle::Rule;
use dunlin_sim::cli::supervise;
use dunlin_sim::run::SimReport;
use dunlin_testkit::executor::SimWorld;
use dunlin_types::time::SECOND;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

#[test]
fn preemption_point_under_a_lock_is_reported() {
    let report = supervise(&SimWorld::new(1), Duration::from_millis(2), |world| {
        let (host, lock) = (world.add_host(), Arc::new(Mutex::new(())));
        world.start_process(host);
        let inner = world.clone();
        let holder = async move {
            let (_held, wanted) = (lock.lock(), lock.clone());
            inner.spawn_on_worker(host, 1, "waiter", Box::pin(async move { drop(wanted.lock()) }));
            for _ in 0..100 {
                inner.preempt(host, "under_lock");
            }
        };
        world.spawn(host, "holder", Box::pin(holder));
        world.run(SECOND, || false);
        SimReport::default()
    });
    assert_eq!(Vec::from_iter(report.violations.iter().map(|v| v.rule)), [Rule::DEADLOCK]);
}

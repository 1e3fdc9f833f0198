//! Tests of admission control: ordering, fairness and rejection.

use super::{TestNode, run};
use crate::text::TextSession;
use dunlin_query::ClientSettings;
use dunlin_query::limits::admission::{Admission, AdmissionPermit, AdmissionSettings};
use dunlin_query::limits::concurrency_limit::ConcurrencyLimitSettings;
use dunlin_query::limits::statement_class::StatementClass;
use dunlin_types::runtime::SharedRuntime;
use dunlin_types::{Consistency, ErrorCode, MonoTime};
use std::sync::{Arc, Mutex};
use std::time::Duration;

const LONG: Duration = Duration::from_secs(30);

async fn admission(permits: usize, queue: usize, wait: Duration) -> (Arc<Admission>, SharedRuntime) {
    let runtime = TestNode::start().await.services.runtime().clone();
    let limit =
        ConcurrencyLimitSettings { floor: permits, ceiling: permits, target: Duration::from_millis(100) };
    (Admission::new(runtime.clone(), AdmissionSettings { limit, queue, wait }, 1), runtime)
}

/// Yields until all runnable tasks have made progress.
async fn run_pending_tasks() {
    for _ in 0..20 {
        tokio::task::yield_now().await;
    }
}

/// Queues one request per entry of `connections` while the only permit is taken, then releases the permits
/// one at a time. Returns the order in which the connections were served.
async fn order(admission: &Arc<Admission>, connections: &[u64]) -> Vec<u64> {
    let first = admission
        .acquire(99, StatementClass::default(), LONG)
        .await
        .unwrap_or_else(|_| panic!("a permit is free"));
    let served: Arc<Mutex<Vec<(u64, Option<AdmissionPermit>)>>> = Arc::default();
    let tasks: Vec<_> = connections
        .iter()
        .map(|&connection| {
            let (admission, served) = (Arc::clone(admission), Arc::clone(&served));
            tokio::spawn(async move {
                if let Ok(permit) = admission.acquire(connection, StatementClass::default(), LONG).await {
                    served.lock().unwrap().push((connection, Some(permit)));
                }
            })
        })
        .collect();
    run_pending_tasks().await;
    drop(first);
    loop {
        run_pending_tasks().await;
        let permit = served.lock().unwrap().last_mut().and_then(|(_, permit)| permit.take());
        match permit {
            Some(permit) => drop(permit),
            None => break,
        }
    }
    for task in tasks {
        task.await.unwrap();
    }
    let served = served.lock().unwrap();
    served.iter().map(|(connection, _)| *connection).collect()
}

#[test]
fn connections_are_served_round_robin() {
    run(async {
        let (admission, _) = admission(1, 100, LONG).await;
        assert_eq!(order(&admission, &[1, 1, 1, 1, 2, 2, 3]).await, [1, 2, 3, 1, 2, 1, 1]);
        assert_eq!(admission.stats().in_flight, 0);
        assert_eq!(admission.stats().rejected, 0);
    });
}

#[test]
fn longest_queue_is_evicted_when_full() {
    run(async {
        let (admission, _) = admission(1, 3, LONG).await;
        // Connection 1's third request is evicted for connection 2, whose second request finds no longer
        // queue to evict from.
        assert_eq!(order(&admission, &[1, 1, 1, 2, 2]).await, [1, 2, 1]);
        assert_eq!(admission.stats().rejected, 2);
        assert_eq!(admission.stats().waiting, 0);
    });
}

#[test]
fn timed_out_wait_is_rejected_with_retry_delay() {
    run(async {
        let (admission, _) = admission(1, 100, LONG).await;
        let permit = admission.acquire(1, StatementClass::default(), LONG).await;
        assert!(permit.is_ok());
        let rejected = admission
            .acquire(2, StatementClass::default(), Duration::from_millis(20))
            .await
            .err()
            .expect("no permit is released, so the wait times out");
        assert!(
            rejected.retry_after >= Some(Duration::from_millis(20))
                && rejected.retry_after <= Some(Duration::from_secs(2))
        );
        drop(permit);
        assert!(admission.acquire(2, StatementClass::default(), LONG).await.is_ok());
    });
}

#[test]
fn timed_out_waiter_frees_its_place_in_the_queue() {
    run(async {
        let (admission, _) = admission(1, 2, LONG).await;
        let permit = admission.acquire(1, StatementClass::default(), LONG).await;
        for connection in [2, 3] {
            assert!(
                admission
                    .acquire(connection, StatementClass::default(), Duration::from_millis(1))
                    .await
                    .is_err()
            );
        }
        assert_eq!((admission.stats().waiting, admission.stats().rejected), (0, 2));
        assert!(admission.try_shed(4).is_none(), "the queue has room");
        drop(permit);
        assert_eq!(order(&admission, &[3, 2]).await, [3, 2]);
    });
}

#[test]
fn cancelled_waiters_leak_no_state() {
    run(async {
        let (admission, _) = admission(1, 100, LONG).await;
        let permit = admission.acquire(1, StatementClass::default(), LONG).await;
        let waiting: Vec<_> = (0..5)
            .map(|connection| {
                let admission = Arc::clone(&admission);
                tokio::spawn(async move {
                    admission.acquire(connection, StatementClass::default(), LONG).await.map(drop)
                })
            })
            .collect();
        run_pending_tasks().await;
        assert_eq!(admission.stats().waiting, 5);
        for task in &waiting[..4] {
            task.abort();
        }
        run_pending_tasks().await;
        drop(permit);
        run_pending_tasks().await;
        assert!(waiting[4].is_finished());
        let stats = admission.stats();
        assert_eq!((stats.in_flight, stats.waiting), (0, 0));
    });
}

#[test]
fn statement_is_shed_without_parsing_when_overloaded() {
    run(async {
        let limit = ConcurrencyLimitSettings { floor: 1, ceiling: 1, target: Duration::from_millis(100) };
        let admission = AdmissionSettings { limit, queue: 0, wait: LONG };
        let node = TestNode::with(ClientSettings { admission, ..ClientSettings::default() }).await;
        let mut session = TextSession::new(Arc::clone(&node.services));
        assert!(session.entrance.arrive("SELECT nonsense").is_ok(), "a permit is free");
        let permit = node.services.admission.acquire(1, StatementClass::default(), LONG).await;
        assert!(permit.is_ok());
        let rejected = crate::text::reply::error_reply(
            session.entrance.arrive("  SELECT nonsense").expect_err("no permit is free"),
        );
        assert_eq!(rejected.code(), Some(ErrorCode::Overloaded));
        assert!(String::from_utf8_lossy(&rejected.to_bytes()).contains("applied=no"));
        for other in ["CONSISTENCY ONE", "USE dunlin", "SHOW VERSION", "-- a comment\nSELECT 1", ""] {
            assert!(session.entrance.arrive(other).is_ok(), "{other}");
        }
        drop(permit);
        assert_eq!(session.execute("SELECT * FROM kv WHERE key = 'a'").await.code(), None);
    });
}

/// Takes permits for writes at `level` until one is refused.
async fn take_all(admission: &Arc<Admission>, level: Consistency) -> Vec<AdmissionPermit> {
    let mut permits = Vec::new();
    while let Ok(permit) = admission.acquire(1, StatementClass::of_writes(level), Duration::ZERO).await {
        permits.push(permit);
    }
    permits
}

#[test]
fn slow_statements_lower_and_fill_only_the_limit_of_their_class() {
    run(async {
        let runtime = TestNode::start().await.services.runtime().clone();
        let admission = Admission::new(runtime, ClientSettings::default().admission, 1);
        let slow = take_all(&admission, Consistency::All).await;
        for sample in 0..21 * 27 {
            slow[0].record_latency(MonoTime(sample * 5_000_000), Duration::from_secs(5));
        }
        assert_eq!(admission.stats().limit, 64);

        assert!(admission.try_shed(1).is_none());
        assert_eq!(take_all(&admission, Consistency::Quorum).await.len(), 1024);
    });
}

#[test]
fn one_class_cannot_take_all_permits_of_the_node() {
    run(async {
        let (admission, _) = admission(64, 100, LONG).await;
        let slow = take_all(&admission, Consistency::All).await;
        let others = take_all(&admission, Consistency::Quorum).await;
        assert_eq!((slow.len(), others.len()), (56, 8));
    });
}

#[test]
fn one_class_cannot_keep_the_whole_queue() {
    run(async {
        let (admission, _) = admission(1, 4, LONG).await;
        let permit = take_all(&admission, Consistency::All).await;
        let queue = |connection, level| {
            let admission = Arc::clone(&admission);
            tokio::spawn(async move {
                admission.acquire(connection, StatementClass::of_writes(level), LONG).await.is_ok()
            })
        };
        let _slow = [1, 2, 3, 4].map(|connection| queue(connection, Consistency::All));
        run_pending_tasks().await;
        let other = queue(5, Consistency::Quorum);
        run_pending_tasks().await;

        drop(permit);
        assert!(other.await.unwrap());
    });
}

#[test]
fn queued_statements_do_not_get_others_of_their_connection_shed() {
    run(async {
        let (admission, _) = admission(64, 1, LONG).await;
        let _slow = take_all(&admission, Consistency::All).await;
        let shared = Arc::clone(&admission);
        let _queued = tokio::spawn(async move {
            shared.acquire(1, StatementClass::of_writes(Consistency::All), LONG).await.is_ok()
        });
        run_pending_tasks().await;
        assert_eq!(admission.stats().waiting, 1);

        assert!(admission.try_shed(1).is_none());
        assert!(admission.acquire(1, StatementClass::of_writes(Consistency::Quorum), LONG).await.is_ok());
    });
}

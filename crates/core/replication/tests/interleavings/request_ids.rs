//! Concurrent attempts of one write change the idempotency cache as if one had followed the other.

#[path = "../../src/coordinator/idempotency_cache.rs"]
mod idempotency_cache;
#[path = "../../src/coordinator/request_state.rs"]
mod request_state;

use crate::TABLE;
use crate::message::WriteMark;
use dunlin_testkit::loom_sync::{Mutex, MutexGuard, model, spawn};
use dunlin_types::{Key, Micros};
use idempotency_cache::{IdempotencyCache, WriteName};
use request_state::RequestEvent;
use std::sync::Arc;

const MARK: WriteMark = WriteMark::Time(Micros(10));

/// Otherwise a retry would be applied again, and would overwrite the later value.
#[test]
fn write_that_one_attempt_applied_never_counts_as_superseded() {
    model(3, || {
        let (cache, name) =
            (Arc::new(IdempotencyCache::new(9)), WriteName::new([1; 16], TABLE, &Key::new("k").unwrap()));
        let same_cache = cache.clone();
        let applied =
            spawn(move || same_cache.change(name, |state| state.apply(RequestEvent::Applied(MARK))));
        cache.change(name, |state| state.apply(RequestEvent::Stored { mark: MARK, later: Some(Micros(50)) }));
        applied.join().unwrap();
        assert_eq!(cache.get(name), Some(MARK));
    });
}

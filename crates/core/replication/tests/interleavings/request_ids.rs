//! Concurrent attempts of one write change the idempotency cache as if one had followed the other.

#[path = "../../src/coordinator/idempotency_cache.rs"]
mod idempotency_cache;

use crate::TABLE;
use crate::message::{IdempotentWrite, WriteMark};
use dunlin_testkit::loom_sync::{Mutex, MutexGuard, model, spawn};
use dunlin_types::{Key, Micros};
use idempotency_cache::IdempotencyCache;
use std::sync::Arc;

const WRITE: IdempotentWrite = IdempotentWrite { id: [1; 16], mark: WriteMark::Time(Micros(10)) };

/// Otherwise a retry would be applied again, and would overwrite the later value.
#[test]
fn write_that_one_attempt_applied_never_counts_as_superseded() {
    model(3, || {
        let (cache, key) = (Arc::new(IdempotencyCache::new(9)), Key::new("k").unwrap());
        let (same_cache, same_key) = (cache.clone(), key.clone());
        let applied = spawn(move || same_cache.record(WRITE, TABLE, &same_key));
        cache.record_with_conflict(WRITE, TABLE, &key, Some(Micros(50)));
        applied.join().unwrap();
        assert_eq!(cache.get(WRITE.id, TABLE, &key), Some(WRITE));
    });
}

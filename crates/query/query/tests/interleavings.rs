//! Loom model check of the limits that workers share, using the production source files.
#![allow(clippy::unwrap_used, dead_code)]

#[path = "../src/limits/budget.rs"]
mod budget;
#[path = "../src/limits/quota.rs"]
mod quota;

use budget::{Budget, BudgetReservation};
use dunlin_testkit::loom_sync::{model, spawn};
use loom::sync::atomic;
use quota::Quota;
use std::sync::Arc;

#[test]
fn saturating_reservation_takes_no_more_than_it_needs() {
    model(3, || {
        let budget = Arc::new(Budget::new(10));
        let other = budget.reserve(8).unwrap();
        let releasing = spawn(move || drop(other));
        let mut own = BudgetReservation::empty(&budget);
        own.resize_saturating(4);
        releasing.join().unwrap();
        assert!(budget.reserve(6).is_some() && budget.reserve(9).is_none());
        drop(own);
        assert!(budget.reserve(10).is_some() && budget.reserve(11).is_none());
    });
}

#[test]
fn last_places_of_a_quota_are_lent_to_one_worker() {
    model(3, || {
        // Each worker has two places, and borrows the other four at once.
        let mut own = Quota::new(8, 2);
        let mut other = own.for_worker();
        let borrowing = spawn(move || other.has_room(2));
        assert_ne!(own.has_room(2), borrowing.join().unwrap());
    });
}

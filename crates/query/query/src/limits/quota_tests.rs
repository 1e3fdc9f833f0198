//! Tests of the division of a limit among workers.

use crate::limits::quota::{BORROW, Quota};

/// Takes places until the quota allows no more, and returns their number.
fn fill(quota: &mut Quota) -> usize {
    (0..).find(|used| !quota.has_room(*used)).unwrap()
}

#[test]
fn workers_together_get_the_limit_and_each_gets_its_share() {
    for (limit, workers, first, others) in
        [(8192, 1, 8192, 0), (8192, 32, 4224, 128), (101, 2, 76, 25), (5, 4, 2, 1), (2, 4, 1, 1)]
    {
        let mut main = Quota::new(limit, workers);
        assert_eq!(fill(&mut main), first, "{limit} for {workers}");
        for _ in 1..workers {
            assert_eq!(fill(&mut main.for_worker()), others, "{limit} for {workers}");
        }
    }
}

#[test]
fn places_that_are_no_longer_used_go_to_other_workers() {
    let mut main = Quota::new(1000, 2);
    let mut other = main.for_worker();
    assert_eq!(fill(&mut main), 750);
    main.release(400);
    assert_eq!(fill(&mut other), 600 - BORROW);
    main.release(0);
    assert_eq!(fill(&mut other), 750);
}

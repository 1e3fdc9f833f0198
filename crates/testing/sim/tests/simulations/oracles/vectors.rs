//! The check of vector searches.

use dunlin_sim::workload::vectors::{PossiblePoints, is_possible};

#[test]
fn stale_missing_and_unordered_rows_are_detected() {
    let row = |acknowledged| PossiblePoints { acknowledged, ..PossiblePoints::default() };
    let unsure = PossiblePoints { unknown: [None].into(), ..row(Some(15)) };
    let rows = [row(Some(10)), row(Some(20)), row(None), unsure];
    let check = |found: &[(u64, u64)]| {
        is_possible(&Vec::from_iter(found.iter().map(|(id, x)| (Some(*id), Some(*x)))), &rows, 0, 2)
    };
    assert!(check(&[(0, 10), (1, 20)]) && check(&[(0, 10), (3, 15)]));
    assert!(!check(&[(0, 10)]) && !check(&[(3, 15), (1, 20)]) && !check(&[(1, 20), (0, 10)]));
    assert!(!check(&[(2, 5), (0, 10)]) && !check(&[(0, 10), (1, 11)]));
}

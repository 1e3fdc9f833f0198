//! Tests of doubling the vnodes.

use crate::ring::{bootstrap, grow, join, loads, member_in, primaries};
use dunlin_ring::{Layout, Placement};
use dunlin_types::limits::VNODES_MAX;
use dunlin_types::schema::Replication;

const THREE: Replication = Replication::Simple(3);

/// Each doubling follows a join, which has made the repetitions in the list of owners differ.
#[test]
fn every_token_keeps_its_replicas_through_repeated_doublings() {
    let mut layout = grow(&bootstrap(8), 1..5);
    for number in 10..15 {
        layout = join(&layout, vec![member_in(number, &format!("r{}", number % 2), "dc1")]);
        let doubled = layout.with_doubled_vnodes().unwrap();
        let placement = Placement::new(&doubled, &THREE);
        for vnode in doubled.vnodes.iter() {
            let token = doubled.range_of(vnode).last;
            assert_eq!(placement.replicas(vnode), layout.replicas(token, &THREE));
            assert_eq!(doubled.owner(vnode), layout.owner(layout.vnode_of(token)));
            assert!(doubled.walk(token).eq(layout.walk(token)));
        }
        layout = Layout::decode(&doubled.encode()).unwrap();
        assert_eq!(layout.doublings, doubled.doublings);
    }
}

#[test]
fn next_change_balances_the_doubled_ring() {
    let mut layout = grow(&bootstrap(32), 1..12);
    for _ in 0..4 {
        layout = layout.with_doubled_vnodes().unwrap();
    }
    let grown = grow(&layout, [20]);
    let (owned, loads) = (primaries(&grown), loads(&grown, &THREE));
    assert!(owned.iter().max().unwrap() - owned.iter().min().unwrap() <= 1, "{owned:?}");
    let mean = loads.iter().sum::<u32>() / loads.len() as u32;
    assert!(loads.iter().all(|load| load.abs_diff(mean) <= mean / 4), "{loads:?}");
}

#[test]
fn largest_ring_is_not_doubled() {
    assert_eq!(bootstrap(VNODES_MAX).with_doubled_vnodes().unwrap_err().0, 2 * VNODES_MAX);
}

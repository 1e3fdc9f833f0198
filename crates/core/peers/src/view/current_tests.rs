//! Tests of the workers' copies of the view, and of the reports of newer layouts.

use crate::view::current::Views;
use crate::view::{View, ViewParts};
use dunlin_ring::LayoutStamp;
use dunlin_types::HostId;
use std::sync::Arc;

fn view(revision: u32) -> View {
    let parts = ViewParts {
        me: HostId([1; 16]),
        data_center: "dc1".to_owned(),
        layouts: Vec::new(),
        read_version: 0,
        missed: Default::default(),
        schema: Arc::default(),
        alive: Default::default(),
        not_serving: Default::default(),
        addresses: Default::default(),
    };
    let mut view = View::build(parts, None);
    view.revision = revision;
    view
}

#[test]
fn worker_has_its_own_copy_of_the_view_that_any_worker_published_last() {
    let main = Views::new(view(1));
    let (one, other) = (main.for_worker(), main.for_worker());
    let first = one.load();
    assert!(Arc::ptr_eq(&first, &one.load()), "the copy is kept until the view changes");
    assert!(!Arc::ptr_eq(&first, &main.load()) && !Arc::ptr_eq(&first.schema, &other.load().schema));
    other.set(view(2));
    assert_eq!([&main, &one, &other].map(|views| views.peek().revision), [2; 3]);
}

fn stamp(version: u64) -> LayoutStamp {
    LayoutStamp { version, digest: 0 }
}

/// Returns a view with the given newest layout, which reads from layout 3.
fn view_of_layout(version: u64) -> View {
    let mut view = view(1);
    (view.fence.newest, view.fence.read) = (stamp(version), 3);
    view
}

#[test]
fn node_is_behind_until_it_has_the_highest_reported_layout() {
    let (views, peer) = (Views::new(view_of_layout(4)), HostId([2; 16]));
    views.report(peer, stamp(4));
    assert!(!views.is_behind());
    views.report(peer, stamp(6));
    // A delayed message.
    views.report(peer, stamp(5));
    views.set(view_of_layout(5));
    assert!(views.is_behind());
    views.set(view_of_layout(6));
    assert!(!views.is_behind());
}

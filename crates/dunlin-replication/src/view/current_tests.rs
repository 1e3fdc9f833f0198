//! Tests of the workers' copies of the view.

use crate::view::current::Views;
use crate::view::{View, ViewParts};
use dunlin_types::HostId;
use std::sync::Arc;

fn view(revision: u32) -> View {
    let parts = ViewParts {
        me: HostId([1; 16]),
        data_center: "dc1".to_owned(),
        layouts: Vec::new(),
        read_version: 0,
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

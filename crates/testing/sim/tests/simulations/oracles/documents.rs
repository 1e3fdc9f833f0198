//! Histories of one document: its objects and siblings.

use super::places::{TERMS, read, upsert};
use dunlin_check::oracle::Rule;
use dunlin_sim::oracle::documents::check_documents;
use dunlin_sim::oracle::places::Place::{Document, Leaf, Object};
use dunlin_sim::oracle::places::*;

/// Returns a write that sets and changes these places.
fn patch(invoked: u64, places: &[Place]) -> PlacedWrite {
    PlacedWrite { sets: places.into(), ..upsert(invoked, places) }
}

/// Returns the verdict on a read of these siblings, each given by its members below the root.
fn verdict(writes: &[PlacedWrite], siblings: &[&[(&'static str, Option<usize>)]]) -> Option<Rule> {
    let leaves = siblings.iter().copied().flatten().filter_map(|(path, id)| Some(((*id)?, Leaf(path))));
    let documents =
        siblings.iter().map(|members| members.iter().copied().chain([("", None)]).collect()).collect();
    let read = PlacedRead { documents, ..read(100, &Vec::from_iter(leaves)) };
    let history = PlaceHistory { writes: writes.into(), reads: vec![read] };
    check_documents(&history, TERMS).first().map(|violation| violation.rule)
}

#[test]
fn empty_object_stays_until_it_is_removed() {
    let created = patch(10, &[Object(""), Object("/a")]);
    let removed = [created.clone(), upsert(30, &[Leaf("/a"), Object("/a")])];
    assert_eq!(verdict(&removed[..1], &[&[("/a", None)]]), None);
    assert_eq!(verdict(&[created], &[&[]]), Some(Rule::ELEMENT_LOST));
    assert_eq!(verdict(&removed, &[&[]]), None);
    assert_eq!(verdict(&removed, &[&[("/a", None)]]), Some(Rule::ELEMENT_RESURRECTED));
}

#[test]
fn siblings_differ_only_in_a_conflict() {
    let writes = [patch(10, &[Object(""), Leaf("/a"), Leaf("/ab")]), patch(12, &[Object(""), Leaf("/a")])];
    let (first, second, other) = (("/a", Some(0)), ("/a", Some(1)), ("/ab", Some(0)));
    assert_eq!(verdict(&writes, &[&[first, other], &[second, other]]), None);
    assert_eq!(verdict(&writes, &[&[first, other], &[second]]), Some(Rule::FALSE_SIBLINGS));
    assert_eq!(verdict(&writes, &[&[second, other], &[second, other]]), Some(Rule::FALSE_SIBLINGS));
}

#[test]
fn concurrent_puts_are_read_as_they_were_written() {
    let [puts, patches] = [&[Document][..], &[]].map(|whole| {
        [(10, "/a"), (12, "/ab")].map(|(at, path)| patch(at, &[whole, &[Object(""), Leaf(path)]].concat()))
    });
    let (first, second) = (("/a", Some(0)), ("/ab", Some(1)));
    assert_eq!(verdict(&puts, &[&[first], &[second]]), None);
    assert_eq!(verdict(&puts, &[&[first, second]]), Some(Rule::ELEMENT_LOST));
    assert_eq!(verdict(&patches, &[&[first, second]]), None);
    assert_eq!(verdict(&patches, &[&[first], &[second]]), Some(Rule::FALSE_SIBLINGS));
}

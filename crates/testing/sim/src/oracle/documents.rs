//! Checker for documents. Their leaves are [places](super::places), and their objects and siblings must follow from those.

use super::places::{Place, PlaceCheck, PlaceHistory, ShownDocument, check_reads};
use dunlin_check::oracle::{CheckAssumptions, Rule, Violation, WriteId};
use std::collections::BTreeSet;

/// Returns whether the member with the JSON pointer `path` is the member `outer`, or lies below it.
pub(crate) fn is_within(path: &str, outer: &str) -> bool {
    path.strip_prefix(outer).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Checks a history, and returns at most one violation for each read.
pub fn check_documents(history: &PlaceHistory, terms: CheckAssumptions) -> Vec<Violation> {
    check_reads(history, terms, |check| check_objects(check).or_else(|| check_siblings(check)))
}

/// Checks that the read shows every object that must remain, and no other than those that may.
fn check_objects(check: &PlaceCheck<'_>) -> Option<Violation> {
    let members = check.read.documents.iter().flatten();
    let shown: BTreeSet<&str> = members.filter(|(_, leaf)| leaf.is_none()).map(|(path, _)| *path).collect();

    for (write, place) in check.cells() {
        if matches!(place, Place::Object(path) if !shown.contains(path)) && check.is_required(write, place) {
            let detail = format!("no write has seen {place:?} of {write:?}, but it is missing");
            return check.fail(Rule::ELEMENT_LOST, &detail);
        }
    }

    // A member implies the objects around it.
    let may_remain = |object: &str| {
        check
            .read
            .cells
            .iter()
            .any(|cell| matches!(cell.1, Place::Leaf(path) if path != object && is_within(path, object)))
            || check.cells().any(|(write, place)| {
                matches!(place, Place::Object(path) if is_within(path, object))
                    && check.removal(write, place).is_none()
            })
    };
    let removed = shown.into_iter().find(|object| !may_remain(object))?;
    check.fail(
        Rule::ELEMENT_RESURRECTED,
        &format!("the object {removed:?} was removed or never written, but is"),
    )
}

/// Checks that siblings differ, and only by concurrent puts of the document or in members that have several values.
fn check_siblings(check: &PlaceCheck<'_>) -> Option<Violation> {
    let documents = &check.read.documents;
    if BTreeSet::from_iter(documents).len() < documents.len() {
        return check.fail(Rule::FALSE_SIBLINGS, "two siblings are equal");
    }

    let remains =
        |(write, place): &(_, Place)| *place == Place::Document && check.removal(*write, *place).is_none();
    let puts: Vec<WriteId> = check.cells().filter(remains).map(|((id, _), _)| id).collect();
    let mixes_puts = |document: &ShownDocument| {
        puts.iter().filter(|id| document.values().any(|leaf| *leaf == Some(**id))).count() > 1
    };
    if documents.iter().any(mixes_puts) {
        return check.fail(Rule::ELEMENT_LOST, "a sibling mixes two puts of the document");
    }
    if puts.len() > 1 {
        return None;
    }

    let values = |path: &'static str| documents.iter().filter_map(move |document| document.get(path));
    let paths: BTreeSet<&'static str> = documents.iter().flat_map(ShownDocument::keys).copied().collect();
    let conflicts = Vec::from_iter(paths.iter().filter(|path| BTreeSet::from_iter(values(path)).len() > 1));
    let is_false = |path: &&&'static str| {
        values(path).count() < documents.len() && !conflicts.iter().any(|outer| is_within(path, outer))
    };
    let path = paths.iter().find(is_false)?;
    check.fail(Rule::FALSE_SIBLINGS, &format!("the siblings differ in {path:?} without a conflict"))
}

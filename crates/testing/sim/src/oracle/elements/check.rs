//! Compares the result of each query with the model of the elements.

use super::history::{ElementCondition, ElementHistory, ElementRead, ElementResult, ElementRow};
use super::model::{ElementAssumptions, ModelElement};
use dunlin_check::oracle::{KeyId, Rule, TableMode, Violation};

/// Checks a history, and returns at most one violation for each query.
pub fn check_elements(history: &ElementHistory, terms: ElementAssumptions) -> Vec<Violation> {
    let elements: Vec<_> =
        (0..history.writes.len()).filter_map(|id| ModelElement::of(&history.writes, id, terms)).collect();
    let check = |read| ElementReadCheck { elements: &elements, terms, read }.run().err();
    history.reads.iter().filter_map(check).collect()
}

struct ElementReadCheck<'a> {
    elements: &'a [ModelElement<'a>],
    terms: ElementAssumptions,
    read: &'a ElementRead,
}

impl ElementReadCheck<'_> {
    fn run(&self) -> Result<(), Violation> {
        let returned = match &self.read.result {
            ElementResult::Count(count) => return self.check_count(*count),
            ElementResult::Rows(returned) => returned,
        };
        returned.iter().try_for_each(|row| self.check_returned(row))?;
        self.read.rows.clone().try_for_each(|row| {
            let siblings: Vec<_> = returned.iter().filter(|sibling| sibling.row == row).collect();
            self.check_passed(row, &siblings)
        })
    }

    /// Checks that a returned row has only elements that may be present.
    fn check_returned(&self, returned: &ElementRow) -> Result<(), Violation> {
        let (read, row) = (self.read, returned.row);
        if !read.rows.contains(&row) || !returned.matches(&read.filter) {
            return self.fail(Rule::FILTER_MISMATCH, &format!("row {row} does not match"));
        }
        for (at, value) in returned.elements.iter().enumerate() {
            let element = self.of_row(row).find(|element| element.value() == *value);
            let rule = match element {
                None => Rule::UNWRITTEN_VALUE,
                Some(_) if returned.elements[..at].contains(value) => Rule::ELEMENT_REPEATED,
                Some(element) if element.is_expired(read) => Rule::EXPIRED_VALUE_READ,
                Some(element) if !element.is_removed(read) => continue,
                Some(_) if read.filter.is_empty() => Rule::ELEMENT_RESURRECTED,
                Some(_) => Rule::FILTERED_ROW_STALE,
            };
            return self.fail(rule, &format!("row {row} has {value:?}, which is {element:?}"));
        }
        Ok(())
    }

    /// Checks that `siblings`, which the query returned for a row, lack nothing.
    fn check_passed(&self, row: KeyId, siblings: &[&ElementRow]) -> Result<(), Violation> {
        let (is_filtered, has_siblings) =
            (!self.read.filter.is_empty(), self.terms.mode == TableMode::Siblings);
        match siblings {
            [_, _, ..] if !has_siblings => self.fail(Rule::SLICE_ORDER, &format!("row {row} is repeated")),
            [] if is_filtered && self.must_match(row) => {
                self.fail(Rule::FILTERED_ROW_MISSED, &format!("row {row} is missing"))
            }
            [] if is_filtered => Ok(()),
            _ => {
                // No write can have replaced a required element, so it is in no conflict, and in every sibling.
                let is_returned = |value| {
                    !siblings.is_empty() && siblings.iter().all(|sibling| sibling.elements.contains(&value))
                };
                let lost = self.required(row).find(|element| !is_returned(element.value()));
                let rule = if is_filtered { Rule::FILTERED_ROW_STALE } else { Rule::ELEMENT_LOST };
                lost.map_or(Ok(()), |element| self.fail(rule, &format!("row {row} lacks {element:?}")))
            }
        }
    }

    fn check_count(&self, count: usize) -> Result<(), Violation> {
        let least = self.read.rows.clone().filter(|row| self.must_match(*row)).count();
        let most = self.read.rows.clone().filter(|row| self.may_match(*row)).count();
        if (least..=most).contains(&count) {
            Ok(())
        } else {
            self.fail(Rule::WRONG_COUNT, &format!("the count must be from {least} to {most}"))
        }
    }

    /// Returns whether a row exists and satisfies the filter throughout the query.
    fn must_match(&self, row: KeyId) -> bool {
        let has =
            |predicate: &ElementCondition| self.required(row).any(|each| predicate.accepts(each.value()));
        self.required(row).next().is_some() && self.read.filter.iter().all(has)
    }

    fn may_match(&self, row: KeyId) -> bool {
        let possible =
            self.of_row(row).filter(|each| !each.is_removed(self.read) && !each.is_expired(self.read));
        let possible = ElementRow { row, elements: possible.map(ModelElement::value).collect() };
        !possible.elements.is_empty() && possible.matches(&self.read.filter)
    }

    /// Returns the elements that were sent to a row before the query completed.
    fn of_row(&self, row: KeyId) -> impl Iterator<Item = &ModelElement<'_>> {
        self.elements
            .iter()
            .filter(move |each| each.write.row == row && each.write.invoked <= self.read.completed)
    }

    fn required(&self, row: KeyId) -> impl Iterator<Item = &ModelElement<'_>> {
        self.of_row(row).filter(|element| element.is_required(self.read))
    }

    fn fail(&self, rule: Rule, detail: &str) -> Result<(), Violation> {
        Err(Violation { rule, message: format!("{detail} in {:?}", self.read) })
    }
}

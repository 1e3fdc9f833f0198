//! The terms under which an index lists rows, and the terms that a condition looks up. This is a storage format:
//! it must not change.
//!
//! A term is a value in the [order-preserving encoding](encode_ordered), after the index's text options. That of a
//! map entry is its key followed by its value, and a text with delimiters has one for each part. A value that matches
//! always has a term in the range that is looked up. Other values may too, so every row that an index finds must be
//! tested:
//!
//! - An encoding of more than 64 bytes is replaced by its first 56 bytes and its XXH3 hash. Long values with a
//!   common prefix, such as URLs, therefore still have different terms.
//! - A user-defined type contributes only its first field. That is the only one that all its versions have, and a
//!   replica may store a value before it learns of `ALTER TYPE ... ADD`.

use crate::value::multi_cell::{keeps_key_in_data, split_entry};
use crate::value::text_options::{delimited_parts, transform};
use dunlin_cql::value::ordered::{decode_ordered, encode_ordered};
use dunlin_types::filter::{Comparison, TextPosition, ValueTest};
use dunlin_types::record::row::list;
use dunlin_types::schema::{ColumnType, IndexTarget, TextOptions, UserType};
use std::ops::RangeInclusive;
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64;

/// Maximum length of a term in bytes. No term is empty.
pub const TERM_BYTES_MAX: usize = 64;
/// Number of leading bytes in which terms are ordered like their values.
const ORDERED_BYTES: usize = TERM_BYTES_MAX - size_of::<u64>();

/// Computes the terms of one index.
#[derive(Debug, Clone)]
pub struct TermEncoder {
    /// Type of the column, in which user-defined types have only their first field.
    ty: ColumnType,
    target: IndexTarget,
    text: TextOptions,
}

impl TermEncoder {
    /// Creates the encoder for an index on a column of type `ty`.
    pub fn new(ty: &ColumnType, target: IndexTarget, text: TextOptions) -> TermEncoder {
        TermEncoder { ty: with_first_fields(ty), target, text }
    }

    /// Passes each term of a whole value to `emit`, for [`IndexTarget::Full`]. They are built in `term`.
    pub fn value_terms(&self, value: &[u8], term: &mut Vec<u8>, emit: &mut dyn FnMut(&[u8])) {
        for part in delimited_parts(self.text, value) {
            term.clear();
            self.append(&self.ty, part, term);
            shorten(term);
            emit(term);
        }
    }

    /// Sets `term` to the term of one [cell of a collection](crate::value::multi_cell). Returns `None` if the cell is
    /// malformed, or the index is not on elements.
    pub fn element_term(&self, path: &[u8], data: &[u8], term: &mut Vec<u8>) -> Option<()> {
        term.clear();
        match (&self.ty, self.target) {
            (_, IndexTarget::Full) => return None,
            (ColumnType::List(element), _) => self.append(element, list::split(data)?.1, term),
            (ColumnType::Set(element), _) => self.append_key(element, path, data, term)?,
            (ColumnType::Map(types), target) => {
                if target != IndexTarget::Values {
                    self.append_key(&types.0, path, data, term)?;
                }
                if target != IndexTarget::Keys {
                    let value = if keeps_key_in_data(&types.0) { split_entry(data)?.1 } else { data };
                    self.append(&types.1, value, term);
                }
            }
            _ => return None,
        }
        shorten(term);
        Some(())
    }

    /// Returns the terms of the values or elements that pass all `tests`; the range may be empty. Returns `None` if
    /// there is no test, or one that the index cannot look up.
    pub fn range<'a>(
        &self,
        tests: impl IntoIterator<Item = &'a ValueTest>,
    ) -> Option<RangeInclusive<Vec<u8>>> {
        let mut ranges = tests.into_iter().map(|test| self.first_and_last(test));
        let (mut first, mut last) = ranges.next()??;
        for range in ranges {
            let (start, end) = range?;
            (first, last) = (first.max(start), last.min(end));
        }
        Some(first..=last)
    }

    fn first_and_last(&self, test: &ValueTest) -> Option<(Vec<u8>, Vec<u8>)> {
        let mut term = Vec::new();
        match (test, self.target, &self.ty) {
            (ValueTest::Compare(Comparison::Equal, value), IndexTarget::Full, ty)
                if self.text.delimiter.is_none() =>
            {
                self.append(ty, value, &mut term)
            }
            (ValueTest::Compare(comparison, value), IndexTarget::Full, ty)
                if preserves_order(ty, self.text) =>
            {
                encode_ordered(ty, value, &mut term);
                return Some(one_sided_range(*comparison, term));
            }
            (ValueTest::Contains(value), IndexTarget::Values, ty) => {
                self.append(ty.children().last()?, value, &mut term)
            }
            (ValueTest::ContainsKey(key), IndexTarget::Keys, ColumnType::Map(types)) => {
                self.append(&types.0, key, &mut term)
            }
            (ValueTest::Entry(key, value), IndexTarget::Entries, ColumnType::Map(types)) => {
                self.append(&types.0, key, &mut term);
                self.append(&types.1, value, &mut term);
            }
            (ValueTest::Text { target, options, position, text }, ..)
                if (*target, *options) == (self.target, self.text) =>
            {
                encode_ordered(&ColumnType::Text, text, &mut term);
                match position {
                    TextPosition::Whole => {}
                    TextPosition::Prefix => {
                        // Without the two bytes that end it, an encoding is a prefix of those of all longer texts.
                        term.truncate(ORDERED_BYTES.min(term.len() - 2));
                        return Some((term.clone(), last_with_prefix(term)));
                    }
                    TextPosition::Suffix | TextPosition::Substring => return None,
                }
            }
            _ => return None,
        }

        shorten(&mut term);
        Some((term.clone(), term))
    }

    fn transforms(&self, ty: &ColumnType) -> bool {
        self.text != TextOptions::default() && matches!(ty, ColumnType::Text | ColumnType::Ascii)
    }

    fn append(&self, ty: &ColumnType, value: &[u8], term: &mut Vec<u8>) {
        if self.transforms(ty) {
            encode_ordered(ty, &transform(self.text, value), term);
        } else {
            encode_ordered(ty, value, term);
        }
    }

    /// Appends the key of a map entry, or an element of a set.
    fn append_key(&self, ty: &ColumnType, path: &[u8], data: &[u8], term: &mut Vec<u8>) -> Option<()> {
        if keeps_key_in_data(ty) {
            self.append(ty, split_entry(data)?.0, term);
        } else if self.transforms(ty) {
            let mut key = Vec::new();
            decode_ordered(ty, path, &mut key)?;
            self.append(ty, &key, term);
        } else {
            term.extend_from_slice(path);
        }
        Some(())
    }
}

/// Returns whether an index on whole values of this type can look up a range.
fn preserves_order(ty: &ColumnType, text: TextOptions) -> bool {
    ty.is_scalar() && text == TextOptions::default()
}

fn shorten(term: &mut Vec<u8>) {
    if term.len() > TERM_BYTES_MAX {
        let hash = xxh3_64(term);
        term.truncate(ORDERED_BYTES);
        term.extend_from_slice(&hash.to_be_bytes());
    }
}

fn last_with_prefix(mut prefix: Vec<u8>) -> Vec<u8> {
    prefix.resize(TERM_BYTES_MAX, u8::MAX);
    prefix
}

/// Returns the first and the last term for an inequality with an encoded value.
fn one_sided_range(comparison: Comparison, mut bound: Vec<u8>) -> (Vec<u8>, Vec<u8>) {
    let is_exclusive =
        matches!(comparison, Comparison::Less | Comparison::Greater) && bound.len() <= ORDERED_BYTES;
    bound.truncate(ORDERED_BYTES);
    if matches!(comparison, Comparison::Greater | Comparison::GreaterOrEqual) {
        bound.extend(is_exclusive.then_some(0));
        return (bound, last_with_prefix(Vec::new()));
    }
    if is_exclusive {
        match bound.pop() {
            Some(last @ 1..) => bound.push(last - 1),
            _ => return (vec![0], bound),
        }
    }
    (vec![0], last_with_prefix(bound))
}

/// Removes all fields but the first from the user-defined types in `ty`.
fn with_first_fields(ty: &ColumnType) -> ColumnType {
    ty.map_user_types(&|mut user: UserType| {
        user.fields.truncate(1);
        ColumnType::User(Arc::new(user))
    })
}

//! Index terms of random types and values, against the evaluation of filters.

use super::nested::{any_type, unsorted_value, user_type};
use super::*;
use crate::expression::condition::matches;
use crate::value::index_term::{TERM_BYTES_MAX, TermEncoder};
use crate::value::multi_cell::set_entry;
use crate::value::text_options::transform;
use dunlin_cql::value::build;
use dunlin_types::filter::{Comparison, TextPosition, ValueTest};
use dunlin_types::mutation::ElementOperation;
use dunlin_types::schema::{IndexTarget, TextOptions};

fn term_of(ty: &ColumnType, value: &[u8]) -> Vec<u8> {
    let mut term = b"previous".to_vec();
    TermEncoder::new(ty, IndexTarget::Full, TextOptions::default()).value_terms(
        value,
        &mut term,
        &mut |_| {},
    );
    assert!((1..=TERM_BYTES_MAX).contains(&term.len()));
    term
}

/// Checks that every comparison with `bound` finds `value` if it matches, and if `is_exact` only then.
fn check_comparisons(ty: &ColumnType, value: &Bytes, bound: &Bytes, is_exact: bool) {
    let (encoder, term) =
        (TermEncoder::new(ty, IndexTarget::Full, TextOptions::default()), term_of(ty, value));
    for comparison in Comparison::ALL.into_iter().filter(|one| ty.is_scalar() || *one == Comparison::Equal) {
        let test = ValueTest::Compare(comparison, bound.clone());
        let is_found = encoder.range([&test]).unwrap().contains(&term);
        assert!(
            is_found == matches(ty, &test, Some(value)) || is_found && !is_exact,
            "{ty}: {value:?}, {test:?}"
        );
    }
}

/// Returns whether `test` finds a map whose only key and value are `element`.
fn finds_entry(
    ty: &ColumnType,
    element: &Bytes,
    target: IndexTarget,
    text: TextOptions,
    test: &ValueTest,
) -> bool {
    let ElementOperation::Set { path, data } = set_entry(ty, element, Some(element.clone())) else {
        unreachable!()
    };
    let (encoder, mut term) =
        (TermEncoder::new(&ColumnType::map(ty.clone(), ty.clone()), target, text), Vec::new());
    encoder.element_term(&path, &data.unwrap(), &mut term).unwrap();
    encoder.range([test]).unwrap().contains(&term)
}

proptest! {
    #[test]
    fn scalars_are_found_exactly_if_they_match(
        ty in select(key_types().collect::<Vec<_>>()), pool in vec(edge_bytes(), 2)
    ) {
        let values: Vec<_> = pool.iter().flat_map(|bytes| values_from(&ty, bytes)).collect();
        for value in &values {
            for bound in &values {
                check_comparisons(&ty, value, bound, true);
            }
        }
    }

    #[test]
    fn nested_values_and_elements_are_found(
        ty in any_type(), pool in vec(edge_bytes(), 2), choices in vec(0..420_usize, 101)
    ) {
        let mut choices = choices.iter().cycle();
        let unsorted = unsorted_value(&ty, &pool, &mut |bound| choices.next().unwrap() % bound);
        let Ok(value) = validate(&ty, &unsorted) else { return Ok(()) };
        // An equal value in which decimals have another scale.
        let (mut key, mut equal) = (Vec::new(), Vec::new());
        encode_ordered(&ty, &value, &mut key);
        decode_ordered(&ty, &key, &mut equal).unwrap();
        let equal = Bytes::from(equal);
        check_comparisons(&ty, &value, &equal, true);
        for (target, test) in [
            (IndexTarget::Keys, ValueTest::ContainsKey(equal.clone())),
            (IndexTarget::Values, ValueTest::Contains(equal.clone())),
            (IndexTarget::Entries, ValueTest::Entry(equal.clone(), equal)),
        ] {
            prop_assert!(finds_entry(&ty, &value, target, TextOptions::default(), &test));
        }
    }

    #[test]
    fn long_values_are_found_and_have_different_terms(
        common in 48..70_usize, ends in vec(vec(select(&[0, 1, 0xff_u8][..]), 0..9), 2)
    ) {
        let [a, b] = [0, 1].map(|at| Bytes::from([&vec![7; common][..], &ends[at]].concat()));
        check_comparisons(&ColumnType::Blob, &a, &b, false);
        check_comparisons(&ColumnType::Blob, &a, &a, false);
        prop_assert_eq!(term_of(&ColumnType::Blob, &a) == term_of(&ColumnType::Blob, &b), a == b);
    }

    #[test]
    fn a_prefix_finds_the_texts_and_parts_that_start_with_it(
        common in select(&[0, 53, 55, 63_usize][..]), stored in "[a\\x00é,]{0,6}", wanted in "[a\\x00é]{1,3}", splits: bool
    ) {
        let options = TextOptions { delimiter: splits.then_some(','), ..TextOptions::default() };
        let [stored, wanted] = [stored, wanted].map(|end| "x".repeat(common) + &end);
        let expected = stored.starts_with(&wanted) || splits && stored.contains(&format!(",{wanted}"));
        let (target, position) = (IndexTarget::Full, TextPosition::Prefix);
        let test = ValueTest::Text { target, options, position, text: wanted.into() };
        prop_assert_eq!(matches(&ColumnType::Text, &test, Some(stored.as_bytes())), expected);
        let encoder = TermEncoder::new(&ColumnType::Text, target, options);
        let (range, mut is_found) = (encoder.range([&test]).unwrap(), false);
        encoder.value_terms(stored.as_bytes(), &mut Vec::new(), &mut |term| is_found |= range.contains(&term.to_vec()));
        prop_assert!(is_found == expected || is_found && common > 0);
    }

    #[test]
    fn terms_and_filters_apply_text_options_alike(texts in vec("[eEéÉ]\u{301}?", 2), flags: [bool; 3]) {
        let [ignore_case, normalize, ascii] = flags;
        let (options, stored) = (TextOptions { ignore_case, normalize, ascii, ..TextOptions::default() }, Bytes::from(texts[0].clone()));
        let ty = ColumnType::map(ColumnType::Text, ColumnType::Text);
        let map = build(&ty, vec![Some(stored.clone()); 2]).unwrap();
        for target in [IndexTarget::Keys, IndexTarget::Values] {
            let text = transform(options, texts[1].as_bytes()).into_owned().into();
            let test = ValueTest::Text { target, options, position: TextPosition::Whole, text };
            let is_found = finds_entry(&ColumnType::Text, &stored, target, options, &test);
            prop_assert_eq!(is_found, matches(&ty, &test, Some(&map)));
        }
    }
}

#[test]
fn term_is_the_same_on_a_replica_that_does_not_know_a_new_field() {
    let [old, new] = [1, 2].map(|fields| user_type(&vec![ColumnType::Text; fields]));
    let value = build(&new, vec![Some("a".into()), Some("b".into())]).unwrap();
    assert_eq!(term_of(&old, &value), term_of(&new, &value));
}

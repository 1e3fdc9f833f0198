//! Keys of randomly nested types, against a comparison element by element.

use super::*;
use dunlin_cql::value::{build, element_type, elements, join_elements};
use dunlin_types::schema::{FieldDef, UserType};
use std::sync::Arc;

pub(super) fn user_type(types: &[ColumnType]) -> ColumnType {
    let fields = types.iter().enumerate().map(|(at, ty)| FieldDef::new(format!("f{at}"), ty.clone(), false));
    ColumnType::User(Arc::new(UserType { keyspace: "ks".into(), name: "u".into(), fields: fields.collect() }))
}

pub(super) fn any_type() -> impl Strategy<Value = ColumnType> {
    select(key_types().collect::<Vec<_>>()).prop_recursive(3, 16, 2, |inner| {
        prop_oneof![
            inner.clone().prop_map(ColumnType::list),
            inner.clone().prop_map(ColumnType::set),
            (inner.clone(), inner.clone()).prop_map(|(key, value)| ColumnType::map(key, value)),
            vec(inner.clone(), 1..4).prop_map(|fields| ColumnType::Tuple(fields.into())),
            vec(inner.clone(), 1..4).prop_map(|fields| user_type(&fields)),
            (inner, 1..3_usize).prop_map(|(element, dimension)| ColumnType::vector(element, dimension)),
        ]
    })
}

/// Returns an unsorted value. Its scalars come from a small pool, so that values often have a common prefix.
pub(super) fn unsorted_value(
    ty: &ColumnType,
    pool: &[Vec<u8>],
    below: &mut impl FnMut(usize) -> usize,
) -> Bytes {
    let (count, allows_null) = match ty {
        ColumnType::List(_) | ColumnType::Set(_) => (below(4), false),
        ColumnType::Map(_) => (2 * below(3), false),
        ColumnType::Vector(vector) => (vector.dimension, false),
        ColumnType::Tuple(_) | ColumnType::User(_) => (1 + below(ty.children().count()), true),
        _ => {
            let mut values = values_from(ty, &pool[below(pool.len())]);
            return values.swap_remove(below(values.len()));
        }
    };
    let element = |at| {
        (!allows_null || below(3) > 0).then(|| unsorted_value(element_type(ty, at).unwrap(), pool, below))
    };
    join_elements(ty, &(0..count).map(element).collect::<Vec<_>>())
}

fn nested_order(ty: &ColumnType, a: &Bytes, b: &Bytes) -> Ordering {
    let (Some(a), Some(b)) = (elements(ty, a), elements(ty, b)) else { return reference_order(ty, a, b) };
    let orders = a.iter().zip(&b).enumerate().map(|(at, pair)| match pair {
        (Some(a), Some(b)) => nested_order(element_type(ty, at).unwrap(), a, b),
        (a, b) => a.cmp(b),
    });
    orders.fold(Ordering::Equal, Ordering::then).then(a.len().cmp(&b.len()))
}

proptest! {
    #[test]
    fn nested_keys_sort_like_their_values_and_decode_to_them(
        ty in any_type(), pool in vec(edge_bytes(), 2), choices in vec(0..420_usize, 101), descending: bool
    ) {
        let mut choices = choices.iter().cycle();
        let mut below = |bound| choices.next().unwrap() % bound;
        // Only vectors with an empty element are invalid.
        let mut values: Vec<_> =
            (0..8).filter_map(|_| validate(&ty, &unsorted_value(&ty, &pool, &mut below)).ok()).collect();
        prop_assert!(values.len() == 8 || ty.walk().any(|ty| matches!(ty, ColumnType::Vector(_))));
        let order = if descending { SortOrder::Descending } else { SortOrder::Ascending };
        let table = table(&[ColumnType::Int], &[(ty.clone(), order), (ty.clone(), SortOrder::Ascending)]);
        let key = |value: &Bytes| suffix(&table, &[value.clone(), value.clone()]);
        for a in &values {
            prop_assert_eq!(validate(&ty, a), Ok(a.clone()));
            for decoded in clustering_values(&table, &key(a)).unwrap() {
                prop_assert!(decoded == a || is_lossy(&ty) && key(&decoded) == key(a));
            }
            for b in &values {
                let expected = nested_order(&ty, a, b);
                prop_assert_eq!(compare(&ty, a, b), expected);
                prop_assert_eq!(key(a).cmp(&key(b)), if descending { expected.reverse() } else { expected });
            }
        }
        let set_type = ColumnType::set(ty.clone());
        let set = build(&set_type, values.iter().cloned().map(Some).collect()).unwrap();
        values.sort_by(|a, b| nested_order(&ty, a, b));
        values.dedup_by(|a, b| nested_order(&ty, a, b).is_eq());
        prop_assert_eq!(elements(&set_type, &set), Some(values.into_iter().map(Some).collect()));
    }
}

#[test]
fn adding_a_field_to_a_type_keeps_its_keys() {
    let [old, new] = [1, 2].map(|fields| {
        let ty = user_type(&vec![ColumnType::Text; fields]);
        let value = build(&ty, vec![Some("a".into())]).unwrap();
        suffix(&table(&[ColumnType::Int], &[(ty, SortOrder::Descending)]), &[value])
    });
    assert_eq!(old, new);
}

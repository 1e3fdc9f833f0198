//! Literals, selections, functions and limits of values with elements.

use super::{Environment, Type, Typer, check, evaluate, term};
use crate::error::PlanResult;
use crate::expression::inputs::RowSource;
use crate::expression::json::{JsonNumbers, to_json};
use crate::expression::projection::Projection;
use crate::expression::tree::ExpressionNode;
use crate::meter::Meter;
use bytes::Bytes;
use dunlin_cql::syntax::term::Selector;
use dunlin_cql::text::reply::ReplyCell;
use dunlin_cql::value::{join_elements, validate, value_text};
use dunlin_types::limits::{COLLECTION_ELEMENTS_MAX, VALUE_BYTES_MAX};
use dunlin_types::schema::{ColumnDef, ColumnKind, FieldDef, UserType};
use dunlin_types::{BoundValue, ErrorCode, Key, Micros, Token};
use std::sync::Arc;

fn point() -> Type {
    let fields =
        [("x", Type::Int), ("Y", Type::set(Type::Int))].map(|(name, ty)| FieldDef::new(name, ty, false));
    Type::User(Arc::new(UserType { keyspace: "ks".into(), name: "point".into(), fields: fields.into() }))
}

fn vector(element: Type, dimension: usize) -> Type {
    Type::vector(element, dimension)
}

fn ints(fields: usize) -> Type {
    Type::Tuple(vec![Type::Int; fields].into())
}

fn value(ty: &Type, text: &str) -> Bytes {
    match evaluate(ty, text) {
        Ok(BoundValue::Value(value)) => value,
        other => panic!("{text}: {other:?}"),
    }
}

/// Size of the cells of a [`SingleValueRow`], most of which are tombstones.
const STORED_BYTES: usize = 1 << 20;

/// Row whose only column has this value.
struct SingleValueRow(Bytes);

impl RowSource for SingleValueRow {
    fn cell_value(&self, _: &ColumnDef) -> Option<&Bytes> {
        Some(&self.0)
    }
    fn stored_bytes(&self, column: &ColumnDef) -> usize {
        if column.is_multi_cell { STORED_BYTES } else { 0 }
    }
    fn write_time(&self, _: &ColumnDef) -> Option<Micros> {
        Some(Micros(7))
    }
    fn ttl_s(&self, _: &ColumnDef) -> Option<u64> {
        None
    }
    fn element_times(&self, _: &ColumnDef) -> Vec<Option<(Micros, Option<u64>)>> {
        vec![Some((Micros(20), None)), Some((Micros(10), Some(60)))]
    }
    fn token(&self, _: &Key) -> Option<Token> {
        None
    }
    fn context(&self, _: &ColumnDef) -> Option<String> {
        None
    }
}

fn result_row(projection: &Projection, row: &SingleValueRow, meter: &Meter<'_>) -> Vec<ReplyCell> {
    let mut cells = crate::ResultCells::default();
    projection.put_row(row, meter, &mut cells).unwrap();
    cells.into_rows(projection.result_columns()).remove(0)
}

/// Checks selectors on a column `c`. Each is spelled like its heading, but without `system.` and quotes.
fn check_selected(ty: &Type, is_multi_cell: bool, stored: Bytes, cases: &[(&str, &str)]) {
    let columns = [ColumnDef { is_multi_cell, ..("c", ty.clone(), ColumnKind::Regular).into() }];
    let row = SingleValueRow(stored);
    for (text, expected) in cases {
        let selector = Selector { term: term(text).unwrap(), alias: None };
        assert_eq!(term(&selector.to_string()).as_ref(), Ok(&selector.term));
        let projection = Typer::for_columns(&columns).projection(&[selector], false).unwrap();
        assert_eq!(projection.columns()[0].name.replace("system.", ""), text.replace('"', ""));
        let found = match &result_row(&projection, &row, &Meter::unlimited())[0] {
            ReplyCell::Value(ty, value) => value_text(ty, value).to_string(),
            other => format!("{other:?}"),
        };
        assert_eq!(found, *expected, "{text}");
    }
}

#[test]
fn literals_and_json_give_canonical_values() {
    check(Type::set(Type::Int), "{2, -1, 1 + 1}", "{-1, 2}");
    check(Type::map(Type::Decimal, ints(2)), "{1.0: (1, 2), 1.00: (3)}", "{1.0: (3, null)}");
    check(Type::list(Type::Date), "[to_date(now())]", "['2026-12-24']");
    check(point(), r#"{"Y": {}}"#, r#"{x: null, "Y": {}}"#);
    let ty = Type::map(point(), Type::set(Type::Int));
    let parsed = value(&ty, r#"from_json('{"{\"X\": 1}": [2, "1", 2]}')"#);
    assert_eq!(
        to_json(&ty, Some(&parsed), JsonNumbers::Cassandra).unwrap(),
        r#"{"{\"x\": 1, \"\\\"Y\\\"\": null}": [1, 2]}"#
    );
}

#[test]
fn vector_elements_have_a_length_unless_their_width_is_fixed() {
    assert_eq!(value(&vector(Type::Int, 1), "[1]")[..], [0, 0, 0, 1]);
    assert_eq!(value(&vector(Type::Smallint, 2), "[1, 2]")[..], [2, 0, 1, 2, 0, 2]);
    assert_eq!(value(&vector(Type::Text, 1), &format!("['{}']", "a".repeat(200)))[..3], [0x80, 200, b'a']);
}

#[test]
fn markers_in_literals_are_named_after_their_position() {
    let (mut typer, ty) = (Typer::for_columns(&[]), Type::map(ints(2), point()));
    let expression = typer.value(&term("{(0, ?): {x: ?}}").unwrap(), "m", &ty).unwrap();
    let names: Vec<_> = typer.into_markers().into_iter().map(|marker| marker.spec.name).collect();
    assert_eq!(names, ["key(m)[1]", "value(m).x"]);
    let bound = |x| expression.evaluate(&Environment::new(&[BoundValue::Null, x], None, &Meter::unlimited()));
    assert_eq!(bound(BoundValue::Value(value(&Type::Int, "5"))), evaluate(&ty, "{(0): {x: 5}}"));
    assert!(bound(BoundValue::Unset).is_err());
}

#[test]
fn invalid_values_are_explained() {
    for (ty, text, expected) in [
        (Type::list(Type::Int), "[null]", "a list cannot contain null"),
        (Type::map(Type::Text, Type::Int), r#"{"a": 1}"#, "strings use single quotes"),
        (point(), "{'x': 1}", "field names have no single quotes"),
        (Type::list(Type::Int), "{}", "expected a list such as [1, 2], found {}"),
        (ints(1), "(1, 2)", "expected at most 1 fields, found 2"),
        (point(), "{xx: 1}", "type point has no field xx; did you mean x?"),
        (vector(Type::Int, 2), "[1]", "expected 2 elements, found 1"),
        (vector(Type::Int, 1), "[0x]", "a vector cannot contain an empty int"),
        (Type::list(ints(2)), "from_json('[[1]]')", "element at index 0: expected 2 fields, found 1"),
        (Type::Float, "similarity_cosine([0], [1])", "not defined for a vector of zeros"),
        (vector(vector(Type::Int, 9999), 9999), "mask_default(null)", "exceeds 65536 bytes"),
    ] {
        let message = evaluate(&ty, text).unwrap_err().message;
        assert!(message.ends_with(expected), "{text}: {message}");
    }
    for (ty, bytes, expected) in [
        (Type::set(Type::Int), &[0x7f, 0, 0, 0][..], "elements in one value, found 2130706432"),
        (Type::set(Type::Int), &[0, 0, 0, 1, 255, 255, 255, 255], "a set cannot contain null"),
        (Type::set(Type::Int), &[0; 5], "its length does not match its elements"),
        (vector(Type::Float, 2), &[0; 12], "its length does not match its elements"),
        (point(), &[255; 12], "more than the 2 fields of point"),
        (point(), &[0, 0, 0, 1, 0], "field x: the 1-byte bound value is not a valid int"),
    ] {
        let message = validate(&ty, &Bytes::from_static(bytes)).unwrap_err().0;
        assert!(message.contains(expected), "{bytes:?}: {message}");
    }
}

#[test]
fn nesting_and_omitted_fields_are_limited() {
    for text in ["[", "{", "{a: ", "c[1].", "(list<int>)"] {
        assert_eq!(
            term(&text.repeat(10_000)).unwrap_err().message,
            "the expression is nested more than 32 levels deep"
        );
    }
    let ty = Type::set(ints(4096));
    assert_eq!(
        evaluate(&ty, &format!("{{{}(1)}}", "(1), ".repeat(300))).unwrap_err().code,
        ErrorCode::TooLarge
    );
    let error = validate(&ty, &join_elements(&ty, &vec![Some(Bytes::new()); 2000])).unwrap_err();
    assert!(error.0.contains("too large"), "{error}");
}

#[test]
fn elements_and_their_times_are_selected() {
    let ty = Type::map(Type::Int, Type::Int);
    let stored = value(&ty, "{-1: 5, 3: 8}");
    let multi_cell = [
        ("c[3]", "8"),
        ("c[0]", "Null"),
        ("c[-1..3]", "{-1: 5, 3: 8}"),
        ("c[..2]", "{-1: 5}"),
        ("c[4..-2]", "Null"),
        ("writetime(c)", "[20, 10]"),
        ("writetime(c[0..])", "[10]"),
        ("maxwritetime(c)", "20"),
        ("ttl(c)", "[null, 60]"),
        ("ttl(c[3])", "60"),
        ("collection_min(map_keys(c))", "-1"),
        ("collection_avg(map_values(c))", "6"),
        ("[1, c[3], c[0]]", "[1, 8, null]"),
        ("(set<int>){c[3], 1}", "{1, 8}"),
    ];
    check_selected(&ty, true, stored.clone(), &multi_cell);
    let frozen = [
        ("c[4..]", "{}"),
        ("writetime(c[3])", "7"),
        ("writetime(c[0])", "Null"),
        ("writetime(c[4..])", "Null"),
    ];
    check_selected(&ty, false, stored, &frozen);
}

#[test]
fn fields_are_selected_from_values_of_any_version_of_the_type() {
    let stored = value(&point(), r#"{x: 1, "Y": {2}}"#);
    check_selected(&point(), true, stored.clone(), &[("c.x", "1"), (r#"writetime(c."Y"[2])"#, "10")]);
    check_selected(
        &point(),
        false,
        stored.slice(..8),
        &[("c", r#"{x: 1, "Y": null}"#), (r#"c."Y""#, "Null")],
    );
    check_selected(&point(), false, [&stored[..], &[0; 4]].concat().into(), &[("c", r#"{x: 1, "Y": {2}}"#)]);
}

#[test]
fn collection_beyond_the_limits_of_one_value_is_selectable() {
    let (ty, count) = (Type::list(Type::Uuid), COLLECTION_ELEMENTS_MAX + 1);
    let element = [&[0, 0, 0, 16][..], &[0; 16]].concat();
    let stored =
        Bytes::from([&u32::try_from(count).unwrap().to_be_bytes()[..], &element.repeat(count)].concat());
    assert!(stored.len() > VALUE_BYTES_MAX && validate(&ty, &stored).is_err());
    check_selected(&ty, true, stored, &[("collection_count(c)", &count.to_string())]);
}

#[test]
fn similarities_are_rounded_as_in_cassandra() {
    check(Type::Float, "similarity_cosine([1, 2], [0.3, 0.7])", "0.99913716");
    check(Type::Float, "similarity_euclidean([1, 2], [0.3, 0.7])", "0.31446543");
    check(Type::Float, "similarity_dot_product([1, 2], [-3.3, 0.7])", "-0.45");
}

#[test]
fn all_values_of_an_execution_share_the_limit_on_omitted_fields() {
    let values = [BoundValue::Value(Bytes::new())];
    for text in ["?", "{x: 1}", "from_json('{}')"] {
        let expression = Typer::for_columns(&[]).value(&term(text).unwrap(), "v", &point()).unwrap();
        assert!(!matches!(expression.0, ExpressionNode::Constant(_)), "{text}");
        let meter = Meter::unlimited();
        let environment = Environment::new(&values, None, &meter);
        environment.omitted.add(dunlin_cql::limits::OMITTED_FIELDS_MAX - 2).unwrap();
        let [first, _, third] = [(); 3].map(|()| expression.evaluate(&environment));
        assert!(first.is_ok() && third.unwrap_err().message.contains("omit more than"), "{text}");
    }
}

/// Checks a clause with `count` copies of a selector on a column `c`.
fn repeated(ty: Type, text: &str, count: usize) -> PlanResult<Projection> {
    let selectors = vec![Selector { term: term(text).unwrap(), alias: None }; count];
    Typer::for_columns(&[("c", ty, ColumnKind::Regular).into()]).projection(&selectors, false)
}

#[test]
fn a_clause_cannot_multiply_a_value_without_bound() {
    let projection = repeated(Type::Blob, "collection_count([max((blob)0x), c])", 65).unwrap();
    let error = projection
        .aggregation()
        .add(&SingleValueRow(vec![0; 1 << 20].into()), &Meter::unlimited())
        .unwrap_err();
    assert_eq!(error.code, ErrorCode::TooLarge);
}

#[test]
fn an_unset_bound_leaves_a_slice_open() {
    let (ty, two) = (Type::set(Type::Int), BoundValue::Value(value(&Type::Int, "2")));
    let (projection, row) =
        (repeated(ty.clone(), "c[?..?]", 1).unwrap(), SingleValueRow(value(&ty, "{1, 2, 3}")));
    for (bounds, expected) in
        [([BoundValue::Unset, two.clone()], "{1, 2}"), ([two, BoundValue::Unset], "{2, 3}")]
    {
        let bound = projection.bind(&Environment::new(&bounds, None, &Meter::unlimited())).unwrap();
        let cells = result_row(&bound, &row, &Meter::unlimited());
        assert_eq!(cells, [ReplyCell::Value(ty.clone(), value(&ty, expected))]);
    }
}

#[test]
fn times_of_elements_are_assembled_once() {
    let ty = Type::map(Type::Int, Type::Int);
    let row = SingleValueRow(value(&ty, "{1: 5, 2: 6}"));
    let columns = [ColumnDef { is_multi_cell: true, ..("c", ty, ColumnKind::Regular).into() }];
    let selector = |text: &str| Selector { term: term(text).unwrap(), alias: None };
    let selectors: Vec<_> =
        ["ttl(c[2])", "writetime(c[2])", "c[2]"].repeat(20).into_iter().map(selector).collect();
    let projection = Typer::for_columns(&columns).projection(&selectors, false).unwrap();
    let meter = Meter::unlimited();
    let cells = result_row(&projection, &row, &meter);
    let expected = [(Type::Int, "60"), (Type::Bigint, "10"), (Type::Int, "6")]
        .map(|(ty, text)| ReplyCell::Value(ty.clone(), value(&ty, text)));
    assert_eq!(cells[57..], expected);
    // One assembly of the value costs 8 units for each byte, and one of the times 16.
    assert_eq!(meter.used() / STORED_BYTES as u64, 8 + 2 * 16);
}

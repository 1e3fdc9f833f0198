//! Fuzz targets for collections, tuples, user-defined types and vectors. The first byte of an input selects
//! the type.

use bytes::Bytes;
use dunlin_cql::Literal;
use dunlin_cql::syntax::term::Term;
use dunlin_cql::text::cell_text::parse_cell;
use dunlin_cql::value::ordered::{decode_ordered, encode_ordered, is_lossy};
use dunlin_cql::value::{validate, value_text};
use dunlin_planner::Meter;
use dunlin_planner::expression::{Environment, Typer};
use dunlin_planner::value::key::clustering_intervals;
use dunlin_types::partition::{KeyRange, key::ROW};
use dunlin_types::schema::{ColumnKind, ColumnType as Type, Columns, FieldDef, SortOrder, UserType};
use dunlin_types::{BoundValue, ConflictMode, TableDef, TableId};
use std::sync::{Arc, LazyLock};

/// The types, each with a value in JSON.
static SAMPLES: LazyLock<[(Type, &str); 7]> = LazyLock::new(|| {
    let vector = |element| Type::vector(element, 2);
    let fields =
        [("a", Type::Varint), ("B", Type::set(Type::Blob))].map(|(name, ty)| FieldDef::new(name, ty, false));
    let user =
        Type::User(Arc::new(UserType { keyspace: "ks".into(), name: "u".into(), fields: fields.into() }));
    let tuple = Type::Tuple(vec![Type::Duration, Type::Uuid, Type::Inet].into());
    [
        (Type::set(Type::Decimal), "[1.50, -2e9, 0]"),
        (Type::map(Type::Text, Type::list(Type::Double)), r#"{"it's": [-0.5], "\u0000": []}"#),
        (Type::map(user.clone(), Type::Boolean), r#"{"{\"a\": 1}": true, "{}": false}"#),
        (user, r#"{"a": -129, "\"B\"": ["0x00ff", "0x"]}"#),
        (Type::list(tuple), r#"[["1h", null, "::1"]]"#),
        (vector(vector(Type::Float)), "[[1, 2], [-3, 4]]"),
        (vector(Type::set(Type::Smallint)), "[[2, 1], []]"),
    ]
});

fn typed(data: &[u8]) -> Option<(&'static Type, &[u8])> {
    let (first, rest) = data.split_first()?;
    Some((&SAMPLES[usize::from(*first) % SAMPLES.len()].0, rest))
}

fn seeds(encode: fn(&Type, &str) -> Option<Vec<u8>>) -> Vec<Vec<u8>> {
    SAMPLES
        .iter()
        .zip(0..)
        .map(|((ty, json), at)| [vec![at], encode(ty, json).expect("the samples are valid")].concat())
        .collect()
}

fn from_json(ty: &Type, json: &str) -> Option<Bytes> {
    let call = Term::Call { name: "from_json".into(), arguments: vec![Literal::Text(json.into()).into()] };
    match Typer::for_columns(&[]).value(&call, "v", ty).ok()?.evaluate(&Environment::new(
        &[],
        None,
        &Meter::unlimited(),
    )) {
        Ok(BoundValue::Value(value)) => Some(value),
        _ => None,
    }
}

fn key(ty: &Type, value: &[u8]) -> Vec<u8> {
    let mut key = Vec::new();
    encode_ordered(ty, value, &mut key);
    key
}

/// Checks that an accepted value is canonical, and that it round-trips as text and as a key.
fn check_accepted(ty: &Type, value: &Bytes) {
    assert_eq!(validate(ty, value).as_ref(), Ok(value));
    let text = value_text(ty, value);
    assert_eq!(parse_cell(ty, &text).as_ref(), Ok(value), "{text:?}");
    let mut decoded = Vec::new();
    decode_ordered(ty, &key(ty, value), &mut decoded).expect("the key of a valid value decodes");
    assert!(decoded == *value || is_lossy(ty) && key(ty, &decoded) == key(ty, value), "{text:?}");
}

fn check_bytes(ty: &Type, bytes: &Bytes) {
    // Stored values are shown and compared without validation.
    let _ = (value_text(ty, bytes), key(ty, bytes));
    if let Ok(value) = validate(ty, bytes) {
        check_accepted(ty, &value);
    }
}

pub(super) fn nested_value(data: &[u8]) {
    if let Some((ty, bytes)) = typed(data) {
        check_bytes(ty, &Bytes::copy_from_slice(bytes));
    }
}

pub(super) fn nested_value_seeds() -> Vec<Vec<u8>> {
    seeds(|ty, json| Some(from_json(ty, json)?.to_vec()))
}

pub(super) fn ordered_key(data: &[u8]) {
    let mut value = Vec::new();
    let Some((ty, key)) = typed(data) else { return };
    if decode_ordered(ty, key, &mut value).is_some() {
        check_bytes(ty, &value.into());
    }
    // The same bytes as the bounds of a range deletion.
    let [a, b] = [SortOrder::Ascending, SortOrder::Descending].map(ColumnKind::Clustering);
    let columns =
        [("k", ColumnKind::PartitionKey), ("a", a), ("b", b)].map(|(name, kind)| (name, ty.clone(), kind));
    let Ok(columns) = Columns::new(columns) else { return };
    let table = TableDef::new(TableId(1), "ks", "t", columns, ConflictMode::LastWriteWins);
    let range = KeyRange::with_prefix([&[ROW], key].concat().into());
    assert!(clustering_intervals(&table, &range).map_or(0, Iterator::count) < 4);
}

pub(super) fn ordered_key_seeds() -> Vec<Vec<u8>> {
    seeds(|ty, json| Some(key(ty, &from_json(ty, json)?)))
}

pub(super) fn json_value(data: &[u8]) {
    if let Some((ty, json)) = typed(data)
        && let Some(value) = from_json(ty, &String::from_utf8_lossy(json))
    {
        check_accepted(ty, &value);
    }
}

pub(super) fn json_value_seeds() -> Vec<Vec<u8>> {
    seeds(|_, json| Some(json.into()))
}

/// The text of a value, as `COPY` and clients read it, and the list of columns from which they learn its type.
pub(super) fn cell_text(data: &[u8]) {
    let Some((ty, text)) = typed(data) else { return };
    let text = String::from_utf8_lossy(text);
    let _ = dunlin_cql::text::column_list::parse(&text);
    if let Ok(value) = parse_cell(ty, &text) {
        check_bytes(ty, &value);
    }
}

pub(super) fn cell_text_seeds() -> Vec<Vec<u8>> {
    let columns = seeds(|ty, _| {
        let column = ("k", ty.clone(), ColumnKind::PartitionKey).into();
        Some(dunlin_cql::text::column_list::format(&[column]).into())
    });
    [columns, seeds(|ty, json| Some(value_text(ty, &from_json(ty, json)?).as_bytes().to_vec()))].concat()
}

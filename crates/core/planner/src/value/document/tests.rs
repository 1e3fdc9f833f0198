//! Documents on a record, against merge patches of a JSON value.

use super::*;
use crate::Meter;
use crate::schema::test_support::schema_of;
use crate::value::multi_cell::assemble_block;
use dunlin_types::mutation::ElementChange;
use dunlin_types::record::row::{RawColumn, RawRow, Row};
use dunlin_types::record::{Origin, RawValue, RecordValue, SiblingSet};
use dunlin_types::{Actor, Dot, DotInterval, Generation, HostId, Micros};
use proptest::prelude::*;
use serde_json::{Map, Value, json};

const NOW: Micros = Micros(1000);

/// A write of a value to the member with these names.
#[derive(Debug, Clone)]
struct Request(DocumentEdit, Vec<String>, Value);

fn name() -> impl Strategy<Value = String> + Clone {
    prop::sample::select(&["a", "a!", "", "/", "~1", "%\0\"", "é"][..]).prop_map(str::to_owned)
}

fn request(name: impl Strategy<Value = String> + Clone + 'static) -> impl Strategy<Value = Request> {
    let leaf = prop_oneof![
        Just(Value::Null),
        any::<u32>().prop_map(Value::from),
        any::<u32>().prop_map(|n| json!([n, null, {"a \\\" b": []}]))
    ];
    let names = prop::collection::vec(name.clone(), 0..3);
    let value = leaf.prop_recursive(3, 8, 3, move |value| {
        prop::collection::btree_map(name.clone(), value, 0..3).prop_map(|members| json!(members))
    });
    (prop::sample::select(&[DocumentEdit::Merge, DocumentEdit::Replace][..]), names, value)
        .prop_filter("the root is an object", |(_, names, value)| !names.is_empty() || value.is_object())
        .prop_map(|(edit, names, value)| Request(edit, names, value))
}

fn pointer(names: &[String]) -> String {
    names.iter().flat_map(|name| ["/".to_owned(), escape_name(name)]).collect()
}

/// RFC 7396, with null for a missing value.
fn merge_patch(target: &mut Value, patch: &Value) {
    let Value::Object(patch) = patch else { return *target = patch.clone() };
    if !target.is_object() {
        *target = Map::new().into();
    }
    for (name, value) in patch {
        merge_patch(&mut target[name], value);
    }
    target.as_object_mut().unwrap().retain(|_, value| !value.is_null());
}

fn apply_to_json(document: &mut Value, Request(edit, names, value): &Request) {
    let nested = |value: &Value| names.iter().rfold(value.clone(), |value, name| json!({name: value}));
    let is_removed = *edit == DocumentEdit::Replace || value.is_null();
    let exists = document.pointer(&pointer(names)).is_some();
    if is_removed && exists {
        merge_patch(document, &nested(&Value::Null));
    }
    if !value.is_null() {
        merge_patch(document, &nested(value));
    }
}

#[derive(Clone)]
struct Replica {
    table: TableDef,
    set: SiblingSet,
}

impl Replica {
    fn new() -> Replica {
        Replica { table: schema_of("").table("dunlin", "docs").unwrap().clone(), set: SiblingSet::default() }
    }

    fn column(&self) -> &ColumnDef {
        members_column(&self.table).unwrap()
    }

    /// Applies requests as one batch.
    fn write(&mut self, host: u8, requests: &[Request]) {
        let elements = |Request(kind, names, value): &Request| {
            let (pointer, json) = (pointer(names), serde_json::to_vec_pretty(value).unwrap());
            let operations = edit(*kind, Some(pointer.as_bytes()), Some(&json), 1 << 20, &Meter::unlimited());
            let change = |operation| ElementChange { column: self.column().id, operation };
            operations.unwrap().into_iter().map(change).collect()
        };
        let writes: Vec<Vec<_>> = requests.iter().map(elements).collect();
        let row = Row::from_writes(writes.iter().rev().map(|elements| (&[][..], &elements[..], None)));

        let actor = Actor { host: HostId([host + 1; 16]), generation: Generation(1) };
        let seen = self.set.seen().clone();
        let dot = Dot { actor, counter: seen.counter(actor) + 1 };
        let changes = RecordValue { written: Micros(dot.counter), ..row.to_value(Micros(0), Origin::Client) };
        self.set.change(&self.table, &seen, (dot, &changes), (NOW, Micros(0))).unwrap();
        self.set.cover(DotInterval { actor, first: 1, last: dot.counter });
    }

    /// Returns the member at `pointer` in each alternative.
    fn read(&self, pointer: &str) -> Vec<Value> {
        let ColumnDef { id, ty, .. } = self.column();
        let member = |mut row: Row| {
            row.retain(|cell| cell.adds_element());
            let value = row.to_value(Micros(0), Origin::Client);
            let map =
                match RawRow::open(RawValue::new(Origin::Client, &value)).unwrap().next_column().unwrap() {
                    Some((_, RawColumn::Elements(block))) => assemble_block(ty, block, NOW),
                    _ => None,
                };
            let json = to_json(ty, map.as_ref(), Some(pointer.as_bytes())).unwrap()?;
            assert!(!json.contains(&b'\n'));
            Some(serde_json::from_slice(&json).unwrap())
        };
        alternatives(self.set.rows(NOW), *id, NOW).into_iter().filter_map(member).collect()
    }
}

proptest! {
    #[test]
    fn successive_writes_and_batches_are_merge_patches(
        batches in prop::collection::vec(prop::collection::vec(request(name()), 1..4), 1..6),
        names in prop::collection::vec(name(), 0..3),
    ) {
        let (mut replica, mut expected) = (Replica::new(), Value::Null);
        for (host, batch) in (0..).zip(&batches) {
            replica.write(host % 2, batch);
            for request in batch {
                apply_to_json(&mut expected, request);
            }
            for pointer in [String::new(), pointer(&names)] {
                let member = expected.pointer(&pointer).filter(|member| !member.is_null());
                prop_assert_eq!(replica.read(&pointer), Vec::from_iter(member.cloned()), "at {}", pointer);
            }
        }
    }

    #[test]
    fn every_stored_leaf_is_in_an_alternative(
        steps in prop::collection::vec((0..4u8, request("[ab]".boxed()), prop::option::of(0..4usize)), 1..14),
    ) {
        let mut replicas = vec![Replica::new(); 4];
        let mut all = Replica::new();
        for (host, request, source) in steps {
            let received = source.map(|source| replicas[source].set.clone()).unwrap_or_default();
            let replica = &mut replicas[usize::from(host)];
            replica.set.merge(&received);
            replica.write(host, &[request]);
            all.set.merge(&replica.set);
        }

        let documents = all.read("");
        prop_assert!((0..documents.len()).all(|at| !documents[..at].contains(&documents[at])), "{:?}", documents);
        for (_, cell) in all.set.cells(NOW).unwrap().iter().filter(|(_, cell)| cell.adds_element()) {
            let pointer = str::from_utf8(&cell.path[..cell.path.len() - 3]).unwrap();
            let stored: Value = serde_json::from_slice(cell.value.data.as_ref().unwrap()).unwrap();
            let is_shown = |member: &Value| *member == stored || stored.is_object() && member.is_object();
            prop_assert!(all.read(pointer).iter().any(is_shown), "{} = {} in {:?}", pointer, stored, documents);
        }
    }
}

#[test]
fn long_names_cannot_multiply_the_size_of_a_document() {
    let members: Map<_, _> = (0..1000).map(|at| (at.to_string(), json!(1))).collect();
    let json = json!({"n".repeat(10_000): members}).to_string();
    let error = edit(DocumentEdit::Merge, Some(b""), Some(json.as_bytes()), 1 << 20, &Meter::unlimited());
    assert_eq!(error.unwrap_err().code, dunlin_types::ErrorCode::TooLarge);
}

#[test]
fn the_statements_for_the_default_tables_give_those_of_a_new_cluster() {
    let statements = dunlin_cql::system::CREATE_DEFAULT_TABLES.join(";");
    let created = schema_of(&format!(
        "DROP TABLE kv; DROP TABLE blobs; DROP TABLE docs; DROP TABLE counts; {statements}"
    ));
    let shapes = |schema: &dunlin_types::schema::Schema| {
        schema.tables().map(|def| (def.name.clone(), def.columns.clone(), def.conflicts)).collect::<Vec<_>>()
    };
    assert_eq!(shapes(&created), shapes(&schema_of("")));
}

//! Tests of what a comparison with Cassandra (`tests/differential`) cannot cover: clocks, messages, limits and
//! deliberate differences.

mod nested;

use super::{Environment, FunctionSources, Typer};
use crate::PlanError;
use crate::meter::Meter;
use bytes::Bytes;
use dunlin_cql::syntax::term::Term;
use dunlin_cql::value::{validate, value_text};
use dunlin_cql::{Statement, SyntaxError, parse_with_markers};
use dunlin_types::cluster_time::{ClusterTime, TimeBounds, TimeMarks, TimeSource};
use dunlin_types::runtime::Rng;
use dunlin_types::schema::ColumnType as Type;
use dunlin_types::{BoundValue, ErrorCode, Micros};
use proptest::prelude::*;
use proptest::sample::select;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use uuid::Uuid;

/// Fake clock starting at noon on 2026-12-24, and a counter in place of random numbers.
struct FakeSources(AtomicU64);

impl TimeSource for FakeSources {
    fn confirmed(&self, _: Duration) -> Option<Micros> {
        // Each clock read advances the time by at least one second.
        Some(Micros(1_798_113_600_123_456 + self.random() * 1_000_000))
    }

    fn steady(&self, _: Duration) -> Option<Micros> {
        None
    }

    fn marks(&self) -> TimeMarks {
        TimeMarks::default()
    }

    fn late_start(&self) -> Option<Micros> {
        None
    }
}

impl Rng for FakeSources {
    fn random(&self) -> u64 {
        self.0.fetch_add(1, Ordering::Relaxed)
    }
}

fn sources() -> FunctionSources {
    let fake = Arc::new(FakeSources(AtomicU64::new(0)));
    FunctionSources { time: Arc::new(ClusterTime::new(fake.clone(), TimeBounds::default())), rng: fake }
}

fn term(text: &str) -> Result<Term, SyntaxError> {
    let Statement::Select(mut select) = parse_with_markers(&format!("SELECT {text} FROM t"))? else {
        panic!("{text}")
    };
    Ok(select.items.remove(0).term)
}

fn evaluate_in(environment: &Environment<'_>, ty: &Type, text: &str) -> Result<BoundValue, PlanError> {
    Typer::for_columns(&[]).value(&term(text).unwrap(), "v", ty)?.evaluate(environment)
}

fn evaluate(ty: &Type, text: &str) -> Result<BoundValue, PlanError> {
    evaluate_in(&Environment::new(&[], Some(&sources()), &Meter::unlimited()), ty, text)
}

fn check(ty: Type, text: &str, expected: &str) {
    match evaluate(&ty, text) {
        Ok(BoundValue::Value(value)) => assert_eq!(&*value_text(&ty, &value), expected, "{text}"),
        other => panic!("{text}: {other:?}"),
    }
}

#[test]
fn functions_read_the_clock_once() {
    check(Type::Timestamp, "currentTimestamp()", "2026-12-24T12:00:00.123Z");
    check(Type::Timestamp, "toTimestamp(now())-1d", "2026-12-23T12:00:00.123Z");
    check(Type::Timestamp, "system.to_timestamp(current_date())", "2026-12-24T00:00:00.000Z");
    check(Type::Time, "CURRENTTIME()", "12:00:00.123");
    check(Type::Bigint, "toUnixTimestamp(now()) - toUnixTimestamp(currentTimestamp())", "0");
    assert!(evaluate_in(&Environment::new(&[], None, &Meter::unlimited()), &Type::Uuid, "uuid()").is_err());
}

#[test]
fn uuids_of_one_statement_differ_and_timeuuids_increase() {
    let sources = sources();
    let meter = Meter::unlimited();
    let environment = Environment::new(&[], Some(&sources), &meter);
    let ids = ["uuid()", "uuid()", "now()", "now()"].map(|text| {
        match evaluate_in(&environment, &Type::Uuid, text) {
            Ok(BoundValue::Value(id)) => Uuid::from_slice(&id).unwrap(),
            other => panic!("{other:?}"),
        }
    });
    assert_eq!(ids.map(|id| id.get_version_num()), [4, 4, 1, 1]);
    assert_ne!(ids[0], ids[1]);
    let ticks = |id: Uuid| id.get_timestamp().unwrap().to_gregorian().0;
    assert_eq!(ticks(ids[3]), ticks(ids[2]) + 1);
    assert_eq!(ids[3].get_node_id().unwrap()[0] & 1, 1, "a random node id must have the multicast bit set");
    let is_deterministic = |text| {
        Typer::for_columns(&[]).value(&term(text).unwrap(), "v", &Type::Date).unwrap().is_deterministic()
    };
    assert!(is_deterministic("toDate(0) + 1d") && !is_deterministic("toDate(now()) + 1d"));
}

#[test]
fn results_are_exact_where_cassandra_loses_digits() {
    check(Type::Date, "toDate('1969-12-31 23:00')", "1969-12-31");
    check(Type::Decimal, "fromJson('0.12345678901234567890')", "0.12345678901234567890");
    check(Type::Decimal, "(bigint) 9007199254740993 + (decimal) 0", "9007199254740993");
    check(Type::Varint, "CAST(1e20 AS varint)", "100000000000000000000");
    check(Type::Double, "round(1e30)", "1e30");
    check(Type::Timeuuid, "maxTimeuuid('9999-12-31')", "ffffffff-ffff-1fff-7f7f-7f7f7f7f7f7f");
}

#[test]
fn only_a_whole_value_may_be_unset() {
    let values = [BoundValue::Unset];
    let unset = |text| evaluate_in(&Environment::new(&values, None, &Meter::unlimited()), &Type::Int, text);
    assert_eq!(unset("(int) ?"), Ok(BoundValue::Unset));
    assert_eq!(
        unset("(int) :n + 1").unwrap_err().message,
        "bind marker n needs a value: it must not be unset"
    );
}

#[test]
fn elements_of_a_bound_list_are_validated() {
    let list = |element: &[u8]| {
        let values = [BoundValue::Value(Bytes::from([&[0, 0, 0, 1, 0, 0, 0, 1], element].concat()))];
        evaluate_in(&Environment::new(&values, None, &Meter::unlimited()), &Type::list(Type::Text), "?")
            .is_ok()
    };
    assert_eq!([list(b"a"), list(b"\xff"), list(b""), list(b"ab")], [true, false, false, false]);
}

#[test]
fn errors_say_what_to_change() {
    let message = |ty, text| evaluate(&ty, text).unwrap_err().message;
    assert_eq!(
        message(Type::Date, "now()"),
        "invalid value for v of type date: now() has type timeuuid; use CAST(... AS date)"
    );
    assert_eq!(
        message(Type::Int, "? + 1"),
        "cannot infer the type of ?: put the type before it, as in (int) ?"
    );
    assert_eq!(message(Type::Int, "blobAsInt(0x00)"), "the 1-byte blob is not a valid int");
    assert_eq!(message(Type::Date, "to_dat(0)"), "Unknown function 'to_dat'; did you mean to_date?");
    assert_eq!(message(Type::Int, "max(1)"), "aggregates are allowed only in a SELECT clause");
    assert_eq!(
        message(Type::Int, "{1: [2]}"),
        "invalid value for v of type int: expected an integer such as 42, found {1: [2]}"
    );
}

#[test]
fn size_of_expressions_and_numbers_is_limited() {
    for text in ["(".repeat(100_000), "- ".repeat(100_000), "ttl(".repeat(100_000), "1 + ".repeat(100_000)] {
        assert_eq!(term(&text).unwrap_err().message, "the expression is nested more than 32 levels deep");
    }
    for text in [
        "1e2000000000 + 1",
        "1e2000000000 % 7",
        "1e-2000000000 * 1e-2000000000",
        "exp(1e100)",
        "round(1e9999)",
    ] {
        assert_eq!(evaluate(&Type::Decimal, text).unwrap_err().code, ErrorCode::FunctionFailure, "{text}");
    }
    let doubling = format!("{}''{}", "to_json(".repeat(30), ")".repeat(30));
    assert_eq!(evaluate(&Type::Text, &doubling).unwrap_err().code, ErrorCode::Invalid);
    let values = [BoundValue::Value(vec![b'a'; 16 << 20].into())];
    let error = evaluate_in(&Environment::new(&values, None, &Meter::unlimited()), &Type::Text, "? + 'a'")
        .unwrap_err();
    assert_eq!(error.code, ErrorCode::TooLarge);
}

/// Generates expressions over extreme values, many of them with type errors.
fn extreme_expression() -> impl Strategy<Value = String> {
    let words = |text: &'static str| select(text.split(' ').collect::<Vec<_>>());
    let leaf = words(
        "0 -1 2147483647 -9223372036854775808 1e-2147483647 1e2147483647 1e308 0.5 NaN -Infinity 'é' '' 0x null \
         (timestamp)9223372036854775807 (timestamp)-9223372036854775808 (date)0 (date)4294967295 (time)5 (decimal)0 \
         (varint)7 now() 0s 1ms 1mo -2147483648mo 2147483647mo2147483647d",
    );
    leaf.prop_map(str::to_owned).prop_recursive(2, 6, 3, move |inner| {
        let function = words(
            "- abs exp log log10 round to_date to_timestamp max_timeuuid to_json from_json blob_as_decimal",
        );
        prop_oneof![
            (inner.clone(), words("+ - * / %"), inner.clone())
                .prop_map(|(a, operator, b)| format!("{a} {operator} {b}")),
            (function, inner.clone()).prop_map(|(name, a)| format!("{name}({a})")),
            (inner.clone(), inner.clone()).prop_map(|(a, b)| format!("floor({a}, {b})")),
            (inner, select(Type::SCALARS.to_vec())).prop_map(|(a, ty)| format!("CAST({a} AS {ty})")),
        ]
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    #[test]
    fn expressions_print_as_parsed_and_give_a_valid_value_or_an_error(text in extreme_expression()) {
        let parsed = term(&text).unwrap();
        prop_assert_eq!(term(&parsed.to_string()), Ok(parsed));
        for ty in [Type::Blob, Type::Decimal, Type::Varint, Type::Double, Type::Timestamp] {
            if let Ok(BoundValue::Value(value)) = evaluate(&ty, &text) {
                prop_assert_eq!(validate(&ty, &value), Ok(value));
            }
        }
    }
}

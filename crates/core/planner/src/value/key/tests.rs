mod index_terms;
mod nested;

use super::*;
use bytes::Bytes;
use dunlin_cql::Literal;
use dunlin_cql::value::decimal::Decimal;
use dunlin_cql::value::ordered::{compare, decode_ordered};
use dunlin_cql::value::{validate, value_bytes};
use dunlin_types::partition::KeyRange;
use dunlin_types::partition::key::{ROW, prefix_end, successor};
use dunlin_types::schema::{ColumnKind, ColumnType, Columns, SortOrder};
use dunlin_types::{ConflictMode, TableDef, TableId};
use num_bigint::BigInt;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use std::cmp::Ordering;

fn table(partition_key: &[ColumnType], clustering: &[(ColumnType, SortOrder)]) -> TableDef {
    let partition_key = partition_key.iter().map(|ty| (ty.clone(), ColumnKind::PartitionKey));
    let clustering = clustering.iter().map(|(ty, order)| (ty.clone(), ColumnKind::Clustering(*order)));
    let columns =
        partition_key.chain(clustering).enumerate().map(|(at, (ty, kind))| (format!("c{at}"), ty, kind));
    TableDef::new(TableId(1), "ks", "t", Columns::new(columns).unwrap(), ConflictMode::LastWriteWins)
}

fn suffix(table: &TableDef, values: &[Bytes]) -> Bytes {
    let mut out = vec![ROW];
    for (column, value) in table.clustering().iter().zip(values) {
        encode_clustering(column, value, &mut out);
    }
    out.into()
}

fn key_types() -> impl Iterator<Item = ColumnType> {
    ColumnType::SCALARS.into_iter().filter(|ty| !matches!(ty, ColumnType::Duration | ColumnType::Counter))
}

/// Returns the valid values of a type that can be made from the start of `bytes`.
fn values_from(ty: &ColumnType, bytes: &[u8]) -> Vec<Bytes> {
    let mut bytes = bytes.to_vec();
    match ty {
        ColumnType::Decimal => bytes = [&i32::to_be_bytes(i32::from(bytes[15] % 5) - 2), &bytes[..]].concat(),
        ColumnType::Time => bytes[..3].fill(0),
        ColumnType::Timeuuid => bytes[6] = (bytes[6] & 0xf) | 0x10,
        _ => {}
    }
    [0, 1, 2, 4, 5, 8, 16]
        .iter()
        .filter_map(|end| validate(ty, &bytes[..*end].to_vec().into()).ok())
        .collect()
}

/// Cassandra's order, on decoded values.
fn reference_order(ty: &ColumnType, a: &[u8], b: &[u8]) -> Ordering {
    use ColumnType as Type;
    fn by<T: Ord>(a: &[u8], b: &[u8], key: impl Fn(&[u8]) -> T) -> Ordering {
        key(a).cmp(&key(b))
    }
    let time = |id: &[u8]| (id[6] >> 4 == 1).then(|| [6, 7, 4, 5, 0, 1, 2, 3].map(|at| id[at]));
    match ty {
        _ if a.is_empty() || b.is_empty() => a.cmp(b),
        Type::Text | Type::Ascii | Type::Blob | Type::Inet | Type::Boolean | Type::Date => a.cmp(b),
        Type::Float => {
            f32::from_be_bytes(a.try_into().unwrap()).total_cmp(&f32::from_be_bytes(b.try_into().unwrap()))
        }
        Type::Double => {
            f64::from_be_bytes(a.try_into().unwrap()).total_cmp(&f64::from_be_bytes(b.try_into().unwrap()))
        }
        Type::Uuid => by(a, b, |id| (id[6] >> 4, time(id), id.to_vec())),
        Type::Timeuuid => {
            by(a, b, |id| (time(id), id.iter().map(|byte| byte.cast_signed()).collect::<Vec<_>>()))
        }
        Type::Decimal => by(a, b, |bytes| {
            let Decimal { digits, scale } = Decimal::from_bytes(bytes).unwrap();
            digits * BigInt::from(10).pow((2 - scale).try_into().unwrap())
        }),
        _ => by(a, b, BigInt::from_signed_bytes_be),
    }
}

fn edge_bytes() -> impl Strategy<Value = Vec<u8>> {
    vec(prop_oneof![4 => select(&[0, 0, 1, 10, 0x10, 100, 0x7f, 0x80, 0xff][..]), 1 => any::<u8>()], 16)
}

#[test]
fn partition_keys_keep_the_bytes_that_were_written() {
    for (ty, literal) in [
        (ColumnType::Decimal, Literal::number("19.90".to_owned())),
        (ColumnType::Decimal, Literal::number("1e2".to_owned())),
        (ColumnType::Float, Literal::number("-0.0".to_owned())),
        (ColumnType::Double, Literal::number("-0.0".to_owned())),
        (ColumnType::Inet, Literal::Text("::ffff:192.0.2.1".to_owned())),
    ] {
        let value = value_bytes(&ty, literal).unwrap();
        for clustering in [&[][..], &[(ColumnType::Int, SortOrder::Ascending)]] {
            let table = table(std::slice::from_ref(&ty), clustering);
            let key = partition_key(&table, &[validate(&ty, &value).unwrap()]).unwrap();
            assert_eq!(key.bytes(), &value, "{ty}");
            assert_eq!(partition_values(&table, key.bytes()).unwrap()[0], value, "{ty}");
        }
    }
}

/// With its trailing zeros expanded, this value would exceed the maximum number size.
#[test]
fn longest_decimal_with_positive_exponent_is_a_valid_clustering_value() {
    let ty = ColumnType::Decimal;
    let value = value_bytes(&ty, Literal::number(format!("{}e20", "7".repeat(1234)))).unwrap();
    let normalized = Decimal::from_bytes(&value).unwrap().normalize().to_bytes();
    assert_eq!(validate(&ty, &normalized), Ok(normalized));
}

proptest! {
    #[test]
    fn keys_sort_like_their_values_and_decode_to_them(
        a in edge_bytes(), mut b in edge_bytes(), common in select(&[0, 0, 1, 3, 7, 9][..]), descending: bool
    ) {
        b[..common].copy_from_slice(&a[..common]);
        let order = if descending { SortOrder::Descending } else { SortOrder::Ascending };
        for ty in key_types() {
            let table = table(&[ColumnType::Int], &[(ty.clone(), order), (ColumnType::Blob, SortOrder::Ascending)]);
            let rows = [&a, &b]
                .map(|bytes| values_from(&ty, bytes).into_iter().map(|value| [value, bytes[14..].to_vec().into()]));
            let rows: Vec<_> = rows.into_iter().flatten().map(|row| (suffix(&table, &row), row)).collect();
            for (key, row) in &rows {
                let decoded = clustering_values(&table, key).unwrap();
                let mut reused = ClusteringValues::from(&[Bytes::from("earlier")][..]);
                reused.decode(&table, key).unwrap();
                assert!(reused.iter().eq(decoded.iter().map(|value| &value[..])));
                prop_assert_eq!(&suffix(&table, &decoded), key);
                prop_assert!(needs_cell(&table.clustering()[0]) || decoded[..] == row[..], "{} {:?}", ty, row);
                for (other_key, other) in &rows {
                    let first = reference_order(&ty, &row[0], &other[0]);
                    prop_assert_eq!(compare(&ty, &row[0], &other[0]), first, "{} {:?} {:?}", ty, row, other);
                    let expected = if descending { first.reverse() } else { first }.then(row[1].cmp(&other[1]));
                    prop_assert_eq!(key.cmp(other_key), expected, "{} {:?} {:?}", ty, row, other);
                }
            }
        }
    }

    #[test]
    fn corrupt_keys_do_not_panic(bytes in edge_bytes(), end in 0..16_usize) {
        let bytes = Bytes::from([&[ROW], &bytes[..end]].concat());
        for ty in key_types() {
            let table = table(&[ty.clone(), ty.clone()], &[(ty, SortOrder::Descending)]);
            let _ = (clustering_values(&table, &bytes), partition_values(&table, &bytes.slice(1..)));
        }
    }
}

#[test]
fn clustering_format_does_not_change() {
    let hex = |text: &str| Bytes::from(data_encoding::HEXLOWER.decode(text.as_bytes()).unwrap());
    for (ty, value, key) in [
        (ColumnType::Text, "610062", "6100ff620000"),
        (ColumnType::Int, "", "00"),
        (ColumnType::list(ColumnType::Text), "000000010000000161", "0261000000"),
        (ColumnType::Tuple(vec![ColumnType::Text; 3].into()), "ffffffff00000000ffffffff", "0102000000"),
        (ColumnType::Int, "fffffffe", "017ffffffe"),
        (ColumnType::Float, "80000000", "017fffffff"),
        (ColumnType::Varint, "ff7f", "017ffeff7f"),
        (ColumnType::Decimal, "000000020096", "01028000000000000001313500"),
        (ColumnType::Uuid, "550e8400e29b41d4a716446655440000", "014550e8400e29b1d4a716446655440000"),
        (ColumnType::Timeuuid, "5f3c1a207b1e11eeb9620242ac120002", "0111ee7b1e5f3c1a2039e282c22c928082"),
    ] {
        let table = table(&[ColumnType::Int], &[(ty.clone(), SortOrder::Ascending)]);
        assert_eq!(suffix(&table, &[hex(value)])[1..], hex(key), "{ty}");
    }
}

#[test]
fn partition_keys_round_trip() {
    let one = Bytes::from_static(&[0, 0, 0, 0, 0, 0, 0, 1]);
    let check = |types: &[ColumnType], values: &[Bytes], expected: &[u8]| {
        let table = table(types, &[]);
        let key = partition_key(&table, values).unwrap();
        assert_eq!(key.as_bytes(), expected);
        assert_eq!(partition_values(&table, key.bytes()).unwrap()[..], *values);
    };
    check(&[ColumnType::Bigint], std::slice::from_ref(&one), &[0x80, 0, 0, 0, 0, 0, 0, 1]);
    check(
        &[ColumnType::Bigint, ColumnType::Text],
        &[one, Bytes::new()],
        &[0, 8, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0],
    );
    assert!(partition_key(&table(&[ColumnType::Text], &[]), &[Bytes::new()]).is_err());
    let long = Bytes::from(vec![0; 1 << 16]);
    assert!(
        partition_key(&table(&[ColumnType::Blob, ColumnType::Blob], &[]), &[long, Bytes::new()]).is_err()
    );
}

/// Returns whether `row` is on the inner `side` of a bound, by comparing values in ascending order.
fn is_within(table: &TableDef, row: &[Bytes], bound: &ClusteringBound, side: Ordering) -> bool {
    let pairs = table.clustering().iter().zip(row).zip(&bound.prefix);
    let mut orders = pairs.map(|((column, a), b)| compare(&column.ty, a, b));
    orders.find(|order| order.is_ne()).map_or(bound.is_inclusive, |order| order == side)
}

proptest! {
    #[test]
    fn rounded_position_is_a_bound_and_passes_rows_only_in_its_direction(
        ty in select(key_types().collect::<Vec<_>>()),
        order in select(&[SortOrder::Ascending, SortOrder::Descending][..]),
        bytes in edge_bytes(),
        length in any::<prop::sample::Index>(),
    ) {
        let table = table(&[ColumnType::Int], &[(ty.clone(), order)]);
        let rows: Vec<_> = values_from(&ty, &bytes).into_iter().map(|value| suffix(&table, &[value])).collect();
        for row in &rows {
            prop_assert_eq!(round_position(&table, &successor(row), false), successor(row));
            let part = row.slice(..=length.index(row.len()));
            for position in [prefix_end(&part), successor(&part), part] {
                let [start, end] = [false, true].map(|is_upward| round_position(&table, &position, is_upward));
                let is_kept = |row: &Bytes| if *row < position { *row < end } else { *row >= start };
                prop_assert!(rows.iter().all(is_kept));
                let KeyRange { start: first, end: last } = KeyRange::rows();
                for range in [KeyRange { start, end: last }, KeyRange { start: first, end }] {
                    prop_assert!(clustering_intervals(&table, &range).is_ok());
                }
            }
        }
    }

    #[test]
    fn intervals_contain_exactly_the_rows_of_their_range(
        columns in vec((select(key_types().collect::<Vec<_>>()), select(&[SortOrder::Ascending, SortOrder::Descending][..])), 3),
        samples in vec((edge_bytes(), any::<prop::sample::Index>()), 3),
        ends in vec((0..27_usize, 0..4_usize, 0..3), 4),
    ) {
        let table = table(&[ColumnType::Int], &columns);
        let value = |column: usize, sample: usize| {
            let (bytes, index) = &samples[sample % 3];
            index.get(&values_from(&columns[column].0, bytes)).clone()
        };
        let rows: Vec<_> = (0..27).map(|n| [value(0, n / 9), value(1, n / 3), value(2, n)]).collect();
        let position = |&(row, length, kind): &(usize, usize, i32)| match kind {
            0 => suffix(&table, &rows[row][..length]),
            1 => prefix_end(&suffix(&table, &rows[row][..length])),
            _ => successor(&suffix(&table, &rows[row])),
        };
        for (start, end) in ends.iter().flat_map(|start| ends.iter().map(move |end| (start, end))) {
            let range = KeyRange { start: position(start), end: position(end) };
            let intervals: Vec<_> = clustering_intervals(&table, &range).unwrap().collect();
            for row in &rows {
                let containing = intervals.iter().filter(|[lower, upper]| {
                    is_within(&table, row, lower, Ordering::Greater) && is_within(&table, row, upper, Ordering::Less)
                });
                let expected = usize::from(range.contains(&suffix(&table, row)));
                prop_assert_eq!(containing.count(), expected, "{:?} in {:?}", row, intervals);
            }
        }
    }
}

//! Tests of table definitions, their columns and the limits on types.

use dunlin_types::limits::{TYPE_DEPTH_MAX, TYPE_SIZE_MAX, VECTOR_ELEMENT_SIZE_MAX};
use dunlin_types::schema::ColumnKind::{self, PartitionKey, Regular};
use dunlin_types::schema::ColumnType::{self, Counter, Int};
use dunlin_types::schema::{COLUMNS_MAX, ColumnError, Columns, MARKER, NestingError, SortOrder, TimeWindow};
use dunlin_types::{Micros, TableDef, TableId};

const CLUSTERING: ColumnKind = ColumnKind::Clustering(SortOrder::Ascending);

/// Returns the partition key `c0`, followed by the columns `c1`, `c2` and so on of the given kinds.
fn columns(kinds: &[ColumnKind]) -> Result<Columns, ColumnError> {
    Columns::new(
        [PartitionKey].iter().chain(kinds).enumerate().map(|(at, kind)| (format!("c{at}"), Int, *kind)),
    )
}

fn table(kinds: &[ColumnKind]) -> TableDef {
    TableDef::new(TableId(1), "shop", "carts", columns(kinds).unwrap(), Default::default())
}

fn added(table: &TableDef, name: &str, ty: ColumnType) -> TableDef {
    table.with_columns(table.columns.with_added([(name, ty, Regular)]).unwrap(), Micros(0))
}

fn dropped(table: &TableDef, name: &str) -> TableDef {
    table.with_columns(table.columns.with_dropped([name]).unwrap(), Micros(0))
}

#[test]
fn limit_on_columns_includes_the_key() {
    assert_eq!(columns(&[Regular; COLUMNS_MAX - 1]).err(), None);
    assert_eq!(columns(&[Regular; COLUMNS_MAX]).err(), Some(ColumnError::TooMany));
}

#[test]
fn column_ids_are_distinct_and_between_one_and_the_last() {
    let with_ids = |ids: [u16; 2]| table(&[Regular]).columns.with_ids(&ids, 4);
    assert_eq!(with_ids([4, 2]).unwrap().dropped(), [1, 3]);
    for ids in [[2, 2], [0, 2], [2, 5]] {
        assert_eq!(with_ids(ids), Err(ColumnError::InvalidIds), "{ids:?}");
    }
}

#[test]
fn only_a_key_column_can_be_renamed() {
    let old = table(&[CLUSTERING, Regular]);
    let new = old.with_columns(old.columns.with_renamed("c1", "day").unwrap(), Micros(0));
    assert_eq!(new.clustering()[0].name, "day");
    assert_eq!(old.columns.with_renamed("c2", "day"), Err(ColumnError::Unknown("c2".into())));
}

#[test]
fn table_lists_the_latest_dropped_column_of_each_name() {
    let emptied = dropped(&dropped(&table(&[Regular, Regular]), "c1"), "c2");
    let listed = dropped(&added(&emptied, "c1", Int), "c1").dropped_columns;
    assert_eq!(
        listed.iter().map(|(column, _)| (&*column.name, column.id)).collect::<Vec<_>>(),
        [("c2", 2), ("c1", 4)]
    );
}

#[test]
fn counter_table_remains_one_when_its_counters_are_dropped() {
    let counters = added(&table(&[]), "hits", Counter);
    assert!(counters.has_counters() && dropped(&counters, "hits").has_counters());
    assert!(!table(&[Regular]).has_counters());
}

#[test]
fn key_columns_and_dropped_columns_do_not_make_a_row_exist() {
    let old = table(&[CLUSTERING, Regular, Regular]);
    let new = dropped(&old, "c3");
    assert!(new.makes_row_exist(MARKER) && new.makes_row_exist(new.columns.last_id() + 1));
    assert_eq!(
        ["c1", "c2", "c3"].map(|name| new.makes_row_exist(old.column(name).unwrap().id)),
        [false, true, false]
    );
    let without_newest = dropped(&added(&new, "c4", Int), "c4");
    assert!(!without_newest.makes_row_exist(without_newest.columns.last_id()));
}

#[test]
fn compact_table_has_row_markers_only_if_it_is_clustered_and_has_no_value() {
    let has_markers = |kinds| TableDef { is_compact: true, ..table(kinds) }.has_row_markers();
    assert!(has_markers(&[CLUSTERING]) && !has_markers(&[CLUSTERING, Regular]) && !has_markers(&[]));
}

#[test]
fn time_windows_are_counted_in_the_unit_of_the_timestamps() {
    let minute = TimeWindow { seconds: 60, ticks_per_second: 1000 };
    assert_eq!([59_999, 60_000].map(|written| minute.index(Micros(written))), [0, 1]);
}

#[test]
fn type_may_reach_each_limit_but_not_exceed_it() {
    let of_size = |size: usize| ColumnType::Tuple(vec![Int; size - 1].into());
    for excess in [0, 1] {
        for (ty, error) in [
            (of_size(TYPE_SIZE_MAX + excess), NestingError::TooLarge),
            ((0..TYPE_DEPTH_MAX + excess).fold(Int, |ty, _| ColumnType::list(ty)), NestingError::TooDeep),
            (
                ColumnType::vector(of_size(VECTOR_ELEMENT_SIZE_MAX + excess), 2),
                NestingError::VectorElementTooLarge,
            ),
        ] {
            assert_eq!(ty.check_limits().err(), (excess > 0).then_some(error));
        }
    }
}

#[test]
fn type_has_cassandras_id_and_class() {
    assert_eq!(Int.id_and_class(), (9, "Int32Type"));
    assert_eq!(ColumnType::vector(Int, 2).id_and_class(), (0, "VectorType"));
}

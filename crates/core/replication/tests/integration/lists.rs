//! Tests of list appends whose timestamp the coordinator assigns.

use dunlin_testcluster::RequestTestCluster;
use dunlin_testcluster::wide_table::{MODES, suffix};
use dunlin_types::mutation::{Cells, ChangeKind, ElementChange, ElementOperation};
use dunlin_types::record::row::list;

#[test]
fn appends_are_applied_once_and_in_order_despite_clock_skew_and_retries() {
    for (conflicts, is_logged) in MODES.into_iter().flat_map(|mode| [(mode, false), (mode, true)]) {
        let cluster = RequestTestCluster::wide(conflicts);
        let append = |id: u8, value: &'static str| {
            let operation =
                ElementOperation::AddToList { path: list::path(id.into(), 1), value: value.into() };
            let elements = vec![ElementChange { column: 1, operation }];
            let mut request = cluster
                .mutate("p", [ChangeKind::Write { row: suffix(1), cells: Cells::new(), elements }.into()]);
            request.request_id = Some([id; 16]);
            request
        };
        cluster.sim.run(async {
            let coordinator = &cluster.nodes[0].coordinator;
            cluster.put_ahead_of_first(append(3, "a")).await;
            for request in [append(2, "b"), append(1, "c"), append(2, "b")] {
                if is_logged {
                    coordinator.put_logged(&[request]).await.unwrap();
                } else {
                    drop(cluster.put(0, request).await.unwrap())
                }
            }
            let row = coordinator.read_row_for(&append(0, ""), &suffix(1)).await.unwrap().remove(0);
            let mut cells: Vec<_> =
                row.cells().iter().filter_map(|cell| list::split(cell.value.data.as_ref()?)).collect();
            cells.sort_by_key(|(sort_key, _)| *sort_key);
            let values: Vec<_> = cells.into_iter().map(|(_, value)| value).collect();
            assert_eq!(values.concat(), b"abc", "{conflicts:?}, logged: {is_logged}");
        });
    }
}

//! Rows of data format 6, with which the table of [places](super::places) begins in a run with an upgrade.

use super::client::SimClient;
use super::places::ROWS;
use super::{KEYSPACE, RECONNECT, SimRow};
use crate::oracle::places::{Place, PlacedWrite};
use crate::table_options::PlacedTable;
use bytes::Bytes;
use dunlin_check::oracle::{KeyId, WriteOutcome};
use dunlin_cql::value::ordered::encode_ordered;
use dunlin_types::record::SiblingSet;
use dunlin_types::record::row::{Row, RowCell};
use dunlin_types::schema::ColumnType;
use dunlin_types::{Actor, Consistency, Context, Generation, HostId, Micros, Record, RecordValue, TableDef};
use std::time::Duration;

/// Maximum number of attempts to store a row on all its replicas.
const ATTEMPTS_MAX: usize = 100;

/// Returns two concurrent updates at `now` that have both inherited `a` and `m[0]` of the write `id`. One has set `b` and
/// inherited `m[1]`, which the other has removed.
fn concurrent_updates(table: &TableDef, id: usize, now: Micros) -> Option<Record> {
    let mut set = SiblingSet::default();
    for number in [1, 2] {
        let actor = Actor { host: HostId([number; 16]), generation: Generation(1) };
        let cell = |name: &str, key: Option<i32>, is_own: bool, has_value: bool| {
            let mut path = Vec::new();
            key.inspect(|key| encode_ordered(&ColumnType::Int, &key.to_be_bytes(), &mut path));
            let written = Micros(now.0 - u64::from(!is_own));
            let value = RecordValue {
                written,
                expires: None,
                data: has_value.then(|| Bytes::from(format!("w{id:05}"))),
            };
            Some(RowCell {
                column: table.column(name)?.id,
                path: path.into(),
                origin: actor.host.into(),
                value,
            })
        };
        let mut cells = vec![cell("a", None, false, true)?, cell("m", Some(0), false, true)?];
        cells.push(cell("m", Some(1), number == 2, number == 1)?);
        cells.extend(cell("b", None, true, true).filter(|_| number == 1));
        set.write(&Context::new(), actor, 1, Row::from_iter(cells).to_value(now, actor.host));
    }
    Some(Record::Siblings(set))
}

impl SimClient {
    /// Stores rows with inherited cells, of which one is hidden, and adds the others to the history.
    pub async fn store_old_rows(mut self) {
        for row in 0..ROWS {
            let sets = vec![Place::Column('a'), Place::Column('b'), Place::Element(0)];
            let (invoked, id) = (self.now(), self.workload.placed(PlacedTable::Places).writes.len());
            let mut outcome = WriteOutcome::Unknown;
            let mut record = None;
            for _ in 0..ATTEMPTS_MAX {
                if self.store_old_row(row, id, &mut record).await.is_some() {
                    outcome = WriteOutcome::Acknowledged(self.now());
                    break;
                }
                self.cluster.world.sleep(RECONNECT).await;
            }
            let seen = Some(Default::default());
            let write = PlacedWrite { seen, outcome, ..PlacedWrite::new(row, sets.clone(), sets, invoked) };
            self.workload.placed(PlacedTable::Places).writes.push(write);
        }
    }

    async fn store_old_row(&mut self, row: KeyId, id: usize, record: &mut Option<Record>) -> Option<()> {
        let running = self.node()?;
        let table = running.node.view().schema.table(KEYSPACE, PlacedTable::Places.name())?.clone();
        if record.is_none() {
            *record = concurrent_updates(&table, id, running.node.runtime.wall());
        }
        let (coordinator, record) = (running.node.coordinator().clone(), record.clone()?);
        let key = SimRow::Unclustered(row.to_string()).stored_key();
        let timeout = Duration::from_secs(1);
        let restore =
            async move { coordinator.restore_record(&table, key, record, Consistency::All, timeout).await };
        self.run_in_process(&running, 0, restore).await?.ok()
    }
}

//! Workload that adds and drops columns, in the main table and in a table that begins with one value column.
//!
//! Invariants for the latter: `SELECT *` returns each value under the column that it was written to, no
//! acknowledged cell of an existing column is lost, and a column that is dropped and added again is empty.

use super::client::SimClient;
use super::statement::UsingClause;
use super::{ALTERED_TABLE, KEYSPACE, RECONNECT, TABLE};
use crate::cluster::RunningNode;
use dunlin_check::oracle::{Rule, Violation};
use dunlin_cql::{Body, CqlReply};
use dunlin_types::Consistency;
use dunlin_types::schema::ColumnId;
use dunlin_types::time::SECOND;
use std::collections::BTreeMap;

/// Value columns. The first always exists; the others sort before and after it in `SELECT *`.
const COLUMNS: [&str; 3] = ["v", "a", "x"];
/// Number of rows.
const ROWS: u64 = 3;

/// The last write to a cell, which went to the column with a known id.
#[derive(Clone, Copy, Debug)]
struct CellWrite {
    column: ColumnId,
    is_acknowledged: bool,
}

/// The last write to each cell, by row and column name. A cell is omitted if nothing is known about it.
type CellWrites = BTreeMap<(u64, &'static str), CellWrite>;
/// The highest id that a write may have gone to, by column name.
type HighestIds = BTreeMap<&'static str, Option<ColumnId>>;

impl SimClient {
    /// Alters, writes and reads until the workload ends or a result is wrong; returns that violation.
    pub async fn alter_columns(mut self) -> Option<Violation> {
        let (mut cells, mut highest, mut violation) = (CellWrites::new(), HighestIds::new(), None);
        while !self.workload.is_over() && violation.is_none() {
            if let Some(running) = self.node() {
                self.workload.enter();
                match self.rng.below(8) {
                    0 => self.add_or_drop(running).await,
                    1..5 => self.write_column(running, &mut cells, &mut highest).await,
                    _ => violation = self.read_columns(running, &cells).await,
                }
                self.workload.leave();
            }
            self.cluster.world.sleep(RECONNECT + self.rng.below(SECOND / 5)).await;
        }
        violation
    }

    async fn add_or_drop(&mut self, running: RunningNode) {
        let in_main = self.rng.chance(0.3);
        let (table, column) = (if in_main { TABLE } else { ALTERED_TABLE }, self.rng.pick(&COLUMNS[1..]));
        let text = match column_id(&running, table, column) {
            Some(_) => format!("ALTER TABLE {KEYSPACE}.{table} DROP {column};"),
            None => format!("ALTER TABLE {KEYSPACE}.{table} ADD {column} text;"),
        };
        if self.execute(running, &text).await.is_some_and(|reply| reply.code().is_none()) {
            self.cluster.world.trace_event("column added or dropped", &[]);
        }
    }

    async fn write_column(&mut self, running: RunningNode, cells: &mut CellWrites, highest: &mut HighestIds) {
        let (row, name) = (self.rng.below(ROWS), self.rng.pick(&COLUMNS));
        let (table, using) =
            (format!("{KEYSPACE}.{ALTERED_TABLE}"), UsingClause::plain(Consistency::Quorum, 1000).text());
        let text = if self.rng.chance(0.5) {
            format!("INSERT INTO {table} (k, {name}) VALUES ('k{row}', '{name}{row}') {using};")
        } else {
            format!("UPDATE {table} {using} SET {name} = '{name}{row}' WHERE k = 'k{row}';")
        };
        let (before, highest_before) = (self.agreed_id(name), self.highest_id(name));
        let reply = self.execute(running, &text).await;
        // All running nodes can agree on an old id, if they were down or their disks were rolled back.
        // The cell may then hold an earlier write under a newer id.
        let highest = highest.entry(name).or_default();
        *highest = (*highest).max(highest_before).max(self.highest_id(name));
        match (reply, before) {
            (Some(reply), Some(column)) if before == *highest && before == self.agreed_id(name) => {
                cells.insert((row, name), CellWrite { column, is_acknowledged: reply.code().is_none() })
            }
            _ => cells.remove(&(row, name)),
        };
    }

    async fn read_columns(&mut self, running: RunningNode, cells: &CellWrites) -> Option<Violation> {
        let (row, using) = (self.rng.below(ROWS), UsingClause::plain(Consistency::Quorum, 1000).text());
        let text = format!("SELECT * FROM {KEYSPACE}.{ALTERED_TABLE} WHERE k = 'k{row}' {using};");
        let ids = COLUMNS.map(|name| self.agreed_id(name));
        let reply = self.execute(running, &text).await?;
        let CqlReply { body: Body::Rows { columns, rows, .. }, .. } = reply else { return None };
        self.cluster.world.trace_event("altered table read", &[]);
        let sees_acknowledged = self.cluster.disks_lost() == 0 && !self.workload.options.sloppy;
        COLUMNS.into_iter().zip(ids).find_map(|(name, id)| {
            let at = columns.iter().position(|column| column == name);
            let mut values: Vec<_> = rows.iter().filter_map(|sibling| sibling[at?].to_text()).collect();
            // A node that does not know yet that a column was dropped may read the empty cell that remains of it.
            values.retain(|value| name == COLUMNS[0] || !value.is_empty());
            let known = cells.get(&(row, name)).zip(id.filter(|_| id == self.agreed_id(name)));
            let rule = match known {
                _ if values.iter().any(|value| **value != format!("{name}{row}")) => Rule::UNWRITTEN_VALUE,
                Some((write, id)) if write.column < id && !values.is_empty() => Rule::DROPPED_VALUE_READ,
                Some((write, id))
                    if write.column == id
                        && write.is_acknowledged
                        && sees_acknowledged
                        && values.is_empty() =>
                {
                    Rule::CELL_LOST
                }
                _ => return None,
            };
            let message =
                format!("{text} returned {values:?} for {name}; last write and column id: {known:?}");
            Some(Violation { rule, message })
        })
    }

    /// Returns the id of a column of the altered table, if it is the same on all running nodes.
    fn agreed_id(&self, column: &str) -> Option<ColumnId> {
        let nodes = self.cluster.running_all();
        let mut ids = nodes.iter().map(|running| column_id(running, ALTERED_TABLE, column));
        ids.next()?.filter(|first| ids.all(|id| id == Some(*first)))
    }

    /// Returns the highest id that a column of the altered table has on any running node.
    fn highest_id(&self, column: &str) -> Option<ColumnId> {
        let nodes = self.cluster.running_all();
        nodes.iter().filter_map(|running| column_id(running, ALTERED_TABLE, column)).max()
    }
}

fn column_id(running: &RunningNode, table: &str, column: &str) -> Option<ColumnId> {
    Some(running.node.view().schema.table(KEYSPACE, table)?.column(column)?.id)
}

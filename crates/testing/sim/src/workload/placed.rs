//! The clients of the tables whose every cell is checked by [`crate::oracle::places`]. The statements for each table are in
//! [`super::places`], [`super::documents`] and [`super::counts`].

use super::client::SimClient;
use super::place_change::HeldContext;
use super::rows::SimRow;
use super::{FINAL_ATTEMPTS_MAX, FINAL_LEVELS, KEYSPACE, RECONNECT, places};
use crate::cluster::RunningNode;
use crate::oracle::places::PlacedWrite;
use crate::table_options::PlacedTable;
use dunlin_check::oracle::{KeyId, Rule, Violation, WriteOutcome};
use dunlin_testkit::engine::EngineExt;
use dunlin_types::time::{MILLISECOND, SECOND};
use dunlin_types::{Consistency, KeyRef};
use std::collections::BTreeMap;

/// Number of contexts that a client keeps for each row.
const CONTEXTS_MAX: usize = 4;
/// Number of writes after which the clients of documents or counters take up another row. A removal with an unknown outcome
/// may see any later write of its row, and so excuses their loss.
const WRITES_PER_ROW: usize = 12;

impl SimClient {
    /// Writes and reads rows until the workload ends. Returns a violation if a reply is invalid.
    pub async fn change_rows(mut self, table: PlacedTable) -> Option<Violation> {
        self.use_text_protocol();
        let mut tokens = BTreeMap::<KeyId, Vec<HeldContext>>::new();
        while !self.workload.is_over() {
            let row = self.draw_placed_row(table);
            self.note_if_purged(table, row);
            let tokens = tokens.entry(row).or_default();
            self.workload.enter();
            let token = match (self.rng.below(200), table) {
                (0, PlacedTable::Places) => Ok(self.change_spare_column(row).await),
                (..80, _) => {
                    let level = self.draw_level(table, false);
                    self.read_row(table, row, (level, false)).await
                }
                (_, PlacedTable::Places) => Ok(self.write_places(row, tokens).await),
                (_, PlacedTable::Documents) => Ok(self.write_document(row, tokens).await),
                (_, PlacedTable::Counts) => {
                    self.write_count(row).await;
                    Ok(None)
                }
            };
            self.workload.leave();
            match token {
                Ok(token) => tokens.extend(token),
                Err(violation) => return Some(violation),
            }
            tokens.drain(..tokens.len().saturating_sub(CONTEXTS_MAX));
            // The pauses let rows stay deleted until they are purged.
            let is_long = table == PlacedTable::Places && self.rng.chance(0.01);
            let pause = if is_long { 8 * SECOND } else { 4 * self.workload.options.think_time };
            self.cluster.world.sleep(RECONNECT + self.rng.heavy_tail(0, pause)).await;
        }
        None
    }

    /// Reads every row of a converged table.
    ///
    /// # Errors
    ///
    /// Returns a violation if a reply is invalid, or a read keeps failing.
    pub async fn read_final_rows(mut self, table: PlacedTable) -> Result<(), Violation> {
        for row in 0..self.rows_used(table) {
            let mut levels = FINAL_LEVELS.into_iter().cycle().take(FINAL_ATTEMPTS_MAX);
            let failed = || Violation {
                rule: Rule::NOT_HEALED,
                message: format!("row {row} of {table:?} cannot be read"),
            };
            while self.read_row(table, row, (levels.next().ok_or_else(failed)?, true)).await?.is_none() {
                self.cluster.world.sleep(200 * MILLISECOND).await;
            }
        }
        Ok(())
    }

    /// Counts an event if no running node has a record of a row, although a write of it was acknowledged.
    fn note_if_purged(&self, table: PlacedTable, row: KeyId) {
        let key = SimRow::Unclustered(row.to_string()).stored_key();
        let lacks_row = |running: RunningNode| {
            let view = running.node.view();
            let def = view.schema.table(KEYSPACE, table.name())?;
            let at = KeyRef::new(def.id, view.read_layout()?.token(def, &key), &key);
            Some(self.cluster.world.exempt(|| running.node.store.engine().get(at)).ok()?.is_none())
        };
        let is_written =
            |write: &PlacedWrite| write.row == row && matches!(write.outcome, WriteOutcome::Acknowledged(_));
        if row + 2 < self.rows_used(table)
            && self.workload.placed(table).writes.iter().any(is_written)
            && self.cluster.running_all().into_iter().all(|running| lacks_row(running) == Some(true))
        {
            self.cluster.world.trace_event("purged row used again", &[]);
        }
    }

    fn rows_used(&self, table: PlacedTable) -> KeyId {
        match table {
            PlacedTable::Places => places::ROWS,
            _ => 2 + (self.workload.placed(table).writes.len() / WRITES_PER_ROW) as KeyId,
        }
    }

    /// Draws one of the two latest rows, or sometimes an earlier one, which may have been purged.
    fn draw_placed_row(&mut self, table: PlacedTable) -> KeyId {
        let rows = self.rows_used(table);
        let choices = if table == PlacedTable::Places || self.rng.chance(0.2) { rows } else { 2 };
        rows - 1 - self.rng.below(choices.into()) as KeyId
    }

    /// Reads a row at a level, which has converged or not. Returns its context, or `None` if the read has failed.
    async fn read_row(
        &mut self,
        table: PlacedTable,
        row: KeyId,
        (level, is_converged): (Consistency, bool),
    ) -> Result<Option<HeldContext>, Violation> {
        let Some(mut reply) = self.select_row(table, row, (level, is_converged)).await else {
            return Ok(None);
        };
        let is_valid = match table {
            PlacedTable::Places => reply.find_places(),
            PlacedTable::Documents => reply.find_documents(),
            PlacedTable::Counts => reply.find_increments(&self.workload.placed(table)),
        };
        self.record_read(table, reply, is_valid.is_some()).map(Some)
    }
}

//! Workload that changes the elements of collections, for [`crate::oracle::check_elements`].

use super::client::SimClient;
use super::element_text::{self, MAP_KEYS, ROWS};
use super::statement::{self, UsingClause};
use super::{RECONNECT, SHORT_TIMEOUTS_MS};
use crate::cluster::RunningNode;
use crate::oracle::{ElementAddress, ElementEffect, ElementWrite};
use crate::table_options::SimCollections;
use dunlin_check::oracle::{KeyId, TableMode, Violation, WriteId, WriteOutcome};
use dunlin_testkit::executor::WALL_START_MICROS;
use dunlin_types::Consistency;
use dunlin_types::time::SECOND;

/// Columns to write, each as often as it is listed.
const WRITTEN_COLUMNS: [char; 10] = ['s', 's', 's', 'l', 'l', 'm', 'm', 'u', 'a', 'b'];
/// Rows to write, each as often as it is listed.
const WRITTEN_ROWS: [KeyId; 10] = [0, 0, 0, 1, 1, 1, 2, 3, 4, ROWS - 1];
/// Rows below this one are changed only element by element, so that only folding removes their tombstones.
const FIRST_CLEARED_ROW: KeyId = 2;
/// Offset that separates request ids from those of the main table.
const FIRST_REQUEST: WriteId = 1 << 30;

impl SimClient {
    /// Writes and queries collections until the workload ends or a reply is invalid; returns that violation.
    pub async fn change_elements(mut self, table: SimCollections) -> Option<Violation> {
        let mut violation = None;
        while !self.workload.is_over() && violation.is_none() {
            if let Some(running) = self.node() {
                self.workload.enter();
                match self.rng.below(200) {
                    0 => self.change_type(running).await,
                    1..70 => violation = self.query_elements(running, table).await.err(),
                    _ => self.write_element(running, table).await,
                }
                self.workload.leave();
            }
            self.cluster
                .world
                .sleep(RECONNECT + self.rng.heavy_tail(0, 4 * self.workload.options.think_time))
                .await;
        }
        violation
    }

    async fn change_type(&mut self, running: RunningNode) {
        let text = element_text::type_change(self.rng.below(16));
        if text.starts_with("ALTER TYPE") {
            self.cluster.world.trace_event("new field of a user type sent", &[]);
        }
        self.send(running, &text, "user type changed").await;
    }

    async fn write_element(&mut self, running: RunningNode, table: SimCollections) {
        let id = self.workload.elements.lock().writes.len();
        let write = self.draw_write(id, table);
        self.workload.elements.lock().writes.push(write);
        let request = (write.is_retried && write.timestamp.is_none())
            .then(|| statement::request_id(FIRST_REQUEST + id));
        let using = UsingClause {
            timestamp: write.timestamp,
            ttl_s: write.ttl.map(|ttl| ttl / SECOND),
            request: request.as_deref(),
            ..UsingClause::plain(Consistency::Quorum, self.rng.pick(&SHORT_TIMEOUTS_MS))
        };
        let relations = element_text::row_relations(table, write.row);
        let text = element_text::write(id, write.change, &relations, &using.text());
        let mut outcome = self.send(running, &text, "element write acknowledged").await;
        // A request id is certain to be recognised only after the first attempt has arrived.
        if write.is_retried
            && (request.is_none() || outcome != WriteOutcome::Unknown)
            && let Some(another) = self.node()
        {
            let again =
                self.send(another, &statement::with_longest_timeout(&text), "list append retried").await;
            if !matches!(outcome, WriteOutcome::Acknowledged(_)) && again != WriteOutcome::NotApplied {
                outcome = again;
            }
        }
        self.workload.elements.lock().writes[id].outcome = outcome;
    }

    fn draw_write(&mut self, id: WriteId, table: SimCollections) -> ElementWrite {
        let (row, invoked) = (self.rng.pick(&WRITTEN_ROWS), self.now());
        let change = self.draw_change(id, row);
        let options = &self.workload.options;
        let has_timestamp = options.mode == TableMode::LastWriteWins && row.is_multiple_of(2);
        let is_append = matches!(change, ElementEffect::Put(ElementAddress { column: 'l', .. }));
        let expires = change.added().is_some() && self.rng.chance(options.expiring);
        // Only in a row that is never cleared: whether a purged deletion hides an old element is uncertain.
        let adds_to_set = matches!(change, ElementEffect::Put(ElementAddress { column: 's', .. }));
        let is_backdated = table.folds && has_timestamp && row == 0 && adds_to_set && self.rng.chance(0.3);
        let dated = if is_backdated { self.rng.below(invoked + 1) } else { invoked };
        ElementWrite {
            row,
            change,
            timestamp: has_timestamp.then(|| self.workload.timestamp(WALL_START_MICROS + dated / 1000)),
            ttl: expires.then(|| self.rng.between(1, 20) * SECOND),
            is_retried: is_append && (has_timestamp || options.gentle) && self.rng.chance(0.3),
            invoked,
            outcome: WriteOutcome::Unknown,
        }
    }

    fn draw_change(&mut self, id: WriteId, row: KeyId) -> ElementEffect {
        let column = self.rng.pick(&WRITTEN_COLUMNS);
        let path = match column {
            's' | 'l' => id,
            'm' => id % MAP_KEYS,
            'u' => id % 2,
            _ => 0,
        };
        let (address, may_clear) = (ElementAddress { column, path }, row >= FIRST_CLEARED_ROW);
        match (self.rng.below(20), self.draw_live_element(row)) {
            (0, _) if may_clear => ElementEffect::DeleteRow,
            (1 | 2, _) if may_clear => ElementEffect::DeleteColumn(column),
            (3..7, _) if may_clear => ElementEffect::Assign(address),
            (11.., Some(old)) if old.column == 'l' => ElementEffect::RemoveIfRead(old),
            (11.., Some(old)) => ElementEffect::Remove(old),
            _ => ElementEffect::Put(address),
        }
    }

    /// Draws one of the elements that a row would have if its acknowledged writes had been applied in order.
    fn draw_live_element(&mut self, row: KeyId) -> Option<ElementAddress> {
        let (history, mut live) = (self.workload.elements.lock(), Vec::new());
        for write in history.writes.iter().filter(|write| write.row == row) {
            if let WriteOutcome::Acknowledged(_) = write.outcome {
                live.retain(|address| !write.change.covers(*address));
                live.extend(write.change.added());
            }
        }
        (!live.is_empty()).then(|| self.rng.pick(&live))
    }
}

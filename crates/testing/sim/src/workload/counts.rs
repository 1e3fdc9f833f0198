//! Increments and deletions of counters that need no majority.
//!
//! The increments of a counter are the powers of four, so each digit of its value in that base says how often one of them
//! counts. Those of odd rows are negative.

use super::SHORT_TIMEOUTS_MS;
use super::client::SimClient;
use super::place_change::{PlaceChange, PlacedReply};
use super::statement::{self, UsingClause};
use crate::cluster::RunningNode;
use crate::oracle::places::{Place, PlaceHistory, PlacedWrite};
use crate::table_options::PlacedTable::Counts;
use dunlin_check::oracle::{KeyId, WriteId};

/// Number of digits in a counter.
const INCREMENTS_MAX: usize = 31;

/// Returns the ids of the increments of a counter, from the smallest.
fn increments(history: &PlaceHistory, row: KeyId) -> impl Iterator<Item = WriteId> {
    (0..history.writes.len())
        .filter(move |id| history.writes[*id].row == row && !history.writes[*id].sets.is_empty())
}

impl PlacedReply {
    /// Adds the increments that a counter includes to the read. Returns `None` if it has siblings, is zero instead of null,
    /// or is not a sum of its increments in which only repeated ones count twice.
    pub fn find_increments(&mut self, history: &PlaceHistory) -> Option<()> {
        let value: i64 = match &self.siblings[..] {
            [] => return Some(()),
            [sibling] => sibling.first()?.as_ref()?.parse().ok().filter(|value| *value != 0)?,
            _ => return None,
        };
        let mut digits =
            u64::try_from(if self.read.row % 2 == 1 { value.checked_neg()? } else { value }).ok()?;
        for id in increments(history, self.read.row) {
            match (digits % 4) as usize {
                0 => {}
                times if times <= 1 + history.writes[id].repeats_max => {
                    _ = self.read.cells.insert((id, Place::Count))
                }
                _ => return None,
            }
            digits /= 4;
        }
        (digits == 0).then_some(())
    }
}

/// A write that is in the history.
struct CountAttempt {
    id: WriteId,
    running: RunningNode,
    text: String,
}

impl SimClient {
    /// Increments or deletes a counter. Every third counter is never deleted, and so can lose nothing.
    pub(super) async fn write_count(&mut self, row: KeyId) -> Option<()> {
        let may_delete = row % 3 != 2;
        match self.rng.below(20) {
            0 | 1 if may_delete => {
                let is_increment = self.rng.chance(0.5);
                let writes =
                    [false, is_increment].map(|is_increment| self.begin_count(row, is_increment, false));
                futures::future::join_all(writes.into_iter().flatten().map(|write| self.send_count(write)))
                    .await;
            }
            draw => {
                let (is_increment, has_id) = (draw > 3 || !may_delete, self.rng.chance(0.4));
                let write = self.begin_count(row, is_increment, has_id)?;
                if has_id {
                    self.send_with_retries((Counts, write.id), (write.running, &write.text), may_delete)
                        .await?;
                } else {
                    self.send_count(write).await;
                }
            }
        }
        Some(())
    }

    /// Adds a write to the history. Returns `None` if the chosen node is down, or the counter has had all its increments.
    fn begin_count(&mut self, row: KeyId, is_increment: bool, has_id: bool) -> Option<CountAttempt> {
        let running = self.node()?;
        let level = (self.draw_level(Counts, true), self.data_center_of(&running));
        let mut history = self.workload.placed(Counts);
        let id = history.writes.len();
        let change = if is_increment {
            let digit = Some(increments(&history, row).count()).filter(|digit| *digit < INCREMENTS_MAX)?;
            let text = format!("SET n = n {} {}", if row % 2 == 1 { '-' } else { '+' }, 1_u64 << (2 * digit));
            PlaceChange { text, verb: "UPDATE", sets: vec![Place::Count], changes: Vec::new() }
        } else {
            let text = self.rng.pick(&["", "n"]).to_owned();
            PlaceChange { text, verb: "DELETE", sets: Vec::new(), changes: vec![Place::Count] }
        };

        let request = has_id.then(|| statement::request_id(id));
        let using = UsingClause {
            request: request.as_deref(),
            ..UsingClause::plain(level.0, self.rng.pick(&SHORT_TIMEOUTS_MS))
        };
        let text = change.statement((Counts, row), &using.text(), "") + ";";
        history
            .writes
            .push(PlacedWrite { level, ..PlacedWrite::new(row, change.sets, change.changes, self.now()) });
        Some(CountAttempt { id, running, text })
    }

    /// Sends a write once, and records its outcome.
    async fn send_count(&self, CountAttempt { id, running, text }: CountAttempt) {
        let event = if text.starts_with("DELETE") { "count deleted" } else { "count incremented" };
        let outcome = self.send(running, &text, event).await;
        self.workload.placed(Counts).writes[id].outcome = outcome;
    }
}

//! The statements that the clients of [`super::placed`] share, and their entries in the history.

use super::client::SimClient;
use super::statement::{self, UsingClause};
use super::{KEYSPACE, SHORT_TIMEOUTS_MS};
use crate::options::pick_level;
use crate::oracle::places::{Place, PlacedRead, PlacedWrite, SeenCells};
use crate::table_options::PlacedTable;
use dunlin_check::oracle::{KeyId, Rule, Violation, WriteOutcome};
use dunlin_cql::{Body, CqlReply};
use dunlin_types::Consistency;
use dunlin_types::time::SECOND;

/// A context token with the cells that it stands for.
pub(super) type HeldContext = (String, SeenCells);

/// A statement without its `USING` and `WHERE` clauses.
pub(super) struct PlaceChange {
    /// The assignments of an `UPDATE`, the selection of a `DELETE`, or the values of an `INSERT`.
    pub text: String,
    pub verb: &'static str,
    pub sets: Vec<Place>,
    pub changes: Vec<Place>,
}

impl PlaceChange {
    pub fn statement(&self, (table, row): (PlacedTable, KeyId), using: &str, condition: &str) -> String {
        let (name, text) = (format!("{KEYSPACE}.{}", table.name()), &self.text);
        let columns = if table == PlacedTable::Places { "a, b, m" } else { "document" };
        match self.verb {
            "INSERT" => format!("INSERT INTO {name} (k, {columns}) VALUES ('{row}', {text}) {using}"),
            "DELETE" => format!("DELETE {text} FROM {name} {using} WHERE k = '{row}'{condition}"),
            _ => format!("UPDATE {name} {using} {text} WHERE k = '{row}'{condition}"),
        }
    }
}

/// The response to a read of one row.
pub(super) struct PlacedReply {
    reply: CqlReply,
    /// The selected values of each sibling, as text.
    pub siblings: Vec<Vec<Option<String>>>,
    /// The entry for the history, to which the cells have yet to be added.
    pub read: PlacedRead,
}

impl SimClient {
    /// Draws the level of a read or write. Nothing overlaps ANY, which counters reject.
    pub(super) fn draw_level(&mut self, table: PlacedTable, is_write: bool) -> Consistency {
        let options = &self.workload.options;
        match table {
            PlacedTable::Places => Consistency::Quorum,
            _ => match pick_level(
                &mut self.rng,
                if is_write { &options.write_levels } else { &options.read_levels },
            ) {
                Consistency::Any => Consistency::One,
                level => level,
            },
        }
    }

    /// Reads a row through a random node. Returns `None` if that fails.
    pub(super) async fn select_row(
        &mut self,
        table: PlacedTable,
        row: KeyId,
        (level, is_converged): (Consistency, bool),
    ) -> Option<PlacedReply> {
        let selection = match table {
            PlacedTable::Places => "a, b, m[0], m[1], m[2], CONTEXT(a)",
            PlacedTable::Documents => "document, CONTEXT(document)",
            PlacedTable::Counts => "n",
        };
        let using = UsingClause::plain(level, 1000).text();
        let text = format!("SELECT {selection} FROM {KEYSPACE}.{} WHERE k = '{row}' {using};", table.name());
        let (invoked, running) = (self.now(), self.node()?);
        let level = (level, self.data_center_of(&running));
        let reply = self.execute(running, &text).await?;
        let Body::Rows { rows, .. } = &reply.body else { return None };

        let siblings = rows
            .iter()
            .map(|cells| cells.iter().map(|cell| cell.to_text().map(String::from)).collect())
            .collect();
        let (cells, documents) = Default::default();
        let read = PlacedRead { row, cells, documents, level, invoked, completed: self.now(), is_converged };
        Some(PlacedReply { reply, siblings, read })
    }

    /// Adds a read to the history and returns its context, which is empty for a counter.
    pub(super) fn record_read(
        &self,
        table: PlacedTable,
        PlacedReply { reply, siblings, read }: PlacedReply,
        is_valid: bool,
    ) -> Result<HeldContext, Violation> {
        let in_row = siblings.first().and_then(|sibling| sibling.last()?.as_deref());
        let (token, rule) = match table {
            PlacedTable::Counts => (Some(""), Rule::WRONG_TOTAL),
            _ => (in_row.or_else(|| reply.field("context")), Rule::UNWRITTEN_VALUE),
        };
        let Some(token) = token.filter(|_| is_valid) else {
            return Err(Violation {
                rule,
                message: format!("invalid response {reply:?} to {read:?} of {table:?}"),
            });
        };

        let event = match (table, siblings.len()) {
            (PlacedTable::Places, ..2) => "places read",
            (PlacedTable::Places, _) => "places in conflict read",
            (PlacedTable::Documents, ..2) => "document read",
            (PlacedTable::Documents, _) => "document in conflict read",
            (PlacedTable::Counts, _) => "count read",
        };
        self.cluster.world.trace_event(event, &[]);
        let seen = SeenCells { cells: read.cells.clone(), may_cover_until: 0 };
        self.workload.placed(table).reads.push(read);
        Ok((token.to_owned(), seen))
    }

    /// Sends the next write of a table with one of the `tokens`, an empty context or none, sometimes in a logged batch
    /// or with retries.
    /// Returns the context of its response.
    pub(super) async fn send_change(
        &mut self,
        (table, row): (PlacedTable, KeyId),
        change: PlaceChange,
        tokens: &[HeldContext],
        (is_conditional, ttl_s): (bool, Option<u64>),
    ) -> Option<HeldContext> {
        let running = self.node()?;
        let token = match self.rng.below(10) {
            _ if is_conditional => None,
            0 => Some(HeldContext::default()),
            1..7 if !tokens.is_empty() => Some(tokens[self.rng.below(tokens.len() as u64) as usize].clone()),
            _ => None,
        };
        let is_renewal = change.changes.is_empty();
        let level = if is_conditional { Consistency::Quorum } else { self.draw_level(table, true) };

        let id = self.workload.placed(table).writes.len();
        let is_plain = !is_conditional && !is_renewal && ttl_s.is_none();
        let has_id = is_plain && level != Consistency::One && self.rng.chance(0.3);
        let request = has_id.then(|| statement::request_id(id));
        let using = UsingClause {
            request: request.as_deref(),
            context: token.as_ref().map(|(text, _)| &**text),
            ttl_s: ttl_s.or(is_renewal.then_some(0)),
            ..UsingClause::plain(level, self.rng.pick(&SHORT_TIMEOUTS_MS))
        };
        let text = if !is_conditional && ttl_s.is_none() && self.rng.chance(0.15) {
            // A second partition makes the batch use the log.
            let context =
                token.as_ref().map(|(text, _)| format!("USING CONTEXT '{text}'")).unwrap_or_default();
            let other = format!("DELETE FROM {KEYSPACE}.{} WHERE k = 'other'", table.name());
            let using = UsingClause { context: None, ..using }.text();
            format!(
                "BEGIN BATCH {using} {}; {other}; APPLY BATCH;",
                change.statement((table, row), &context, "")
            )
        } else {
            change.statement((table, row), &using.text(), if is_conditional { " IF EXISTS" } else { "" })
                + ";"
        };

        let write = PlacedWrite {
            seen: token.map(|(_, seen)| seen),
            ttl: ttl_s.map(|seconds| seconds * SECOND),
            level: (level, self.data_center_of(&running)),
            ..PlacedWrite::new(row, change.sets, change.changes, self.now())
        };
        self.workload.placed(table).writes.push(write.clone());
        let reply = if has_id {
            self.send_with_retries((table, id), (running, &text), true).await?
        } else {
            let reply = self.execute(running, &text).await?;
            self.workload.placed(table).writes[id].outcome = statement::write_outcome(&reply, self.now());
            reply
        };

        let outcome = self.workload.placed(table).writes[id].outcome;
        let WriteOutcome::Acknowledged(at) = outcome else {
            self.count_failure(Some(&reply));
            return None;
        };
        let event = match table {
            _ if is_renewal => "places renewed",
            PlacedTable::Documents => "document written",
            _ => "places written",
        };
        self.cluster.world.trace_event(event, &[]);
        let mut seen = write.seen.unwrap_or(SeenCells { may_cover_until: at, ..SeenCells::default() });
        seen.cells.extend(write.sets.iter().map(|place| (id, *place)));
        Some((reply.field("context").filter(|_| !is_conditional)?.to_owned(), seen))
    }
}

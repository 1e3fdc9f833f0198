//! Workload of whole and partial writes, deletions and renewals with stale contexts, for [`crate::oracle::places`].

use super::client::SimClient;
use super::statement::{self, UsingClause};
use super::{FINAL_ATTEMPTS_MAX, FINAL_LEVELS, KEYSPACE, PLACES_TABLE, RECONNECT, SHORT_TIMEOUTS_MS};
use crate::oracle::places::{Place, PlacedRead, PlacedWrite, SeenCells};
use dunlin_check::oracle::{KeyId, Rule, Violation, WriteId, WriteOutcome, write_of};
use dunlin_cql::Body;
use dunlin_types::Consistency;
use dunlin_types::time::{MILLISECOND, SECOND};

/// Number of rows in the table.
pub(super) const ROWS: KeyId = 4;
const COLUMNS: [Place; 2] = [Place::Column('a'), Place::Column('b')];
const ELEMENTS: [Place; 3] = [Place::Element(0), Place::Element(1), Place::Element(2)];
/// Number of contexts that a client keeps for each row.
const CONTEXTS_MAX: usize = 4;

/// A context token with the cells that it stands for.
type HeldContext = (String, SeenCells);

/// A statement without its `USING` and `WHERE` clauses.
struct PlaceChange {
    /// The assignments of an `UPDATE`, the selection of a `DELETE`, or the values of an `INSERT`.
    text: String,
    verb: &'static str,
    sets: Vec<Place>,
    changes: Vec<Place>,
}

impl PlaceChange {
    fn statement(&self, row: KeyId, using: &str, condition: &str) -> String {
        let (table, text) = (format!("{KEYSPACE}.{PLACES_TABLE}"), &self.text);
        match self.verb {
            "INSERT" => format!("INSERT INTO {table} (k, a, b, m) VALUES ('{row}', {text}) {using}"),
            "DELETE" => format!("DELETE {text} FROM {table} {using} WHERE k = '{row}'{condition}"),
            _ => format!("UPDATE {table} {using} {text} WHERE k = '{row}'{condition}"),
        }
    }
}

impl SimClient {
    /// Writes and reads rows until the workload ends. Returns a violation if a reply is invalid.
    pub async fn change_places(mut self) -> Option<Violation> {
        let mut tokens = vec![Vec::<HeldContext>::new(); ROWS as usize];
        while !self.workload.is_over() {
            let row = self.rng.below(ROWS.into()) as KeyId;
            let tokens = &mut tokens[row as usize];
            self.workload.enter();
            let token = match self.rng.below(200) {
                0 => Ok(self.change_spare_column(row).await),
                1..80 => self.read_places(row, Consistency::Quorum, false).await,
                _ => Ok(self.write_places(row, tokens).await),
            };
            self.workload.leave();
            match token {
                Ok(token) => tokens.extend(token),
                Err(violation) => return Some(violation),
            }
            tokens.drain(..tokens.len().saturating_sub(CONTEXTS_MAX));
            // The pauses let rows stay deleted until they are purged.
            let pause = if self.rng.chance(0.01) { 8 * SECOND } else { 4 * self.workload.options.think_time };
            self.cluster.world.sleep(RECONNECT + self.rng.heavy_tail(0, pause)).await;
        }
        None
    }

    /// Reads every row of the converged table.
    ///
    /// # Errors
    ///
    /// Returns a violation if a reply is invalid, or a read keeps failing.
    pub async fn read_final_places(mut self) -> Result<(), Violation> {
        for row in 0..ROWS {
            let mut levels = FINAL_LEVELS.into_iter().cycle().take(FINAL_ATTEMPTS_MAX);
            let failed =
                || Violation { rule: Rule::NOT_HEALED, message: format!("row {row} cannot be read") };
            while self.read_places(row, levels.next().ok_or_else(failed)?, true).await?.is_none() {
                self.cluster.world.sleep(200 * MILLISECOND).await;
            }
        }
        Ok(())
    }

    /// Adds, writes or drops a column that no read selects. While it exists, an `INSERT` is partial.
    async fn change_spare_column(&mut self, row: KeyId) -> Option<HeldContext> {
        let table = format!("{KEYSPACE}.{PLACES_TABLE}");
        let statements = if self.rng.chance(0.5) {
            let write = format!("UPDATE {table} SET spare = spare + {{1}} WHERE k = '{row}';");
            vec![format!("ALTER TABLE {table} ADD IF NOT EXISTS spare set<int>;"), write]
        } else {
            vec![format!("ALTER TABLE {table} DROP IF EXISTS spare;")]
        };
        for text in statements {
            let running = self.node()?;
            self.send(running, &text, "spare column changed").await;
        }
        None
    }

    async fn read_places(
        &mut self,
        row: KeyId,
        level: Consistency,
        is_converged: bool,
    ) -> Result<Option<HeldContext>, Violation> {
        let using = UsingClause::plain(level, 1000).text();
        let text = format!(
            "SELECT a, b, m[0], m[1], m[2], CONTEXT(a) FROM {KEYSPACE}.{PLACES_TABLE} WHERE k = '{row}' {using};"
        );
        let (invoked, Some(running)) = (self.now(), self.node()) else { return Ok(None) };
        let Some(reply) = self.execute(running, &text).await else { return Ok(None) };
        let Body::Rows { rows, .. } = &reply.body else { return Ok(None) };

        let invalid = || Violation { rule: Rule::UNWRITTEN_VALUE, message: format!("{text}: {reply:?}") };
        let mut seen = SeenCells::default();
        for (place, cell) in rows.iter().flat_map(|sibling| COLUMNS.into_iter().chain(ELEMENTS).zip(sibling))
        {
            if let Some(value) = cell.to_text() {
                seen.cells.insert((write_of(&value).ok_or_else(invalid)?, place));
            }
        }
        let in_row = rows.first().and_then(|sibling| sibling.last()?.to_text().map(String::from));
        let token = in_row.or_else(|| reply.field("context").map(str::to_owned)).ok_or_else(invalid)?;

        self.cluster
            .world
            .trace_event(if rows.len() > 1 { "places in conflict read" } else { "places read" }, &[]);
        let read =
            PlacedRead { row, cells: seen.cells.clone(), invoked, completed: self.now(), is_converged };
        self.workload.places.lock().reads.push(read);
        Ok(Some((token, seen)))
    }

    /// Sends one write, and returns the context of its response.
    async fn write_places(&mut self, row: KeyId, tokens: &[HeldContext]) -> Option<HeldContext> {
        let running = self.node()?;
        let id = self.workload.places.lock().writes.len();
        let change = self.draw_places(id);
        let is_renewal = change.changes.is_empty();
        let is_conditional = is_renewal || change.verb != "INSERT" && self.rng.chance(0.08);
        let token = match self.rng.below(10) {
            _ if is_conditional => None,
            0 => Some(HeldContext::default()),
            1..7 if !tokens.is_empty() => Some(tokens[self.rng.below(tokens.len() as u64) as usize].clone()),
            _ => None,
        };
        let expires = (is_renewal || !change.sets.is_empty()) && self.rng.chance(0.2);
        let ttl_s = expires.then(|| self.rng.between(1, 10));

        let using = UsingClause {
            context: token.as_ref().map(|(text, _)| &**text),
            ttl_s: ttl_s.or(is_renewal.then_some(0)),
            ..UsingClause::plain(Consistency::Quorum, self.rng.pick(&SHORT_TIMEOUTS_MS))
        };
        let text = if !is_conditional && ttl_s.is_none() && self.rng.chance(0.15) {
            // A second partition makes the batch use the log.
            let context =
                token.as_ref().map(|(text, _)| format!("USING CONTEXT '{text}'")).unwrap_or_default();
            let other = format!("DELETE FROM {KEYSPACE}.{PLACES_TABLE} WHERE k = 'other'");
            let using = UsingClause { context: None, ..using }.text();
            format!("BEGIN BATCH {using} {}; {other}; APPLY BATCH;", change.statement(row, &context, ""))
        } else {
            change.statement(row, &using.text(), if is_conditional { " IF EXISTS" } else { "" }) + ";"
        };

        let PlaceChange { sets, changes, .. } = change;
        let (seen, ttl) = (token.map(|(_, seen)| seen), ttl_s.map(|seconds| seconds * SECOND));
        let mut write = PlacedWrite {
            row,
            sets,
            changes,
            seen,
            ttl,
            invoked: self.now(),
            outcome: WriteOutcome::Unknown,
        };
        self.workload.places.lock().writes.push(write.clone());
        let reply = self.execute(running, &text).await?;
        write.outcome = statement::write_outcome(&reply, self.now());
        self.workload.places.lock().writes[id].outcome = write.outcome;

        let WriteOutcome::Acknowledged(at) = write.outcome else {
            self.count_failure(Some(&reply));
            return None;
        };
        self.cluster.world.trace_event(if is_renewal { "places renewed" } else { "places written" }, &[]);
        let mut seen = write.seen.unwrap_or(SeenCells { may_cover_until: at, ..SeenCells::default() });
        seen.cells.extend(write.sets.iter().map(|place| (id, *place)));
        Some((reply.field("context").filter(|_| !is_conditional)?.to_owned(), seen))
    }

    fn draw_places(&mut self, id: WriteId) -> PlaceChange {
        let (value, key, name) =
            (format!("'w{id:05}'"), self.rng.pick(&[0, 1, 2]), self.rng.pick(&['a', 'b']));
        let (column, element) = (Place::Column(name), Place::Element(key));
        let all = [&COLUMNS[..], &ELEMENTS].concat();
        let whole = vec![COLUMNS[0], COLUMNS[1], element];
        let (verb, text, sets, changes) = match self.rng.below(40) {
            0..4 => ("INSERT", format!("{value}, {value}, {{{key}: {value}}}"), whole, all),
            4 | 5 => ("UPDATE", format!("SET a = {value}, b = {value}, m = {{{key}: {value}}}"), whole, all),
            6..10 => ("DELETE", String::new(), Vec::new(), all),
            10..13 => ("UPDATE", String::new(), Vec::new(), Vec::new()),
            13 | 14 => ("UPDATE", format!("SET m = {{{key}: {value}}}"), vec![element], ELEMENTS.into()),
            15 => ("DELETE", "m".to_owned(), Vec::new(), ELEMENTS.into()),
            16..18 => ("DELETE", name.to_string(), Vec::new(), vec![column]),
            18..23 => ("DELETE", format!("m[{key}]"), Vec::new(), vec![element]),
            23..26 => {
                let both = vec![column, element];
                ("UPDATE", format!("SET {name} = {value}, m[{key}] = {value}"), both.clone(), both)
            }
            26..32 => ("UPDATE", format!("SET {name} = {value}"), vec![column], vec![column]),
            _ => ("UPDATE", format!("SET m[{key}] = {value}"), vec![element], vec![element]),
        };
        PlaceChange { text, verb, sets, changes }
    }
}

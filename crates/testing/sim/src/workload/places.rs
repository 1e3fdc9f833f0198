//! Whole and partial writes, deletions and renewals of the table of places.

use super::KEYSPACE;
use super::client::SimClient;
use super::place_change::{HeldContext, PlaceChange, PlacedReply};
use crate::oracle::places::Place;
use crate::table_options::PlacedTable;
use dunlin_check::oracle::{KeyId, WriteId, write_of};

/// Number of rows in the table.
pub(super) const ROWS: KeyId = 4;
const COLUMNS: [Place; 2] = [Place::Column('a'), Place::Column('b')];
const ELEMENTS: [Place; 3] = [Place::Element(0), Place::Element(1), Place::Element(2)];

impl PlacedReply {
    /// Adds the cells of a row of places to the read. Returns `None` if a value names no write.
    pub fn find_places(&mut self) -> Option<()> {
        for (place, value) in
            self.siblings.iter().flat_map(|sibling| COLUMNS.into_iter().chain(ELEMENTS).zip(sibling))
        {
            if let Some(value) = value {
                self.read.cells.insert((write_of(value)?, place));
            }
        }
        Some(())
    }
}

impl SimClient {
    /// Adds, writes or drops a column that no read selects. While it exists, an `INSERT` is partial.
    pub(super) async fn change_spare_column(&mut self, row: KeyId) -> Option<HeldContext> {
        let table = format!("{KEYSPACE}.{}", PlacedTable::Places.name());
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

    /// Sends one write, and returns the context of its response.
    pub(super) async fn write_places(&mut self, row: KeyId, tokens: &[HeldContext]) -> Option<HeldContext> {
        let id = self.workload.placed(PlacedTable::Places).writes.len();
        let change = self.draw_places(id);
        let is_renewal = change.changes.is_empty();
        let is_conditional = is_renewal || change.verb != "INSERT" && self.rng.chance(0.08);
        let expires = (is_renewal || !change.sets.is_empty()) && self.rng.chance(0.2);
        let ttl_s = expires.then(|| self.rng.between(1, 10));
        self.send_change((PlacedTable::Places, row), change, tokens, (is_conditional, ttl_s)).await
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

//! Merge patches, puts and removals of documents. The value of a leaf names its write and its path.

use super::client::SimClient;
use super::place_change::{HeldContext, PlaceChange, PlacedReply};
use crate::oracle::documents::is_within;
use crate::oracle::places::{Place, ShownDocument};
use crate::table_options::PlacedTable;
use dunlin_check::oracle::{KeyId, WriteId};
use dunlin_types::random::SeededRng;
use serde_json::{Map, Value};

/// The JSON pointers of the root and of all members, of which some begin like others that they do not lie in.
const PATHS: [&str; 9] = ["", "/a", "/a/b", "/a/b/c", "/a/b/d", "/a/c", "/ab", "/ab/a", "/a~1b"];

/// Returns the names and paths of the members of the object at `path`.
fn members(path: &str) -> impl Iterator<Item = (String, &'static str)> {
    PATHS.into_iter().filter_map(move |member| {
        let (_, name) = member.rsplit_once('/').filter(|(outer, _)| *outer == path)?;
        Some((name.replace("~1", "/"), member))
    })
}

/// Returns the value that a write gives a leaf. It is a string or an array.
fn leaf(id: WriteId, path: &str) -> Value {
    if id.is_multiple_of(4) { serde_json::json!([id, path]) } else { format!("{id} {path}").into() }
}

/// Adds the member at `path` and all below it to `document`. Returns `None` if no write has such a name or value.
fn flatten(path: &'static str, value: &Value, document: &mut ShownDocument) -> Option<()> {
    let id = match value {
        Value::Object(object) => {
            for (name, value) in object {
                flatten(members(path).find(|member| member.0 == *name)?.1, value, document)?;
            }
            None
        }
        Value::Array(items) => Some(items.first()?.as_u64()? as WriteId),
        _ => Some(value.as_str()?.split(' ').next()?.parse().ok()?),
    };
    document.insert(path, id);
    id.is_none_or(|id| *value == leaf(id, path)).then_some(())
}

impl PlacedReply {
    /// Adds the documents and their leaves to the read. Returns `None` if one is not made of what clients write.
    pub fn find_documents(&mut self) -> Option<()> {
        for sibling in &self.siblings {
            let mut document = ShownDocument::new();
            flatten("", &serde_json::from_str(sibling.first()?.as_ref()?).ok()?, &mut document)?;
            self.read
                .cells
                .extend(document.iter().filter_map(|(path, id)| Some(((*id)?, Place::Leaf(path)))));
            self.read.documents.push(document);
        }
        Some(())
    }
}

/// Draws the JSON of a write, and notes its places.
struct DocumentDraft<'a> {
    rng: &'a mut SeededRng,
    id: WriteId,
    sets: Vec<Place>,
    changes: Vec<Place>,
}

impl DocumentDraft<'_> {
    /// Draws a value for a member: an object, a leaf, or null if that `may_remove` it.
    fn value(&mut self, path: &'static str, may_remove: bool) -> Value {
        let has_members = members(path).next().is_some();
        if self.rng.chance(if has_members { 0.7 } else { 0.05 }) {
            return self.object(path);
        }
        self.clear(path);
        if may_remove && self.rng.chance(0.35) {
            return Value::Null;
        }
        self.sets.push(Place::Leaf(path));
        leaf(self.id, path)
    }

    /// Draws an object, which replaces a leaf and keeps the members that it does not name.
    fn object(&mut self, path: &'static str) -> Value {
        self.set_object(path);
        let mut object = Map::new();
        for (name, member) in members(path) {
            if self.rng.chance(0.5) {
                object.insert(name, self.value(member, true));
            }
        }
        object.into()
    }

    fn set_object(&mut self, path: &'static str) {
        self.sets.push(Place::Object(path));
        self.changes.extend([Place::Leaf(path), Place::Object(path)]);
    }

    /// Makes objects of the members around `path`.
    fn enter(&mut self, path: &'static str) {
        for outer in PATHS.into_iter().filter(|outer| *outer != path && is_within(path, outer)) {
            self.set_object(outer);
        }
    }

    /// Removes a member and all below it.
    fn clear(&mut self, path: &'static str) {
        let inner = PATHS.into_iter().filter(|inner| is_within(inner, path));
        self.changes.extend(inner.flat_map(|inner| [Place::Leaf(inner), Place::Object(inner)]));
        self.changes.extend(path.is_empty().then_some(Place::Document));
    }

    fn finish(mut self) -> PlaceChange {
        let member = self.rng.pick(&PATHS[1..]);
        let (verb, text) = match self.rng.below(20) {
            0 | 1 => {
                self.clear("");
                self.sets.push(Place::Document);
                let json = self.object("");
                if self.rng.chance(0.5) {
                    ("INSERT", format!("'{json}'"))
                } else {
                    ("UPDATE", format!("SET document = '{json}'"))
                }
            }
            2 | 3 => {
                self.clear("");
                ("DELETE", String::new())
            }
            4..8 => {
                self.clear(member);
                ("DELETE", format!("document['{member}']"))
            }
            8..12 => {
                self.enter(member);
                self.clear(member);
                ("UPDATE", format!("SET document['{member}'] = '{}'", self.value(member, false)))
            }
            12 | 13 => {
                self.enter(member);
                (
                    "UPDATE",
                    format!(
                        "SET document['{member}'] = document['{member}'] + '{}'",
                        self.value(member, false)
                    ),
                )
            }
            _ => ("UPDATE", format!("SET document = document + '{}'", self.object(""))),
        };
        self.changes.sort_unstable();
        self.changes.dedup();
        PlaceChange { text, verb, sets: self.sets, changes: self.changes }
    }
}

impl SimClient {
    /// Sends one write, and returns the context of its response.
    pub(super) async fn write_document(&mut self, row: KeyId, tokens: &[HeldContext]) -> Option<HeldContext> {
        let id = self.workload.placed(PlacedTable::Documents).writes.len();
        let change = DocumentDraft { rng: &mut self.rng, id, sets: Vec::new(), changes: Vec::new() }.finish();
        // The first condition creates a Paxos table, which would be much of the cost of a short run.
        let has_conditions = self.workload.options.seed.is_multiple_of(8);
        let is_conditional = has_conditions && change.verb != "INSERT" && self.rng.chance(0.1);
        self.send_change((PlacedTable::Documents, row), change, tokens, (is_conditional, None)).await
    }
}

//! A watcher's copy of the rows in its scope, and the interpretation of `WATCH` results.

use crate::values::unpadded;
use dunlin_cql::ReplyCell;
use dunlin_cql::text::watch::WatchChange;
use std::collections::BTreeMap;
use std::ops::{Bound, RangeBounds};

/// Values of the columns `k` and `c`. The latter is `None` in a static row, and in a table without that column.
pub(super) type MirrorKey = (String, Option<String>);
/// The siblings of each row, each as its values that are not null. An element of a collection counts as a value.
pub(super) type MirrorRows = BTreeMap<MirrorKey, Vec<Vec<String>>>;

/// The columns that a watcher selects: `k`, perhaps `c`, the values, and perhaps the static column `s`.
#[derive(Clone, Copy, Debug)]
pub(super) struct MirrorColumns {
    pub has_c: bool,
    pub values: &'static [&'static str],
    pub has_static: bool,
}

impl MirrorColumns {
    pub fn names(self) -> Vec<&'static str> {
        let key: &[_] = if self.has_c { &["k", "c"] } else { &["k"] };
        key.iter().chain(self.values).copied().chain(self.has_static.then_some("s")).collect()
    }

    /// Returns the key and the values of a result row; only the static value if `c` is null.
    fn parse(self, cells: &[ReplyCell]) -> Option<(MirrorKey, Vec<String>)> {
        let (key, rest) = cells.split_at_checked(1 + usize::from(self.has_c))?;
        let key = (key[0].to_text()?.into(), key.get(1).and_then(ReplyCell::to_text).map(String::from));
        let (regular, rest) = rest.split_at_checked(self.values.len())?;
        let cells = if self.has_static && key.1.is_none() { rest.get(..1)? } else { regular };
        let mut values = Vec::new();
        for text in cells.iter().filter_map(ReplyCell::to_text).map(|text| unpadded(&text)) {
            // The keys of maps and the names of fields begin with `p`.
            let parts = text.split(|letter: char| !letter.is_alphanumeric());
            values.extend(
                parts
                    .filter(|part| !matches!(*part, "" | "null") && !part.starts_with('p'))
                    .map(String::from),
            );
        }
        Some((key, values))
    }

    /// Converts the result of a `SELECT` of these columns; `None` if it is malformed.
    pub fn parse_selected(self, result: &[Vec<ReplyCell>]) -> Option<MirrorRows> {
        let mut rows = MirrorRows::new();
        for cells in result {
            let (key, values) = self.parse(cells)?;
            rows.entry(key).or_default().push(values);
            if self.has_static {
                let (key, value) = self.parse(&[&cells[..1], &[ReplyCell::Null], &cells[2..]].concat())?;
                rows.insert(key, vec![value]);
            }
        }
        Some(rows)
    }

    /// Interprets the result of a `WATCH` of these columns; `None` if it is malformed.
    pub fn parse_page(self, result: &[Vec<ReplyCell>]) -> Option<MirrorPage> {
        let kind = |cells: &[ReplyCell]| WatchChange::from_name(&cells.first()?.to_text()?);
        let (last, lines) = result.split_last()?;
        let (mut changes, mut lines) = (Vec::new(), lines.iter());
        while let Some(line) = lines.next() {
            match (kind(line)?, self.parse(&line[1..])) {
                (WatchChange::Reset, None) if changes.is_empty() => changes.push(MirrorChange::Reset),
                (WatchChange::Delete, Some((key, _))) => changes.push(MirrorChange::Row(key, Vec::new())),
                (WatchChange::Row, Some((key, values))) => match changes.last_mut() {
                    Some(MirrorChange::Row(previous, siblings)) if *previous == key => siblings.push(values),
                    _ => changes.push(MirrorChange::Row(key, vec![values])),
                },
                (from @ (WatchChange::ClearFrom | WatchChange::ClearAfter), Some(((k, lower), _))) => {
                    let line = lines.next()?;
                    let to = kind(line)
                        .filter(|to| matches!(to, WatchChange::ClearTo | WatchChange::ClearBefore))?;
                    let ((_, upper), _) = self.parse(&line[1..]).filter(|(key, _)| key.0 == k)?;
                    changes.push(MirrorChange::Clear(k, (bound(from, lower), bound(to, upper))));
                }
                _ => return None,
            }
        }
        let end = kind(last).filter(|end| matches!(end, WatchChange::More | WatchChange::CaughtUp))?;
        Some(MirrorPage {
            changes,
            token: last.last()?.to_text()?.into(),
            is_caught_up: end == WatchChange::CaughtUp,
        })
    }
}

fn bound(kind: WatchChange, value: Option<String>) -> Bound<String> {
    let is_inclusive = matches!(kind, WatchChange::ClearFrom | WatchChange::ClearTo);
    value.map_or(Bound::Unbounded, if is_inclusive { Bound::Included } else { Bound::Excluded })
}

/// The result of one poll.
#[derive(Debug)]
pub(super) struct MirrorPage {
    pub changes: Vec<MirrorChange>,
    pub token: String,
    pub is_caught_up: bool,
}

#[derive(Debug, PartialEq)]
pub(super) enum MirrorChange {
    Reset,
    /// The siblings of a row; none if it was deleted.
    Row(MirrorKey, Vec<Vec<String>>),
    /// Removal of a partition's rows between two clustering values.
    Clear(String, (Bound<String>, Bound<String>)),
}

impl MirrorChange {
    /// Returns whether the change replaces or removes a row.
    pub fn covers(&self, key: &MirrorKey) -> bool {
        match self {
            MirrorChange::Reset => true,
            MirrorChange::Row(row, _) => row == key,
            MirrorChange::Clear(k, bounds) => {
                key.0 == *k && key.1.as_ref().is_some_and(|c| bounds.contains(c))
            }
        }
    }
}

/// The state of a watcher.
#[derive(Clone, Default)]
pub(super) struct SimMirror {
    pub rows: MirrorRows,
    /// Rows that were written before a watch began with `SINCE NOW`, and have not been delivered since.
    pub unknown: Vec<MirrorKey>,
    pub token: Option<String>,
    /// Number of resets that were applied.
    pub resets: u32,
}

impl SimMirror {
    pub fn apply(&mut self, change: &MirrorChange) {
        self.rows.retain(|key, _| !change.covers(key));
        self.unknown.retain(|key| !change.covers(key));
        match change {
            MirrorChange::Reset => self.resets += 1,
            MirrorChange::Row(key, siblings) => drop(self.rows.insert(key.clone(), siblings.clone())),
            MirrorChange::Clear(..) => {}
        }
    }
}

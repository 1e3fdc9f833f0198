//! Checks what watchers received, by treating it as reads of the watched table.

use dunlin_check::oracle::{
    Basis, CheckAssumptions, FinalValues, HistoryRead, HistoryWrite, KeyId, Rule, RunHistory, Violation,
    WriteOutcome, check, write_of,
};
use dunlin_types::time::Nanos;
use std::collections::BTreeMap;
use std::ops::Range;

/// What one watcher has received. Each entry has the level and times of its poll, in the order of the polls.
#[derive(Clone, Debug, Default)]
pub struct WatchHistory {
    /// Each row or deletion that was delivered.
    pub delivered: Vec<HistoryRead>,
    /// The watcher's mirror of each row in its scope, present or absent, after each page that ended in `caught_up`.
    pub caught_up: Vec<HistoryRead>,
    /// The times of the poll with `SINCE NOW`, if the watcher began so.
    pub start: Option<Range<Nanos>>,
}

impl WatchHistory {
    /// Returns whether `mirror` may lack a write that was in progress at `SINCE NOW`. That write is delivered, but
    /// `caught_up` does not wait for it. The mirror has it once the key was read after the write's acknowledgement.
    fn may_lack_early_write(
        &self,
        history: &RunHistory,
        mirror: &HistoryRead,
        terms: CheckAssumptions,
    ) -> bool {
        let Some(start) = &self.start else { return false };
        let is_in_mirror = |read: &&HistoryRead| read.key == mirror.key && read.completed <= mirror.completed;
        let last_read = self.delivered.iter().rfind(is_in_mirror).map_or(start.start, |read| read.invoked);
        let was_read = |write: &HistoryWrite| {
            terms.read_overlaps_write((mirror.level, mirror.center), (write.level, write.center))
                && matches!(write.outcome, WriteOutcome::Acknowledged(at) if at < last_read)
        };
        history
            .writes
            .iter()
            .any(|write| write.key == mirror.key && write.invoked <= start.end && !was_read(write))
    }
}

/// Checks watchers against the history and final values of their table, in which [`check`] must have found no
/// violation.
pub fn check_watchers(
    history: &RunHistory,
    watchers: &[WatchHistory],
    terms: CheckAssumptions,
    end: Option<&FinalValues>,
) -> Vec<Violation> {
    if watchers.is_empty() {
        return Vec::new();
    }
    let violations_as = |rule, history: &RunHistory| {
        let rename = move |found: Violation| Violation {
            rule,
            message: format!("{:?}: {}", found.rule, found.message),
        };
        check(history, terms, end).0.into_iter().map(rename).collect::<Vec<_>>()
    };
    let mut combined = history.clone();
    combined.reads.extend(watchers.iter().flat_map(|watcher| &watcher.delivered).cloned());
    let mut violations = violations_as(Rule::WATCH_WENT_BACK, &combined);
    violations.extend(watchers.iter().filter_map(|watcher| find_returned_value(history, watcher, terms)));
    if !violations.is_empty() {
        return violations;
    }
    let mirrors = watchers.iter().flat_map(|watcher| {
        watcher.caught_up.iter().filter(|read| !watcher.may_lack_early_write(history, read, terms))
    });
    for mut read in mirrors.cloned() {
        // Expiry is not delivered.
        let may_have_expired = |write: &HistoryWrite| {
            write
                .ttl
                .is_some_and(|ttl| write.invoked + ttl.saturating_sub(terms.clocks_apart) < read.completed)
        };
        read.values.retain(|value| !origin(history, value).is_some_and(may_have_expired));
        combined.reads.push(HistoryRead { is_scan: true, ..read });
    }
    violations_as(Rule::CHANGE_MISSED, &combined)
}

/// Finds a value that was delivered again after a state without it. The rules for reads miss that if the deletion was
/// not acknowledged, because an empty result identifies no write.
fn find_returned_value(
    history: &RunHistory,
    watcher: &WatchHistory,
    terms: CheckAssumptions,
) -> Option<Violation> {
    // A coordinator repeats a write with a later timestamp if a replica has a concurrent one that is newer.
    let is_stable = |write: &HistoryWrite| {
        terms.in_real_time && !write.may_be_double && write.ttl.is_none() && write.basis != Basis::Clock
    };
    let mut was_removed: BTreeMap<KeyId, BTreeMap<&String, bool>> = BTreeMap::new();
    for read in &watcher.delivered {
        let known = was_removed.entry(read.key).or_default();
        for (value, removed) in known.iter_mut() {
            *removed |= !read.values.contains(*value);
        }
        for value in read.values.iter().filter(|value| origin(history, value).is_some_and(is_stable)) {
            if *known.entry(value).or_default() {
                let message = format!("{value} was delivered again after a state without it: {read:?}");
                return Some(Violation { rule: Rule::WATCH_WENT_BACK, message });
            }
        }
    }
    None
}

fn origin<'a>(history: &'a RunHistory, value: &str) -> Option<&'a HistoryWrite> {
    history.writes.get(write_of(value)?)
}

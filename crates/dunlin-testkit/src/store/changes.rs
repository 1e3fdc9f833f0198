//! The order in which the records of the in-memory store have changed.

use dunlin_types::watch::{
    ChangeCursor, ChangeGap, ChangedRecord, ChangesPage, ChangesRequest, RecordPositions, WatchScope,
};
use dunlin_types::{Key, KeyAddress, Record, RecordBytes, TableId, Token};
use std::collections::BTreeMap;

pub(super) struct MemoryChanges {
    pub(super) epoch: u64,
    latest: u64,
    /// Position of the last change of each key.
    changed: BTreeMap<KeyAddress, u64>,
    purged: BTreeMap<TableId, u64>,
}

impl MemoryChanges {
    pub(super) fn new() -> MemoryChanges {
        MemoryChanges { epoch: 1, latest: 1, changed: BTreeMap::new(), purged: BTreeMap::new() }
    }

    pub(super) fn add(&mut self, at: KeyAddress) {
        self.latest += 1;
        self.changed.insert(at, self.latest);
    }

    pub(super) fn purge(&mut self, at: &KeyAddress) {
        let purged = self.purged.entry(at.table).or_default();
        *purged = self.changed[at].max(*purged);
    }

    fn after(
        &self,
        table: TableId,
        scope: &WatchScope,
        since: u64,
    ) -> impl Iterator<Item = (&KeyAddress, &u64)> {
        self.changed.iter().filter(move |(at, changed)| {
            **changed > since && at.table == table && scope.contains(at.token, at.key.as_bytes())
        })
    }

    pub(super) fn has_any(&self, table: TableId, scope: &WatchScope, since: u64) -> bool {
        self.after(table, scope, since).next().is_some()
    }

    /// Reads a page: by a scan from the beginning, and otherwise in the order of the changes.
    pub(super) fn page(
        &self,
        records: &BTreeMap<KeyAddress, Record>,
        request: &ChangesRequest,
    ) -> ChangesPage {
        let end = ChangeCursor { epoch: self.epoch, position: self.latest, scan: None };
        let mut page = ChangesPage { next: end.clone(), ..ChangesPage::default() };
        let Some(cursor @ ChangeCursor { epoch, position: since, scan }) = &request.after else {
            return page;
        };
        page.scan_until = (*since == 0).then(|| scan.as_ref().map_or(self.latest, |scan| scan.until));
        let reached = page.scan_until.unwrap_or(*since);
        if *cursor != ChangeCursor::default() && (*epoch != self.epoch || reached > self.latest) {
            return ChangesPage { gap: Some(ChangeGap::Lost), scan_until: None, ..page };
        }
        if self.purged.get(&request.table) > Some(&reached) {
            return ChangesPage { gap: Some(ChangeGap::Purged), scan_until: None, ..page };
        }
        page.entries.extend(self.after(request.table, &request.scope, *since).filter_map(
            |(at, &changed)| {
                let record =
                    RecordBytes::new(request.scope.clip(&records.get(at)?.to_bytes())?.into_owned().into());
                let position = if *since == 0 { 0 } else { changed };
                let is_unread = scan.as_ref().is_none_or(|scan| scan.after < (at.token, at.key.clone()));
                is_unread.then(|| ChangedRecord {
                    token: at.token,
                    key: at.key.clone(),
                    record,
                    changed,
                    position,
                })
            },
        ));
        page.entries.sort_by_key(|entry| entry.position);
        let sizes = page.entries.iter().map(|entry| entry.key.as_bytes().len() + entry.record.length());
        let count = count_within(sizes, request.bytes as usize).min(request.rows.max(1) as usize);
        page.next.position = page.scan_until.unwrap_or(self.latest);
        page.next = page.cursor_after(count).expect("the count is at least 1");
        page.entries.truncate(count);
        ChangesPage { more: page.next != end, ..page }
    }

    pub(super) fn positions_of(
        &self,
        records: &BTreeMap<KeyAddress, Record>,
        table: TableId,
        keys: Vec<(Token, Key)>,
        bytes: usize,
    ) -> RecordPositions {
        let mut records = Vec::from_iter(keys.into_iter().map(|(token, key)| {
            let at = KeyAddress { table, token, key };
            records.get(&at).map(|record| (RecordBytes::from_record(record), self.changed[&at]))
        }));
        let sizes = records.iter().map(|found| found.as_ref().map_or(0, |(record, _)| record.length()));
        records.truncate(count_within(sizes, bytes));
        RecordPositions { epoch: self.epoch, records }
    }
}

/// Returns the number of items after which `bytes` is reached, or more than there are.
fn count_within(sizes: impl Iterator<Item = usize>, bytes: usize) -> usize {
    let totals = sizes.scan(0, |total, size| {
        *total += size;
        Some(*total)
    });
    1 + totals.take_while(|total| *total < bytes).count()
}

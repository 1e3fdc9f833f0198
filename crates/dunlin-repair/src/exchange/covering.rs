//! Finds the range tombstones that cover rows of another replica.
//!
//! Tombstones from before the purge horizon are left out of the comparison, and are sent only to a replica that
//! still has what they delete. For a range tombstone, that is a row under another key. No replica shows what its
//! own range tombstones cover, so such a row always differs, and each side checks the other's differing rows.

use crate::merkle::read::RepairReader;
use dunlin_replication::message::repair::{KeySlice, OldRow, TokenTail};
use dunlin_replication::replica::store::StoreError;
use dunlin_types::partition::key;
use dunlin_types::record::RangeTombstones;
use dunlin_types::{Hlc, Key, Micros, Position, Record, TableId, Token};
use std::collections::BTreeSet;

/// Returns the local records of range tombstones that delete part of any of `rows`: the latest for each row.
/// Rows of one partition should be adjacent.
pub(super) async fn covering(
    reader: &RepairReader,
    table: TableId,
    rows: &[OldRow],
) -> Result<BTreeSet<Position>, StoreError> {
    let mut found = BTreeSet::new();
    for rows in rows.chunk_by(|a, b| partition_of(a) == partition_of(b)) {
        let Some((token, prefix)) = partition_of(&rows[0]) else { continue };
        let Some(slice) = tombstones_of(token, prefix) else { continue };
        let mut latest: Vec<Option<(Hlc, Key)>> = vec![None; rows.len()];
        let mut pages = reader.pages(table, slice);
        while let Some(page) = pages.next().await? {
            for entry in page.iter().filter(|e| Record::is_range_tombstones(e.record.as_slice())) {
                let (deleted, at) = (RangeTombstones::decode(entry.record.as_slice())?, entry.key.detached());
                for (row, latest) in rows.iter().zip(&mut latest) {
                    let time = deleted.deleted_at(&row.key.as_bytes()[prefix.len()..]);
                    let time = time.filter(|time| *time >= row.written_min);
                    *latest = latest.take().max(time.map(|time| (time, at.clone())));
                }
            }
        }
        found.extend(latest.into_iter().flatten().map(|(_, at)| (token, at)));
    }
    Ok(found)
}

fn partition_of(row: &OldRow) -> Option<(Token, &[u8])> {
    key::split(row.key.as_bytes()).map(|(prefix, _)| (row.token, prefix))
}

/// Returns the part of a partition that precedes its rows.
fn tombstones_of(token: Token, prefix: &[u8]) -> Option<KeySlice> {
    let (after, upto) = (Key::new(prefix.to_vec()).ok()?, Key::new([prefix, &[key::STATICS]].concat()).ok()?);
    Some(KeySlice::of_token(TokenTail { token, after: Some(after), horizon: Micros(0) }, Some(upto)))
}

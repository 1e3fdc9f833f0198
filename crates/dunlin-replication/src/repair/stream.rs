//! A range of which a new owner has next to nothing is read from its peer page by page, as a scan would. To list every record and then
//! ask for each by name is to read it twice more, and finds nothing to leave out.
//!
//! The peer has answered for the range's root by then, so it knows the new layout ([`crate::transfer`]); a copy that lost data
//! refuses scans.

use super::exchange::{ANSWER_AGE_MAX, Differs, RepairError, RepairOutcome};
use super::read::{Place, place_of_last};
use super::respond::{entry_bytes, merge_all};
use super::tree::RecordHasher;
use super::{Repairer, With};
use crate::message::repair::Purpose;
use crate::message::{Request, Response, ScanReplicaRequest};
use crate::store::{Scanned, are_records};
use dunlin_types::TokenRange;
use futures::future::join;

/// A range is streamed if the peer's tree has two to this power times the leaves of the own one, or more. Ranges of fewer
/// records share their messages.
const LARGER_LOG2: u8 = 4;

impl Repairer {
    /// Gets all of a range if that is the cheaper way; whether it did. What came is durable.
    pub(super) async fn stream(
        &self,
        hasher: &RecordHasher,
        with: With,
        Differs { theirs, done }: &mut Differs,
    ) -> Result<bool, RepairError> {
        if with.purpose != Purpose::Transfer {
            return Ok(false);
        }
        let (mine, _) = self.reader.tree(hasher, with.table, done.range, theirs.horizon).await?;
        if theirs.leaves_log2 < mine.leaves_log2() + LARGER_LOG2 && !self.core.runtime.buggify("stream_small")
        {
            return Ok(false);
        }
        // It has too few leaves for what comes.
        self.watch.trees.forget(with.table, done.range);
        let mut page = self.page(with, done.range, None).await?;
        loop {
            let records = page.entries.len() as u64;
            let bytes = page.entries.iter().map(entry_bytes).sum::<usize>() as u64;
            done.outcome.add(RepairOutcome {
                records_differing: records,
                records_received: records,
                bytes,
                ..RepairOutcome::default()
            });
            let after = place_of_last(&page.entries);
            let merged = merge_all(&self.reader, &self.core.local, with.table, page.entries);
            if !page.more {
                merged.await?;
                return Ok(true);
            }
            // The next page is on its way while this one is synced.
            let (next, merged) = join(self.page(with, done.range, after), merged).await;
            merged?;
            page = next?;
        }
    }

    async fn page(
        &self,
        with: With,
        range: TokenRange,
        after: Option<Place>,
    ) -> Result<Scanned, RepairError> {
        let (runtime, (records, bytes)) = (&self.core.runtime, self.reader.page_size());
        let records = if runtime.buggify("stream_by_record") { 1 } else { records };
        let [limit, bytes] = [records, bytes].map(|most| u32::try_from(most).unwrap_or(u32::MAX));
        let request = ScanReplicaRequest { table: with.table, range, after: after.clone(), limit, bytes };
        let asked = runtime.mono();
        let Response::Entries { entries, truncated: more } =
            self.peer(with.host).call(Request::Scan(request)).await?
        else {
            return Err(RepairError::Protocol("to Scan"));
        };
        if runtime.mono().since(asked) > ANSWER_AGE_MAX {
            return Err(RepairError::Unreachable("the answer is too old".to_owned()));
        }
        if !are_records(&entries) || (more && place_of_last(&entries) <= after) {
            return Err(RepairError::Protocol("a page that makes no progress"));
        }
        Ok(Scanned { entries, more })
    }
}

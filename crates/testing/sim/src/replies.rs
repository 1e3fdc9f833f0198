//! Replies as a client sees them, whichever protocol brought them.

use dunlin_cql::{Body, CqlReply};

/// The field of a reply with the number of fallbacks that answered. It is absent if none did.
pub(crate) const FALLBACKS: &str = "fallbacks";

/// Returns whether a reply reports that fallbacks answered.
pub(crate) fn used_fallbacks(reply: &CqlReply) -> bool {
    reply.field(FALLBACKS).is_some()
}

/// Returns `last` with the rows of the `earlier` pages before its own. It reports fallbacks if any page does.
pub(crate) fn join_pages(earlier: Vec<CqlReply>, mut last: CqlReply) -> CqlReply {
    let fallbacks = earlier.iter().find_map(|page| page.field(FALLBACKS)).map(str::to_owned);
    let Body::Rows { rows, .. } = &mut last.body else { return last };
    let earlier_rows = earlier.into_iter().flat_map(|page| match page.body {
        Body::Rows { rows, .. } => rows,
        _ => Vec::new(),
    });
    rows.splice(..0, earlier_rows);
    match fallbacks {
        Some(count) if !used_fallbacks(&last) => last.with(FALLBACKS, count),
        _ => last,
    }
}

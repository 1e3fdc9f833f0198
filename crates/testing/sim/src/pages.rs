//! The pages of a result as one reply, whichever protocol brought them.

use dunlin_cql::{Body, CqlReply};

/// Returns `last` with the rows of the `earlier` pages before its own. It reports fallbacks if any page does.
pub(crate) fn join_pages(earlier: Vec<CqlReply>, mut last: CqlReply) -> CqlReply {
    let fallbacks = earlier.iter().find_map(|page| page.field("fallbacks")).map(str::to_owned);
    let Body::Rows { rows, .. } = &mut last.body else { return last };
    let earlier_rows = earlier.into_iter().flat_map(|page| match page.body {
        Body::Rows { rows, .. } => rows,
        _ => Vec::new(),
    });
    rows.splice(..0, earlier_rows);
    match fallbacks {
        Some(count) if last.field("fallbacks").is_none() => last.with("fallbacks", count),
        _ => last,
    }
}

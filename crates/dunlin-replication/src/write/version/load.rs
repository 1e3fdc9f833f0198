//! Versions of the rows of a bulk load, which are assigned without a node.
//!
//! A load has one time, and a record depends only on that time, its line and its values. Sending it again therefore
//! changes nothing, and no client's later write is superseded.

use super::{Author, PriorRow, Versioner};
use crate::coordinator::{PutRequest, WriteTime};
use crate::core::FoldedRows;
use crate::detached_dots::DetachedDots;
use crate::write::large_siblings::LargeSiblingSets;
use dunlin_types::partition::key;
use dunlin_types::{
    Actor, ClusterError, ConflictMode, Context, Dot, Generation, HostId, Key, Micros, Record,
};
use std::sync::atomic::AtomicU64;
use std::time::Duration;

/// First half of the host ids under which loads write. It is stored, and must not change.
const LOAD_HOST: u64 = u64::from_be_bytes(*b"load....");

/// Returns the key and record of an insertion, which is on `line`, from 1, of the load with this `time`. One of a
/// row and its static values is a bundle. Invariant V1: a line must have the same values whenever it has that time.
///
/// # Errors
///
/// Fails if the request is invalid or exceeds a limit.
pub fn loaded_record(
    request: &PutRequest,
    time: Micros,
    line: u64,
) -> Result<(Key, Record), Box<ClusterError>> {
    request.validate(time)?;
    let (key, table) = (request.key()?, &*request.table);
    let actor = |number: u64, generation: u64| Actor {
        host: HostId::from_words(LOAD_HOST, number),
        generation: Generation(generation),
    };
    let versioner = Versioner {
        table,
        // Between equal timestamps the greater origin wins, and so the later line.
        actor: actor(line, time.0),
        dots: &AtomicU64::default(),
        detached_dots: &DetachedDots::default(),
        backdated_after: Duration::MAX,
        tombstone_period_bits: key::PERIOD_BITS,
        large_siblings: &LargeSiblingSets::default(),
        folded_rows: &FoldedRows::default(),
    };
    let at = WriteTime { wall: time, written: time };
    if table.conflicts == ConflictMode::LastWriteWins {
        return Ok((key, versioner.timestamp(request, at).record));
    }
    let mut write = request.sibling_write(time)?;
    for row in &mut write.rows {
        // Earlier loads are replaced, unless they may have cells that this one would have to inherit.
        let mut earlier = Context::new();
        if !row.omits_columns(table) {
            earlier.close(actor(table.id.0, time.0.saturating_sub(1)));
        }
        row.context = Some(earlier);
    }
    let priors = write.rows.iter().map(|_| PriorRow::default()).collect();
    let author = Author::Load { dot: Dot { actor: actor(table.id.0, time.0), counter: line } };
    versioner.add_sibling(&write, priors, author, at).map(|(record, _)| (key, record))
}

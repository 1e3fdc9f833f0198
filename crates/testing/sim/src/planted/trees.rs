//! Bugs planted in the checkpoints of Merkle trees.

use crate::bug::Bug;
use dunlin_repair::merkle::tree_cache::TreeCache;
use dunlin_storage::{Engine, EngineError, EngineOptions, ObserverState, TableObserver};
use dunlin_testkit::engine::EngineExt;
use dunlin_testkit::fs::MemFs;
use dunlin_types::codec::DecodeError;
use dunlin_types::{CheckedRecord, KeyRef, TableId, Token, TokenRange};
use std::sync::Arc;

/// Before a node starts, writes checkpoints of `trees`, the trees of its previous process, as if they matched
/// the disk.
///
/// With [`Bug::CheckpointBeforeSync`] they then hold the buffered writes that a power loss has undone. With
/// [`Bug::EpochNotRaised`] they hold the records of a range that is deleted here.
///
/// # Errors
///
/// Fails if the engine cannot open or write the disk.
pub fn save_stale(bug: Option<Bug>, fs: &MemFs, trees: Option<Arc<TreeCache>>) -> Result<(), EngineError> {
    let (Some(Bug::CheckpointBeforeSync | Bug::EpochNotRaised), Some(trees)) = (bug, trees) else {
        return Ok(());
    };
    let options = EngineOptions { observer: Some(Arc::new(FrozenTrees(trees))), ..EngineOptions::small() };
    let engine = Engine::open(Arc::new(fs.clone()), options)?;
    engine.flush(None)?;
    for table in engine.tables() {
        if bug == Some(Bug::EpochNotRaised) {
            engine.delete_range(table, TokenRange { first: Token(0), last: Token(u64::MAX / 4) })?;
        }
        engine.checkpoint(table)?;
    }
    Ok(())
}

/// Observer that saves its trees and ignores every change.
#[derive(Debug)]
struct FrozenTrees(Arc<TreeCache>);

impl TableObserver for FrozenTrees {
    fn written(&self, _: KeyRef<'_>, _: &CheckedRecord<'_>) {}

    fn removed(&self, _: TableId, _: TokenRange) {}

    fn state(&self, table: TableId) -> ObserverState {
        self.0.state(table)
    }

    fn save(&self, table: TableId, _: bool, part: &mut dyn FnMut(&[u8])) {
        self.0.save(table, true, part);
    }

    fn restore(&self, _: TableId, _: &[Vec<&[u8]>]) -> Result<(), DecodeError> {
        Ok(())
    }
}

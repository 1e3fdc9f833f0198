//! The interface through which state that is derived from a table's records, such as Merkle trees, follows
//! every change to them and survives a restart.

use dunlin_types::codec::DecodeError;
use dunlin_types::{CheckedRecord, KeyRef, TableId, TokenRange};
use std::fmt::Debug;

/// Relation between an observer's state for one table and the last checkpoint of it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ObserverState {
    /// The observer has no state for the table.
    Empty,
    /// The state is that of the last checkpoint, with the writes since then applied.
    Saved,
    /// The state has changes that replaying the writes would not reproduce.
    Unsaved,
}

/// Observer of every change to the tables' records, other than the purging of tombstones and expired values.
///
/// The engine saves the observer's state in checkpoints. When it opens, it restores a table's last checkpoint
/// and reports the writes that followed it, unless a record may have changed without the observer being told.
/// No method may block or call the engine.
pub trait TableObserver: Debug + Send + Sync {
    /// Reports a write that reads already see. Called on the writer's thread, and during commit log replay.
    /// `record` is the record that was logged: a bundle is reported once, under its partition's prefix.
    fn written(&self, at: KeyRef<'_>, record: &CheckedRecord<'_>);

    /// Reports that any record in `range` may be gone, or may have been ingested. Reads already see the change.
    fn removed(&self, table: TableId, range: TokenRange);

    /// Returns whether the table's state needs a checkpoint.
    fn state(&self, table: TableId) -> ObserverState;

    /// Encodes the table's state and passes it to `part` in pieces of at most a few MiB. Unless `whole` is set,
    /// it may refer to the result of the previous call. Calls for one table never overlap.
    fn save(&self, table: TableId, whole: bool, part: &mut dyn FnMut(&[u8]));

    /// Restores a table's state from the pieces of consecutive [`TableObserver::save`] calls, oldest first.
    ///
    /// # Errors
    ///
    /// Fails without restoring anything if a piece cannot be decoded.
    fn restore(&self, table: TableId, checkpoints: &[Vec<&[u8]>]) -> Result<(), DecodeError>;
}

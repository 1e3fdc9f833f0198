//! Restores and bulk loads, as far as they run on the nodes.
//!
//! | module | source of the records |
//! |---|---|
//! | `snapshots`, `snapshot_slice` | the snapshots of all members, typically to undo a `DROP` or `TRUNCATE` |
//! | `backup` | a slice of a backup, which the node reads from the backup store |
//! | `load` | a batch that `dunlin load` or `dunlin backup restore` has sent |
//!
//! All of them write through a [`BatchWriter`].

mod backup;
mod calls;
mod checked_files;
mod error;
mod levels;
mod load;
mod parts;
mod purge_check;
mod serve;
mod sibling_load;
mod snapshot_slice;
mod snapshots;
mod write;

pub use backup::{BackupAccess, OpenBackupStore};
pub use calls::RestoreCalls;
pub use dunlin_admin::RestoreParams;
pub use error::{RestoreWriteError, replaced_error};
pub use load::{LoadSource, load_records};
pub use purge_check::PurgeCheck;
pub(crate) use snapshot_slice::serve;
pub use snapshots::{RestoredRows, TableRestore};
pub use write::BatchWriter;

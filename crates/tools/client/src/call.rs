//! The calls of a [`crate::Client`]. Each call is a builder for its options and runs when awaited.

mod batch;
mod changes;
mod clauses;
mod conditional;
mod execute;
mod expiry;
mod get;
mod scan;
mod update;
mod watch;
mod write;

pub use batch::{BatchCall, BatchResults};
pub use changes::{ChangeBatch, TableChange};
pub(crate) use clauses::ClusteringBounds;
pub use conditional::{ConditionalCall, ConditionalOutcome};
pub use execute::ExecuteCall;
pub use get::{GetCall, GetResult, MultiGetCall};
pub use scan::{RowStream, ScanCall, ScanRow};
pub use update::UpdateCall;
pub use watch::{WatchCall, WatchStream, WatchUpdate};
pub(crate) use write::KeyChange;
pub use write::{WriteKeyCall, WriteReceipt};

//! The calls of a [`crate::Client`]. Each call is a builder for its options and runs when awaited.

mod batch;
mod changes;
mod clauses;
mod conditional;
mod execute;
mod get;
mod row_stream;
mod scan;
mod selection;
mod watch;
mod watch_stream;
mod write;

pub use batch::{BatchCall, BatchResults};
pub use changes::{ChangeBatch, TableChange};
pub(crate) use clauses::ClusteringBounds;
pub use conditional::{ConditionalCall, ConditionalOutcome};
pub use execute::ExecuteCall;
pub use get::{GetCall, GetResult, MultiGetCall};
pub use row_stream::{RowStream, ScanRow};
pub use scan::ScanCall;
pub use watch::WatchCall;
pub use watch_stream::{WatchStream, WatchUpdate};
pub(crate) use write::KeyChange;
pub use write::{WriteKeyCall, WriteReceipt};

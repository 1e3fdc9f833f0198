//! Loom model checks of the state that workers share, using the production source files.
#![allow(clippy::unwrap_used, dead_code)]

#[path = "interleavings/request_ids.rs"]
mod request_ids;
#[path = "interleavings/view.rs"]
mod view;
#[path = "interleavings/view_copies.rs"]
mod view_copies;

use dunlin_replication::message;
use dunlin_types::TableId;

const TABLE: TableId = TableId(1);

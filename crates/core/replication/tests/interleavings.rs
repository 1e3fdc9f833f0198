//! Loom model checks of the state that workers share, using the production source files.
#![allow(clippy::unwrap_used, dead_code)]

#[path = "interleavings/request_ids.rs"]
mod request_ids;

use dunlin_peers::message;
use dunlin_types::TableId;

const TABLE: TableId = TableId(1);

//! Loom model checks of the view that workers share, using the production source file.
#![allow(clippy::unwrap_used, dead_code)]

#[path = "interleavings/view.rs"]
mod view;
#[path = "interleavings/view_copies.rs"]
mod view_copies;

use dunlin_peers::message;

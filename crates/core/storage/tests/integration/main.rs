//! Black-box tests of the rest of the engine: partitions, indexes, ingestion, archives, resources and golden files.

mod archive;
mod bytes;
mod collisions;
mod golden;
mod ingest;
mod large_values;
mod memory;
mod notes;
mod partitions;
mod read_modes;
mod replaced;
mod space;
#[path = "../dynamo/support.rs"]
mod support;
mod windows;

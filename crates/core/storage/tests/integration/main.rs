//! Black-box engine tests: model checking, crashes, I/O faults, corruption and golden files.

mod archive;
mod bytes;
mod collisions;
mod compaction;
mod conformance;
mod corruption;
mod crash;
mod faults;
mod garbage;
mod golden;
mod ingest;
mod large_values;
mod memory;
mod model;
mod partitions;
mod read_modes;
mod replaced;
mod salvage;
mod scrub;
mod snapshot;
mod space;
mod support;
mod tables;
mod updates;
mod visibility;
mod windows;

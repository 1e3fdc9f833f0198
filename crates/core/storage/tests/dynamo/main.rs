//! Black-box tests of the commit log, SSTables and compaction: model checking, crashes, I/O faults and corruption.

mod compaction;
mod conformance;
mod corruption;
mod crash;
mod faults;
mod garbage;
mod model;
mod salvage;
mod scrub;
mod snapshot;
mod support;
mod tables;
mod updates;
mod visibility;

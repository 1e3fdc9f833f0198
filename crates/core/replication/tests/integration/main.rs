//! Tests of coordinator and replica on a few nodes, in virtual time.

#![allow(clippy::unwrap_used, reason = "test code may unwrap")]

mod alter;
mod batch_log;
mod bookkeeping;
mod causes;
mod claims;
mod cold_records;
mod counted_hints;
mod counters;
mod data_centers;
mod dedup;
mod fanout;
mod fold;
mod get;
mod handoff;
mod hints;
mod incarnations;
mod index_scan;
mod ingest;
mod layouts;
mod lists;
mod memory;
mod mutations;
mod overload;
mod preemption;
mod put;
mod scan;
mod serving;
mod sloppy;
mod sloppy_deletions;
mod sloppy_reads;
mod slow_nodes;
mod thin_links;
mod without_context;

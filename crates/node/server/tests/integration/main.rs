//! Integration tests of whole nodes. They run in virtual time, unless they need real threads, sockets or files.

// Some of these tests use real clocks and threads.
#![allow(clippy::disallowed_methods)]

mod access;
mod backpressure;
mod chained_contexts;
mod cleanup;
mod client_tls;
mod corruption;
mod data_loss;
mod disk_waits;
mod filtering;
mod full_disk;
mod hub;
mod large_collections;
mod lifecycle;
mod logins;
mod lone;
mod membership_faults;
mod new_owners;
mod operate;
mod outdated_schema;
mod partitioner;
mod process;
mod purge;
mod replace;
mod replicas;
mod restore;
mod restore_files;
mod restore_quorum;
mod reused_names;
mod role_limits;
mod roles;
mod rollback;
mod schema;
mod slices;
mod stalled_disk;
mod storage;
mod store;
mod support;
mod trees;
mod workers;

//! Integration tests of whole nodes. They share one binary, so that the harness is compiled once.

// These tests use real clocks and threads.
#![allow(clippy::disallowed_methods)]

mod cleanup;
mod corruption;
mod data_loss;
mod disk_waits;
mod filtering;
mod full_disk;
mod large_collections;
mod lifecycle;
mod operate;
mod partitioner;
mod process;
mod purge;
mod replace;
mod replicas;
mod roles;
mod schema;
mod slices;
mod storage;
mod store;
mod support;
mod trees;
mod workers;

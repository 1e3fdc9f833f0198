//! Backs up nodes to a directory or to object storage, and restores backups into a running cluster.
//!
//! A [`BackupStore`] holds backups, each with one part (an uploaded snapshot) per node. [`create()`] uploads
//! a node's snapshot, and [`archive()`] its commit log, for point-in-time restore. [`list`], [`verify`] and
//! [`prune`] maintain the store, and [`restore()`] loads the data of all nodes into a running cluster. Each
//! operation writes its results to standard output, and warnings and progress to standard error.
//!
//! A restore has the nodes read the store in parallel. If they cannot, it sorts the records in a [`SortSpace`], and sends
//! them with a [`BulkLoader`]. So does `dunlin load`.
//!
//! With a [`BackupKey`], every file of a store is encrypted. That needs the feature `encryption`, and stores at `s3://`
//! URLs need the feature `s3`. Both are on by default.
//!
//! Internally, `catalog` lists each backup's parts, `sstables` stores their data, `forward` replays commit
//! logs, and `completeness` decides for all operations whether a backup is complete.

#![deny(clippy::print_stdout, clippy::print_stderr)]

mod archive;
mod bulk;
mod catalog;
mod completeness;
mod create;
#[cfg(feature = "encryption")]
mod encryption;
mod forward;
mod key;
mod loader;
mod maintenance;
mod object_storage;
mod options;
mod output;
mod parallel;
mod probe;
mod restore;
#[cfg(feature = "s3")]
mod s3;
#[cfg(feature = "s3")]
mod s3_settings;
mod slices;
mod sort;
mod sstables;
mod store;
#[cfg(test)]
mod testkit;

pub use archive::archive;
pub use bulk::BulkLoader;
pub use create::create;
pub use key::BackupKey;
pub use maintenance::{list, prune, verify};
pub use options::{AdminOptions, RestoreOptions};
pub use restore::restore;
pub use sort::{LoadPosition, SortPass, SortSpace};
pub use store::BackupStore;

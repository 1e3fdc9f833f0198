//! Tests of the whole project: real processes, packages and Docker.

#![allow(clippy::disallowed_methods, clippy::unwrap_used, reason = "tests use real time, files and threads")]

mod admin_tls;
mod alerts;
mod audit;
mod backup;
mod compare_and_set;
mod counted_hints;
mod data_centers;
mod differential;
mod docker;
mod documents;
mod fuzz;
mod horizons;
mod http_carts;
mod map_cart;
mod migration;
mod monitoring;
mod native;
mod nodetool;
mod other_cluster;
mod packages;
mod page;
mod proxies;
mod pytest_fixture;
mod restart;
mod retries;
mod secrets;
mod sloppy_quorums;
mod traces;
mod upgrade;
mod workers;

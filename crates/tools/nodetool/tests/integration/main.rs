//! Tests of the `nodetool` command against a scripted admin API.

#![allow(clippy::disallowed_methods, clippy::unwrap_used, reason = "tests use real time, files and threads")]

mod inputs;
mod scripted;
mod streams;

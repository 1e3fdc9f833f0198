//! Tests of the `dunlin` command, against scripted and real nodes.

#![allow(clippy::disallowed_methods, clippy::unwrap_used, reason = "tests use real time, files and threads")]

mod bench;
mod command;
mod coordinator;
mod copy;
mod counter_load;
mod cqlsh;
mod documents;
mod export;
mod fixture;
mod gzip;
mod key_value;
mod local;
mod local_commands;
mod lock;
mod prompt;
mod scripted;
mod served;
mod shell;
mod shell_retry;
mod streams;
mod subcommands;
mod tls;
mod tour;

//! Tests of the simulator. The library has no unit tests, which would compile it a second time.

mod clocks;
mod collections;
mod conditions;
mod deadlock;
mod determinism;
mod disk;
mod oracles;
mod partitions;
mod paxos;
mod planted;
mod replace;
mod rollback;
mod seeds;
mod topology;
mod warnings;

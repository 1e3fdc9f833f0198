//! Tests of the simulator's own checkers, on hand-written histories.

mod batch;
mod elements;
mod linearizability;
mod slice;
mod watch;

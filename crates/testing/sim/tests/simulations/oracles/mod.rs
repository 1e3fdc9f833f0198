//! Tests of the simulator's own checkers, on hand-written histories.

mod batch;
mod elements;
mod slice;
mod watch;

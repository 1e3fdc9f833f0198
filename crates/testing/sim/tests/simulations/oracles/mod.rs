//! Tests of the simulator's own checkers, on hand-written histories.

mod batch;
mod documents;
mod elements;
mod linearizability;
mod liveness;
mod places;
mod slice;
mod vectors;
mod watch;

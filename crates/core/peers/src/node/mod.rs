//! The state that all workers of a node share.

pub mod detached_dots;
pub mod handed_off;
pub mod hint_expiry;
pub mod large_siblings;
pub mod stored_hints;
pub mod unfinished_registers;

//! Rollback detection (invariant R1; `docs/decisions/rollback.md`). A node is *rolled back* if its data directory was
//! replaced by an older copy.
//!
//! | module | purpose |
//! |---|---|
//! | `runs` | the commit log position that each node reached in each run, and its file |
//! | `state` | decides from these whether a peer counts as verified |
//! | `detector` | exchanges the positions with peers, and exits if this node was rolled back |
//! | `gate` | blocks replica traffic with peers that are not verified |
//!
//! The recovery from a rollback is part of [the state of the ranges](dunlin_ranges).

pub(crate) mod detector;
pub(crate) mod gate;
pub(crate) mod runs;
pub(crate) mod state;

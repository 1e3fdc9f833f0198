//! Detection of data directories that were replaced by an older copy.

pub(crate) mod detector;
pub(crate) mod gate;
pub(crate) mod runs;
